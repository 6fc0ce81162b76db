//! The progress and the summary of `holdfast device import`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use node_api::device_files::DeviceFileColumn;
use node_api::device_imports::{is_module_id, ImportOutcome};
use node_device_files::DeviceFile;
use serde_json::value::RawValue;
use serde_json::{json, Value};

use crate::csv;
use crate::failure::{CliError, Exit};
use crate::output::{self, Format, ProgressLine};

const LISTED_FAILURES_MAX: usize = 100;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub struct ImportLine {
    pub number: u64,
    pub id: String,
    /// The device, as long as it has to be sent.
    pub pending: Option<Box<RawValue>>,
    pub outcome: ImportOutcome,
    pub error: String,
    pub warning: Option<String>,
}

pub struct ImportReport {
    format: Format,
    is_dry_run: bool,
    total: u64,
    has_modules: bool,
    file_warnings: Vec<String>,
    columns: Vec<DeviceFileColumn>,
    /// For each warning of the cluster, its first line and the number of lines.
    line_warnings: BTreeMap<String, (u64, u64)>,
    /// By [`ImportOutcome`].
    counts: [u64; 4],
    failures: Vec<ImportLine>,
    progress: ProgressLine,
    shown_at: Instant,
}

impl ImportReport {
    /// Prints the file's warnings.
    pub fn new(format: Format, file: &DeviceFile, is_dry_run: bool) -> Self {
        for warning in &file.warnings {
            output::warn(&format!("warning: {warning}"));
        }
        if format == Format::Csv {
            output::text(&csv::header(["line", "id", "result", "error"]));
        }
        Self {
            format,
            is_dry_run,
            total: file.count,
            has_modules: false,
            file_warnings: file.warnings.clone(),
            columns: file.columns.clone(),
            line_warnings: BTreeMap::new(),
            counts: [0; 4],
            failures: Vec::new(),
            progress: ProgressLine::new(),
            shown_at: Instant::now(),
        }
    }

    pub fn add(&mut self, batch: Vec<ImportLine>) {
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
        for mut line in batch {
            self.has_modules |= is_module_id(&line.id);
            if let Some(warning) = line.warning.take() {
                self.line_warnings.entry(warning).or_insert((line.number, 0)).1 += 1;
            }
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

    /// Prints a warning about the whole file.
    pub fn warn(&mut self, warning: String) {
        output::warn(&format!("warning: {warning}"));
        self.file_warnings.push(warning);
    }

    fn summary(&self) -> String {
        let [created, updated, skipped, failed] = self.counts;
        let (done, total) = (self.counts.iter().sum::<u64>(), self.total);
        let prefix = if self.is_dry_run {
            "dry run, nothing was changed: "
        } else {
            ""
        };
        let what = if self.has_modules {
            "devices and modules"
        } else {
            "devices"
        };
        format!(
            "{prefix}{done} of {total} {what}: {created} created, {updated} updated, {skipped} skipped, {failed} failed"
        )
    }

    pub fn aborted(&self, error: CliError, has_started: bool) -> CliError {
        if !has_started || self.is_dry_run {
            return error;
        }
        output::warn(&format!("stopped after {}", self.summary()));
        error.advise("some later devices may have been imported too; run the same command again to continue")
    }

    pub fn finish(self) -> Result<(), CliError> {
        let (summary, [created, updated, skipped, failed]) = (self.summary(), self.counts);
        drop(self.progress);
        let mut warnings = self.file_warnings;
        for (warning, (first, lines)) in self.line_warnings {
            let warning = match lines {
                1 => format!("line {first}: {warning}"),
                _ => format!("line {first} and {} more: {warning}", lines - 1),
            };
            output::warn(&format!("warning: {warning}"));
            warnings.push(warning);
        }
        match self.format {
            Format::Csv => output::warn(&summary),
            Format::Json => {
                let failure = |line: &ImportLine| json!({"line": line.number, "id": line.id, "error": line.error});
                let failures: Vec<Value> = self.failures.iter().map(failure).collect();
                output::json(&json!({
                    "created": created, "updated": updated, "skipped": skipped, "failed": failed, "failures": failures,
                    "dry_run": self.is_dry_run, "warnings": warnings, "columns": self.columns,
                }));
            }
            Format::Table => {
                if self.is_dry_run && !self.columns.is_empty() {
                    let row = |column: DeviceFileColumn| vec![column.name, column.kind.name().to_owned()];
                    output::table(&["column", "type"], self.columns.into_iter().map(row).collect());
                }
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
        let verb = if self.is_dry_run { "would not be" } else { "were not" };
        let message = format!("{failed} of {} devices {verb} imported", self.total);
        Err(CliError::new(Exit::BadInput, message)
            .advise("correct their lines and import the file again; --output csv lists the result of every line"))
    }
}
