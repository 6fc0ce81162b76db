//! The task of one shard replica. It runs on the shard's arbiter, tracks leadership, and serves the shard's devices
//! while this node leads.
//!
//! ```text
//! following ──elected──► recovering (a barrier commits) ──► serving
//!     ▲                      ▲                                 │
//!     └──── another leads ───┴────── a proposal failed ────────┘
//! ```

use super::tenant_gate::{self, TenantGate};
use crate::write_gate::WriteAccess;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, GatewayId, NodeId, ShardId, TenantId};
use actors::level::CurrentLevel;
use actors::ports::{CallError, DeviceStateSource, Downlink, ReplyTo};
use actors::shell::{local_set_spawner, DeviceActorEnv, HostCounts, HostLimits, HostParts, ShardHost};
use actors::time::Clock;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::expiry::TelemetryExpiry;
use super::fence::CatalogFence;
use super::journal::{BarrierCallback, ShardJournal};
use super::outages::OutageTracker;
use super::presence::{GatewayLiveness, GatewayLossDetector};
use super::proposal_scheduler::ProposalScheduler;
use super::trim_scanner::TrimScanner;
use super::{due, rows, stages};
use crate::background::BackgroundWorker;
use crate::config::ClusterConfig;
use crate::fatal::{FatalError, OnFatal};
use crate::freshness::Freshness;
use crate::raft::group::{seeded, RaftGroup, RaftRole};
use crate::raft::machine::GroupShared;
use crate::{aligned_tick, feed};

mod tick;

/// Timer interval while the runtime has work in progress.
const TICK: Duration = Duration::from_millis(50);
/// Maximum number of messages received per batch.
const TAKE_MAX: usize = 256;
/// How long a leadership transfer waits for the proposal in flight.
const TRANSFER_DEADLINE_MS: u64 = 2_000;

/// How long a new leader may take to commit its barrier before calls are rejected.
const RECOVERY_TIMEOUT_MS: u64 = 1_000;

/// Callback for every change of a group's role.
pub type RoleChanged = Arc<dyn Fn(ShardId, &RaftRole) + Send + Sync>;

/// Messages to a shard replica, from any thread. `Call` is not boxed: an allocation per call would cost more than the
/// space wasted by the rare other variants.
#[allow(clippy::large_enum_variant)]
pub enum ShardMsg {
    Call {
        key: DeviceKey,
        command: Command,
        reply: ReplyTo,
        /// When the call was queued. Set only for sampled calls.
        queued: Option<Instant>,
    },
    /// A read that is not tied to one device. Runs on the leader after everything submitted before it.
    Barrier(BarrierCallback),
    /// Completes pending work and transfers leadership to `to`.
    Transfer { to: NodeId },
}

impl ShardMsg {
    fn reject(self, error: CallError) {
        match self {
            ShardMsg::Call { reply, .. } => reply.send(Err(error)),
            ShardMsg::Barrier(done) => done(Err(error)),
            ShardMsg::Transfer { .. } => {}
        }
    }
}

/// Handle to a shard's replica on this node.
#[derive(Clone)]
pub struct ShardHandle {
    pub group: RaftGroup,
    tx: mpsc::Sender<ShardMsg>,
}

impl ShardHandle {
    pub fn send(&self, message: ShardMsg) {
        use mpsc::error::TrySendError::{Closed, Full};
        match self.tx.try_send(message) {
            Ok(()) => {}
            Err(Full(message)) => message.reject(CallError::Overloaded {
                what: "shard queue".into(),
            }),
            Err(Closed(message)) => {
                message.reject(CallError::NotLeader {
                    shard: self.group.shard,
                    leader: None,
                });
            }
        }
    }
}

/// Dependencies shared by all shards of a node. Only `stop` is per shard.
#[derive(Clone)]
pub struct ShardEnv {
    pub meters: Arc<crate::quota::Meters>,
    pub config: ClusterConfig,
    pub clock: Arc<dyn Clock>,
    pub downlink: Arc<dyn Fn(Downlink) + Send + Sync>,
    pub gateway_liveness: Arc<dyn Fn(GatewayId) -> GatewayLiveness + Send + Sync>,
    /// Schedules the proposals of the shards that this node leads.
    pub scheduler: Arc<ProposalScheduler>,
    /// Scans for expired telemetry.
    pub expiry_worker: Arc<BackgroundWorker>,
    /// The feature level that all nodes support.
    pub level: Arc<CurrentLevel>,
    /// How current this node's catalog is.
    pub freshness: Arc<Freshness>,
    /// How full the disk is; see [`crate::disk`].
    pub disk: Arc<crate::disk::DiskGuard>,
    /// Whether a node reports that its disk is nearly full.
    pub is_disk_low_on: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    /// Whether a commit in the shard needs such a node. Telemetry is then rejected.
    pub needs_low_disk: Arc<dyn Fn(ShardId) -> bool + Send + Sync>,
    /// Set while the process is close to its memory limit. Idle devices are then passivated immediately.
    pub memory_pressure: Arc<std::sync::atomic::AtomicBool>,
    /// Set while the process is at its memory limit. Telemetry is then rejected.
    pub memory_full: Arc<std::sync::atomic::AtomicBool>,
    /// Called with every change of a group's role.
    pub role_changed: RoleChanged,
    /// Counts commands that exceeded their tenant's share of a shard's queue.
    pub on_queue_share_exceeded: Arc<dyn Fn(TenantId, u64) + Send + Sync>,
    /// Exits the process with the given reason.
    pub fatal: OnFatal,
    pub stop: watch::Receiver<bool>,
}

struct CommittedRows(Arc<GroupShared>);

impl DeviceStateSource for CommittedRows {
    fn load(&self, key: &DeviceKey) -> std::io::Result<actors::device::DeviceState> {
        match self.0.device(key) {
            Some(state) => Ok(state),
            None => rows::load(&*self.0.store, self.0.space(), key),
        }
    }

    fn version_floor(&self, tenant: actors::id::TenantId) -> Option<actors::device::VersionFloor> {
        self.0.version_floor(tenant)
    }
}

/// State of one period of leadership. None of it may carry over into the next.
struct ServingState {
    host: ShardHost,
    journal: Rc<ShardJournal>,
    fence: Rc<CatalogFence>,
    presence: GatewayLossDetector,
    sweeps: due::DueSweeper,
    trims: TrimScanner,
    sweep_at: Instant,
}

impl Drop for ServingState {
    /// Also runs after a panic of the runtime: the next runtime's devices would not see events that this journal still
    /// proposed.
    fn drop(&mut self) {
        self.journal.on_leadership_lost();
    }
}

enum LeaderPhase {
    Following,
    Recovering { attempt: u64 },
    ServingState(Box<ServingState>),
}

struct PendingTransfer {
    to: NodeId,
    since_ms: u64,
    is_started: bool,
}

enum RuntimeEvent {
    Role(RaftRole),
    BarrierDone {
        attempt: u64,
        ok: bool,
    },
    JournalEnded {
        attempt: u64,
    },
    /// The openraft core task has exited with an error or a panic.
    GroupEnded,
}

/// Guard that reports the exit of a journal task, including by panic.
struct JournalTask {
    attempt: u64,
    internal: mpsc::UnboundedSender<RuntimeEvent>,
}

impl Drop for JournalTask {
    fn drop(&mut self) {
        let _ = self.internal.send(RuntimeEvent::JournalEnded { attempt: self.attempt });
    }
}

pub struct ShardRuntime {
    group: RaftGroup,
    env: Arc<ShardEnv>,
    role: RaftRole,
    phase: LeaderPhase,
    /// When this node became leader, while it is not serving yet.
    recovering_since_ms: u64,
    outages: OutageTracker,
    tenants: TenantGate,
    /// Counts the attempts to start serving, which identifies stale internal events.
    attempt: u64,
    waiting: VecDeque<ShardMsg>,
    transfer: Option<PendingTransfer>,
    internal: mpsc::UnboundedSender<RuntimeEvent>,
    /// `None` while idle.
    tick_at: Option<Instant>,
    route_seconds: metrics::Histogram,
    reported: HostCounts,
}

/// Creates a replica's handle and the mailbox that its runtime reads.
pub fn mailbox(group: RaftGroup, queue_max: usize) -> (ShardHandle, mpsc::Receiver<ShardMsg>) {
    let (tx, rx) = mpsc::channel(queue_max);
    (ShardHandle { group, tx }, rx)
}

impl ShardRuntime {
    /// Serves until the node stops. Runs on the shard's arbiter (`LocalSet`).
    pub async fn run(group: RaftGroup, env: Arc<ShardEnv>, rx: &mut mpsc::Receiver<ShardMsg>) {
        let (internal, mut event) = mpsc::unbounded_channel();
        let roles = internal.clone();
        let watched = group.clone();
        let watcher = tokio::task::spawn_local(async move {
            watched
                .follow_role(|role| roles.send(RuntimeEvent::Role(role)).is_ok())
                .await;
            let _ = roles.send(RuntimeEvent::GroupEnded);
        });
        let role = RaftRole {
            leader: None,
            term: 0,
            leading: false,
        };
        let mut runtime = ShardRuntime {
            tenants: TenantGate::new(group.shared.clone(), env.freshness.clone()),
            group,
            env: env.clone(),
            role,
            phase: LeaderPhase::Following,
            recovering_since_ms: 0,
            outages: OutageTracker::default(),
            attempt: 0,
            waiting: VecDeque::new(),
            transfer: None,
            internal,
            tick_at: None,
            route_seconds: stages::histogram("route"),
            reported: HostCounts::default(),
        };
        runtime.tenants.refresh();
        runtime.observe_leader();
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut stop = env.stop.clone();
        let mut taken = Vec::with_capacity(TAKE_MAX);
        loop {
            let wake_at = runtime.wake_at();
            if let Some(at) = wake_at.filter(|at| *at != timer.deadline()) {
                timer.as_mut().reset(at);
            }
            tokio::select! {
                biased;
                _ = stop.wait_for(|stopped| *stopped) => break,
                Some(event) = event.recv() => runtime.on_event(event),
                () = &mut timer, if wake_at.is_some() => {
                    runtime.on_tick();
                    continue;
                }
                count = rx.recv_many(&mut taken, TAKE_MAX) => {
                    if count == 0 {
                        break;
                    }
                    for message in taken.drain(..) {
                        runtime.on_message(message);
                    }
                }
            }
            runtime.tick_soon();
        }
        watcher.abort();
        runtime.step_down();
    }

    fn wake_at(&self) -> Option<Instant> {
        match &self.phase {
            LeaderPhase::ServingState(serving) => {
                Some(self.tick_at.map_or(serving.sweep_at, |at| at.min(serving.sweep_at)))
            }
            _ => self.tick_at,
        }
    }

    fn tick_soon(&mut self) {
        self.tick_at.get_or_insert_with(|| aligned_tick::next(TICK));
    }

    fn on_event(&mut self, event: RuntimeEvent) {
        match event {
            RuntimeEvent::Role(role) => self.on_role(role),
            RuntimeEvent::BarrierDone { attempt, ok } if attempt == self.attempt => self.on_barrier(ok),
            RuntimeEvent::JournalEnded { attempt } if attempt == self.attempt => {
                tracing::info!(shard = %self.group.shard, "write pipeline failed; reloading the committed state");
                self.phase = LeaderPhase::Following;
                self.transfer = None;
                if self.role.leading {
                    self.recover();
                }
            }
            RuntimeEvent::GroupEnded if !*self.env.stop.borrow() && !self.group.is_halted() => {
                let what = format!("shard {}: its Raft task has exited", self.group.shard);
                (self.env.fatal)(self.group.fatal_error(&what));
            }
            _ => {}
        }
    }

    fn observe_leader(&mut self) {
        let (clock, has_leader) = (&self.env.clock, self.role.leader.is_some());
        self.outages.observe(has_leader, clock.now(), clock.monotonic_ms());
    }

    fn on_role(&mut self, role: RaftRole) {
        (self.env.role_changed)(self.group.shard, &role);
        let (was, is) = (self.role.leading, role.leading);
        let new_term = self.role.term != role.term;
        self.role = role;
        self.observe_leader();
        if was && (!is || new_term) {
            self.step_down();
        }
        if is && matches!(self.phase, LeaderPhase::Following) {
            self.recover();
        }
        if !is && self.role.leader.is_some() {
            self.reject_waiting();
        }
    }

    /// Commits a barrier, which ensures that all entries of former leaders are applied.
    fn recover(&mut self) {
        self.attempt += 1;
        let attempt = self.attempt;
        if self.recovering_since_ms == 0 {
            self.recovering_since_ms = self.env.clock.monotonic_ms();
        }
        self.phase = LeaderPhase::Recovering { attempt };
        let (group, internal) = (self.group.clone(), self.internal.clone());
        let metering_step = group.shared.metering_step(self.env.level.get(), self.env.clock.now());
        let writes_feeds = feed::are_enabled(&self.env.config, self.env.level.get());
        let clock = self.env.clock.clone();
        tokio::task::spawn_local(seeded(attempt, async move {
            // Any committed entry serves as the barrier.
            let barrier = if let Some(step) = metering_step {
                group.change_feeds(&step).await
            } else {
                group.barrier().await
            };
            let ok = barrier.is_ok() && (!writes_feeds || feed::enable(&group).await);
            let ok = ok && super::renumbering::complete(&group, &*clock).await;
            if !ok {
                // A new leader rejects proposals until a quorum has responded once.
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let _ = internal.send(RuntimeEvent::BarrierDone { attempt, ok });
        }));
    }

    fn on_barrier(&mut self, ok: bool) {
        if !matches!(self.phase, LeaderPhase::Recovering { attempt } if attempt == self.attempt) {
            return;
        }
        if !ok {
            self.phase = LeaderPhase::Following;
            if self.role.leading {
                self.recover();
            }
            return;
        }
        self.serve();
        for message in std::mem::take(&mut self.waiting) {
            self.on_message(message);
        }
    }

    fn serve(&mut self) {
        self.tenants.refresh();
        let env = &self.env;
        let fence = match CatalogFence::read(&self.group.shared, env.freshness.clone(), env.level.clone()) {
            Ok(fence) => Rc::new(fence),
            Err(error) => {
                if error.kind() != std::io::ErrorKind::NotConnected {
                    (env.fatal)(FatalError::from_error(
                        format!("shard {}: failed to read state", self.group.shard),
                        &error,
                    ));
                }
                self.phase = LeaderPhase::Following;
                return;
            }
        };
        let downlink = env.downlink.clone();
        let journal = ShardJournal::new(
            self.group.clone(),
            env.scheduler.clone(),
            Rc::new(move |message| downlink(message)),
        );
        journal.set_fence(fence.clone());
        journal.set_meters(env.meters.clone());
        journal.set_batching_delay(env.config.batching_delay);
        journal.set_level(env.level.clone());
        let task = JournalTask {
            attempt: self.attempt,
            internal: self.internal.clone(),
        };
        let (run, stop) = (journal.clone(), env.stop.clone());
        tokio::task::spawn_local(async move {
            let _task = task;
            run.run(stop).await;
        });
        let config = &env.config;
        let host = ShardHost::new(HostParts {
            rules: Rc::new(DeviceActorEnv {
                decide: stages::timed_decide,
                outages: self.outages.at_takeover(&*env.clock),
                failovers: self.tenants.failovers(),
                forked_at: self.tenants.forked_at(env.level.clone()),
                ..DeviceActorEnv::new(config.policy.clone(), env.clock.clone())
            }),
            journal: journal.clone(),
            store: Rc::new(CommittedRows(self.group.shared.clone())),
            spawn: local_set_spawner(),
            limits: HostLimits {
                queue_max: config.shard_queue_max,
                active_max: config.active_devices_max,
                passivate_after_ms: u64::try_from(config.passivate_after.as_millis()).unwrap_or(u64::MAX),
                ..HostLimits::default()
            },
        });
        self.reported = HostCounts::default();
        tracing::info!(shard = %self.group.shard, term = self.role.term, "shard leader is serving requests");
        self.recovering_since_ms = 0;
        self.phase = LeaderPhase::ServingState(Box::new(ServingState {
            host,
            journal,
            fence,
            presence: GatewayLossDetector::default(),
            sweeps: due::DueSweeper::default(),
            trims: TrimScanner::new(env.expiry_worker.clone(), self.group.shared.clone()),
            sweep_at: tick::next_sweep(self.group.shard, false),
        }));
    }

    /// Passivates all devices. Items that were not proposed fail as not committed.
    fn step_down(&mut self) {
        self.transfer = None;
        self.recovering_since_ms = 0;
        if let LeaderPhase::ServingState(mut serving) = std::mem::replace(&mut self.phase, LeaderPhase::Following) {
            self.attempt += 1;
            self.report(&serving.host, true);
            serving.host.reset();
        }
        self.reject_waiting();
    }

    fn is_stuck(&self) -> bool {
        let since = self.recovering_since_ms;
        since != 0 && self.env.clock.monotonic_ms().saturating_sub(since) > RECOVERY_TIMEOUT_MS
    }

    fn reject_waiting(&mut self) {
        let error = self.not_leader();
        for message in std::mem::take(&mut self.waiting) {
            message.reject(error.clone());
        }
    }

    fn not_leader(&self) -> CallError {
        CallError::NotLeader {
            shard: self.group.shard,
            leader: self.role.leader.filter(|l| *l != self.group.node),
        }
    }

    /// Drops all device actors when a tenant becomes active.
    fn refresh_roles(&mut self) {
        if let (true, LeaderPhase::ServingState(serving)) = (self.tenants.refresh(), &self.phase) {
            serving.journal.on_leadership_lost();
        }
    }

    fn on_message(&mut self, message: ShardMsg) {
        self.refresh_roles();
        let stuck = self.is_stuck();
        match &mut self.phase {
            LeaderPhase::Following => message.reject(self.not_leader()),
            LeaderPhase::Recovering { .. } if self.waiting.len() >= self.env.config.shard_queue_max => {
                message.reject(CallError::Overloaded {
                    what: "shard queue".into(),
                });
            }
            // Nothing can commit without a quorum, so reject calls instead of letting them time out.
            LeaderPhase::Recovering { .. } if stuck => message.reject(self.not_leader()),
            // The leader balancer retries.
            LeaderPhase::Recovering { .. } if matches!(message, ShardMsg::Transfer { .. }) => {}
            LeaderPhase::Recovering { .. } => self.waiting.push_back(message),
            // Callers retry until the node has caught up or has handed the shard over.
            LeaderPhase::ServingState(serving)
                if matches!(message, ShardMsg::Call { .. }) && !serving.fence.is_open() =>
            {
                message.reject(self.not_leader());
            }
            LeaderPhase::ServingState(serving) => match message {
                ShardMsg::Call {
                    key,
                    command,
                    reply,
                    queued,
                } => {
                    let is_device_read = matches!(command.without_audit(), Command::ReadDevice);
                    let expiry =
                        is_device_read.then(|| TelemetryExpiry::current(&*self.env.clock, &self.env.config.policy));
                    let reply = match expiry.flatten() {
                        Some(expiry) => {
                            super::reads::hide_expired(self.group.shared.clone(), key.clone(), expiry, reply)
                        }
                        None => reply,
                    };
                    let access = self.tenants.access(key.tenant);
                    let reply = match access {
                        WriteAccess::Open | WriteAccess::Leased => self.tenants.guard(key.tenant, access, reply),
                        _ if command.is_read_only() => {
                            let (shared, env) = (self.group.shared.clone(), self.env.clone());
                            return serving.journal.barrier(Box::new(move |result| {
                                let context = (&env.config.policy.get(), env.clock.now());
                                reply.send(
                                    result.and_then(|()| tenant_gate::read_committed(&shared, &key, &command, context)),
                                );
                            }));
                        }
                        // Otherwise the device would stay online after the lease is renewed.
                        _ if matches!(command, Command::CloseSession { .. })
                            && self.tenants.has_write_role(key.tenant) =>
                        {
                            reply
                        }
                        WriteAccess::Paused => return reply.send(Err(self.not_leader())),
                        WriteAccess::Closed => return reply.send(Err(actors::device::Refusal::TenantInactive.into())),
                    };
                    let is_telemetry = crate::disk::is_telemetry(&command);
                    let disk = &self.env.disk;
                    let rejection = if let Some(edge) = &self.env.config.edge {
                        let heads = *self.group.shared.published().outbox.borrow();
                        let rejection = edge.rejection(&key.device, &command, &heads, disk);
                        if rejection.is_none() {
                            edge.charge(&key.device, &command, &heads);
                        }
                        rejection
                    } else {
                        let is_full =
                            !disk.admits(&command) || (is_telemetry && (self.env.needs_low_disk)(self.group.shard));
                        is_full.then_some(crate::disk::DISK_FULL_MESSAGE)
                    };
                    if let Some(what) = rejection {
                        return reply.send(Err(CallError::Overloaded { what: what.into() }));
                    }
                    let full = self.env.memory_full.load(std::sync::atomic::Ordering::Relaxed);
                    if full && is_telemetry {
                        return reply.send(Err(CallError::Overloaded {
                            what: "memory of this node".into(),
                        }));
                    }
                    if let Some(queued) = queued {
                        self.route_seconds.record(queued.elapsed().as_secs_f64());
                    }
                    if let Err(error) = serving.host.deliver(key, command, reply) {
                        let what = format!("shard {}: failed to read state", self.group.shard);
                        (self.env.fatal)(FatalError::from_error(what, &error));
                    }
                }
                ShardMsg::Barrier(done) => serving.journal.barrier(done),
                ShardMsg::Transfer { to } => self.start_transfer(to),
            },
        }
    }

    fn start_transfer(&mut self, to: NodeId) {
        let LeaderPhase::ServingState(serving) = &self.phase else {
            return;
        };
        if self.transfer.is_some() || to == self.group.node {
            return;
        }
        tracing::info!(shard = %self.group.shard, to, "transferring leadership");
        serving.journal.set_paused(true);
        self.transfer = Some(PendingTransfer {
            to,
            since_ms: self.env.clock.monotonic_ms(),
            is_started: false,
        });
        self.advance_transfer();
    }

    /// Starts the transfer once no proposal is in flight. Resumes leading if that takes too long.
    fn advance_transfer(&mut self) {
        let (Some(transfer), LeaderPhase::ServingState(serving)) = (&mut self.transfer, &self.phase) else {
            return;
        };
        let now = self.env.clock.monotonic_ms();
        if !transfer.is_started && now.saturating_sub(transfer.since_ms) > TRANSFER_DEADLINE_MS {
            self.transfer = None;
            return serving.journal.set_paused(false);
        }
        if !transfer.is_started && serving.journal.is_idle() {
            transfer.is_started = true;
            let (group, to) = (self.group.clone(), transfer.to);
            tokio::task::spawn_local(seeded(now, async move { group.start_transfer(to).await }));
        }
    }

    fn report(&mut self, host: &ShardHost, ended: bool) {
        let mut counts = host.counts();
        if ended {
            (counts.active, counts.outstanding) = (0, 0);
        }
        self.report_counts(counts, 0);
    }

    fn report_counts(&mut self, counts: HostCounts, depth: usize) {
        let shard = self.group.shard.to_string();
        metrics::gauge!("holdfast_devices_active", "shard" => shard.clone()).set(counts.active as f64);
        metrics::gauge!("holdfast_queue_depth", "queue" => "journal", "shard" => shard).set(depth as f64);
        metrics::counter!("holdfast_device_panics_total").increment(counts.panics - self.reported.panics);
        self.reported = counts;
    }
}
