//! `holdfast device export`: writes devices as JSON Lines or CSV, in the form that an import accepts.

use std::io::{self, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use node_api::device_imports::{is_module_id, DeviceRecord, ExportOmissions};
use node_device_files::csv_output::{self, CsvExportError};

use super::{is_transient, pause_after, ATTEMPTS_MAX, REQUEST_DEADLINE};
use crate::device::{client, warn_of_undecided_devices, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, Format, ProgressLine};
use crate::value_parsers;

const PROGRESS_DEVICES: u64 = 20_000;

#[derive(Args, Clone, Debug)]
pub struct DeviceExportArgs {
    /// File to write, readable only by you; a name that ends with .csv selects CSV [default: standard output]
    #[arg(value_name = "FILE", value_parser = value_parsers::path())]
    file: Option<PathBuf>,
    /// Filter expression, such as: tags.site = 'north'
    #[arg(long = "where", value_name = "EXPRESSION")]
    condition: Option<String>,
    /// Include keys, thumbprints and issued certificates; requires the permission credentials:manage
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
            return self.export(is_csv, io::stdout().lock()).await.map(|it| it.warn());
        };
        // Renaming would replace a device, a pipe or a link instead of writing to it.
        let summary = if path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file()) {
            self.export(is_csv, std::fs::File::create(path).map_err(write_failed)?)
                .await?
        } else {
            let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            let file = tempfile::NamedTempFile::new_in(directory.unwrap_or(Path::new("."))).map_err(write_failed)?;
            let summary = self.export(is_csv, file.as_file()).await?;
            file.as_file().sync_all().map_err(write_failed)?;
            file.persist(path).map_err(|error| write_failed(error.error))?;
            summary
        };
        let count = match summary.modules {
            0 => format!("{} devices", summary.records),
            modules => format!("{} devices and {modules} modules", summary.records - modules),
        };
        output::warn(&format!("exported {count} to {}", path.display()));
        summary.warn();
        Ok(())
    }

    async fn export(&self, is_csv: bool, out: impl Write) -> Result<ExportSummary, CliError> {
        if !is_csv {
            return self.write_json_lines(out).await;
        }
        // The header depends on all devices.
        let spool = tempfile::tempfile().map_err(write_failed)?;
        let summary = self.write_json_lines(&spool).await?;
        csv_output::write(BufReader::new(spool), out).map_err(csv_failed)?;
        Ok(summary)
    }

    async fn write_json_lines(&self, out: impl Write) -> Result<ExportSummary, CliError> {
        let client = client(&self.target)?.with_deadline(REQUEST_DEADLINE);
        warn_of_undecided_devices(&client, self.condition.as_deref(), None).await;
        let (mut out, mut progress) = (BufWriter::new(out), ProgressLine::new());
        let (mut cursor, mut summary, mut attempt) = (None, ExportSummary::default(), 1);
        loop {
            let page = client.export_devices(self.condition.clone(), self.credentials, cursor.clone());
            let page = match page.await {
                Ok((response, is_complete)) => {
                    summary.is_from_earlier_version |= !is_complete;
                    response.body
                }
                Err(error) if attempt < ATTEMPTS_MAX && is_transient(&error, cursor.is_some()) => {
                    pause_after(attempt).await;
                    attempt += 1;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            for record in &page.items {
                write_json_line(&mut out, record).map_err(write_failed)?;
                summary.records += 1;
                summary.modules += u64::from(is_module_id(&record.id));
                summary.has_certificates |= record.certificates.as_ref().is_some_and(|list| !list.is_empty());
                if summary.records % PROGRESS_DEVICES == 0 {
                    progress.set_status(&format!("{} devices exported", summary.records));
                }
            }
            summary.omitted += page.omitted;
            (cursor, attempt) = (page.next, 1);
            if cursor.is_none() {
                return out.flush().map(|()| summary).map_err(write_failed);
            }
        }
    }
}

#[derive(Default)]
struct ExportSummary {
    /// Devices and modules.
    records: u64,
    modules: u64,
    has_certificates: bool,
    is_from_earlier_version: bool,
    omitted: ExportOmissions,
}

impl ExportSummary {
    /// Names what the file lacks.
    fn warn(&self) {
        let (omitted, records) = (self.omitted, self.records);
        for (count, what, advice) in [
            (
                omitted.credentials,
                "credentials (keys, thumbprints or certificates)",
                "add --credentials",
            ),
            (
                omitted.reported_properties,
                "reported properties",
                "devices must report them again",
            ),
            (
                omitted.login_tokens,
                "login token",
                "add the column login_token to an import",
            ),
            (omitted.models, "model", "assign the models again after an import"),
            (
                omitted.enrollments,
                "enrollment group",
                "a device rejoins its group when it registers again",
            ),
        ] {
            if count > 0 {
                output::warn(&format!(
                    "warning: omitted the {what} of {count} of {records} records; {advice}"
                ));
            }
        }
        if self.is_from_earlier_version {
            output::warn(
                "warning: omitted any modules and issued certificates, because a node runs an earlier version; upgrade \
                 the cluster, and export again",
            );
        }
        if self.has_certificates {
            output::warn("note: the tenant's CA is not exported; devices need a CA in their new tenant to renew");
        }
        output::warn("note: an export omits telemetry, queued messages, alarms, jobs, edges and enrollments");
    }
}

fn write_json_line(out: &mut impl Write, record: &DeviceRecord) -> io::Result<()> {
    serde_json::to_writer(&mut *out, record)?;
    out.write_all(b"\n")
}

fn csv_failed(error: CsvExportError) -> CliError {
    match error {
        CsvExportError::Io(error) => write_failed(error),
        CsvExportError::NotRepresentable(reason) => {
            CliError::new(Exit::BadInput, "these devices cannot be exported as CSV")
                .because(reason)
                .advise("export them as JSON Lines, with --output json")
        }
    }
}

#[allow(clippy::needless_pass_by_value)] // for `map_err`
fn write_failed(error: io::Error) -> CliError {
    CliError::disk("failed to write the export", &error)
}
