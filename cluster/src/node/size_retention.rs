//! Retention by size (`docs/internals/adr/0115`). When this node's replicas exceed the limit, it sends a cutoff to all
//! nodes, and the leaders of those shards trim up to it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use actors::level::{CurrentLevel, Level};
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::time::Instant;

use super::peers::PeerRegistry;
use super::reports;
use crate::background::BackgroundWorker;
use crate::fitness::UnhealthyReason;
use crate::raft::group::RaftGroup;
use crate::requests::node::AdvanceSizeCutoff;
use crate::requests::RpcClient;
use crate::shard::size_limit::{RetainedTelemetry, TelemetrySurvey};

/// A check reads every device, so the pause after it is this many times as long as the check, within the bounds below.
/// It is shorter if the limit would be exceeded meanwhile.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);
const LIMIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub struct SizeRetentionTask {
    pub peers: Arc<PeerRegistry>,
    pub rpc: Arc<RpcClient>,
    pub level: Arc<CurrentLevel>,
}

impl SizeRetentionTask {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        loop {
            tokio::select! {
                biased;
                () = stop.stopped() => return Ok(()),
                () = self.limit_changes_from(None) => {}
            }
            if let Some(bytes_max) = self.limit() {
                let gauge = metrics::gauge!("holdfast_telemetry_limit_bytes");
                gauge.set(bytes_max as f64);
                self.enforce(bytes_max, stop.clone()).await?;
                // A gauge cannot be removed, and no alert fires on NaN.
                gauge.set(f64::NAN);
            }
        }
    }

    fn limit(&self) -> Option<u64> {
        self.peers.service.policy.retention().limits.telemetry_bytes
    }

    async fn limit_changes_from(&self, known: Option<u64>) {
        while self.limit() == known {
            crate::aligned_tick::sleep(LIMIT_CHECK_INTERVAL).await;
        }
    }

    /// Returns when the limit changes or the node stops.
    async fn enforce(&self, bytes_max: u64, mut stop: StopSignal) -> Result<(), TaskError> {
        // A check of a large node would block a shared worker for minutes. At a lower priority, it would fall behind a
        // load that saturates the CPUs.
        let worker = BackgroundWorker::start("size retention")?;
        let checks = metrics::counter!("holdfast_size_retention_checks_total");
        tracing::info!("counting the stored telemetry for retention.telemetry_bytes");
        let (mut pause, mut previous_start) = (PAUSE_MIN, None);
        loop {
            let committed = tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = self.limit_changes_from(Some(bytes_max)) => return Ok(()),
                committed = self.commit_indexes_during(pause) => committed,
            };
            let started = Instant::now();
            let checked = self
                .check(&worker, bytes_max, self.may_delete(&committed), stop.clone())
                .await;
            pause = (started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            match checked {
                Ok((retained, request)) => {
                    checks.increment(1);
                    if previous_start.is_none() {
                        tracing::info!(retained_bytes = retained.payload_bytes, "counted the stored telemetry");
                    }
                    let interval = started - previous_start.replace(started).unwrap_or(started);
                    pause = retained
                        .time_to_fill(bytes_max, interval)
                        .saturating_sub(started.elapsed())
                        .clamp(PAUSE_MIN, pause);
                    if let Some(request) = request.filter(|_| self.limit() == Some(bytes_max)) {
                        self.announce(&request).await;
                    }
                }
                Err(error) if !stop.is_stopped() => {
                    metrics::counter!("holdfast_size_retention_failures_total").increment(1);
                    tracing::warn!(%error, "failed to apply retention by size; will retry");
                }
                _ => {}
            }
        }
    }

    /// Waits for `pause`. Returns what the leaders had committed [`PAUSE_MIN`] before its end.
    async fn commit_indexes_during(&self, pause: Duration) -> BTreeMap<ShardId, u64> {
        tokio::time::sleep(pause.saturating_sub(PAUSE_MIN)).await;
        let nodes = self.peers.connected().into_iter().chain([self.peers.me.node]);
        let reports = reports::fetch(&self.rpc, nodes.collect()).await;
        tokio::time::sleep(PAUSE_MIN).await;
        reports::leader_rows(&reports)
            .into_iter()
            .map(|(shard, row)| (shard, row.committed))
            .collect()
    }

    /// A replica that is catching up may still count deleted devices.
    fn may_delete(&self, committed: &BTreeMap<ShardId, u64>) -> bool {
        let lags = |group: &RaftGroup| {
            let has_leader = group
                .role()
                .leader
                .is_some_and(|leader| self.peers.is_connected(leader));
            !group.shared.is_stopped()
                && is_behind(group.applied_index(), committed.get(&group.shard).copied(), has_leader)
        };
        self.level.get() >= Level::SIZE_RETENTION
            && self.peers.service.policy.retention().may_delete()
            && self.peers.clock.is_settled()
            && !self.peers.health.has(UnhealthyReason::CatchingUp)
            && !self.peers.groups().iter().any(lags)
    }

    async fn check(
        &self,
        worker: &BackgroundWorker,
        bytes_max: u64,
        may_delete: bool,
        stop: StopSignal,
    ) -> io::Result<(RetainedTelemetry, Option<AdvanceSizeCutoff>)> {
        let mut replicas: Vec<_> = self.peers.groups().iter().map(|group| group.shared.clone()).collect();
        replicas.retain(|shared| shared.shard != ShardId::CATALOG);
        let clock = self.peers.clock.clone();
        let read = move || -> io::Result<(RetainedTelemetry, Option<AdvanceSizeCutoff>)> {
            let is_cancelled = || stop.is_stopped();
            let survey = TelemetrySurvey::measure(&replicas, bytes_max, &is_cancelled)?;
            // The survey includes messages that arrived while it ran.
            let (retained, now) = (survey.retained(), clock.now());
            let age_ms = retained.oldest_at.map_or(0, |at| now.0.saturating_sub(at.0));
            metrics::gauge!("holdfast_telemetry_retained_bytes").set(retained.payload_bytes as f64);
            metrics::gauge!("holdfast_telemetry_oldest_age_seconds").set(age_ms as f64 / 1000.0);
            let cutoff = if may_delete { survey.cutoff(now)? } else { None };
            let shards = survey.shards();
            Ok((retained, cutoff.map(|cutoff| AdvanceSizeCutoff { shards, cutoff })))
        };
        let (retained, request) = worker.call(read).await??;
        if let Some(request) = &request {
            tracing::info!(
                retained_bytes = retained.payload_bytes,
                limit_bytes = bytes_max,
                older_than_secs = self.peers.clock.now().0.saturating_sub(request.cutoff.until.0) / 1000,
                "telemetry exceeds retention.telemetry_bytes; deleting the oldest"
            );
        }
        Ok((retained, request))
    }

    /// If a leader misses the request and the limit stays exceeded, the next check repeats it.
    async fn announce(&self, request: &AdvanceSizeCutoff) {
        let nodes = self.peers.connected().into_iter().chain([self.peers.me.node]);
        let calls = nodes.map(|node| self.rpc.node(node, request.clone(), REQUEST_TIMEOUT));
        futures::future::join_all(calls).await;
    }
}

/// An empty replica counts nothing, and a shard without a leader must not suspend the limit.
fn is_behind(applied: u64, committed: Option<u64>, has_leader: bool) -> bool {
    applied > 0 && committed.map_or(has_leader, |index| applied < index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_may_lag_prevents_a_cutoff() {
        for (case, applied, committed, has_leader, expected) in [
            ("current", 9, Some(9), true, false),
            ("lagging", 8, Some(9), true, true),
            ("the leader did not report", 9, None, true, true),
            ("no leader", 9, None, false, false),
            ("empty", 0, Some(9), true, false),
        ] {
            assert_eq!(is_behind(applied, committed, has_leader), expected, "{case}");
        }
    }
}
