//! Edge nodes: single nodes that serve devices without their uplink (`docs/adr/0098`).
//!
//! [`EdgeHub`] runs on every upstream node, and [`EdgeUplink`] on the edge. The edge sends all requests of the
//! [`protocol`]. Both keep their durable state in device actors and in the edge's buffer, so either may stop at any time.

mod hub;
mod metrics;
mod modules;
pub mod protocol;
mod uplink;

use std::future::Future;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::device::{Command, CommandResponse, DeviceState, Refusal};
use actors::edge::EdgeCommand;
use actors::id::DeviceKey;
use actors::ports::CallError;
use futures::FutureExt as _;

pub use hub::{EdgeHub, EdgeInvitation, EdgeStatus, HubSettings};
pub use modules::{module_health, ModuleHealth};
pub use uplink::{EdgeUplink, UplinkSettings, UplinkStatus, UplinkTransport};

use self::protocol::EdgeError;
use crate::admin::AnyAdminRequest;
use crate::requests::edges::{EdgeScope, ScanEdgeScope};
use crate::Cluster;

/// Timeout of one call within the cluster.
const DEADLINE: Duration = Duration::from_secs(10);

type Result<T, E = EdgeError> = std::result::Result<T, E>;

impl Cluster {
    /// Runs a command that returns the device's state.
    async fn call_for_state(&self, key: &DeviceKey, command: impl Into<Command>) -> Result<DeviceState, CallError> {
        match self.call(key, command.into(), DEADLINE).boxed().await?.answer {
            CommandResponse::EdgeDevice(state) => Ok(state.into_state()),
            _ => Err(CallError::Unknown),
        }
    }

    /// The default state if the device is not registered.
    pub async fn read_state(&self, key: &DeviceKey) -> Result<DeviceState, CallError> {
        match self.call_for_state(key, EdgeCommand::Read).await {
            Err(CallError::Refused(Refusal::NotRegistered)) => Ok(DeviceState::default()),
            result => result,
        }
    }

    /// The devices of an edge including its own, sorted by id.
    ///
    /// # Errors
    /// Fails if a shard does not respond.
    pub async fn edge_scope(&self, edge: &DeviceKey) -> Result<EdgeScope, CallError> {
        let definitions = self.policy().get().rules.definitions_version;
        let request = |shard| ScanEdgeScope {
            shard,
            edge: edge.clone(),
            after: None,
            definitions,
        };
        let (mut pending, mut scope): (Vec<_>, _) =
            (self.shard_map().shards().map(request).collect(), EdgeScope::default());
        while !pending.is_empty() {
            let requests: Vec<_> = pending.iter().map(|request| (request.shard, request.clone())).collect();
            let pages = self.running.rpc.all_leaders(requests.into_iter(), DEADLINE).await?;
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

    async fn change_for_edge(
        &self,
        by: Option<actors::audit::AuditOrigin>,
        request: impl Into<AnyAdminRequest>,
    ) -> Result<()> {
        let response = self.admin(by, request.into(), DEADLINE).await?;
        response
            .map(drop)
            .map_err(|rejection| EdgeError::Invalid(rejection.reason))
    }
}

/// Runs a task on `arbiter` until the node stops, and restarts it after a panic.
fn supervise<F: Future + 'static>(
    cluster: &Cluster,
    arbiter: &actix_rt::ArbiterHandle,
    start: impl Fn() -> F + Send + 'static,
) {
    let mut stop = cluster.running.stop.subscribe();
    arbiter.spawn_fn(move || {
        tokio::task::spawn_local(async move {
            loop {
                let mut task = tokio::task::spawn_local(start());
                tokio::select! {
                    _ = stop.wait_for(|stopped| *stopped) => return task.abort(),
                    _ = &mut task => tracing::error!("the edge service failed; restarting"),
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
    });
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
