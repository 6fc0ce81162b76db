//! The clients of a run and the order of its phases. Workloads record what they observe; the audit then reads the
//! data back, and the checkers compare the two.

pub mod aged;
mod audit;
mod catalog;
mod device;
pub mod edge;
mod feeds;
mod jobs;
mod liveness;
mod membership;
mod messages;
mod mqtt;
mod rival;
mod rules;
mod stamp_changes;
pub mod stamps;
mod twins;
mod usage;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use actors::device::Command;
use actors::id::{DeviceId, DeviceKey, NodeId, ShardMap, TenantId};
use actors::ports::CallError;
use chaos::check::DrillEvidence;
use cluster::admin::{AdminRejection, AdminRequest};
use cluster::catalog::Catalog;
use cluster::fitness::UnhealthyReason;
use cluster::Cluster;
use futures::future::{try_join_all, FutureExt, LocalBoxFuture};

use crate::faults::ActiveFault;
use crate::machine::time::{now_ms, sleep_until_ms};
use crate::schedule::{FaultKind, FAULT_PHASE_MS};
use crate::world::{Phase, Violation, World, REQUEST_DEADLINE};

/// The run number in message ids and twin markers.
const RUN: u32 = 1;

/// The jobs and rules whose creation during the faults was acknowledged.
#[derive(Default)]
struct CreatedDefinitions {
    jobs: Vec<String>,
    rules: Vec<String>,
}

pub struct Workloads {
    world: Rc<World>,
    fleet: Rc<device::Fleet>,
    tokens: Rc<catalog::Revocations>,
    feeds: Rc<feeds::ConsumedRecords>,
    definitions: Rc<RefCell<CreatedDefinitions>>,
    messages: Rc<messages::MessageLedger>,
    /// Makes the names of jobs and rules unique.
    faults_started: Cell<u32>,
}

impl Workloads {
    pub fn new(world: Rc<World>) -> Rc<Self> {
        Rc::new(Self {
            world,
            fleet: Rc::default(),
            tokens: Rc::default(),
            feeds: Rc::default(),
            definitions: Rc::default(),
            messages: Rc::default(),
            faults_started: Cell::new(0),
        })
    }

    /// The operator's part of a fault, if it has one.
    pub fn operator_task(&self, fault: &ActiveFault) -> Option<LocalBoxFuture<'static, Result<(), Violation>>> {
        let (world, node) = (self.world.clone(), fault.nodes.first().copied());
        let number = self.faults_started.replace(self.faults_started.get() + 1);
        Some(match fault.kind {
            FaultKind::Drain => membership::drain(world, node?, fault.until_ms).boxed_local(),
            FaultKind::AddNode => membership::add_node(world).boxed_local(),
            FaultKind::ReplaceNode { is_dead } => membership::replace_node(world, node?, is_dead).boxed_local(),
            FaultKind::CreateJob => jobs::create(world, number, self.definitions.clone()).boxed_local(),
            FaultKind::CreateRule => {
                rules::create_permanent_alarm(world, number, self.definitions.clone()).boxed_local()
            }
            FaultKind::RevokeToken => catalog::revoke_token(world, self.tokens.clone()).boxed_local(),
            FaultKind::Switchover | FaultKind::Failover => stamps::operate(world, fault.clone()).boxed_local(),
            _ => return None,
        })
    }

    async fn set_up(&self) -> Result<(), Violation> {
        let world = &self.world;
        let is_ready = async || {
            let nodes = world.clusters();
            nodes.len() == world.node_ids().len() && nodes.iter().all(|(_, node)| node.catalog().epoch > 0)
        };
        if !world.wait_until(is_ready).await {
            return Err(Violation::new("serves_again", "the new cluster has no catalog"));
        }
        let devices = (0..world.schedule.load.devices).map(device_key);
        let probes = liveness::probe_devices(world);
        try_join_all(devices.chain(probes).map(|key| register(world, key))).await?;
        futures::try_join!(catalog::create_tokens(world), rules::create_threshold_rule(world))?;
        Ok(())
    }

    fn start_clients(&self) {
        let world = &self.world;
        device::start(world, &self.fleet, &self.messages);
        messages::start(world, &self.messages);
        twins::start(world);
        feeds::start(world, &self.feeds);
        liveness::start(world);
        catalog::start(world, &self.tokens);
    }

    /// Waits until operators and devices have finished what they began.
    async fn recover(&self) -> Result<(), Violation> {
        let world = &self.world;
        let stuck = |detail: String| Err(Violation::new("serves_again", detail));
        if !world.wait_until(async || world.unfinished_tasks().is_empty()).await {
            return stuck(format!(
                "these operations never finished: {:?}",
                world.unfinished_tasks()
            ));
        }
        let is_settled = async || world.catalog().is_some_and(|catalog| catalog.is_settled());
        let has_one_node_per_host = async || {
            let all_run = |catalog: Arc<Catalog>| catalog.present().all(|(id, _)| world.runs_as(id));
            !world.has_empty_disks() || world.catalog().is_some_and(all_run)
        };
        if !world.wait_until(has_one_node_per_host).await {
            return stuck("a host has not rejoined, or its old node was not removed".into());
        }
        if !world.wait_until(is_settled).await {
            return stuck("replicas are still being moved".into());
        }
        for node in world.node_ids() {
            await_ready(world, node).await?;
        }
        rules::await_installation().await;
        self.fleet.request_last_messages(world.schedule.load.devices);
        if !world.wait_until(async || self.fleet.busy_devices().is_empty()).await {
            let devices = self.fleet.busy_devices();
            return stuck(format!(
                "devices {devices:?} are not connected, or still wait for a response"
            ));
        }
        Ok(())
    }
}

/// Takes a run through its phases.
pub async fn run(workloads: Rc<Workloads>) -> Result<DrillEvidence, Violation> {
    let world = &workloads.world;
    workloads.set_up().await?;
    world.faults_from_ms.set(now_ms());
    world.enter(Phase::Faults);
    workloads.start_clients();
    sleep_until_ms(world.faults_from_ms.get() + FAULT_PHASE_MS).await;
    world.enter(Phase::Recovery);
    workloads.recover().await?;
    workloads.messages.audit(world).await?;
    let listed = audit::await_convergence(world, &workloads.fleet).await?;
    world.enter(Phase::Audit);
    audit::collect(world, listed, &workloads.feeds, &workloads.definitions.take()).await
}

/// Waits until the node is ready and has a current catalog.
async fn await_ready(world: &World, node: NodeId) -> Result<(), Violation> {
    // A machine that booted while most clocks were wrong distrusts the corrected clocks for five minutes.
    let may_distrust_clock = world.has_fault(|kind| matches!(kind, FaultKind::ClockJump { .. }))
        && world.has_fault(|kind| {
            matches!(
                kind,
                FaultKind::PowerCut | FaultKind::EmptyDisk { .. } | FaultKind::AddNode | FaultKind::ReplaceNode { .. }
            )
        });
    let check = async move |node: Cluster| {
        let mut issues = node.unready();
        issues.retain(|issue| !may_distrust_clock || issue.reason != UnhealthyReason::Clock.name());
        Ok((node.caught_up(), issues))
    };
    let is_ready = async || matches!(world.call(node, check).await, Ok((true, issues)) if issues.is_empty());
    if world.wait_until(is_ready).await {
        return Ok(());
    }
    let detail = match world.call(node, check).await {
        Ok((_, issues)) if !issues.is_empty() => format!("node {node} is not ready: {}", issues[0].reason),
        Ok(_) => format!("node {node} cannot confirm its catalog"),
        Err(error) => format!("node {node} does not respond: {error}"),
    };
    Err(Violation::new("serves_again", detail))
}

fn key(id: &str) -> DeviceKey {
    DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).expect("a valid device id"))
}

fn device_key(device: u32) -> DeviceKey {
    key(&format!("device-{device}"))
}

fn shards(world: &World) -> ShardMap {
    ShardMap::new(world.schedule.cluster.shards)
}

async fn register(world: &World, key: DeviceKey) -> Result<(), Violation> {
    let command = Command::register();
    let put = async move |node: Cluster| node.call(&key, command, REQUEST_DEADLINE).await.map(drop);
    world.retry("register a device", put).await
}

/// Sends a request to the catalog leader.
async fn admin<R: AdminRequest>(node: &Cluster, request: R) -> Result<Result<R::Response, AdminRejection>, CallError> {
    let response = node.admin(None, request.into(), REQUEST_DEADLINE).await?;
    Ok(response.map(|response| response.try_into().expect("the response matches the request")))
}

/// Makes a rejection retryable: under faults, most are transient.
fn retry_rejection<T>(response: Result<T, AdminRejection>) -> Result<T, CallError> {
    response.map_err(|rejection| CallError::Overloaded { what: rejection.reason })
}
