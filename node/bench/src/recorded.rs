//! Computes benchmark results for any time interval from the per-operation timestamps in a fleet's history.

use std::path::{Path, PathBuf};

use actors::id::{DeviceId, DeviceKey, ShardMap, TenantId};
use chaos::harness::HarnessError;
use node_formats::latency::histogram;
use node_formats::numbers::LatencyPercentiles;
use simulator::history::{
    self, ConnectionEventKind, HistoryOp, HistoryRecord, SimOpKind, SimOpOutcome, HANDSHAKE_RESUMED,
};
use simulator::plan::LoadPlan;
use tempfile::TempDir;

/// The history of a finished fleet. Its directory is deleted on drop.
pub struct FleetRecording {
    /// When the fleet was stopped, in wall-clock µs since it started.
    pub ended_us: u64,
    pub plan: LoadPlan,
    dir: TempDir,
}

/// Counts for one time interval.
pub struct IntervalStats {
    pub sent: u64,
    pub acked: u64,
    pub refused: u64,
    /// Scheduled in the interval but never sent.
    pub dropped: u64,
    /// Latency of the messages acknowledged in the interval, measured from their intended send time.
    pub latency: LatencyPercentiles,
}

impl IntervalStats {
    /// p50 and p99 in milliseconds; NaN when nothing was acknowledged.
    pub fn p50_p99_ms(&self) -> (f64, f64) {
        match self.latency.count {
            0 => (f64::NAN, f64::NAN),
            _ => (self.latency.p50, self.latency.p99),
        }
    }
}

impl FleetRecording {
    pub fn new(ended_us: u64, plan: LoadPlan, dir: TempDir) -> Self {
        Self { ended_us, plan, dir }
    }

    pub fn history(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    /// Statistics for the interval `from_us..to_us`.
    pub fn interval(&self, from_us: u64, to_us: u64) -> Result<IntervalStats, HarnessError> {
        let inside = |at_us: u64| (from_us..to_us).contains(&at_us);
        let mut latency = histogram();
        let mut stats = IntervalStats {
            sent: 0,
            acked: 0,
            refused: 0,
            dropped: 0,
            latency: LatencyPercentiles::default(),
        };
        for_each_op(self.dir.path(), |op| {
            if op.kind != SimOpKind::Telemetry {
                return;
            }
            stats.sent += u64::from(op.sends > 0 && inside(op.sent_us));
            match op.outcome {
                SimOpOutcome::Ok if inside(op.done_us) => {
                    stats.acked += 1;
                    latency.saturating_record(op.latency_us().max(1));
                }
                SimOpOutcome::Refused(_) => stats.refused += u64::from(inside(op.done_us)),
                SimOpOutcome::Dropped => stats.dropped += u64::from(inside(op.intended_us)),
                _ => {}
            }
        })?;
        stats.latency = LatencyPercentiles::from(&latency);
        Ok(stats)
    }

    /// Acknowledged twin reports from `from_us` up to `to_us`.
    pub fn reports(&self, from_us: u64, to_us: u64) -> Result<u64, HarnessError> {
        let mut count = 0;
        for_each_op(self.dir.path(), |op| {
            let counts = op.kind == SimOpKind::Report && op.outcome == SimOpOutcome::Ok;
            count += u64::from(counts && (from_us..to_us).contains(&op.done_us));
        })?;
        Ok(count)
    }

    /// Connections that were opened from `from_us` up to `to_us`, and how many of them resumed a TLS session.
    pub fn connects(&self, from_us: u64, to_us: u64) -> Result<(u64, u64), HarnessError> {
        let (mut opened, mut resumed) = (0, 0);
        let read = history::read(self.dir.path(), |record| match record {
            HistoryRecord::ConnectionEvent(note)
                if note.kind == ConnectionEventKind::Connected && (from_us..to_us).contains(&note.at_us) =>
            {
                opened += 1;
                resumed += u64::from(note.code == HANDSHAKE_RESUMED);
            }
            _ => {}
        });
        read.map_err(|e| HarnessError::new("the fleet's history", e))?;
        Ok((opened, resumed))
    }

    /// When the last connection of the interval was opened, and the longest wait of a message that was sent before its
    /// end and completed after its start, both in µs.
    pub fn last_connect_and_longest_wait(&self, from_us: u64, to_us: u64) -> Result<(u64, u64), HarnessError> {
        let (mut connected_us, mut wait_us) = (from_us, 0);
        let read = history::read(self.dir.path(), |record| match record {
            HistoryRecord::ConnectionEvent(note)
                if note.kind == ConnectionEventKind::Connected && note.at_us < to_us =>
            {
                connected_us = connected_us.max(note.at_us);
            }
            HistoryRecord::Op(op) if op.intended_us < to_us && op.done_us >= from_us => {
                wait_us = wait_us.max(op.latency_us())
            }
            _ => {}
        });
        read.map_err(|e| HarnessError::new("the fleet's history", e))?;
        Ok((connected_us, wait_us))
    }

    /// Numbers of messages with an unknown outcome and of acknowledged messages, over the fleet's lifetime.
    pub fn unknown_and_acked(&self) -> Result<(u64, u64), HarnessError> {
        let (mut unknown, mut acked) = (0, 0);
        for_each_op(self.dir.path(), |op| {
            if op.kind == SimOpKind::Telemetry {
                unknown += u64::from(op.outcome == SimOpOutcome::Unknown);
                acked += u64::from(op.outcome == SimOpOutcome::Ok);
            }
        })?;
        Ok((unknown, acked))
    }

    /// Sorted acknowledgement times of each shard, in wall-clock µs since the fleet started.
    pub fn acknowledged_us(&self, shards: u16) -> Result<Vec<Vec<u64>>, HarnessError> {
        let mut times = vec![Vec::new(); usize::from(shards)];
        for_each_op(self.dir.path(), |op| {
            if let (SimOpKind::Telemetry, SimOpOutcome::Ok) = (op.kind, op.outcome) {
                times[shard_of(&self.plan, op.subject, shards)].push(op.done_us);
            }
        })?;
        times.iter_mut().for_each(|times| times.sort_unstable());
        Ok(times)
    }
}

/// Time of each shard's first acknowledgement. The history may still be written.
pub fn first_acknowledged_us(dir: &Path, plan: &LoadPlan, shards: u16) -> Result<Vec<Option<u64>>, HarnessError> {
    let mut first: Vec<Option<u64>> = vec![None; usize::from(shards)];
    if history::parts(dir).is_err() {
        return Ok(first); // no history yet
    }
    for_each_op(dir, |op| {
        if let (SimOpKind::Telemetry, SimOpOutcome::Ok) = (op.kind, op.outcome) {
            let slot = &mut first[shard_of(plan, op.subject, shards)];
            *slot = Some(slot.map_or(op.done_us, |at| at.min(op.done_us)));
        }
    })?;
    Ok(first)
}

fn for_each_op(dir: &Path, mut visit: impl FnMut(&HistoryOp)) -> Result<(), HarnessError> {
    let read = history::read(dir, |record| {
        if let HistoryRecord::Op(op) = record {
            visit(&op);
        }
    });
    read.map(drop).map_err(|e| HarnessError::new("the fleet's history", e))
}

fn shard_of(plan: &LoadPlan, subject: u32, shards: u16) -> usize {
    let (id, _) = plan.roster.subject_id(&plan.loaded, subject);
    let id = DeviceId::parse(&id).expect("a validated scenario has valid device ids");
    usize::from(ShardMap::new(shards).shard_of(&DeviceKey::new(TenantId::DEFAULT, id)).0)
}
