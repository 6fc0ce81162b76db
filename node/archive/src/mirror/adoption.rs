//! Keeps each message once when a replicated tenant adopts files whose feed positions are uncertain
//! (`docs/internals/adr/0135`).
//!
//! The other stamp archives its feeds first, so its positions are later than every adopted row. This stamp continues
//! from there, and a merge adds the rows in between by their identity.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::id::ShardId;
use cluster::catalog::stamps::{ReplicationPhase, TenantReplication};

use super::peer::PeerRequest;
use super::{MirrorState, TICK};
use crate::error::{ArchiveError, Result};
use crate::manifest::{Manifest, ShardPosition};
use crate::reader::decode;
use crate::tenant::TenantArchive;

/// How long an adoption waits for the merge. A longer one continues in the background.
const MERGE_WAIT: Duration = Duration::from_secs(30);
/// Between the clocks of one stamp's nodes.
const NODE_SKEW_MS_MAX: u64 = 1_000;
const FIRST_PAGE_BYTES: u64 = 64 << 10;

/// Where an adopted archive continues, and its state until the merge.
pub(crate) struct PeerContinuation {
    pub positions: BTreeMap<ShardId, ShardPosition>,
    pub state: MirrorState,
}

/// Whether a failover since the checkpoint may have stored its rows again, at later offsets.
pub(super) fn may_have_recovered_rows(stored: Option<&MirrorState>, record: &TenantReplication) -> bool {
    let has_followed = matches!(record.phase, ReplicationPhase::Standby | ReplicationPhase::Fenced);
    let is_earlier = stored.map_or(0, |state| state.epoch) < record.epoch;
    is_earlier && !record.is_detached() && (has_followed || record.awaits_recovery())
}

impl TenantArchive {
    /// An adoption cannot relate positions to incomplete feeds, and would archive their rows again.
    pub(crate) fn check_feeds_are_copied(&self) -> Result<()> {
        if self.replication().is_none_or(|it| it.phase.has_complete_copy()) {
            return Ok(());
        }
        let reason = "this stamp has no complete copy of the tenant yet; adopt the archive when it is the standby";
        Err(ArchiveError::Invalid(reason.to_owned()))
    }

    /// `None` if the positions of `adopted` apply. `is_exact` tells whether its files end at those.
    ///
    /// # Errors
    /// `Unconfirmed` if rows may be doubled, unless `is_confirmed`.
    pub(crate) async fn continuation_of_adopted(
        &self,
        (adopted, is_exact): (&Manifest, bool),
        is_confirmed: bool,
    ) -> Result<Option<PeerContinuation>> {
        let Some(record) = self.replication().filter(|_| !adopted.files.is_empty()) else {
            return Ok(None);
        };
        if is_exact && !may_have_recovered_rows(adopted.mirror(), &record) {
            return Ok(None);
        }
        if record.phase == ReplicationPhase::Unreplicated && !self.feeds_predate_files(adopted).await? {
            return Ok(None);
        }
        match self.positions_of_peer(&record).await {
            Ok(positions) => Ok(Some(PeerContinuation {
                positions,
                state: MirrorState::awaiting_merge(adopted.mirror(), &record, self.now_ms()),
            })),
            Err(error) if is_confirmed => {
                tracing::warn!(tenant = self.name, %error, "the adoption may archive messages twice");
                Ok(None)
            }
            Err(error) => Err(ArchiveError::Unconfirmed(format!(
                "the files in {} may have messages that this stamp would archive again, and the comparison with stamp \
                 {} failed: {error}; repeat the adoption when that is resolved, or add --yes (confirm=true) to accept \
                 that SQL counts those messages twice",
                self.url().unwrap_or_default(),
                record.peer
            ))),
        }
    }

    /// Returns once the adopted archive has the other stamp's rows, or the merge is blocked or takes too long.
    pub(crate) async fn await_merge(&self) -> Result<()> {
        let is_pending =
            |state: &MirrorState| state.merged.is_none() && state.synced_since_ms.is_none() && state.obstacle.is_none();
        let started = Instant::now();
        while started.elapsed() < MERGE_WAIT && self.manifest().await?.mirror().is_some_and(is_pending) {
            tokio::time::sleep(TICK).await;
        }
        Ok(())
    }

    /// Whether a message after the positions may be older than one of the files.
    async fn feeds_predate_files(&self, adopted: &Manifest) -> Result<bool> {
        let newest_ms = adopted.files.values().map(|file| file.created_ms).max().unwrap_or(0);
        for (shard, extent) in self.extents(self.cluster().shard_map().shards().collect()).await? {
            if !adopted.is_behind(shard, extent.end) {
                continue;
            }
            let is_in_feed = |it: &&ShardPosition| it.backfill.is_none() && it.offset >= extent.oldest;
            let Some(position) = adopted.positions.get(&shard).filter(is_in_feed) else {
                return Ok(true);
            };
            let page = self
                .cluster()
                .telemetry_feed(self.id, shard, position.offset, FIRST_PAGE_BYTES)
                .await;
            let records = decode(&page.map_err(ArchiveError::shard(shard))?, extent.end)?;
            let arrived_ms = records.first().map_or(0, |(_, record)| record.at.0);
            if arrived_ms <= newest_ms + NODE_SKEW_MS_MAX {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Has the other stamp archive what both have in their feeds, and returns the positions after that.
    async fn positions_of_peer(&self, record: &TenantReplication) -> Result<BTreeMap<ShardId, ShardPosition>> {
        let failed = |reason: &str| ArchiveError::Invalid(reason.to_owned());
        if !self.can_mirror() {
            return Err(failed("this stamp needs `holdfast cluster upgrade --finish`"));
        }
        let ends: BTreeMap<ShardId, u64> = match record.phase {
            ReplicationPhase::Standby => self.call_peer(PeerRequest::FeedEnds).await?,
            ReplicationPhase::Active if !record.is_detached() => self.replicated_feed_ends(record).await?,
            phase => {
                let reason = format!("the tenant's state here is {}, without a current standby", phase.name());
                return Err(failed(&reason));
            }
        };
        let mut peer = self.refresh_peer_manifest(Arc::default()).await?;
        if !self.flush_peer_to(&ends, &mut peer).await? {
            return Err(failed("that stamp has not archived its feeds in time"));
        }
        let positions = match self.continuation(record, &Manifest::default(), &peer).await {
            Err(ArchiveError::Conflict) => None,
            positions => positions?,
        };
        let is_current = peer.mirror().is_some_and(|state| state.epoch == record.epoch)
            && self.replication().as_ref() == Some(record);
        let positions = positions.filter(|_| is_current);
        positions.ok_or_else(|| failed("the replication has not caught up"))
    }

    /// The ends of the active stamp's feeds. Fails unless the standby follows those feeds.
    async fn replicated_feed_ends(&self, record: &TenantReplication) -> Result<BTreeMap<ShardId, u64>> {
        let request = PeerRequest::ReplicatedEnds { epoch: record.epoch };
        let theirs: Option<BTreeMap<ShardId, u64>> = self.call_peer(request).await?;
        let own = self.feed_ends().await?;
        let reason = match theirs {
            None => "that stamp is not the standby",
            Some(theirs) if theirs.len() != own.len() => "that stamp has more shards, so switch over to it first",
            Some(theirs) if theirs.values().zip(own.values()).any(|(theirs, own)| theirs > own) => {
                "that stamp has writes that this one has lost, so fail over to it first"
            }
            Some(_) => return Ok(own),
        };
        Err(ArchiveError::Invalid(reason.to_owned()))
    }
}
