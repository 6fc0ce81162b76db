//! A job and its shares as they are told.

use std::collections::BTreeMap;

use actors::device::jobs::{ShareState, EVERYBODY};
use actors::device::{JobId, Why};
use cluster::api::ShareTold;
use cluster::catalog::jobs::{JobTallies, Stage, Tally};
use cluster::catalog::plan::WHOLE;
use cluster::catalog::Job;
use cluster::jobs::{has_enough_shards, progress};
use node_base::{clock, stamp};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

#[derive(Debug, Serialize, ToSchema)]
pub struct JobView {
    pub id: String,
    pub name: String,
    /// `addressing`, `running`, `paused`, `held`, `stopped` or `ended`.
    pub state: &'static str,
    /// What it waits for, or why it is so.
    pub why: String,
    pub created_at: String,
    pub until: String,
    /// When it was over; null before.
    pub ended_at: Option<String>,
    pub by: String,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub condition: Option<Value>,
    #[serde(rename = "do")]
    #[schema(value_type = Object)]
    pub work: Value,
    /// Devices that have a share of it; the counts add up to this.
    pub addressed: u64,
    /// Devices that were named and do not exist.
    pub unknown: u64,
    /// What part of them may have begun, 0 to 1.
    pub open: f64,
    /// By state.
    pub counts: BTreeMap<&'static str, u64>,
    /// By `state/reason`.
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
    /// As `500/min` or `10/h`; null: unlimited.
    pub rate: Option<String>,
    /// The same in whole devices per minute, rounded down: 0 for `10/h`.
    pub rate_per_min: Option<u32>,
    /// Null: it has not opened.
    pub opened_at: Option<String>,
}

impl JobView {
    pub fn new(id: JobId, job: &Job, tally: &Tally) -> Self {
        let (state, why) = progress::told(job, tally, clock::now());
        let mut told: Value = serde_json::from_str(&job.told).unwrap_or_default();
        let counts = ShareState::ALL.map(|state| (state.name(), tally.counts.of(state)));
        let reasons = tally.counts.0.iter();
        let waves = job.plan.waves.iter().enumerate().map(|(at, wave)| WaveView {
            share: f64::from(wave.share) / f64::from(WHOLE),
            min: wave.min,
            rate: wave.rate.map(|rate| rate.to_string()),
            rate_per_min: wave.rate.map(|rate| rate.per_hour() / 60),
            opened_at: job.waves.get(at).copied().map(stamp::text),
        });
        Self {
            id: id.to_string(),
            name: job.name.clone(),
            state,
            why,
            created_at: stamp::text(job.created),
            until: stamp::text(job.plan.until),
            ended_at: job.ended.map(stamp::text),
            by: job.by.clone(),
            condition: told.get_mut("where").map(Value::take).filter(|told| !told.is_null()),
            work: told.get_mut("do").map(Value::take).unwrap_or_default(),
            addressed: tally.counts.all(),
            unknown: job.unknown,
            open: job.opened as f64 / EVERYBODY as f64,
            counts: counts.into_iter().collect(),
            reasons: reasons.map(|(why, count)| (reason(*why), *count)).collect(),
            waves: waves.collect(),
            partial: false,
            missing_shards: Vec::new(),
        }
    }

    /// Marks counts that leave out devices, and names the missing shards in `why`.
    pub fn mark_partial(&mut self, job: &Job, tally: &Tally, counted: &JobTallies) {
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
        if job.stage == Stage::Running && self.state != "paused" {
            if job.opened < EVERYBODY && !has_enough_shards(counted.missing.len(), counted.shard_count) {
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

fn reason(why: Why) -> String {
    format!("{}/{}", why.state().name(), why.name())
}

#[derive(Debug, Serialize, ToSchema)]
pub struct JobList {
    /// The newest first.
    pub items: Vec<JobView>,
    /// `cursor` of the next page; null on the last.
    pub next: Option<String>,
}

/// What has become of one device.
#[derive(Debug, Serialize, ToSchema)]
pub struct ShareView {
    pub device: String,
    /// `waiting`, `sent`, `working`, `done`, `refused`, `failed`, `missed` or `cancelled`.
    pub state: &'static str,
    pub why: &'static str,
    /// Since when.
    pub since: String,
    pub detail: String,
    /// Of the write that says so.
    pub receipt: String,
}

impl From<ShareTold> for ShareView {
    fn from(told: ShareTold) -> Self {
        Self {
            device: told.device.to_string(),
            state: told.share.state().name(),
            why: told.share.why.name(),
            since: stamp::text(told.share.since),
            detail: told.share.detail,
            receipt: told.receipt.to_string(),
        }
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ShareList {
    /// In the order of the device ids.
    pub items: Vec<ShareView>,
    /// `cursor` of the next page; null on the last.
    pub next: Option<String>,
}

/// Whom a job would address.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Rehearsal {
    pub addressed: u64,
    /// Of those, not connected at the moment.
    pub unreachable_now: u64,
    /// Some of them.
    pub sample: Vec<String>,
    /// Ids that are no devices, at most 100 of them.
    pub unknown: Vec<String>,
    /// How many ids are no devices.
    pub unknown_count: u64,
}
