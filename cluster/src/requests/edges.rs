//! Requests about edges and their devices. They require [`actors::level::Level::EDGES`].

use std::io;
use std::time::Duration;

use actors::device::{DeviceState, TwinSection};
use actors::edge::{EdgeState, FormerEdge, TwinConflict};
use actors::expr::DeviceFilters;
use actors::id::{DeviceId, DeviceKey, ImageId, ShardId};
use actors::ports::CallError;
use actors::rules::{EdgeRuleScope, TenantRules};
use serde::{Deserialize, Serialize};

use super::devices::scan_shard;
use super::{NodeRequest, RequestService, RpcClient};
use crate::api::{DeviceQuery, MethodError, MethodResult, ScopeEntry};
use crate::edge_links::{EdgeMethodCall, LinkSummary};
use crate::keys::{self, KeyRange};
use crate::shard::search::SearchContext;
use crate::shard::{reads, rows};

const SUMMARY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListEdgeLinks;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EdgeLinkList(Vec<(DeviceKey, LinkSummary)>);

impl NodeRequest for ListEdgeLinks {
    type Response = EdgeLinkList;

    async fn handle(self, service: &RequestService) -> Result<EdgeLinkList, CallError> {
        Ok(EdgeLinkList(service.edge_links.local_summaries()))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InvokeThroughEdge(DeviceKey, EdgeMethodCall);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EdgeMethodResult(MethodResult);

impl NodeRequest for InvokeThroughEdge {
    type Response = EdgeMethodResult;

    async fn handle(self, service: &RequestService) -> Result<EdgeMethodResult, CallError> {
        Ok(EdgeMethodResult(service.edge_links.invoke(&self.0, self.1).await))
    }
}

impl RpcClient {
    /// Asks all nodes which edges are connected to them.
    pub async fn refresh_edge_links(&self) {
        let peers = self
            .router
            .transport()
            .map(crate::transport::Transport::peers)
            .unwrap_or_default();
        let requests = peers
            .into_iter()
            .chain([self.router.node])
            .map(|node| self.node(node, ListEdgeLinks, SUMMARY_TIMEOUT));
        let lists = futures::future::join_all(requests).await.into_iter().flatten();
        let directory = self.service.policy.get().edges.unwrap_or_default();
        self.service
            .edge_links
            .merge(lists.flat_map(|list| list.0), |edge| directory.edges.contains_key(edge));
    }

    /// # Errors
    /// `NotConnected` if the edge is offline; otherwise as on the edge.
    pub async fn invoke_through_edge(&self, edge: DeviceKey, call: EdgeMethodCall) -> MethodResult {
        let deadline = Duration::from_millis(call.timeout_ms) + SUMMARY_TIMEOUT;
        let mut tried = None;
        for is_retry in [false, true] {
            if is_retry {
                self.refresh_edge_links().await;
            }
            let link = self
                .service
                .edge_links
                .summary(&edge)
                .filter(|link| link.is_connected && tried != Some(link.node));
            let Some(link) = link else { continue };
            match self
                .node(link.node, InvokeThroughEdge(edge.clone(), call.clone()), deadline)
                .await
            {
                Ok(EdgeMethodResult(Err(MethodError::NotHere))) | Err(CallError::NotLeader { .. }) => {
                    tried = Some(link.node)
                }
                result => return result.map_or(Err(MethodError::Unknown), |result| result.0),
            }
        }
        Err(MethodError::NotConnected)
    }
}

/// Reads a page of the devices that are assigned to an edge, and the edge's own device.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanEdgeScope {
    pub shard: ShardId,
    pub edge: DeviceKey,
    pub after: Option<DeviceId>,
    /// The version of the definitions that the shard's leader must know.
    pub definitions: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EdgeScope {
    pub devices: Vec<ScopedDevice>,
    pub rules: EdgeRuleScope,
    pub next: Option<DeviceId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScopedDevice {
    pub entry: ScopeEntry,
    pub has_keys: bool,
    pub conflicts: Vec<TwinConflict>,
    pub images: Vec<ImageId>,
}

impl EdgeScope {
    /// Skips a device that is not registered.
    pub(super) fn add(&mut self, id: &DeviceId, state: DeviceState, rules: &TenantRules) {
        let Some((entry, registration)) = ScopeEntry::of(id, &state).zip(state.registration.as_ref()) else {
            return;
        };
        self.rules.add_device(id, &state, rules);
        self.devices.push(ScopedDevice {
            entry,
            has_keys: registration.credentials.as_ref().is_some_and(|it| it.keys().is_some()),
            images: images_in_desired(&state).collect(),
            conflicts: state.edge.map(|edge| edge.conflicts).unwrap_or_default(),
        });
    }
}

impl NodeRequest for ScanEdgeScope {
    type Response = EdgeScope;

    async fn handle(self, service: &RequestService) -> Result<EdgeScope, CallError> {
        let rules = service.policy.get().rules;
        if rules.definitions_version < self.definitions {
            return Err(CallError::NotLeader {
                shard: self.shard,
                leader: None,
            });
        }
        scan_shard(service, self.shard, move |context| {
            self.read(
                context,
                rules
                    .for_tenant(self.edge.tenant)
                    .map_or(TenantRules::none(), |rules| rules),
            )
        })
        .await
    }
}

impl ScanEdgeScope {
    fn read(&self, context: SearchContext<'_>, rules: &TenantRules) -> io::Result<EdgeScope> {
        let (tenant, name, space, view) = (self.edge.tenant, &self.edge.device, context.space, context.view);
        let filter = DeviceFilters {
            gateway: Some(name.clone()),
            ..DeviceFilters::default()
        }
        .expr();
        #[cfg(feature = "planted")]
        let filter = filter.filter(|_| !actors::planted::is(actors::planted::Planted::EdgeScopeIgnored));
        let query = DeviceQuery {
            tenant,
            after: self.after.clone(),
            limit: 1_000,
            filter,
        };
        let page = reads::find(context, &query, None, reads::SCAN_ROWS_MAX)?;
        let mut scope = EdgeScope {
            next: page.next,
            ..EdgeScope::default()
        };
        for id in page
            .devices
            .iter()
            .map(|found| &found.view.id)
            .chain(self.after.is_none().then_some(name))
        {
            let state = rows::load(view, space, &DeviceKey::new(tenant, id.clone()))?;
            scope.add(id, state, rules);
        }
        Ok(scope)
    }
}

/// Lists the devices that have left an edge and still use a key that they had there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListFormerDevices(pub ShardId, pub DeviceKey);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FormerDevices(pub Vec<DeviceId>);

impl NodeRequest for ListFormerDevices {
    type Response = FormerDevices;

    async fn handle(self, service: &RequestService) -> Result<FormerDevices, CallError> {
        scan_shard(service, self.0, move |SearchContext { space, view, .. }| {
            let (KeyRange { from, to }, mut candidates) = (space.edge_states(self.1.tenant), Vec::new());
            view.scan(&from, &to, &mut |key, value| {
                let former = EdgeState::decode_row(value).unwrap_or_default().former_edges;
                candidates.extend(keys::device_of(key).zip(former.into_iter().find(|it| it.name == self.1.device)));
                true
            })?;
            let mut exposed = Vec::new();
            for (key, former) in candidates {
                if FormerEdge::keys_of(&rows::load(view, space, &key)?)
                    .iter()
                    .any(|current| former.keys.contains(current))
                {
                    exposed.push(key.device);
                }
            }
            Ok(FormerDevices(exposed))
        })
        .await
    }
}

/// The SHA-256 digests in a device's desired properties. Its edge may download the artifacts that they name.
pub fn images_in_desired(state: &DeviceState) -> impl Iterator<Item = ImageId> + '_ {
    let desired = state
        .twin
        .section(TwinSection::Desired)
        .json
        .as_deref()
        .unwrap_or_default();
    desired
        .split(|c: char| !c.is_ascii_hexdigit())
        .filter_map(ImageId::parse)
}
