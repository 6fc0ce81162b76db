//! `holdfast device import`: sends a file's devices in batches, and retries those that failed temporarily.

use std::cell::Cell;
use std::io::Read as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures::StreamExt as _;
use node_api::client::ApiClient;
use node_api::device_imports::{DeviceImportBody, IfExists, ImportOutcome, IMPORT_BYTES_MAX, IMPORT_DEVICES_MAX};
use node_formats::csv::CsvTableError;
use serde_json::value::{to_raw_value, RawValue};
use serde_json::{json, Value};

use super::reader::{self, DeviceFile, DeviceLine, FILE_BYTES_MAX};
use super::{is_transient, is_transient_problem, pause_after, ATTEMPTS_MAX, REQUEST_DEADLINE};
use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, Format, ProgressLine};
use crate::{csv, value_parsers};

const CONCURRENT_BATCHES: usize = 4;
/// A batch ends with the device that exceeds this size, and no device may be larger.
const BATCH_BYTES: usize = IMPORT_BYTES_MAX / 4;
const LISTED_FAILURES_MAX: usize = 100;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, ValueEnum)]
enum IfExistsArg {
    Skip,
    Update,
    Fail,
}

#[derive(Args, Clone, Debug)]
pub struct DeviceImportArgs {
    /// CSV or JSON Lines file; - reads standard input
    #[arg(value_name = "FILE", value_parser = value_parsers::path())]
    file: PathBuf,
    /// What to do with a device that is already registered
    #[arg(long, value_enum, default_value = "skip")]
    if_exists: IfExistsArg,
    /// Generate keys for devices that have no credentials, neither in the file nor in the cluster
    #[arg(long)]
    generate_keys: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

struct ImportLine {
    number: u64,
    id: String,
    /// The device, as long as it has to be sent.
    pending: Option<Box<RawValue>>,
    outcome: ImportOutcome,
    error: String,
}

impl DeviceImportArgs {
    pub async fn run(self, format: Format) -> Result<(), CliError> {
        let client = client(&self.target)?.with_deadline(REQUEST_DEADLINE);
        let spooled = self.spool().map_err(|error| self.invalid(error.into()))?;
        let path = spooled.as_ref().map_or(self.file.as_path(), |file| file.path());
        let mut file = reader::open(path).map_err(|error| self.invalid(error))?;
        if file.count == 0 {
            return Err(self.invalid(CsvTableError::new("contains no devices")));
        }
        for warning in &file.warnings {
            output::warn(&format!("warning: {warning}"));
        }
        let mut report = ImportReport::new(format, file.count);
        let has_responded = Cell::new(false);
        let batches = std::iter::from_fn(|| self.next_batch(&mut file).transpose());
        let mut results = futures::stream::iter(batches)
            .map(|batch| async { self.send(&client, batch?, &has_responded).await })
            .buffered(CONCURRENT_BATCHES);
        while let Some(batch) = results.next().await {
            let batch = batch.map_err(|error| report.aborted(error, has_responded.get()))?;
            // The cluster is unavailable, so further batches would only wait for their retries.
            let unavailable = batch.iter().find(|line| line.pending.is_some());
            let unavailable = unavailable.map(|line| line.error.clone());
            report.add(batch);
            if let Some(reason) = unavailable {
                let error = CliError::new(Exit::Unavailable, "the cluster is unavailable").because(reason);
                return Err(report.aborted(error, true));
            }
        }
        report.finish()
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

    fn next_batch(&self, file: &mut DeviceFile) -> Result<Option<Vec<ImportLine>>, CliError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < IMPORT_DEVICES_MAX && bytes < BATCH_BYTES {
            let Some(line) = file.lines.next() else { break };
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
        }
    }

    /// Lines that still fail temporarily after the last attempt remain pending.
    async fn send(
        &self,
        client: &ApiClient,
        mut batch: Vec<ImportLine>,
        has_responded: &Cell<bool>,
    ) -> Result<Vec<ImportLine>, CliError> {
        let if_exists = match self.if_exists {
            IfExistsArg::Skip => IfExists::Skip,
            IfExistsArg::Update => IfExists::Update,
            IfExistsArg::Fail => IfExists::Fail,
        };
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
                line.outcome = result.result;
                line.error = result.error.map(|problem| problem.detail).unwrap_or_default();
            }
        }
        Ok(batch)
    }
}

struct ImportReport {
    format: Format,
    total: u64,
    /// By [`ImportOutcome`].
    counts: [u64; 4],
    failures: Vec<ImportLine>,
    progress: ProgressLine,
    shown_at: Instant,
}

impl ImportReport {
    fn new(format: Format, total: u64) -> Self {
        if format == Format::Csv {
            output::text(&csv::header(["line", "id", "result", "error"]));
        }
        Self {
            format,
            total,
            counts: [0; 4],
            failures: Vec::new(),
            progress: ProgressLine::new(),
            shown_at: Instant::now(),
        }
    }

    fn add(&mut self, batch: Vec<ImportLine>) {
        if self.format == Format::Csv {
            let row = |line: &ImportLine| {
                csv::line(&[
                    json!(line.number),
                    json!(line.id),
                    json!(line.outcome),
                    json!(line.error),
                ])
            };
            output::text(&batch.iter().map(row).collect::<String>());
        }
        for line in batch {
            self.counts[line.outcome as usize] += 1;
            if line.outcome == ImportOutcome::Failed && self.failures.len() < LISTED_FAILURES_MAX {
                self.failures.push(line);
            }
        }
        if self.shown_at.elapsed() >= PROGRESS_INTERVAL {
            self.shown_at = Instant::now();
            self.progress.set_status(&self.summary());
        }
    }

    fn summary(&self) -> String {
        let [created, updated, skipped, failed] = self.counts;
        let (done, total) = (self.counts.iter().sum::<u64>(), self.total);
        format!("{done} of {total} devices: {created} created, {updated} updated, {skipped} skipped, {failed} failed")
    }

    fn aborted(&self, error: CliError, has_started: bool) -> CliError {
        if !has_started {
            return error;
        }
        output::warn(&format!("stopped after {}", self.summary()));
        error.advise("some later devices may have been imported too; run the same command again to continue")
    }

    fn finish(self) -> Result<(), CliError> {
        let (summary, [created, updated, skipped, failed]) = (self.summary(), self.counts);
        drop(self.progress);
        match self.format {
            Format::Csv => output::warn(&summary),
            Format::Json => {
                let failure = |line: &ImportLine| json!({"line": line.number, "id": line.id, "error": line.error});
                let failures: Vec<Value> = self.failures.iter().map(failure).collect();
                output::json(&json!({
                    "created": created, "updated": updated, "skipped": skipped, "failed": failed, "failures": failures,
                }));
            }
            Format::Table => {
                if failed > 0 {
                    let row = |line: ImportLine| vec![line.number.to_string(), line.id, line.error];
                    output::table(&["line", "id", "error"], self.failures.into_iter().map(row).collect());
                }
                output::line(&summary);
            }
        }
        if failed == 0 {
            return Ok(());
        }
        let message = format!("{failed} of {} devices were not imported", self.total);
        Err(CliError::new(Exit::BadInput, message)
            .advise("correct their lines and import the file again; --output csv lists the result of every line"))
    }
}
