//! The calls that the hub and the uplink make within their own cluster.

use actors::audit::AuditOrigin;
use actors::device::{Command, CommandResponse, DeviceState, Refusal};
use actors::edge::{EdgeCommand, EdgeExtension};
use actors::id::DeviceKey;
use actors::ports::CallError;
use cluster::admin::AnyAdminRequest;
use cluster::requests::edges::{EdgeScope, ScanEdgeScope};
use cluster::Cluster;
use futures::FutureExt as _;

use crate::protocol::EdgeError;
use crate::{Result, DEADLINE};

/// Runs a command that returns the device's state.
pub async fn call_for_state(
    cluster: &Cluster,
    key: &DeviceKey,
    command: impl Into<Command>,
) -> Result<DeviceState, CallError> {
    match cluster.call(key, command.into(), DEADLINE).boxed().await?.answer {
        CommandResponse::EdgeDevice(state) => Ok(state.into_state(EdgeExtension::default())),
        CommandResponse::ExtendedEdgeDevice(extended) => Ok(extended.0.into_state(extended.1)),
        _ => Err(CallError::Unknown),
    }
}

/// The default state if the device is not registered.
pub async fn read_state(cluster: &Cluster, key: &DeviceKey) -> Result<DeviceState, CallError> {
    match call_for_state(cluster, key, EdgeCommand::Read).await {
        Err(CallError::Refused(Refusal::NotRegistered)) => Ok(DeviceState::default()),
        result => result,
    }
}

/// The devices that are assigned to an edge, and its own, sorted by id.
pub async fn edge_scope(cluster: &Cluster, edge: &DeviceKey) -> Result<EdgeScope, CallError> {
    let definitions = cluster.policy().get().rules.definitions_version;
    let request = |shard| ScanEdgeScope {
        shard,
        edge: edge.clone(),
        after: None,
        definitions,
    };
    let mut pending: Vec<_> = cluster.shard_map().shards().map(request).collect();
    let mut scope = EdgeScope::default();
    while !pending.is_empty() {
        let requests: Vec<_> = pending.iter().map(|request| (request.shard, request.clone())).collect();
        let pages = cluster.rpc().all_leaders(requests.into_iter(), DEADLINE).await?;
        for (request, page) in pending.iter_mut().zip(pages) {
            request.after = page.next;
            scope.devices.extend(page.devices);
            scope.rules.merge(page.rules);
        }
        pending.retain(|request| request.after.is_some());
    }
    scope.devices.sort_by(|a, b| a.entry.device.cmp(&b.entry.device));
    Ok(scope)
}

pub async fn administer(cluster: &Cluster, by: Option<AuditOrigin>, request: impl Into<AnyAdminRequest>) -> Result<()> {
    let response = cluster.admin(by, request.into(), DEADLINE).await?;
    response
        .map(drop)
        .map_err(|rejection| EdgeError::Invalid(rejection.reason))
}
