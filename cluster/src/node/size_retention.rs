//! Retention by size (`docs/adr/0115`). When this node's replicas exceed the limit, it sends a cutoff to all nodes,
//! and the leaders of those shards trim up to it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use actors::level::{CurrentLevel, Level};
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::time::Instant;

use super::peers::PeerRegistry;
use crate::background::BackgroundWorker;
use crate::fitness::UnhealthyReason;
use crate::requests::node::AdvanceSizeCutoff;
use crate::requests::RpcClient;
use crate::shard::size_limit::{RetainedTelemetry, TelemetrySurvey};

/// A check reads every device, so the pause after it is this many times as long as the check, within the bounds below.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub struct SizeRetentionTask {
    pub bytes_max: u64,
    pub peers: Arc<PeerRegistry>,
    pub rpc: Arc<RpcClient>,
    pub level: Arc<CurrentLevel>,
}

impl SizeRetentionTask {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        metrics::gauge!("holdfast_telemetry_limit_bytes").set(self.bytes_max as f64);
        // A check of a large node would block a shared worker for minutes.
        let worker = BackgroundWorker::start("size retention")?;
        worker.lower_priority();
        let mut pause = PAUSE_MIN;
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = tokio::time::sleep(pause) => {}
            }
            let started = Instant::now();
            let checked = self.check(&worker, stop.clone()).await;
            pause = (started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            match checked {
                Ok(Some(request)) => self.announce(&request).await,
                Err(error) if !stop.is_stopped() => {
                    metrics::counter!("holdfast_size_retention_failures_total").increment(1);
                    tracing::warn!(%error, "failed to apply retention by size; will retry");
                }
                _ => {}
            }
        }
    }

    async fn check(&self, worker: &BackgroundWorker, stop: StopSignal) -> io::Result<Option<AdvanceSizeCutoff>> {
        let mut replicas: Vec<_> = self.peers.groups().iter().map(|group| group.shared.clone()).collect();
        replicas.retain(|shared| shared.shard != ShardId::CATALOG);
        let bytes_max = self.bytes_max;
        let now = self.peers.clock.now();
        // A replica that is catching up may still count deleted devices.
        let may_delete = self.level.get() >= Level::SIZE_RETENTION
            && self.peers.clock.is_settled()
            && !self.peers.health.has(UnhealthyReason::CatchingUp);
        let read = move || -> io::Result<(RetainedTelemetry, Option<AdvanceSizeCutoff>)> {
            let is_cancelled = || stop.is_stopped();
            let survey = TelemetrySurvey::measure(&replicas, bytes_max, &is_cancelled)?;
            let retained = survey.retained();
            let age_ms = retained.oldest_at.map_or(0, |at| now.0.saturating_sub(at.0));
            metrics::gauge!("holdfast_telemetry_retained_bytes").set(retained.payload_bytes as f64);
            metrics::gauge!("holdfast_telemetry_oldest_age_seconds").set(age_ms as f64 / 1000.0);
            let cutoff = if may_delete { survey.cutoff(now)? } else { None };
            let shards = survey.shards();
            Ok((retained, cutoff.map(|cutoff| AdvanceSizeCutoff { shards, cutoff })))
        };
        let (retained, Some(request)) = worker.call(read).await?? else {
            return Ok(None);
        };
        tracing::info!(
            retained_bytes = retained.payload_bytes,
            limit_bytes = bytes_max,
            older_than_secs = now.0.saturating_sub(request.cutoff.until.0) / 1000,
            "telemetry exceeds retention.telemetry_bytes; deleting the oldest"
        );
        Ok(Some(request))
    }

    /// If a leader misses the request and the limit stays exceeded, the next check repeats it.
    async fn announce(&self, request: &AdvanceSizeCutoff) {
        let nodes = self.peers.connected().into_iter().chain([self.peers.me.node]);
        let calls = nodes.map(|node| self.rpc.node(node, request.clone(), REQUEST_TIMEOUT));
        futures::future::join_all(calls).await;
    }
}
