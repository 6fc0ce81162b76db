//! `holdfast archive column …`: pins, retypes and drops the columns of the `telemetry` table.

use clap::Subcommand;
use node_api::archive::ArchiveStatus;
use node_api::archive_columns::{ArchiveColumn, DropColumnsBody, PinColumnBody, RetypeColumnBody};

use super::device::{client, ClusterTarget};
use super::failure::CliError;
use super::output::{self, OutputMode};
use super::value_parsers;

#[derive(Subcommand, Clone, Debug)]
pub enum ColumnCommand {
    /// Give a field a column, whatever the limits
    #[command(after_help = "Example:\n  holdfast archive column pin meter.kwh --type number --name kwh")]
    Pin {
        /// A path as for json_get, or the name of a column
        #[arg(value_name = "FIELD", value_parser = value_parsers::trimmed)]
        field: String,
        /// number, boolean or text [default: the only type that the field has had]
        #[arg(long = "type", value_name = "TYPE")]
        kind: Option<String>,
        /// The name of a new column [default: derived from the path]
        #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Change a column's type, and convert the values of other types
    #[command(after_help = "Example:\n  holdfast archive column retype temperature number")]
    Retype {
        /// The name of the column
        #[arg(value_name = "COLUMN", value_parser = value_parsers::trimmed)]
        column: String,
        /// number, boolean or text
        #[arg(value_name = "TYPE")]
        kind: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Remove columns; their values stay in the payloads
    #[command(after_help = "Example:\n  holdfast archive column drop debug 'rssi_*'")]
    Drop {
        /// Names, in which * matches any characters
        #[arg(value_name = "COLUMN", required = true, value_parser = value_parsers::trimmed)]
        columns: Vec<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

pub async fn run(command: ColumnCommand, output: OutputMode) -> Result<(), CliError> {
    let (verb, response) = match command {
        ColumnCommand::Pin {
            field,
            kind,
            name,
            target,
        } => {
            let body = PinColumnBody { field, kind, name };
            ("pinned", client(&target)?.pin_column(&body).await?)
        }
        ColumnCommand::Retype { column, kind, target } => {
            let body = RetypeColumnBody { column, kind };
            let client = client(&target)?;
            ("retyped", client.retype_column(&body).await?)
        }
        ColumnCommand::Drop { columns, target } => {
            let body = DropColumnsBody { columns };
            ("dropped", client(&target)?.drop_columns(&body).await?)
        }
    };
    output.print(&response.raw, || {
        let columns = &response.body.columns;
        output::line(&match columns.len() {
            1 => format!("{verb} 1 column"),
            count => format!("{verb} {count} columns"),
        });
        print_table(columns);
    });
    Ok(())
}

/// The last part of `holdfast archive status`.
pub fn print_columns(status: &ArchiveStatus) {
    print_table(&status.columns);
    if !status.fields_without_column.is_empty() {
        let fields = status.fields_without_column.iter().cloned();
        let rows = fields.map(|field| {
            vec![
                field.path,
                field.kind.unwrap_or_default(),
                field.reason.replace('_', " "),
            ]
        });
        output::line("");
        output::table(&["FIELD WITHOUT A COLUMN", "TYPE", "REASON"], rows.collect());
        output::line("");
        output::line("Read them with json_get(payload, 'PATH'), or run `holdfast archive column pin PATH`.");
    }
}

fn print_table(columns: &[ArchiveColumn]) {
    if !columns.is_empty() {
        // The path of a column that is not a JSON field starts with NUL.
        let field = |it: &ArchiveColumn| Some(it.path.clone()).filter(|path| !path.starts_with('\0'));
        let row = |it: &ArchiveColumn| {
            vec![
                it.name.clone(),
                it.kind.clone(),
                field(it).unwrap_or_default(),
                notes(it),
            ]
        };
        output::line("");
        output::table(
            &["COLUMN", "TYPE", "JSON FIELD", "NOTES"],
            columns.iter().map(row).collect(),
        );
    }
}

fn notes(column: &ArchiveColumn) -> String {
    let rollup = column.rollup_field.as_ref().filter(|field| **field != column.name);
    let files = column.pending_files;
    let notes = [
        (column.pinned && !column.converts).then(|| "pinned".to_owned()),
        column.converts.then(|| "retyped".to_owned()),
        rollup.map(|field| format!("{field} in rollups")),
        (files > 0).then(|| format!("in Iceberg after {files} more files are compacted")),
    ];
    Vec::from_iter(notes.into_iter().flatten()).join("; ")
}
