//! Writes and reads a drill's output directory:
//!
//! ```text
//! DIR/drill.toml scenario.toml   the inputs, as run
//!     result.json                the complete result
//!     report.html                the result as a self-contained page
//!     junit.xml                  the result for continuous integration
//!     faults.jsonl               each fault's request, outcome and heal time
//!     sightings.jsonl            shard leaders as reported by each node
//!     timeline.json              messages served per shard and second
//!     digests.json               the digest of every replica
//!     run/                       simulator history, audit, metrics and report
//!     nodes/                     node logs
//! ```

mod html;
mod junit;
mod user_checks;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use simulator::run::directory::{read_lines, RunDir, RunFile};
use simulator::run::window::StatsWindow;

use crate::check::{DrillEvidence, HistoryStats, InvariantLimits, TrafficBucket};
use crate::run::DrillResult;

/// The data for the report's charts.
#[derive(Default, Serialize, Deserialize)]
pub struct ShardTimeline {
    pub shards: BTreeMap<u16, Vec<TrafficBucket>>,
}

/// Writes a failing `junit.xml`, which remains if the drill `name` never reaches a verdict.
pub fn write_unfinished(out: &Path, name: &str) -> io::Result<()> {
    RunDir(out.to_owned()).write("junit.xml", junit::unfinished_suite(name).as_bytes())
}

/// Writes `result.json`, `timeline.json`, `report.html` and `junit.xml`.
pub fn write(out: &Path, result: &DrillResult, facts: &HistoryStats) -> io::Result<()> {
    let dir = RunDir(out.to_owned());
    let timeline = ShardTimeline {
        shards: facts.buckets.clone(),
    };
    dir.write_json("result.json", result)?;
    dir.write_json("timeline.json", &timeline)?;
    write_reports(&dir, result, &timeline)
}

/// Regenerates `report.html` and `junit.xml` from the files in the directory and returns the stored result.
pub fn regenerate(out: &Path) -> io::Result<DrillResult> {
    let dir = RunDir(out.to_owned());
    let result: DrillResult = dir.read_json("result.json")?;
    let timeline = dir.read_json("timeline.json").unwrap_or_default();
    write_reports(&dir, &result, &timeline)?;
    Ok(result)
}

/// Loads the evidence from a directory: the history and, if present, the audit, leader observations, digests and
/// faults. Does not contact the cluster.
pub fn evidence(dir: &Path) -> io::Result<DrillEvidence> {
    let verdict = RunDir(dir.to_owned());
    let run = if dir.join("run/history").is_dir() {
        RunDir(dir.join("run"))
    } else {
        verdict.clone()
    };
    let facts = HistoryStats::read(&run.history()).map_err(io::Error::other)?;
    let run_file: Option<RunFile> = run.read_json("run.json").ok();
    let result: Option<DrillResult> = verdict.read_json("result.json").ok();
    Ok(DrillEvidence {
        facts,
        findings: run.read_json("audit.json").ok(),
        audit_skip_reason: "no audit of the cluster's data was run".into(),
        leader_observations: read_lines(&verdict.file("sightings.jsonl"))?,
        faults: result.map_or_else(Vec::new, |result| crate::run::fault_intervals(&result.faults)),
        restored: read_lines(&run.file("restored.jsonl"))?,
        digests: verdict.read_json("digests.json").unwrap_or_default(),
        limits: InvariantLimits {
            sending_ended_us: run_file
                .and_then(|run_file| run_file.sending_ended_us)
                .unwrap_or(u64::MAX),
            ..Default::default()
        },
        ..Default::default()
    })
}

fn write_reports(dir: &RunDir, result: &DrillResult, timeline: &ShardTimeline) -> io::Result<()> {
    let windows: Vec<StatsWindow> = RunDir(dir.file("run")).windows().unwrap_or_default();
    dir.write("junit.xml", junit::drill_suite(result).as_bytes())?;
    if dir.file("run").is_dir() {
        dir.write("run/junit.xml", junit::workload_suite(result).as_bytes())?;
    }
    dir.write("report.html", html::page(result, timeline, &windows).as_bytes())
}
