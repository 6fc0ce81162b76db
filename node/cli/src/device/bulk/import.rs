//! `holdfast device import`: sends a file's devices in batches, and retries those that failed temporarily.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use futures::StreamExt as _;
use node_api::client::ApiClient;
use node_api::device_imports::{
    is_module_id, DeviceImportBody, EarlierDryRuns, IfExists, ImportOutcome, IMPORT_BYTES_MAX, IMPORT_DEVICES_MAX,
};
use node_device_files::{ColumnDeclaration, CsvTableError, DeviceFileOptions, DeviceLine, FILE_BYTES_MAX};
use serde_json::value::to_raw_value;

use super::import_report::{ImportLine, ImportReport};
use super::tag_types::mixed_type_warnings;
use super::{is_transient, is_transient_problem, pause_after, ATTEMPTS_MAX, REQUEST_DEADLINE};
use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::Format;
use crate::value_parsers;

const CONCURRENT_BATCHES: usize = 4;
/// A batch ends with the device that exceeds this size, and no device may be larger.
const BATCH_BYTES: usize = IMPORT_BYTES_MAX / 4;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum IfExistsArg {
    Skip,
    Update,
    Fail,
}

#[derive(Args, Clone, Debug)]
pub struct DeviceImportArgs {
    /// CSV, JSON Lines, or devices.txt of Azure IoT Hub; - reads standard input
    #[arg(value_name = "FILE", value_parser = value_parsers::path())]
    file: PathBuf,
    /// What to do with a device that is already registered [default: skip, or the line's importMode]
    #[arg(long, value_enum)]
    if_exists: Option<IfExistsArg>,
    /// Generate keys for devices that have no credentials, neither in the file nor in the cluster
    #[arg(long)]
    generate_keys: bool,
    /// Check the file against the cluster and show the result, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Declare a CSV column as text, number, boolean or json, such as desired.firmware=text; repeatable
    #[arg(long, value_name = "NAME=TYPE")]
    column_type: Vec<ColumnDeclaration>,
    /// Leave out this column; repeatable
    #[arg(long, value_name = "NAME")]
    ignore_column: Vec<String>,
    /// Leave out unknown columns, such as remarks, instead of rejecting the file
    #[arg(long)]
    ignore_unknown_columns: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

struct ImportSession {
    client: ApiClient,
    has_responded: Cell<bool>,
    /// The devices that a dry run would have created so far.
    assumed_devices: RefCell<BTreeSet<String>>,
}

impl ImportSession {
    fn earlier(&self, batch: &[ImportLine]) -> EarlierDryRuns {
        let assumed = self.assumed_devices.borrow();
        let owners = batch.iter().filter_map(|line| assumed.get(line.id.split_once('/')?.0));
        EarlierDryRuns {
            created: assumed.len() as u64,
            devices: Vec::from_iter(owners.cloned().collect::<BTreeSet<_>>()),
        }
    }
}

type DeviceLines<'a> = &'a mut dyn Iterator<Item = Result<DeviceLine, CsvTableError>>;

impl DeviceImportArgs {
    pub async fn run(self, format: Format) -> Result<(), CliError> {
        let session = ImportSession {
            client: client(&self.target)?.with_deadline(REQUEST_DEADLINE),
            has_responded: Cell::new(false),
            assumed_devices: RefCell::default(),
        };
        let spooled = self.spool().map_err(|error| self.invalid(error.into()))?;
        let path = spooled.as_ref().map_or(self.file.as_path(), |file| file.path());
        let options = DeviceFileOptions {
            column_types: self.column_type.clone(),
            ignored_columns: self.ignore_column.clone(),
            ignores_unknown_columns: self.ignore_unknown_columns,
            skipped_lines: 0,
        };
        let open = || node_device_files::open(path.into(), &options).map_err(|error| self.invalid(error));
        let file = open()?;
        let mut report = ImportReport::new(format, &file, self.dry_run);
        // A module needs its device, which may be anywhere in the file.
        let is_module = |line: &Result<DeviceLine, _>| line.as_ref().is_ok_and(|line| is_module_id(&line.id));
        let mut has_modules = false;
        let mut devices = file.lines.filter(|line| {
            has_modules |= is_module(line);
            !is_module(line)
        });
        self.import(&session, &mut devices, &mut report).await?;
        drop(devices);
        if has_modules {
            let mut modules = open()?.lines.filter(|line| line.is_err() || is_module(line));
            self.import(&session, &mut modules, &mut report).await?;
        }
        for warning in mixed_type_warnings(&session.client, &file.columns).await {
            report.warn(warning);
        }
        report.finish()
    }

    async fn import(
        &self,
        session: &ImportSession,
        lines: DeviceLines<'_>,
        report: &mut ImportReport,
    ) -> Result<(), CliError> {
        let batches = std::iter::from_fn(|| self.next_batch(lines).transpose());
        // Each batch of a dry run depends on the earlier ones.
        let mut results = futures::stream::iter(batches)
            .map(|batch| async { self.send(session, batch?).await })
            .buffered(if self.dry_run { 1 } else { CONCURRENT_BATCHES });
        while let Some(batch) = results.next().await {
            let batch = batch.map_err(|error| report.aborted(error, session.has_responded.get()))?;
            // The cluster is unavailable, so further batches would only wait for their retries.
            let unavailable = batch.iter().find(|line| line.pending.is_some());
            let unavailable = unavailable.map(|line| line.error.clone());
            report.add(batch);
            if let Some(reason) = unavailable {
                let error = CliError::new(Exit::Unavailable, "the cluster is unavailable").because(reason);
                return Err(report.aborted(error, true));
            }
        }
        Ok(())
    }

    /// Copies a pipe to a temporary file, because it is read more than once.
    fn spool(&self) -> std::io::Result<Option<tempfile::NamedTempFile>> {
        let input: Box<dyn std::io::Read> = match self.file.as_os_str() == "-" {
            true => Box::new(std::io::stdin()),
            false if self.file.is_file() => return Ok(None),
            false => Box::new(std::fs::File::open(&self.file)?),
        };
        let mut file = tempfile::NamedTempFile::new()?;
        std::io::copy(&mut input.take(FILE_BYTES_MAX + 1), &mut file)?;
        Ok(Some(file))
    }

    fn invalid(&self, error: CsvTableError) -> CliError {
        CliError::new(Exit::BadInput, format!("failed to read {}", self.file.display()))
            .because(error)
            .advise("provide a CSV file with an `id` column, or one JSON object per line")
    }

    fn next_batch(&self, lines: DeviceLines<'_>) -> Result<Option<Vec<ImportLine>>, CliError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < IMPORT_DEVICES_MAX && bytes < BATCH_BYTES {
            let Some(line) = lines.next() else { break };
            let line = Self::prepare(line.map_err(|error| self.invalid(error))?);
            bytes += line.pending.as_ref().map_or(0, |json| json.get().len());
            batch.push(line);
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    fn prepare(DeviceLine { number, id, record }: DeviceLine) -> ImportLine {
        let json = record.and_then(|record| {
            let json = to_raw_value(&record).map_err(|error| error.to_string())?;
            if json.get().len() > BATCH_BYTES {
                Err(format!("the device is larger than {} KiB", BATCH_BYTES >> 10))
            } else {
                Ok(json)
            }
        });
        ImportLine {
            number,
            id,
            error: json.as_ref().err().cloned().unwrap_or_default(),
            pending: json.ok(),
            outcome: ImportOutcome::Failed,
            warning: None,
        }
    }

    /// Lines that still fail temporarily after the last attempt remain pending.
    async fn send(&self, session: &ImportSession, mut batch: Vec<ImportLine>) -> Result<Vec<ImportLine>, CliError> {
        let (client, has_responded) = (&session.client, &session.has_responded);
        let if_exists = self.if_exists.map(|choice| match choice {
            IfExistsArg::Skip => IfExists::Skip,
            IfExistsArg::Update => IfExists::Update,
            IfExistsArg::Fail => IfExists::Fail,
        });
        for attempt in 1..=ATTEMPTS_MAX {
            let devices: Vec<_> = batch.iter().filter_map(|line| line.pending.clone()).collect();
            if devices.is_empty() {
                break;
            }
            if attempt > 1 {
                pause_after(attempt - 1).await;
            }
            let body = DeviceImportBody {
                if_exists,
                generate_keys: self.generate_keys,
                dry_run: self.dry_run,
                earlier: self.dry_run.then(|| session.earlier(&batch)),
                devices,
            };
            let results = match client.import_devices(&body).await {
                Ok(response) => response.body.results,
                Err(error) if attempt < ATTEMPTS_MAX && is_transient(&error, has_responded.get()) => continue,
                Err(error) => return Err(error.into()),
            };
            has_responded.set(true);
            for (line, result) in batch.iter_mut().filter(|line| line.pending.is_some()).zip(results) {
                if !result.error.as_ref().is_some_and(is_transient_problem) {
                    line.pending = None;
                }
                if self.dry_run && result.result == ImportOutcome::Created && !is_module_id(&line.id) {
                    session.assumed_devices.borrow_mut().insert(line.id.clone());
                }
                (line.outcome, line.warning) = (result.result, result.warning);
                line.error = result.error.map(|problem| problem.detail).unwrap_or_default();
            }
        }
        Ok(batch)
    }
}
