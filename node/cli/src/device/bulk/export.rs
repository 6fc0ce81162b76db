//! `holdfast device export`: writes devices as JSON Lines or CSV, in the form that an import accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};

use actors::expr::{FieldPath, NameRoot};
use clap::Args;
use node_api::device_imports::DeviceRecord;
use node_api::json_numbers;
use serde_json::Value;

use super::columns::{parse_header, DeviceColumn, TEXT_FIELDS};
use super::{cells, is_transient, pause_after, ATTEMPTS_MAX, REQUEST_DEADLINE};
use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, Format, ProgressLine};
use crate::{csv, value_parsers};

const COLUMNS_MAX: usize = 1_000;
const PROGRESS_DEVICES: u64 = 20_000;

#[derive(Args, Clone, Debug)]
pub struct DeviceExportArgs {
    /// File to write, readable only by you; a name that ends with .csv selects CSV [default: standard output]
    #[arg(value_name = "FILE", value_parser = value_parsers::path())]
    file: Option<PathBuf>,
    /// Filter expression, such as: tags.site = 'north'
    #[arg(long = "where", value_name = "EXPRESSION")]
    condition: Option<String>,
    /// Include keys and thumbprints; requires the permission credentials:manage
    #[arg(long, visible_alias = "keys")]
    credentials: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

impl DeviceExportArgs {
    /// # Errors
    /// Fails if a request is rejected or the output cannot be written. An existing file is then unchanged.
    pub async fn run(self, format: Format) -> Result<(), CliError> {
        let path = self.file.as_deref().filter(|path| path.as_os_str() != "-");
        let extension = path.and_then(Path::extension).unwrap_or_default();
        if ["xlsx", "xls", "ods"]
            .iter()
            .any(|name| extension.eq_ignore_ascii_case(name))
        {
            return Err(
                CliError::new(Exit::Usage, "spreadsheet formats are not supported").advise("export a .csv file")
            );
        }
        if self.condition.as_ref().is_some_and(|text| text.trim().is_empty()) {
            return Err(CliError::new(Exit::Usage, "--where is empty").advise("omit it to export all devices"));
        }
        let is_csv = format == Format::Csv || (format == Format::Table && extension.eq_ignore_ascii_case("csv"));
        let Some(path) = path else {
            return self.export(is_csv, io::stdout().lock()).await.map(drop);
        };
        // Renaming would replace a device, a pipe or a link instead of writing to it.
        let count = if path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file()) {
            self.export(is_csv, std::fs::File::create(path).map_err(write_failed)?)
                .await?
        } else {
            let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            let file = tempfile::NamedTempFile::new_in(directory.unwrap_or(Path::new("."))).map_err(write_failed)?;
            let count = self.export(is_csv, file.as_file()).await?;
            file.as_file().sync_all().map_err(write_failed)?;
            file.persist(path).map_err(|error| write_failed(error.error))?;
            count
        };
        output::warn(&format!("exported {count} devices to {}", path.display()));
        Ok(())
    }

    /// Returns the number of devices.
    async fn export(&self, is_csv: bool, out: impl Write) -> Result<u64, CliError> {
        if !is_csv {
            return self.write_json_lines(out).await;
        }
        // The header depends on all devices.
        let spool = tempfile::tempfile().map_err(write_failed)?;
        let count = self.write_json_lines(&spool).await?;
        write_csv(BufReader::new(spool), out)?;
        Ok(count)
    }

    async fn write_json_lines(&self, out: impl Write) -> Result<u64, CliError> {
        let client = client(&self.target)?.with_deadline(REQUEST_DEADLINE);
        let (mut out, mut progress) = (BufWriter::new(out), ProgressLine::new());
        let (mut cursor, mut count, mut attempt) = (None, 0, 1);
        loop {
            let page = client.export_devices(self.condition.clone(), self.credentials, cursor.clone());
            let page = match page.await {
                Ok(response) => response.body,
                Err(error) if attempt < ATTEMPTS_MAX && is_transient(&error, cursor.is_some()) => {
                    pause_after(attempt).await;
                    attempt += 1;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            for record in &page.items {
                write_json_line(&mut out, record).map_err(write_failed)?;
                count += 1;
                if count % PROGRESS_DEVICES == 0 {
                    progress.set_status(&format!("{count} devices exported"));
                }
            }
            (cursor, attempt) = (page.next, 1);
            if cursor.is_none() {
                return out.flush().map(|()| count).map_err(write_failed);
            }
        }
    }
}

fn write_json_line(out: &mut impl Write, record: &DeviceRecord) -> io::Result<()> {
    serde_json::to_writer(&mut *out, record)?;
    out.write_all(b"\n")
}

/// Converts JSON Lines to CSV, with one column for each tag and desired property.
pub(super) fn write_csv(mut input: impl BufRead + Seek, out: impl Write) -> Result<(), CliError> {
    let mut fields = BTreeSet::from(["id"]);
    // Whether each column has only strings.
    let mut twin_columns = BTreeMap::<String, bool>::new();
    each_record(&mut input, |record| {
        let names = TEXT_FIELDS.map(|(field, _)| field);
        fields.extend(names.into_iter().filter(|field| !record[field].is_null()));
        for (name, value) in twin_cells(record) {
            *twin_columns.entry(name).or_insert(true) &= value.is_string();
        }
        if twin_columns.len() > COLUMNS_MAX {
            Err(not_representable(format!("they need more than {COLUMNS_MAX} columns")))
        } else {
            Ok(())
        }
    })?;
    let fields: Vec<_> = TEXT_FIELDS.iter().filter_map(|(field, _)| fields.get(field)).collect();
    for name in twin_columns.keys() {
        let columns = parse_header(std::slice::from_ref(name));
        let is_readable = matches!(columns.as_deref(), Ok([DeviceColumn::Twin(path)]) if path.to_string() == *name);
        if !is_readable || name.contains(char::is_control) {
            return Err(not_representable(format!("{name:?} is not a valid column name")));
        }
    }
    let mut out = BufWriter::new(out);
    let names = fields.iter().map(|field| **field);
    let header = csv::header(names.chain(twin_columns.keys().map(String::as_str)));
    out.write_all(header.as_bytes()).map_err(write_failed)?;
    each_record(&mut input, |record| {
        let values = twin_cells(record);
        let mut row: Vec<Value> = fields.iter().map(|field| record[field].clone()).collect();
        for (name, is_text) in &twin_columns {
            let value = values.get(name).copied().unwrap_or(&Value::Null);
            let cell = cells::write(value, *is_text);
            row.push(cell.ok_or_else(|| not_representable(format!("{name} has the number {value}")))?);
        }
        out.write_all(csv::line(&row).as_bytes()).map_err(write_failed)
    })?;
    out.flush().map_err(write_failed)
}

fn each_record(
    input: &mut (impl BufRead + Seek),
    mut visit: impl FnMut(&Value) -> Result<(), CliError>,
) -> Result<(), CliError> {
    input.rewind().map_err(write_failed)?;
    for line in input.lines() {
        let line = line.map_err(write_failed)?;
        let record: Value = serde_json::from_str(&line).map_err(|error| not_representable(error.to_string()))?;
        json_numbers::check(&line).map_err(|reason| {
            let device: DeviceRecord = serde_json::from_str(&line).unwrap_or_default();
            not_representable(format!("device {}: {reason}", device.id))
        })?;
        visit(&record)?;
    }
    Ok(())
}

/// The leaves of the tags and desired properties, by column name.
fn twin_cells(record: &Value) -> BTreeMap<String, &Value> {
    let mut cells = BTreeMap::new();
    let roots = [NameRoot::Tags, NameRoot::Desired];
    let mut open = Vec::from(roots.map(|root| (root, Vec::new(), &record[root.text()])));
    while let Some((root, steps, value)) = open.pop() {
        match value {
            Value::Null => {}
            Value::Object(fields) if !fields.is_empty() => {
                let child =
                    |(name, value): (&String, _)| (root, [&steps[..], std::slice::from_ref(name)].concat(), value);
                open.extend(fields.iter().map(child));
            }
            _ => drop(cells.insert(FieldPath { root, steps }.to_string(), value)),
        }
    }
    cells
}

fn not_representable(reason: String) -> CliError {
    CliError::new(Exit::BadInput, "these devices cannot be exported as CSV")
        .because(reason)
        .advise("export them as JSON Lines, with --output json")
}

#[allow(clippy::needless_pass_by_value)] // for `map_err`
fn write_failed(error: io::Error) -> CliError {
    CliError::disk("failed to write the export", &error)
}
