//! Converts jobs and job executions to their API representations.

use actors::device::jobs::{ExecutionState, POSITIONS_END};
use actors::device::{ExecutionReason, JobId};
use cluster::api::JobExecutionEntry;
use cluster::catalog::jobs::{JobStage, JobTallies, JobTotals};
use cluster::catalog::plan::PPM_SCALE;
use cluster::catalog::JobRecord;
use cluster::services::jobs::{has_enough_shards, progress};
use node_api::jobs::{JobExecutionView, JobView, WaveView};
use node_base::{clock, rfc3339};
use serde_json::Value;

pub fn from_record(id: JobId, job: &JobRecord, tally: &JobTotals) -> JobView {
    let (state, reason) = progress::status(job, tally, clock::now());
    let mut spec: Value = serde_json::from_str(&job.request_json).unwrap_or_default();
    let counts = ExecutionState::ALL.map(|state| (state.name().to_owned(), tally.counts.in_state(state)));
    let reasons = tally.counts.0.iter();
    let waves = job.plan.waves.iter().enumerate().map(|(at, wave)| {
        let fraction = f64::from(wave.share) / f64::from(PPM_SCALE);
        WaveView {
            fraction,
            share: fraction,
            min: wave.min,
            rate: wave.rate.map(|rate| rate.to_string()),
            rate_per_min: wave.rate.map(|rate| rate.per_hour() / 60),
            opened_at: job.waves.get(at).copied().map(rfc3339::text),
        }
    });
    let targeted = tally.counts.total();
    JobView {
        id: id.to_string(),
        name: job.name.clone(),
        state: state.to_owned(),
        reason: reason.clone(),
        why: reason,
        created_at: rfc3339::text(job.created),
        until: rfc3339::text(job.plan.until),
        ended_at: job.ended.map(rfc3339::text),
        by: job.by.clone(),
        condition: spec.get_mut("where").map(Value::take).filter(|spec| !spec.is_null()),
        work: spec.get_mut("do").map(Value::take).unwrap_or_default(),
        targeted,
        addressed: targeted,
        unknown: job.unknown,
        open: job.opened as f64 / POSITIONS_END as f64,
        counts: counts.into_iter().collect(),
        reasons: reasons.map(|(reason, count)| (reason_key(*reason), *count)).collect(),
        waves: waves.collect(),
        partial: false,
        missing_shards: Vec::new(),
    }
}

/// Sets the reason under both of its names.
pub fn set_reason(view: &mut JobView, reason: String) {
    view.why.clone_from(&reason);
    view.reason = reason;
}

/// Marks counts that leave out devices, and names the missing shards in `reason`.
pub fn mark_partial(view: &mut JobView, job: &JobRecord, tally: &JobTotals, counted: &JobTallies) {
    view.missing_shards = counted.missing.iter().map(|shard| shard.0).collect();
    view.partial = !counted.missing.is_empty() || !job.is_addressed(counted.shard_count);
    if counted.missing.is_empty() {
        return;
    }
    let shards: Vec<String> = view.missing_shards.iter().map(u16::to_string).collect();
    let mut notes = vec![
        std::mem::take(&mut view.reason),
        format!("counts are partial (unavailable shards: {})", shards.join(", ")),
    ];
    if job.stage == JobStage::Running && view.state != "paused" {
        if job.opened < POSITIONS_END && !has_enough_shards(counted.missing.len(), counted.shard_count) {
            view.state = "held".to_owned();
            notes.push("no wave opens until half of the shards answer".to_owned());
        } else if tally.counts.open() == 0 {
            view.state = "held".to_owned();
            notes[0] = "the job has ended on all available shards".to_owned();
        }
    }
    notes.retain(|note| !note.is_empty());
    set_reason(view, notes.join("; "));
}

fn reason_key(reason: ExecutionReason) -> String {
    format!("{}/{}", reason.state().name(), reason.name())
}

pub fn execution(entry: JobExecutionEntry) -> JobExecutionView {
    let reason = entry.execution.reason.name();
    JobExecutionView {
        device: entry.device.to_string(),
        state: entry.execution.state().name().to_owned(),
        reason: reason.to_owned(),
        why: reason.to_owned(),
        since: rfc3339::text(entry.execution.since),
        detail: entry.execution.detail,
        receipt: entry.receipt.to_string(),
    }
}
