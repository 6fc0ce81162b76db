//! Answers the requests of other stamps: identifies the caller, and passes each request to the node that has the data.

use std::future::Future;
use std::sync::Arc;

use actors::device::Command;
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::wire::codec;
use bytes::Bytes;
use cluster::api::CopyProgress;
use cluster::requests::stamps::{ForwardedResult, StampListeners, StampRequestHandler};
use futures::future::BoxFuture;
use serde::Serialize;

use crate::protocol::{LinkRequest, NodeCall, ShardStatus};
use crate::resync::ResyncRequest;
use crate::rpc::{encode, DEADLINE};
use crate::{Result, StampError, StampService};

impl StampRequestHandler for StampService {
    fn handle(self: Arc<Self>, request: Bytes) -> BoxFuture<'static, Result<Bytes, CallError>> {
        Box::pin(async move {
            let call = codec::decode(&request).map_err(|_| CallError::Unknown)?;
            let service = self.clone();
            match self.on_arbiter(async move { service.answer(call).await }).await {
                Ok(response) => Ok(response),
                Err(StampError::Call(error)) => Err(error),
                Err(error) => Ok(encode::<()>(&Err(error))),
            }
        })
    }

    fn forward(self: Arc<Self>, device: DeviceKey, command: Command) -> BoxFuture<'static, ForwardedResult> {
        let call = self.call_active(device.tenant, LinkRequest::Call(device, Box::new(command)));
        Box::pin(async { call.await.unwrap_or(Err(CallError::Unknown)) })
    }

    fn active_listeners(self: Arc<Self>, tenant: TenantId) -> BoxFuture<'static, Option<StampListeners>> {
        Box::pin(self.call_active(tenant, LinkRequest::Listeners))
    }
}

#[allow(clippy::unnecessary_wraps)] // every arm of `answer` ends with it
fn respond<T: Serialize>(response: T) -> Result<Bytes> {
    Ok(encode(&Ok(response)))
}

impl StampService {
    /// The salt of this stamp's key; `None` until it has a name.
    pub fn salt(&self) -> Option<[u8; 32]> {
        self.stamps().identity.as_ref().map(|identity| identity.salt)
    }

    pub fn is_caught_up(&self) -> bool {
        self.cluster.caught_up()
    }

    pub fn is_linked(&self, public_key: &[u8]) -> bool {
        self.stamps().peers.values().any(|peer| peer.public_key == public_key)
    }

    /// Answers a request from the holder of `public_key`, within a few seconds.
    pub async fn serve(&self, public_key: &[u8], request: &[u8]) -> Bytes {
        self.route(public_key, request)
            .await
            .unwrap_or_else(|error| encode::<()>(&Err(error)))
    }

    /// Runs `work` on the service's thread, because the calling thread may carry the heartbeats of all groups.
    pub(crate) async fn on_arbiter<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let (mut respond, response) = tokio::sync::oneshot::channel();
        self.arbiter.spawn(async move {
            tokio::select! {
                result = work => drop(respond.send(result)),
                () = respond.closed() => {}
            }
        });
        response.await.map_err(|_| CallError::Unknown)?
    }

    async fn route(&self, public_key: &[u8], request: &[u8]) -> Result<Bytes> {
        let unsupported = |_| StampError::Conflict(crate::protocol::UNSUPPORTED.to_owned());
        let request: LinkRequest = codec::decode(request).map_err(unsupported)?;
        if let LinkRequest::Join { secret, profile } = request {
            return respond(self.admit(public_key, &secret, profile).await?);
        }
        // A node with a stale catalog would serve a stamp that has been unlinked.
        if !self.cluster.caught_up() {
            return Err(CallError::no_leader(ShardId::CATALOG).into());
        }
        let stamps = self.stamps();
        let caller = stamps.peers.iter().find(|(_, peer)| peer.public_key == public_key);
        let unknown = || StampError::Conflict("the other stamp has no link to this one; link them again".to_owned());
        let caller = caller.ok_or_else(unknown)?.0.clone();
        if let LinkRequest::Call(device, command) = request {
            return respond(self.run_forwarded(&caller, &device, *command).await?);
        }
        // The catalog's leader may run an earlier version.
        if let LinkRequest::Facts = request {
            return respond(self.stamp_facts(&caller).await);
        }
        if let LinkRequest::ProbeCommits { tenant } = request {
            return respond(self.is_shared(tenant, &caller) && self.commits_in_all(tenant).await);
        }
        if let LinkRequest::Archive { tenant, request, .. } = request {
            return respond(self.serve_archive(&caller, tenant, request).await?);
        }
        if let LinkRequest::Uploads { tenant, request, .. } = request {
            return respond(self.serve_uploads(&caller, tenant, request).await?);
        }
        let shard = match &request {
            LinkRequest::Copy {
                after: CopyProgress::Copying {
                    snapshot: (node, _), ..
                },
                ..
            }
            | LinkRequest::Resync(ResyncRequest {
                snapshot: Some((node, _)),
                ..
            }) => {
                return if self.cluster.is_node_online(*node) {
                    self.send_to_node(*node, &NodeCall::Link(caller, request), DEADLINE)
                        .await
                } else {
                    respond(None::<()>)
                };
            }
            LinkRequest::Copy { target, .. }
            | LinkRequest::Resync(ResyncRequest {
                target: (target, _), ..
            }) => self.cluster.shard_map().ancestor_of(*target),
            LinkRequest::Fetch { shard, .. }
            | LinkRequest::Unreplicated { shard, .. }
            | LinkRequest::UnreplicatedAfter { shard, .. }
            | LinkRequest::DeviceStates { shard, .. }
            | LinkRequest::Devices { shard, .. } => *shard,
            _ => ShardId::CATALOG,
        };
        self.send_to_leader(shard, &NodeCall::Link(caller, request), DEADLINE)
            .await
    }

    async fn answer(&self, call: NodeCall) -> Result<Bytes> {
        match call {
            NodeCall::Link(caller, request) => self.answer_peer(&caller, request).await,
            NodeCall::ReadShard(shard) => {
                let replica = self.cluster.local_shard(shard)?;
                replica.barrier().await?;
                respond(ShardStatus {
                    tenants: replica.replication_states().ok_or(CallError::Unknown)?,
                    devices: replica.device_counts(),
                })
            }
            NodeCall::Command(shard, tenant, command) => {
                respond(self.cluster.local_shard(shard)?.replicate(tenant, command).await?)
            }
            NodeCall::Conflicts(shard, call) => self.answer_conflicts(shard, call).await,
            NodeCall::Report => respond((self.report(), self.cluster.freshness().writes.leases())),
            NodeCall::Facts(peer) => respond(self.node_facts(&peer)),
            NodeCall::Comparisons => respond(crate::lock(&self.comparisons).clone()),
        }
    }

    async fn answer_peer(&self, caller: &str, request: LinkRequest) -> Result<Bytes> {
        if request.tenant().is_some_and(|tenant| !self.is_shared(tenant, caller)) {
            return Err(StampError::NotFound(
                "the other stamp does not replicate this tenant".to_owned(),
            ));
        }
        match request {
            LinkRequest::Fetch {
                shard,
                mut cursors,
                bytes_max,
            } => {
                cursors.retain(|(tenant, _)| self.is_shared(*tenant, caller));
                respond(self.fetch(shard, &cursors, bytes_max).await?)
            }
            LinkRequest::Copy {
                tenant,
                target,
                shards,
                after,
                bytes_max,
            } => respond(
                self.copy_page((caller, tenant), (target, shards), after, bytes_max)
                    .await?,
            ),
            LinkRequest::Resync(request) => respond(self.answer_resync(request).await?),
            LinkRequest::Unreplicated { tenant, shard, from } => {
                respond(self.unreplicated(tenant, shard, (from, &[])).await?)
            }
            LinkRequest::UnreplicatedAfter {
                tenant,
                shard,
                from,
                known,
            } => respond(self.unreplicated(tenant, shard, (from, &known)).await?),
            LinkRequest::Devices { tenant, shard, devices } => {
                let states = self.final_states(tenant, shard, devices).await?;
                respond(Vec::from_iter(states.into_iter().map(|state| state.device)))
            }
            LinkRequest::DeviceStates { tenant, shard, devices } => {
                respond(self.final_states(tenant, shard, devices).await?)
            }
            request => {
                self.cluster.local_catalog()?.barrier().await?;
                self.answer_as_leader(caller, request).await
            }
        }
    }

    async fn answer_as_leader(&self, caller: &str, request: LinkRequest) -> Result<Bytes> {
        let catalog = self.cluster.local_catalog()?;
        match request {
            LinkRequest::Status { version, shards } => respond(self.status_for(caller, version, shards).await?),
            LinkRequest::Listeners => respond(self.listeners().await),
            LinkRequest::RootKeys => respond(self.settings.root_keys.export()),
            LinkRequest::Offer(offer) => {
                if self.lacks_root_keys(&offer) {
                    self.fetch_root_keys(caller).await?;
                }
                respond(self.check_offer(caller, &offer, &self.survey().await).await?)
            }
            LinkRequest::FeatureLevel => respond(self.cluster.level()),
            LinkRequest::Retention => respond(self.retention_for(caller).await?),
            LinkRequest::CheckWitness(witness) => respond(self.check_witness(&witness).await?),
            LinkRequest::Leases(requests) => respond(self.answer_leases(caller, &requests, true).await),
            LinkRequest::LeasesWithoutCommits(requests) => respond(self.answer_leases(caller, &requests, false).await),
            LinkRequest::Claim { lease, silence_ms } => respond(self.decide_claim(caller, lease, silence_ms).await?),
            LinkRequest::Documents {
                tenant,
                shards,
                known,
                after,
            } => respond(catalog.document_changes(tenant, shards, &known, after.as_ref())?),
            LinkRequest::AuditRecords { tenant, lane, start } => {
                respond(catalog.audit_segment(tenant, lane, start).await?)
            }
            LinkRequest::Baseline { tenant } => respond(self.interrupted_baseline(tenant)?),
            LinkRequest::Image { tenant, id, offset } => respond(self.read_image(tenant, id, offset).await?),
            LinkRequest::Erasures(query) => respond(self.cluster.read_erasures(query).await?),
            LinkRequest::Erase(record) => respond(self.accept_erasure(*record).await?),
            LinkRequest::Switchover { tenant, force, mut by } => {
                by.from = format!("stamp {caller}");
                respond(self.start_switchover(tenant, force, by).await?)
            }
            _ => Err(CallError::Unknown.into()),
        }
    }

    pub(crate) fn is_shared(&self, tenant: TenantId, peer: &str) -> bool {
        self.stamps().tenants.get(&tenant).is_some_and(|record| {
            !record.is_detached()
                && record.peer == peer
                && record.phase != cluster::catalog::stamps::ReplicationPhase::Unreplicated
        })
    }
}
