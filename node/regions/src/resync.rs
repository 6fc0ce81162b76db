//! Brings an outdated copy of a shard up to date without deleting it first (`docs/internals/adr/0133`). The standby's
//! leader drives it, and the node of the active stamp that holds the snapshot answers.

use std::sync::Arc;

use actors::id::{NodeId, ShardId, TenantId};
use actors::level::Level;
use bytes::Bytes;
use cluster::api::{CopyProgress, TenantShard};
use cluster::replica::{
    compress, decompress, BlockContents, BlockPage, LocalShard, NameRange, ReplicationCommand, StagedEnd,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::follower::PROPOSAL_BYTES;
use crate::protocol::LinkRequest;
use crate::{lock, Result, StampError, StampService};

/// Approximate size of the description of a block on the link.
const BLOCK_BYTES: u64 = 32;
const BLOCKS_MAX: u64 = 8_192;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ResyncRequest {
    pub tenant: TenantId,
    /// The caller's shard, and its number of shards.
    pub target: (ShardId, u16),
    /// `None` takes a new one.
    pub snapshot: Option<(NodeId, u64)>,
    query: ResyncQuery,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum ResyncQuery {
    /// Returns a [`BlockPage`].
    Blocks { from: Vec<u8>, blocks_max: u64 },
    /// Compressed [`NameRange`]s. Returns their [`BlockContents`].
    Contents(Bytes),
    /// Releases the snapshot.
    Close,
}

impl StampService {
    /// Whether both stamps have the feature level for it.
    pub(crate) async fn can_resync_with(&self, peer: &str) -> Result<bool> {
        if self.cluster.level() < Level::RESYNC {
            return Ok(false);
        }
        match self.call_peer::<Level>(peer, LinkRequest::FeatureLevel).await {
            Ok(level) => Ok(level >= Level::RESYNC),
            Err(StampError::Conflict(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Stages the differences in one page of blocks, and returns whether the task continues.
    pub(crate) async fn stage_step(
        &self,
        replica: &LocalShard<'_>,
        (tenant, peer): (TenantId, &str),
        state: TenantShard,
    ) -> Result<bool> {
        let TenantShard { revision, end, .. } = state;
        let Some(CopyProgress::Staging {
            mut snapshot,
            next: mut from,
            mut pages,
        }) = state.copy
        else {
            return Ok(false);
        };
        if !self.cluster.can_store_in(replica.id()) {
            return Ok(false);
        }
        let request = |snapshot, query| ResyncRequest {
            tenant,
            target: (replica.id(), self.cluster.shard_count()),
            snapshot,
            query,
        };
        let restart = || async {
            tracing::info!(shard = %replica.id(), tenant = self.tenant_name(tenant), "the snapshot is gone; comparing the shard again");
            let restart = ReplicationCommand::Resync { revision, end };
            Ok(replica.replicate(tenant, restart).await?)
        };
        let bytes_max = self.page_bytes(peer).min(PROPOSAL_BYTES as u64);
        let blocks = ResyncQuery::Blocks {
            from: from.clone(),
            blocks_max: bytes_max / BLOCK_BYTES,
        };
        let Some(page) = self.ask::<BlockPage>(peer, request(snapshot, blocks)).await? else {
            return restart().await;
        };
        let page = Arc::new(page);
        loop {
            let differences = replica.compare(tenant, page.clone(), from.clone(), bytes_max as usize);
            let differences = differences.await?;
            let contents = if differences.wanted.is_empty() {
                Some(BlockContents::default())
            } else {
                let wanted = ResyncQuery::Contents(compress(&differences.wanted));
                self.ask(peer, request(Some(page.snapshot), wanted)).await?
            };
            let Some(contents) = contents else {
                return restart().await;
            };
            let staged = Box::new(differences.stage(&page, contents));
            let (staged_end, is_stored) = (staged.end.clone(), !staged.edits.is_empty());
            let stage = ReplicationCommand::Stage {
                end,
                after: CopyProgress::Staging {
                    snapshot,
                    next: from,
                    pages,
                },
                page: staged,
            };
            if !replica.replicate(tenant, stage).await? {
                return Ok(false);
            }
            let StagedEnd::Next(next) = staged_end else {
                // The other stamp also releases an idle snapshot by itself.
                let close = LinkRequest::Resync(request(Some(page.snapshot), ResyncQuery::Close));
                let _ = tokio::time::timeout(crate::TICK * 2, self.call_peer::<Option<Bytes>>(peer, close)).await;
                return Ok(true);
            };
            if page.next.as_ref() == Some(&next) {
                return Ok(true);
            }
            (snapshot, from, pages) = (Some(page.snapshot), next, pages + u64::from(is_stored));
        }
    }

    /// `None` if the snapshot is gone.
    async fn ask<T: DeserializeOwned>(&self, peer: &str, request: ResyncRequest) -> Result<Option<T>> {
        let sent = match &request.query {
            ResyncQuery::Contents(ranges) => ranges.len(),
            ResyncQuery::Blocks { .. } | ResyncQuery::Close => 0,
        };
        let response: Option<Bytes> = self.call_peer(peer, LinkRequest::Resync(request)).await?;
        self.pace(peer, sent + response.as_ref().map_or(0, Bytes::len)).await;
        Ok(response.map(decompress).transpose()?)
    }

    /// Returns a compressed response; `None` if this node does not have the snapshot.
    pub(crate) async fn answer_resync(&self, request: ResyncRequest) -> Result<Option<Bytes>> {
        let known = request.snapshot.map(|(_, id)| id);
        let Some((id, snapshot)) = self.snapshot_for(request.tenant, request.target, known)? else {
            return Ok(None);
        };
        let name = (self.cluster.gateway().node, id);
        let response = match request.query {
            ResyncQuery::Blocks { from, blocks_max } => {
                let read = move || lock(&snapshot).blocks(name, &from, blocks_max.min(BLOCKS_MAX) as usize);
                compress(&self.cluster.scan(read).await?)
            }
            ResyncQuery::Contents(ranges) => {
                let read = move || lock(&snapshot).contents(&decompress::<Vec<NameRange>>(ranges)?);
                compress(&self.cluster.scan(read).await?)
            }
            ResyncQuery::Close => {
                lock(&self.snapshots).close(id);
                return Ok(None);
            }
        };
        Ok(Some(response))
    }
}
