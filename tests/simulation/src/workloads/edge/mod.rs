//! The run of a schedule with an edge. [`devices`] publish to the edge, where rules write to their twins, while an
//! [`operator`] changes twins, rules and assignments upstream, erases and restores. The [`audit`] compares both sides.

mod audit;
mod devices;
mod operator;

use std::rc::Rc;

use actors::audit::AuditOrigin;
use actors::device::{Command, CommandResponse, TwinSection};
use actors::id::NodeId;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::Cluster;
use futures::future::join_all;
use node_edge::protocol::{decode_response, EdgeError, EdgeReport, EdgeRequest, Enrollment};
use node_edge::EdgeInvitation;

use super::device_key;
use crate::machine::time::{now_ms, sleep_ms};
use crate::node::NodeControl;
use crate::schedule::{EDGE_NODE, FAULT_PHASE_MS};
use crate::uplink::{edge_key, PUBLIC_KEY};
use crate::world::{Phase, Violation, World, REQUEST_DEADLINE};

const UPSTREAM_NODE: NodeId = 1;
/// An erasure selects some messages of this device.
const ERASED_DEVICE: u32 = 0;
/// This device leaves the edge and returns. Before a restore, it is assigned only after the backup.
const MOVING_DEVICE: u32 = 1;

pub async fn run(world: &World) -> Result<(), Violation> {
    set_up(world).await?;
    world.faults_from_ms.set(now_ms());
    world.enter(Phase::Faults);
    let all = 0..world.schedule.load.devices;
    let work = async {
        let (sent, (), erased_at, ()) = futures::join!(
            join_all(all.clone().map(|device| devices::publish(world, device))),
            operator::change_twins(world),
            operator::erase_and_restore(world),
            operator::change_scope(world),
        );
        world.enter(Phase::Recovery);
        // A call that has timed out may still commit.
        sleep_ms(2_000).await;
        operator::admit_all(world).await?;
        audit::check(world, &sent, erased_at?, &caught_up(world, is_restored(world)).await?).await
    };
    tokio::select! {
        biased;
        result = work => result,
        violation = devices::watch_guards(world) => Err(violation),
    }
}

fn is_restored(world: &World) -> bool {
    world.schedule.edge.is_some_and(|layout| layout.is_restored)
}

/// Repeats a request on one node until it succeeds.
async fn retry<T: 'static>(
    world: &World,
    (node, operation): (NodeId, &str),
    request: impl AsyncFnOnce(Cluster, Rc<NodeControl>) -> Result<T, EdgeError> + Clone + 'static,
) -> Result<T, Violation> {
    let mut last = Err(CallError::Unknown.into());
    let attempt = async || {
        let (Some(endpoint), request) = (world.nodes.borrow().get(&node).cloned().flatten(), request.clone()) else {
            return false;
        };
        let control = endpoint.control.clone();
        let limited = async move |it| {
            tokio::time::timeout(REQUEST_DEADLINE, request(it, control))
                .await
                .map_err(|_| CallError::Unknown)
        };
        last = world.call(node, limited).await.map_err(EdgeError::from).flatten();
        last.is_ok()
    };
    world.wait_until(attempt).await;
    last.map_err(|error| Violation::new("serves_again", format!("failed to {operation}: {error}")))
}

async fn set_up(world: &World) -> Result<(), Violation> {
    let create = async move |_, control: Rc<NodeControl>| {
        let (hub, token) = (control.hub.get().ok_or(CallError::Unknown)?, [1; 32]);
        let invitation = EdgeInvitation {
            options: None,
            may_replace: true,
            expires_at: Timestamp(u64::MAX),
            token,
            key: [2; 32],
        };
        hub.create(AuditOrigin::default(), &edge_key(), invitation).await?;
        decode_response::<Enrollment>(
            &hub.serve(&edge_key(), PUBLIC_KEY, &EdgeRequest::Enroll { token }.encode())
                .await,
        )
    };
    retry(world, (UPSTREAM_NODE, "create the edge"), create).await?;
    operator::set_up(world).await?;
    if is_restored(world) {
        sleep_ms(3 * world.schedule.cluster.flush_interval_ms).await;
    }
    caught_up(world, false).await.map(drop)
}

/// With `after_restore`, the edge must also have noticed the restore, which a silent link delays.
async fn caught_up(world: &World, after_restore: bool) -> Result<EdgeReport, Violation> {
    let check = async move |_, control: Rc<NodeControl>| {
        let status = control.uplink.get().ok_or(CallError::Unknown)?.status().await?;
        let has_new_era = status.report.position.is_some_and(|position| position.era > 0);
        if status.is_connected
            && (has_new_era || !after_restore)
            && status.report.is_synchronized
            && status.report.backlog().records + status.report.parked.records == 0
        {
            Ok(status.report)
        } else {
            Err(EdgeError::Unavailable(format!(
                "{:?}, {:?}",
                status.error, status.report
            )))
        }
    };
    retry(world, (EDGE_NODE, "upload the backlog"), check).await
}

fn is_running(world: &World) -> bool {
    now_ms() < world.faults_from_ms.get() + FAULT_PHASE_MS
}

async fn call(world: &World, (node, device): (NodeId, u32), command: Command) -> Result<CommandResponse, CallError> {
    world
        .call(node, async move |it: Cluster| {
            Ok(it.call(&device_key(device), command, REQUEST_DEADLINE).await?.answer)
        })
        .await
}

async fn desired(world: &World, node: NodeId, device: u32) -> Option<String> {
    match call(world, (node, device), Command::ReadTwin).await {
        Ok(CommandResponse::Twin(twin)) => Some(twin.sections[TwinSection::Desired as usize].json.clone()),
        _ => None,
    }
}
