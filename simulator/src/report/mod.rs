//! The final report of a run, in human-readable, JSON and CI formats.
//!
//! The report is computed from the run directory, so it can be regenerated at any time. Totals come from the history,
//! or from the live metrics if part of the history was deleted.

mod abort;
mod attribution;
mod breakdown;
mod builder;
pub mod compare;
pub mod conclude;
mod html;
mod jobs;
mod junit;
mod latency_metrics;
pub mod live;
pub mod metrics;
mod model;
mod page;
mod qos0;
mod requests;
mod sending;
mod subscribers;
mod verdict;
mod warnings;

use std::io;
use std::path::Path;

use node_formats::numbers::LatencyPercentiles;

use crate::audit::AuditFindings;
use crate::consumer;
use crate::history::summary::{summarise, SummaryContext};
use crate::history::HistoryReadError;
use crate::plan::presence::PlannedPresence;
use crate::plan::roster::FleetRoster;
use crate::run::directory::{read_lines, RunDir, RunFile};
use crate::scenario::{self, LoadScenario};
use builder::SimReportBuilder;

pub use abort::AbortEvaluator;
pub use attribution::{ProblemCause, RunConditions};
pub use jobs::JobResults;
pub use model::{FleetResults, PhaseResults, ReportSeries, SimulatorReport};
pub use requests::RequestResults;
pub use subscribers::SubscriberDeliveries;
pub use verdict::{SimulatorVerdict, ThresholdCheck};

/// Send lag, in ms, above which the generator is reported as the bottleneck, provided that the lag also exceeds
/// `LAG_WARNING_PART` of the latency.
const LAG_WARNING_MS: f64 = 20.0;
const LAG_WARNING_PART: f64 = 0.1;

/// Whether send lag is large enough to distort the measured latency.
fn is_bottleneck(lag: &LatencyPercentiles, latency: &LatencyPercentiles) -> bool {
    lag.p99 > LAG_WARNING_MS && lag.p99 > latency.p99 * LAG_WARNING_PART
}

#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    #[error("{0}")]
    Disk(#[from] io::Error),
    #[error("{0}")]
    History(#[from] HistoryReadError),
}

/// Computes the report of a run.
pub fn compute(
    dir: &Path,
    audit: Option<AuditFindings>,
    not_audited: Option<String>,
) -> Result<(SimulatorReport, ReportSeries), ReportError> {
    let files = RunDir(dir.to_owned());
    let run: RunFile = files.read_json("run.json")?;
    let scenario = scenario_of(&files)?;
    let mut series = ReportSeries {
        windows: files.windows()?,
        nodes: read_lines(&files.file("nodes.jsonl"))?,
        unserved: Vec::new(),
    };
    // The profiles give the number of children per device, which is needed to map subjects to fleets.
    let loaded = scenario::load_without_files(&files.file("scenario.toml")).ok();
    let roster = loaded.as_ref().map(FleetRoster::new);
    let end_us = run.ended_us.or(series.windows.last().map(|window| window.to_us));
    let context = SummaryContext {
        end_us: end_us.unwrap_or(0),
        roster: roster.as_ref(),
        phases: &run.phases,
        presence: loaded.as_ref().map(PlannedPresence::new).unwrap_or_default(),
        dropped_from_us: match run.prepared_unix_us {
            0 => run.sending_ended_us.unwrap_or(0),
            _ => 0,
        },
    };
    let summary = summarise(&files.history(), &context)?;
    series.unserved.clone_from(&summary.unserved);
    let sends = loaded.is_some_and(|loaded| {
        let fleets = loaded.scenario.fleet.iter().enumerate();
        fleets
            .into_iter()
            .any(|(at, fleet)| fleet.replay.is_some() || !loaded.profile(at).stream.is_empty())
    });
    let builder = SimReportBuilder {
        consumers: consumer::results::read(&files, &scenario),
        scenario: &scenario,
        series: &series,
        summary: &summary,
        end_us: context.end_us,
        sends,
        jobs: JobResults::read(&scenario, &files),
    };
    let report = builder.assemble(run.clone(), audit, not_audited);
    Ok((report, series))
}

/// Reads the run's scenario without resolving traces or host names, which may no longer exist.
fn scenario_of(files: &RunDir) -> io::Result<LoadScenario> {
    let text = std::fs::read_to_string(files.file("scenario.toml"))?;
    toml::from_str(&text).map_err(io::Error::other)
}

impl SimulatorReport {
    /// States how many QoS 0 messages are missing or unverified, if any.
    pub fn qos0_shortfall(&self) -> Option<String> {
        qos0::shortfall(self.counts.unconfirmed, self.audit.as_ref())
    }

    /// Writes `report.json`, `report.html` and `junit.xml` to the run directory.
    pub fn write(&self, dir: &Path, series: &ReportSeries) -> io::Result<()> {
        let files = RunDir(dir.to_owned());
        files.write_json("report.json", self)?;
        files.write("junit.xml", junit::xml(self).as_bytes())?;
        files.write("report.html", html::page(self, series).as_bytes())
    }
}
