//! The state that the scheduler, the workloads and the checks of a run share.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::future::Future;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{host_of, NodeId};
use actors::ports::CallError;
use cluster::catalog::Catalog;
use cluster::storage::known_peers::KnownPeers;
use cluster::Cluster;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use simulator::history::HistoryRecord;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use crate::faults::FaultEffects;
use crate::machine::network::Network;
use crate::machine::time::{now_ms, sleep_ms};
use crate::node::{NodeControl, OperatorCall};
use crate::schedule::{FaultKind, Schedule};
use crate::seeds::Seeds;

/// The deadline of an operator's request.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(2);
/// An operator gives up on a node that has not responded for this long.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(6);
/// Time that the cluster has to complete each step of the setup, the recovery and the audit.
pub const RECOVERY_MS: u64 = 60_000;
const POLL_MS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Setup,
    Faults,
    /// All faults are healed. Clients finish their operations and start no new ones.
    Recovery,
    /// Devices disconnect.
    Audit,
}

/// What an operator does to the upstream cluster of an edge, once per run. Its nodes lose power for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupStep {
    Create,
    Restore,
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Violation {
    pub invariant: String,
    pub detail: String,
}

impl Violation {
    pub fn new(invariant: &str, detail: impl Display) -> Self {
        Self {
            invariant: invariant.to_owned(),
            detail: detail.to_string(),
        }
    }
}

/// The operators' connection to a running node.
#[derive(Clone)]
pub struct NodeEndpoint {
    pub control: Rc<NodeControl>,
    pub calls: UnboundedSender<OperatorCall>,
}

pub struct World {
    pub schedule: Schedule,
    pub seeds: Seeds,
    pub network: Network,
    pub phase: Cell<Phase>,
    /// The start of the fault phase.
    pub faults_from_ms: Cell<u64>,
    /// All nodes that have not been removed. The endpoint is `None` while a node has no process.
    pub nodes: RefCell<BTreeMap<NodeId, Option<NodeEndpoint>>>,
    /// Admitted nodes that the scheduler has yet to start, with the file that their first start reads.
    pub admitted: RefCell<Vec<KnownPeers>>,
    /// Nodes whose removal was requested. They may exit at any time.
    pub leaving: RefCell<BTreeSet<NodeId>>,
    pub effects: RefCell<FaultEffects>,
    /// When a fault or a process last started or ended.
    pub last_change_ms: Cell<u64>,
    /// The winner of the latest election, until the twin workload takes it.
    pub elected: Cell<Option<NodeId>>,
    /// The scheduler takes it in its next step.
    pub backup_step: Cell<Option<BackupStep>>,
    pub history: RefCell<Vec<HistoryRecord>>,
    /// The first violation, which ends the run.
    pub violation: RefCell<Option<Violation>>,
    /// Tasks that must end before the audit.
    unfinished: RefCell<Vec<&'static str>>,
}

impl World {
    pub fn new(schedule: Schedule) -> Rc<Self> {
        let seeds = Seeds(schedule.seed);
        Rc::new(Self {
            seeds,
            network: Network::new(seeds.rng("network"), schedule.machines.network_latency_max_ms),
            phase: Cell::new(Phase::Setup),
            faults_from_ms: Cell::new(0),
            nodes: RefCell::new((1..=schedule.cluster.nodes).map(|id| (id, None)).collect()),
            admitted: RefCell::default(),
            leaving: RefCell::default(),
            effects: RefCell::default(),
            last_change_ms: Cell::new(0),
            elected: Cell::new(None),
            backup_step: Cell::new(None),
            history: RefCell::default(),
            violation: RefCell::default(),
            unfinished: RefCell::default(),
            schedule,
        })
    }

    pub fn enter(&self, phase: Phase) {
        tracing::warn!("PHASE {phase:?}");
        self.phase.set(phase);
    }

    pub fn fail(&self, violation: Violation) {
        self.violation.borrow_mut().get_or_insert(violation);
    }

    pub fn record(&self, record: HistoryRecord) {
        match &record {
            HistoryRecord::Op(op) => {
                let receipt = op
                    .position
                    .map(|at| format!("{}-{}-{}-{}", at.shard, at.term, at.index, op.version));
                let (outcome, sent_ms) = (&op.outcome, op.sent_us / 1000);
                let (device, kind, n) = (record.subject(), op.kind.name(), op.n);
                tracing::debug!(
                    ?outcome,
                    sent_ms,
                    op.sends,
                    op.version,
                    receipt,
                    "device-{device}: {kind} {n}"
                );
            }
            other => tracing::debug!("device-{}: {other:?}", other.subject()),
        }
        self.history.borrow_mut().push(record);
    }

    pub fn node_ids(&self) -> Vec<NodeId> {
        self.nodes.borrow().keys().copied().collect()
    }

    /// Whether the schedule has a fault of such a kind.
    pub fn has_fault(&self, matches: impl Fn(&FaultKind) -> bool) -> bool {
        self.schedule.faults.iter().any(|fault| matches(&fault.kind))
    }

    /// The initial nodes, and the one that may join.
    pub fn possible_node_ids(&self) -> RangeInclusive<NodeId> {
        1..=self.schedule.cluster.nodes + 1
    }

    /// Whether the node has a process that gets turns.
    pub fn is_running(&self, node: NodeId) -> bool {
        let effects = self.effects.borrow().on(node);
        let has_process = self.nodes.borrow().get(&node).is_some_and(Option::is_some);
        has_process && !effects.is_down && !effects.is_paused
    }

    pub fn has_empty_disks(&self) -> bool {
        self.has_fault(|kind| matches!(kind, FaultKind::EmptyDisk { .. }))
    }

    /// Whether the host of `node` runs with that node's disk.
    pub fn runs_as(&self, node: NodeId) -> bool {
        let is_node = |(_, cluster): &(NodeId, Cluster)| cluster.gateway().node == node && cluster.catalog().epoch > 0;
        self.is_running(host_of(node)) && (!self.has_empty_disks() || self.clusters().iter().any(is_node))
    }

    pub fn random_node(&self, rng: &mut SmallRng) -> NodeId {
        *self.node_ids().choose(rng).expect("a cluster has nodes")
    }

    /// The running nodes. Their methods that read a clock must be called through [`Self::call`].
    pub fn clusters(&self) -> Vec<(NodeId, Cluster)> {
        let nodes = self.nodes.borrow();
        let started = |(id, endpoint): (&NodeId, &Option<NodeEndpoint>)| {
            Some((*id, endpoint.as_ref()?.control.cluster.get()?.clone()))
        };
        nodes.iter().filter_map(started).collect()
    }

    /// The newest catalog that any running node has.
    pub fn catalog(&self) -> Option<Arc<Catalog>> {
        let catalogs = self.clusters().into_iter().map(|(_, cluster)| cluster.catalog());
        catalogs.max_by_key(|catalog| catalog.epoch)
    }

    /// Runs `request` as a task of `node`, as the HTTP API would.
    ///
    /// # Errors
    /// The request's error, or `Unknown` if the node did not respond.
    pub async fn call<T: 'static>(
        &self,
        node: NodeId,
        request: impl AsyncFnOnce(Cluster) -> Result<T, CallError> + 'static,
    ) -> Result<T, CallError> {
        let (respond, response) = oneshot::channel();
        let call: OperatorCall =
            Box::new(|cluster| Box::pin(async move { drop(respond.send(request(cluster).await)) }));
        let endpoint = self.nodes.borrow().get(&node).cloned().flatten();
        let endpoint = endpoint.ok_or(CallError::Unknown)?;
        drop(endpoint.calls.send(call));
        let (sent_ms, has_started) = (now_ms(), endpoint.control.cluster.get().is_some());
        let response = tokio::time::timeout(CLIENT_TIMEOUT, response).await;
        if response.is_err() && has_started && self.is_running(node) && self.last_change_ms.get() <= sent_ms {
            let detail = format!("node {node} has not answered a request of {sent_ms} ms, whose deadline has passed");
            self.fail(Violation::new("no_hang", detail));
        }
        response.ok().and_then(Result::ok).unwrap_or(Err(CallError::Unknown))
    }

    /// Sends an idempotent request to one node after another until it succeeds.
    ///
    /// # Errors
    /// It has not succeeded within [`RECOVERY_MS`] of the last fault.
    pub async fn retry<T: 'static>(
        &self,
        operation: &str,
        request: impl AsyncFnOnce(Cluster) -> Result<T, CallError> + Clone + 'static,
    ) -> Result<T, Violation> {
        let started_ms = now_ms();
        let mut rng = self.seeds.derive(started_ms).rng(operation);
        loop {
            match self.call(self.random_node(&mut rng), request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) if self.is_overdue(started_ms) => {
                    return Err(Violation::new(
                        "serves_again",
                        format!("failed to {operation}: {error}"),
                    ));
                }
                Err(_) => sleep_ms(POLL_MS).await,
            }
        }
    }

    /// Whether a step that began at `started_ms` has had [`RECOVERY_MS`] without faults.
    pub fn is_overdue(&self, started_ms: u64) -> bool {
        let healed_ms = self.last_change_ms.get().max(started_ms);
        self.phase.get() != Phase::Faults && now_ms() > healed_ms + RECOVERY_MS
    }

    /// Waits until `condition` holds. Returns `false` if it does not within [`RECOVERY_MS`] of the last fault.
    pub async fn wait_until(&self, mut condition: impl AsyncFnMut() -> bool) -> bool {
        let started_ms = now_ms();
        while !condition().await {
            if self.is_overdue(started_ms) {
                return false;
            }
            sleep_ms(POLL_MS).await;
        }
        true
    }

    /// Wraps a task that must end before the audit. If it fails, so does the run.
    pub fn track(
        self: &Rc<Self>,
        name: &'static str,
        task: impl Future<Output = Result<(), Violation>> + 'static,
    ) -> impl Future<Output = ()> + 'static {
        let world = self.clone();
        world.unfinished.borrow_mut().push(name);
        async move {
            if let Err(violation) = task.await {
                world.fail(violation);
            }
            let mut unfinished = world.unfinished.borrow_mut();
            let at = unfinished.iter().position(|other| *other == name);
            unfinished.remove(at.expect("it was added above"));
        }
    }

    /// The names of the tracked tasks that are still running.
    pub fn unfinished_tasks(&self) -> Vec<&'static str> {
        self.unfinished.borrow().clone()
    }
}

/// Applies [`REQUEST_DEADLINE`] to a request that has a longer deadline of its own.
pub async fn within_deadline<T>(request: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    tokio::time::timeout(REQUEST_DEADLINE, request)
        .await
        .unwrap_or(Err(CallError::Unknown))
}
