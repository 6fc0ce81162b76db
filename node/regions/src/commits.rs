//! Finds out whether this stamp can commit writes, by committing an entry in every shard. An automatic failover depends on
//! the answer of both stamps.

use std::time::Duration;

use actors::id::{ShardId, TenantId};
use cluster::api::LogPosition;
use cluster::replica::ReplicationCommand;
use tokio::time::Instant;

use crate::protocol::{LinkRequest, UNSUPPORTED};
use crate::{lock, StampError, StampService};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A result expires after this time, in case the probes themselves are blocked.
const RESULT_AGE_MAX: Duration = Duration::from_secs(8);

/// A series of probes that all succeeded.
#[derive(Clone, Copy)]
pub(crate) struct CommitStreak {
    first: Instant,
    last: Instant,
}

impl StampService {
    /// For how long all shards have been committing. `None` if one cannot, or if that is unknown.
    pub(crate) fn committing_for(&self) -> Option<Duration> {
        let streak = lock(&self.commits).filter(|it| it.last.elapsed() < RESULT_AGE_MAX)?;
        Some(streak.first.elapsed())
    }

    /// Runs on the catalog's leader, and probes only while a tenant has a witness.
    pub(crate) async fn probe_commits(&self) {
        *lock(&self.commits) = None;
        let mut was_failing = false;
        loop {
            let stamps = self.stamps();
            let Some((tenant, _)) = stamps.attached().find(|(_, record)| record.witness.is_some()) else {
                self.pause_after(&stamps, PROBE_INTERVAL * 5).await;
                continue;
            };
            let started = Instant::now();
            let probes = futures::future::join_all(self.shards().map(|shard| self.commits_in(shard, tenant)));
            let failed = probes.await.into_iter().filter(|is_committed| !is_committed).count();
            let first = self.committing_for().and(*lock(&self.commits)).map(|it| it.first);
            *lock(&self.commits) = (failed == 0).then(|| CommitStreak {
                first: first.unwrap_or(started),
                last: Instant::now(),
            });
            match (std::mem::replace(&mut was_failing, failed > 0), failed) {
                (false, 1..) => tracing::warn!(
                    shards = failed,
                    "shards cannot commit writes; if this lasts, tenants with a witness fail over"
                ),
                (true, 0) => tracing::info!("all shards commit writes again"),
                _ => {}
            }
            tokio::time::sleep_until(started + PROBE_INTERVAL).await;
        }
    }

    /// Set if the standby could not take over. Without new writes, a switchover would otherwise not notice that.
    pub(crate) async fn inability_to_commit(&self, tenant: TenantId, peer: &str) -> Option<String> {
        match self.call_peer(peer, LinkRequest::ProbeCommits { tenant }).await {
            Ok(true) => None,
            Err(StampError::Conflict(reason)) if reason == UNSUPPORTED => None,
            Ok(false) | Err(_) => Some(format!(
                "stamp {peer} cannot commit writes, so no stamp would serve the tenant"
            )),
        }
    }

    pub(crate) async fn commits_in_all(&self, tenant: TenantId) -> bool {
        let probes = futures::future::join_all(self.shards().map(|shard| self.commits_in(shard, tenant)));
        probes.await.into_iter().all(|is_committed| is_committed)
    }

    /// A nearly full disk still commits small entries, but no telemetry.
    async fn commits_in(&self, shard: ShardId, tenant: TenantId) -> bool {
        // No log has this position, so the entry has no effect.
        let probe = ReplicationCommand::Trim(LogPosition::default());
        self.cluster.can_store_in(shard) && self.command(shard, tenant, probe).await.is_ok()
    }
}
