//! The main loop of a run. In each step it injects faults, starts and ends processes, delivers packets, and gives
//! every process one turn, in random order.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::Arc;

use actors::id::NodeId;
use chaos::check::DrillEvidence;
use cluster::catalog::NodeStage;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::Rng;
use tokio::sync::mpsc::unbounded_channel;

use crate::faults::{ActiveFault, FaultInjector};
use crate::machine::disk::Disk;
use crate::machine::env::{MachineClock, SimulatedEnv};
use crate::machine::network::CLIENT_HOST;
use crate::machine::process::SimulatedProcess;
use crate::machine::time::{self, now_ms};
use crate::node::{self, CurrentNodeClock, NodeControl, NodeExit};
use crate::schedule::{FaultKind, Schedule, EDGE_NODE, TIGHT_DISK_NODE};
use crate::workloads::{self, Workloads};
use crate::world::{BackupStep, NodeEndpoint, Phase, Violation, World};
use crate::{coverage, trace, verdict};

/// Part of the message of `EIO`.
const SYNC_ERROR: &str = "os error 5";
/// Interval at which the free space of finite disks is updated.
const DISK_MEASURE_MS: u64 = 100;

/// The machine of one node.
struct NodeMachine {
    id: NodeId,
    /// The UUID under which the node was admitted, unless it is an initial member.
    joined_as: Option<u128>,
    disk: Disk,
    disks_lost: u32,
    /// The disk has replaced a lost one, and must never take part under the machine's first id.
    has_new_disk: bool,
    /// The disk that is not mounted, and its `has_new_disk`.
    unmounted: Option<(Disk, bool)>,
    remount_at_ms: Option<u64>,
    backup: Option<Disk>,
    process: Option<(SimulatedProcess, Rc<NodeControl>)>,
    wall_offset_ms: Arc<AtomicI64>,
    starts: u32,
    /// `None` while the power is off.
    booted_ms: Option<u64>,
    last_turn_ms: u64,
    /// The current process may exit with an I/O error.
    has_failing_disk: bool,
    /// The node is never started again.
    is_destroyed: bool,
}

impl NodeMachine {
    fn new(id: NodeId, world: &World) -> Self {
        Self {
            id,
            joined_as: None,
            disk: Disk::new(id, world.schedule.machines.segment_bytes),
            disks_lost: 0,
            has_new_disk: false,
            unmounted: None,
            remount_at_ms: None,
            backup: None,
            process: None,
            wall_offset_ms: Arc::default(),
            starts: 0,
            booted_ms: None,
            last_turn_ms: 0,
            has_failing_disk: false,
            is_destroyed: false,
        }
    }

    fn start(&mut self, world: &World, rng: &mut SmallRng) {
        trace::set_host(self.id);
        tracing::info!("process starts");
        self.starts += 1;
        world.network.power_on(self.id);
        let process = SimulatedProcess::new(rng.random_range(0..1_000));
        let env = SimulatedEnv {
            node: self.id,
            seeds: world.seeds.derive(format!("node {} start {}", self.id, self.starts)),
            arbiter: process.arbiter.clone(),
            network: world.network.clone(),
            disk: self.disk.clone(),
            disk_latency_max_ms: world.schedule.machines.disk_latency_max_ms,
        };
        let booted_ms = *self.booted_ms.get_or_insert(now_ms());
        let clock = MachineClock {
            wall_offset_ms: self.wall_offset_ms.clone(),
            process_started_ms: now_ms(),
            booted_ms,
            boot_id: u128::from(self.id) << 64 | u128::from(booted_ms),
        };
        let config = node::config(&world.schedule, &env, self.joined_as);
        let (control, (calls, inbox)) = (Rc::<NodeControl>::default(), unbounded_channel());
        process.spawn(node::run(config, (env, clock), control.clone(), inbox));
        self.process = Some((process, control.clone()));
        let endpoint = NodeEndpoint { control, calls };
        world.nodes.borrow_mut().insert(self.id, Some(endpoint));
        world.last_change_ms.set(now_ms());
    }

    /// Detaches the process from its disk and the network before it is dropped, because its destructors use both.
    fn crash(&mut self, world: &World, is_power_cut: bool, rng: &mut SmallRng) {
        trace::set_host(self.id);
        tracing::info!(is_power_cut, "process ends");
        self.disk = self.disk.after_crash(is_power_cut, rng);
        self.has_failing_disk = false;
        self.booted_ms.take_if(|_| is_power_cut);
        world.network.end_process(self.id, is_power_cut);
        world
            .nodes
            .borrow_mut()
            .entry(self.id)
            .and_modify(|endpoint| *endpoint = None);
        world.last_change_ms.set(now_ms());
        if let Some((process, _)) = self.process.take() {
            trace::without_logs(|| process.kill());
        }
    }

    fn swap_disks(&mut self, world: &World, rng: &mut SmallRng) {
        self.crash(world, true, rng);
        if let Some((disk, is_new)) = &mut self.unmounted {
            std::mem::swap(&mut self.disk, disk);
            std::mem::swap(&mut self.has_new_disk, is_new);
        }
    }

    /// Returns the old disk when its fault ends. After all faults, takes it out again if its node was removed.
    fn supervise_disks(&mut self, world: &World, rng: &mut SmallRng) {
        if self.remount_at_ms.take_if(|at| *at <= now_ms()).is_some() {
            return self.swap_disks(world, rng);
        }
        let Some(cluster) = self.process.as_ref().and_then(|(_, control)| control.cluster.get()) else {
            return;
        };
        let node = cluster.gateway().node;
        if self.has_new_disk && node == self.id && cluster.catalog().epoch > 0 {
            let detail = format!("node {node} takes part with an empty disk");
            world.fail(Violation::new("empty_disk_waits", detail));
        }
        let is_removed = || world.catalog().and_then(|catalog| catalog.stage(node)) == Some(NodeStage::Removed);
        if self.unmounted.is_some() && world.phase.get() > Phase::Faults && cluster.catalog().epoch > 0 && is_removed()
        {
            coverage::count("membership: old disk returned after its removal");
            self.swap_disks(world, rng);
        }
    }

    /// Reaps the process if it has exited, starts one if none runs, and applies the lasting faults.
    fn supervise(&mut self, world: &World, rng: &mut SmallRng) {
        let is_leaving = world.leaving.borrow().contains(&self.id);
        if let Some(exit) = self.process.as_ref().and_then(|(_, control)| control.exit.take()) {
            match exit {
                NodeExit::Stopped => coverage::count("process: stopped gracefully"),
                NodeExit::Failed(reason) if self.has_failing_disk && reason.contains(SYNC_ERROR) => {
                    coverage::count("process: exited after a failed sync");
                }
                NodeExit::Failed(reason) if self.has_new_disk && reason.contains("rejoins the cluster") => {
                    coverage::count("membership: host rejoined");
                }
                NodeExit::Failed(reason) if self.unmounted.is_some() && reason.contains("was removed") => {
                    self.swap_disks(world, rng);
                }
                NodeExit::Failed(reason) if is_leaving && reason.contains("was removed") => self.is_destroyed = true,
                NodeExit::Failed(reason) => {
                    world.fail(Violation::new("no_crash", format!("node {} exited: {reason}", self.id)));
                }
            }
            self.crash(world, false, rng);
        }
        self.supervise_disks(world, rng);
        if !world.nodes.borrow().contains_key(&self.id) && !std::mem::replace(&mut self.is_destroyed, true) {
            self.crash(world, true, rng);
        }
        let effects = world.effects.borrow().on(self.id);
        self.wall_offset_ms.store(effects.clock_offset_ms, Relaxed);
        self.disk.condition.is_hung.store(effects.has_hung_disk, Relaxed);
        self.disk.condition.is_full.store(effects.has_full_disk, Relaxed);
        self.disk
            .condition
            .added_latency_ms
            .store(effects.disk_latency_ms, Relaxed);
        // A real start would block on the hung disk.
        if self.process.is_none() && !self.is_destroyed && !effects.is_down && !effects.has_hung_disk {
            self.start(world, rng);
        }
    }

    fn run_turn(&mut self, world: &World, from_ms: u64, to_ms: u64) {
        let effects = world.effects.borrow().on(self.id);
        let is_starved = effects
            .turn_period_ms
            .is_some_and(|period| from_ms < self.last_turn_ms + period);
        let Some((process, control)) = self.process.as_ref().filter(|_| !effects.is_paused && !is_starved) else {
            return;
        };
        self.last_turn_ms = from_ms;
        trace::set_host(self.id);
        CurrentNodeClock::select(control.cluster.get());
        process.run_turn(from_ms, to_ms, effects.clock_offset_ms);
    }
}

struct Scheduler {
    world: Rc<World>,
    rng: SmallRng,
    machines: BTreeMap<NodeId, NodeMachine>,
    /// Runs the devices, the operators and the checks. It has no faults.
    clients: SimulatedProcess,
    workloads: Rc<Workloads>,
    injector: FaultInjector,
    /// The peak size of the smaller of the states of nodes 1 and 2.
    state_bytes_max: u64,
}

impl Scheduler {
    fn step(&mut self) {
        trace::set_host(CLIENT_HOST);
        for fault in self.injector.advance(&self.world) {
            self.begin(&fault);
        }
        if let Some(step) = self.world.backup_step.take() {
            self.run_backup_step(step);
        }
        self.add_admitted_nodes();
        self.measure_disks();
        for machine in self.machines.values_mut() {
            machine.supervise(&self.world, &mut self.rng);
        }
        self.world.network.deliver();
        let (from_ms, to_ms) = (now_ms(), now_ms() + self.world.schedule.machines.step_ms);
        let mut hosts: Vec<NodeId> = self.machines.keys().copied().chain([CLIENT_HOST]).collect();
        hosts.shuffle(&mut self.rng);
        for host in hosts {
            match self.machines.get_mut(&host) {
                Some(machine) => machine.run_turn(&self.world, from_ms, to_ms),
                None => {
                    trace::set_host(CLIENT_HOST);
                    self.clients.run_turn(from_ms, to_ms, 0);
                }
            }
        }
        time::set_scheduler_time(to_ms);
    }

    /// Applies the immediate part of a fault.
    fn begin(&mut self, fault: &ActiveFault) {
        let world = &self.world;
        for machine in self
            .machines
            .values_mut()
            .filter(|machine| fault.nodes.contains(&machine.id))
        {
            match fault.kind {
                FaultKind::Kill => machine.crash(world, false, &mut self.rng),
                FaultKind::PowerCut => machine.crash(world, true, &mut self.rng),
                FaultKind::DamagedDisk => {
                    machine.crash(world, true, &mut self.rng);
                    let damaged = machine.disk.damage_edge(&mut self.rng);
                    damaged.expect("the working directory is writable");
                }
                FaultKind::ReplaceNode { is_dead: true } => {
                    machine.crash(world, true, &mut self.rng);
                    machine.is_destroyed = true;
                }
                FaultKind::EmptyDisk { returns } => {
                    machine.disks_lost += 1;
                    let empty = machine
                        .disk
                        .replacement(machine.disks_lost, world.schedule.machines.segment_bytes);
                    machine.unmounted = Some((empty, true));
                    machine.swap_disks(world, &mut self.rng);
                    machine.unmounted.take_if(|_| !returns);
                    machine.remount_at_ms = returns.then_some(fault.until_ms);
                }
                FaultKind::Stop => machine
                    .process
                    .iter()
                    .for_each(|(_, control)| control.stop.notify_one()),
                FaultKind::ResetConnections => world.network.reset_connections(machine.id),
                FaultKind::FailSync if machine.process.is_some() => {
                    machine.has_failing_disk = true;
                    machine.disk.log.fail_next_sync();
                }
                _ => {}
            }
        }
        if let Some(task) = self.workloads.operator_task(fault) {
            self.clients.spawn(world.track(fault.kind.name(), task));
        }
    }

    fn measure_disks(&mut self) {
        let schedule = &self.world.schedule;
        let Some(aged) = schedule
            .aged
            .filter(|_| now_ms() % DISK_MEASURE_MS < schedule.machines.step_ms)
        else {
            return;
        };
        let [first, second] = [1, 2].map(|id| self.machines[&id].disk.state.stored_bytes());
        self.state_bytes_max = self.state_bytes_max.max(first.min(second));
        for machine in self.machines.values() {
            let is_tight =
                aged.has_tight_disk && machine.id == TIGHT_DISK_NODE && self.world.phase.get() > Phase::Setup;
            machine.disk.measure(is_tight.then_some(self.state_bytes_max * 5 / 4));
        }
    }

    fn run_backup_step(&mut self, step: BackupStep) {
        tracing::warn!(?step, "BACKUP");
        for machine in self.machines.values_mut().filter(|machine| machine.id != EDGE_NODE) {
            machine.crash(&self.world, true, &mut self.rng);
            if step == BackupStep::Create {
                machine.backup = Some(machine.disk.backup(&mut self.rng));
                continue;
            }
            machine.disk = machine.backup.take().expect("a backup precedes the restore");
            let shards = actors::id::ShardMap::new(self.world.schedule.cluster.shards);
            cluster::services::aging::mark_restored(&*machine.disk.state, shards).expect("the state is not corrupt");
        }
    }

    fn add_admitted_nodes(&mut self) {
        for known in self.world.admitted.take() {
            let (id, _) = known.admitted.expect("the node was admitted");
            let mut machine = NodeMachine::new(id, &self.world);
            machine.joined_as = known.joining_as;
            known
                .write(&machine.disk.dir)
                .expect("the working directory is writable");
            self.machines.insert(id, machine);
            self.world.nodes.borrow_mut().insert(id, None);
            self.injector.publish_effects(&self.world);
        }
    }
}

/// Runs a schedule on the calling thread, in the working directory. `panic` reports a panic that a runtime has caught.
pub fn run(schedule: Schedule, panic: impl Fn() -> Option<String>) -> Result<(), Violation> {
    // Fixes the origin of aligned timers before the clock of any process.
    cluster::aligned_tick::next(cluster::aligned_tick::STEP);
    node_base::clock::set_cluster_clock(Arc::new(CurrentNodeClock));
    let world = World::new(schedule);
    let machines = world
        .node_ids()
        .into_iter()
        .map(|id| (id, NodeMachine::new(id, &world)));
    // Never dropped: the process exits after the run.
    let scheduler = Box::leak(Box::new(Scheduler {
        rng: world.seeds.rng("scheduler"),
        machines: machines.collect(),
        clients: SimulatedProcess::new(0),
        workloads: Workloads::new(world.clone()),
        injector: FaultInjector::new(world.schedule.faults.clone()),
        state_bytes_max: 0,
        world: world.clone(),
    }));
    let collected: Rc<RefCell<Option<Option<DrillEvidence>>>> = Rc::default();
    let (result, workloads, shared) = (collected.clone(), scheduler.workloads.clone(), world.clone());
    scheduler.clients.spawn(async move {
        let outcome = match shared.schedule.stamps {
            Some(layout) => workloads::stamps::run(shared.clone(), layout).await.map(|()| None),
            None if shared.schedule.edge.is_some() => workloads::edge::run(&shared).await.map(|()| None),
            None => match shared.schedule.aged {
                Some(layout) => workloads::aged::run(&workloads, layout).await.map(|()| None),
                None => workloads::run(workloads).await.map(Some),
            },
        };
        match outcome {
            Ok(evidence) => drop(result.replace(Some(evidence))),
            Err(violation) => shared.fail(violation),
        }
    });
    loop {
        scheduler.step();
        if let Some(message) = panic() {
            return Err(Violation::new("no_panic", message));
        }
        if let Some(violation) = world.violation.take() {
            return Err(violation);
        }
        if let Some(evidence) = collected.take() {
            // The other kinds of run have done their own checks.
            let Some(mut evidence) = evidence else { return Ok(()) };
            evidence.leader_observations = std::mem::take(&mut scheduler.injector.observations);
            evidence.faults = std::mem::take(&mut scheduler.injector.intervals);
            return verdict::check(&evidence);
        }
    }
}
