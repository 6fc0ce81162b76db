//! API representations of jobs and job executions.

use std::collections::BTreeMap;

use actors::device::jobs::{ExecutionState, POSITIONS_END};
use actors::device::{ExecutionReason, JobId};
use cluster::api::JobExecutionEntry;
use cluster::catalog::jobs::{JobStage, JobTallies, JobTotals};
use cluster::catalog::plan::PPM_SCALE;
use cluster::catalog::JobRecord;
use cluster::services::jobs::{has_enough_shards, progress};
use node_base::{clock, rfc3339};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

#[derive(Debug, Serialize, ToSchema)]
pub struct JobView {
    pub id: String,
    pub name: String,
    /// `addressing`, `running`, `paused`, `held`, `stopped` or `ended`.
    pub state: &'static str,
    /// The reason for the current state, such as what the job is waiting for.
    pub why: String,
    pub created_at: String,
    pub until: String,
    /// When the job finished; null until then.
    pub ended_at: Option<String>,
    pub by: String,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub condition: Option<Value>,
    #[serde(rename = "do")]
    #[schema(value_type = Object)]
    pub work: Value,
    /// Number of targeted devices. The counts add up to this.
    pub addressed: u64,
    /// Number of listed devices that do not exist.
    pub unknown: u64,
    /// Fraction of the devices that the opened waves allow to start, 0 to 1.
    pub open: f64,
    /// Device counts by state.
    pub counts: BTreeMap<&'static str, u64>,
    /// Device counts by `state/reason`.
    pub reasons: BTreeMap<String, u64>,
    pub waves: Vec<WaveView>,
    /// `true`: `addressed`, `counts` and `reasons` leave out devices, because a shard is unavailable or has not yet
    /// assigned the job to its devices.
    pub partial: bool,
    /// The shards that did not answer.
    pub missing_shards: Vec<u16>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct WaveView {
    pub share: f64,
    pub min: u64,
    /// Rate limit, such as `500/min` or `10/h`; null if unlimited.
    pub rate: Option<String>,
    /// The same in whole devices per minute, rounded down: 0 for `10/h`.
    pub rate_per_min: Option<u32>,
    /// Null if the wave has not opened.
    pub opened_at: Option<String>,
}

impl JobView {
    pub fn new(id: JobId, job: &JobRecord, tally: &JobTotals) -> Self {
        let (state, why) = progress::status(job, tally, clock::now());
        let mut spec: Value = serde_json::from_str(&job.request_json).unwrap_or_default();
        let counts = ExecutionState::ALL.map(|state| (state.name(), tally.counts.in_state(state)));
        let reasons = tally.counts.0.iter();
        let waves = job.plan.waves.iter().enumerate().map(|(at, wave)| WaveView {
            share: f64::from(wave.share) / f64::from(PPM_SCALE),
            min: wave.min,
            rate: wave.rate.map(|rate| rate.to_string()),
            rate_per_min: wave.rate.map(|rate| rate.per_hour() / 60),
            opened_at: job.waves.get(at).copied().map(rfc3339::text),
        });
        Self {
            id: id.to_string(),
            name: job.name.clone(),
            state,
            why,
            created_at: rfc3339::text(job.created),
            until: rfc3339::text(job.plan.until),
            ended_at: job.ended.map(rfc3339::text),
            by: job.by.clone(),
            condition: spec.get_mut("where").map(Value::take).filter(|spec| !spec.is_null()),
            work: spec.get_mut("do").map(Value::take).unwrap_or_default(),
            addressed: tally.counts.total(),
            unknown: job.unknown,
            open: job.opened as f64 / POSITIONS_END as f64,
            counts: counts.into_iter().collect(),
            reasons: reasons.map(|(why, count)| (reason(*why), *count)).collect(),
            waves: waves.collect(),
            partial: false,
            missing_shards: Vec::new(),
        }
    }

    /// Marks counts that leave out devices, and names the missing shards in `why`.
    pub fn mark_partial(&mut self, job: &JobRecord, tally: &JobTotals, counted: &JobTallies) {
        self.missing_shards = counted.missing.iter().map(|shard| shard.0).collect();
        self.partial = !counted.missing.is_empty() || !job.is_addressed(counted.shard_count);
        if counted.missing.is_empty() {
            return;
        }
        let shards: Vec<String> = self.missing_shards.iter().map(u16::to_string).collect();
        let mut notes = vec![
            std::mem::take(&mut self.why),
            format!("counts are partial (unavailable shards: {})", shards.join(", ")),
        ];
        if job.stage == JobStage::Running && self.state != "paused" {
            if job.opened < POSITIONS_END && !has_enough_shards(counted.missing.len(), counted.shard_count) {
                self.state = "held";
                notes.push("no wave opens until half of the shards answer".to_owned());
            } else if tally.counts.open() == 0 {
                self.state = "held";
                notes[0] = "the job has ended on all available shards".to_owned();
            }
        }
        notes.retain(|note| !note.is_empty());
        self.why = notes.join("; ");
    }
}

fn reason(why: ExecutionReason) -> String {
    format!("{}/{}", why.state().name(), why.name())
}

#[derive(Debug, Serialize, ToSchema)]
pub struct JobList {
    /// Newest first.
    pub items: Vec<JobView>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A job's execution on one device.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ShareView)]
pub struct JobExecutionView {
    pub device: String,
    /// `waiting`, `sent`, `working`, `done`, `refused`, `failed`, `missed` or `cancelled`.
    pub state: &'static str,
    pub why: &'static str,
    /// When the execution entered this state.
    pub since: String,
    pub detail: String,
    /// Receipt of the write that recorded this state.
    pub receipt: String,
}

impl From<JobExecutionEntry> for JobExecutionView {
    fn from(entry: JobExecutionEntry) -> Self {
        Self {
            device: entry.device.to_string(),
            state: entry.execution.state().name(),
            why: entry.execution.reason.name(),
            since: rfc3339::text(entry.execution.since),
            detail: entry.execution.detail,
            receipt: entry.receipt.to_string(),
        }
    }
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ShareList)]
pub struct JobExecutionList {
    /// Ordered by device id.
    pub items: Vec<JobExecutionView>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

/// The result of a dry run: the devices that a job would target.
#[derive(Debug, Default, Serialize, ToSchema)]
#[schema(as = Rehearsal)]
pub struct JobDryRun {
    pub addressed: u64,
    /// Number of targeted devices that are currently offline.
    pub unreachable_now: u64,
    /// A sample of the targeted device ids.
    pub sample: Vec<String>,
    /// Listed ids that are not registered devices, at most 100.
    pub unknown: Vec<String>,
    /// Total number of listed ids that are not registered devices.
    pub unknown_count: u64,
}
