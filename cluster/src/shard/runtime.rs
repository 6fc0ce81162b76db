//! The task of one shard's replica, on its arbiter: follows who leads, and while it is this node,
//! serves the shard's devices.
//!
//! ```text
//! following ──elected──► recovering (a barrier commits) ──► serving
//!     ▲                      ▲                                 │
//!     └──── another leads ───┴────── a proposal failed ────────┘
//! ```

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, Gateway, NodeId, ShardId, TenantId};
use actors::level::CurrentLevel;
use actors::ports::{CallError, Downlink, ReplyTo, Store};
use actors::shell::{on_this_local_set, HostCounts, HostLimits, HostParts, Rules, ShardHost};
use actors::time::Clock;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::due;
use super::fence::CatalogFence;
use super::journal::{Barrier, ShardJournal};
use super::outages::OutageTracker;
use super::presence::{GatewayLife, Presence};
use super::proposal_scheduler::ProposalScheduler;
use super::rows;
use super::stages;
use crate::config::ClusterConfig;
use crate::fatal::{Fatal, OnFatal};
use crate::freshness::Freshness;
use crate::raft::group::{seeded, Group, Role};
use crate::raft::machine::GroupShared;
use crate::{feed, grid};

/// How often a runtime looks at what time has brought, while something is going on.
const TICK: Duration = Duration::from_millis(50);
/// Between a leader's looks into the due and gateway indexes.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Moments within that time that busy shards are dealt to: a sweep settles, and devices wait meanwhile.
const SWEEP_TURNS: u32 = 20;
/// Those for quiet shards, at which the thread is woken anyway.
const QUIET_SWEEP_TURNS: u32 = 5;
/// Messages taken from the queue at once.
const TAKE_MAX: usize = 256;
/// How long a hand-over may take before this node leads on.
const TRANSFER_DEADLINE_MS: u64 = 2_000;

/// How long a new leader may take to commit its barrier before callers are sent away.
const RECOVERY_PATIENCE_MS: u64 = 1_000;

/// Told every change of a group's role.
pub type RoleChanged = Arc<dyn Fn(ShardId, &Role) + Send + Sync>;

/// What a shard's replica can be asked from any thread. A box around each call would cost more than
/// the room that the few others waste.
#[allow(clippy::large_enum_variant)]
pub enum ShardMsg {
    Call {
        key: DeviceKey,
        command: Command,
        reply: ReplyTo,
        /// When it was queued; taken for a sample only.
        queued: Option<Instant>,
    },
    /// Reads that need no single device: run behind everything submitted, at the leader.
    Barrier(Barrier),
    /// Settle what is pending and hand leadership to `to`.
    Transfer { to: NodeId },
}

impl ShardMsg {
    fn refuse(self, error: CallError) {
        match self {
            ShardMsg::Call { reply, .. } => reply.send(Err(error)),
            ShardMsg::Barrier(done) => done(Err(error)),
            ShardMsg::Transfer { .. } => {}
        }
    }
}

/// Reaches one shard's replica on this node.
#[derive(Clone)]
pub struct ShardHandle {
    pub group: Group,
    tx: mpsc::Sender<ShardMsg>,
}

impl ShardHandle {
    pub fn send(&self, message: ShardMsg) {
        use mpsc::error::TrySendError::{Closed, Full};
        match self.tx.try_send(message) {
            Ok(()) => {}
            Err(Full(message)) => message.refuse(CallError::Overloaded {
                what: "shard queue".into(),
            }),
            Err(Closed(message)) => {
                message.refuse(CallError::NotLeader {
                    shard: self.group.shard,
                    leader: None,
                });
            }
        }
    }
}

/// What every shard of a node shares; `stop` is each one's own.
#[derive(Clone)]
pub struct ShardEnv {
    pub config: ClusterConfig,
    pub clock: Arc<dyn Clock>,
    pub downlink: Arc<dyn Fn(Downlink) + Send + Sync>,
    pub gateway_life: Arc<dyn Fn(Gateway) -> GatewayLife + Send + Sync>,
    /// When the shards led here propose.
    pub scheduler: Arc<ProposalScheduler>,
    /// What all nodes can read.
    pub level: Arc<CurrentLevel>,
    /// How current this node's catalog is.
    pub freshness: Arc<Freshness>,
    /// How full the disk is; see [`crate::disk`].
    pub disk: Arc<crate::disk::DiskGuard>,
    /// Set while the process uses nearly as much memory as it may: idle devices leave at once.
    pub memory_pressure: Arc<std::sync::atomic::AtomicBool>,
    /// Set while it uses all of it: telemetry is refused.
    pub memory_full: Arc<std::sync::atomic::AtomicBool>,
    /// Called with every change of a group's role.
    pub role_changed: RoleChanged,
    /// Counts commands that exceeded their tenant's share of a shard's queue.
    pub share_refused: Arc<dyn Fn(TenantId, u64) + Send + Sync>,
    /// Ends the process, with the reason.
    pub fatal: OnFatal,
    pub stop: watch::Receiver<bool>,
}

struct CommittedRows(Arc<GroupShared>);

impl Store for CommittedRows {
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

/// One stretch of leadership. Nothing of it may reach into the next one.
struct Serving {
    host: ShardHost,
    journal: Rc<ShardJournal>,
    fence: Rc<CatalogFence>,
    presence: Presence,
    sweeps: due::Sweeps,
    sweep_at: Instant,
}

impl Drop for Serving {
    /// Also when the runtime has panicked: what the journal still proposed, the next one's devices
    /// would not know of.
    fn drop(&mut self) {
        self.journal.give_up();
    }
}

enum Lead {
    Following,
    Recovering { attempt: u64 },
    Serving(Box<Serving>),
}

struct HandOver {
    to: NodeId,
    since_ms: u64,
    asked: bool,
}

enum Internal {
    Role(Role),
    BarrierDone {
        attempt: u64,
        ok: bool,
    },
    JournalEnded {
        attempt: u64,
    },
    /// openraft's core is gone, by an error or a panic.
    GroupEnded,
}

/// Says that a journal's task has ended, by a panic too.
struct JournalTask {
    attempt: u64,
    internal: mpsc::UnboundedSender<Internal>,
}

impl Drop for JournalTask {
    fn drop(&mut self) {
        let _ = self.internal.send(Internal::JournalEnded { attempt: self.attempt });
    }
}

pub struct Runtime {
    group: Group,
    env: Arc<ShardEnv>,
    role: Role,
    lead: Lead,
    /// Since when this node leads without serving.
    recovering_since_ms: u64,
    outages: OutageTracker,
    /// Counts the times this node tried to serve; tells late news from current.
    attempt: u64,
    waiting: VecDeque<ShardMsg>,
    hand_over: Option<HandOver>,
    internal: mpsc::UnboundedSender<Internal>,
    /// `None` while nothing is going on.
    tick_at: Option<Instant>,
    route_seconds: metrics::Histogram,
    reported: HostCounts,
}

/// Makes the handle of a replica and the mailbox its runtime will read.
pub fn mailbox(group: Group, queue_max: usize) -> (ShardHandle, mpsc::Receiver<ShardMsg>) {
    let (tx, rx) = mpsc::channel(queue_max);
    (ShardHandle { group, tx }, rx)
}

fn next_sweep(shard: ShardId, is_quiet: bool) -> Instant {
    let turns = if is_quiet { QUIET_SWEEP_TURNS } else { SWEEP_TURNS };
    grid::next_at(SWEEP_EVERY, SWEEP_EVERY / turns * (u32::from(shard.0) % turns))
}

impl Runtime {
    /// Serves until the node stops. Runs on the shard's arbiter (`LocalSet`).
    pub async fn run(group: Group, env: Arc<ShardEnv>, rx: &mut mpsc::Receiver<ShardMsg>) {
        let (internal, mut news) = mpsc::unbounded_channel();
        let roles = internal.clone();
        let watched = group.clone();
        let watcher = tokio::task::spawn_local(async move {
            watched
                .follow_role(|role| roles.send(Internal::Role(role)).is_ok())
                .await;
            let _ = roles.send(Internal::GroupEnded);
        });
        let role = Role {
            leader: None,
            term: 0,
            leading: false,
        };
        let mut runtime = Runtime {
            group,
            env: env.clone(),
            role,
            lead: Lead::Following,
            recovering_since_ms: 0,
            outages: OutageTracker::default(),
            attempt: 0,
            waiting: VecDeque::new(),
            hand_over: None,
            internal,
            tick_at: None,
            route_seconds: stages::histogram("route"),
            reported: HostCounts::default(),
        };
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
                Some(news) = news.recv() => runtime.on_news(news),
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
        match &self.lead {
            Lead::Serving(serving) => Some(self.tick_at.map_or(serving.sweep_at, |at| at.min(serving.sweep_at))),
            _ => self.tick_at,
        }
    }

    fn tick_soon(&mut self) {
        self.tick_at.get_or_insert_with(|| grid::next(TICK));
    }

    fn on_news(&mut self, news: Internal) {
        match news {
            Internal::Role(role) => self.on_role(role),
            Internal::BarrierDone { attempt, ok } if attempt == self.attempt => self.on_barrier(ok),
            Internal::JournalEnded { attempt } if attempt == self.attempt => {
                tracing::info!(shard = %self.group.shard, "pipeline failed, reloading behind a barrier");
                self.lead = Lead::Following;
                self.hand_over = None;
                if self.role.leading {
                    self.recover();
                }
            }
            Internal::GroupEnded if !*self.env.stop.borrow() => {
                let what = format!("shard {}: its Raft task has ended", self.group.shard);
                (self.env.fatal)(self.group.ended(&what));
            }
            _ => {}
        }
    }

    fn observe_leader(&mut self) {
        let (clock, has_leader) = (&self.env.clock, self.role.leader.is_some());
        self.outages.observe(has_leader, clock.now(), clock.monotonic_ms());
    }

    fn on_role(&mut self, role: Role) {
        (self.env.role_changed)(self.group.shard, &role);
        let (was, is) = (self.role.leading, role.leading);
        let new_term = self.role.term != role.term;
        self.role = role;
        self.observe_leader();
        if was && (!is || new_term) {
            self.step_down();
        }
        if is && matches!(self.lead, Lead::Following) {
            self.recover();
        }
        if !is && self.role.leader.is_some() {
            self.refuse_waiting();
        }
    }

    /// Commits a barrier; once it has, whatever earlier leaders left is applied.
    fn recover(&mut self) {
        self.attempt += 1;
        let attempt = self.attempt;
        if self.recovering_since_ms == 0 {
            self.recovering_since_ms = self.env.clock.monotonic_ms();
        }
        self.lead = Lead::Recovering { attempt };
        let (group, internal) = (self.group.clone(), self.internal.clone());
        let writes_feeds = feed::are_written(&self.env.config, self.env.level.get());
        let clock = self.env.clock.clone();
        tokio::task::spawn_local(seeded(attempt, async move {
            let ok = group.barrier().await.is_ok() && (!writes_feeds || feed::begin(&group).await);
            let ok = ok && super::renumbering::complete(&group, &*clock).await;
            if !ok {
                // A fresh leader refuses proposals until a quorum has answered it once.
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let _ = internal.send(Internal::BarrierDone { attempt, ok });
        }));
    }

    fn on_barrier(&mut self, ok: bool) {
        if !matches!(self.lead, Lead::Recovering { attempt } if attempt == self.attempt) {
            return;
        }
        if !ok {
            self.lead = Lead::Following;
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
        let env = &self.env;
        let fence = match CatalogFence::read(&self.group.shared, env.freshness.clone(), env.level.clone()) {
            Ok(fence) => Rc::new(fence),
            Err(error) => {
                if error.kind() != std::io::ErrorKind::NotConnected {
                    (env.fatal)(Fatal::of(
                        format!("shard {}: state cannot be read", self.group.shard),
                        &error,
                    ));
                }
                self.lead = Lead::Following;
                return;
            }
        };
        let downlink = env.downlink.clone();
        let journal = ShardJournal::new(
            self.group.clone(),
            env.scheduler.clone(),
            Rc::new(move |note| downlink(note)),
        );
        journal.set_fence(fence.clone());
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
            rules: Rc::new(Rules {
                decide: stages::timed_decide,
                outages: self.outages.at_takeover(&*env.clock),
                ..Rules::new(config.policy.clone(), env.clock.clone())
            }),
            journal: journal.clone(),
            store: Rc::new(CommittedRows(self.group.shared.clone())),
            spawn: on_this_local_set(),
            limits: HostLimits {
                queue_max: config.shard_queue_max,
                active_max: config.active_devices_max,
                passivate_after_ms: u64::try_from(config.passivate_after.as_millis()).unwrap_or(u64::MAX),
                ..HostLimits::default()
            },
        });
        self.reported = HostCounts::default();
        tracing::info!(shard = %self.group.shard, term = self.role.term, "serving");
        self.recovering_since_ms = 0;
        self.lead = Lead::Serving(Box::new(Serving {
            host,
            journal,
            fence,
            presence: Presence::default(),
            sweeps: due::Sweeps::default(),
            sweep_at: next_sweep(self.group.shard, false),
        }));
    }

    /// Devices leave memory; what was not proposed was not committed.
    fn step_down(&mut self) {
        self.hand_over = None;
        self.recovering_since_ms = 0;
        if let Lead::Serving(mut serving) = std::mem::replace(&mut self.lead, Lead::Following) {
            self.attempt += 1;
            self.report(&serving.host, true);
            serving.host.reset();
        }
        self.refuse_waiting();
    }

    fn is_stuck(&self) -> bool {
        let since = self.recovering_since_ms;
        since != 0 && self.env.clock.monotonic_ms().saturating_sub(since) > RECOVERY_PATIENCE_MS
    }

    fn refuse_waiting(&mut self) {
        let error = self.not_leader();
        for message in std::mem::take(&mut self.waiting) {
            message.refuse(error.clone());
        }
    }

    fn not_leader(&self) -> CallError {
        CallError::NotLeader {
            shard: self.group.shard,
            leader: self.role.leader.filter(|l| *l != self.group.node),
        }
    }

    fn on_message(&mut self, message: ShardMsg) {
        let stuck = self.is_stuck();
        match &mut self.lead {
            Lead::Following => message.refuse(self.not_leader()),
            Lead::Recovering { .. } if self.waiting.len() >= self.env.config.shard_queue_max => {
                message.refuse(CallError::Overloaded {
                    what: "shard queue".into(),
                });
            }
            // Without a quorum nothing is committed: say so rather than let callers time out.
            Lead::Recovering { .. } if stuck => message.refuse(self.not_leader()),
            // The leader balancer asks again.
            Lead::Recovering { .. } if matches!(message, ShardMsg::Transfer { .. }) => {}
            Lead::Recovering { .. } => self.waiting.push_back(message),
            // Callers retry until the node has caught up or has handed the shard over.
            Lead::Serving(serving) if matches!(message, ShardMsg::Call { .. }) && !serving.fence.is_open() => {
                message.refuse(self.not_leader());
            }
            Lead::Serving(serving) => match message {
                ShardMsg::Call {
                    key,
                    command,
                    reply,
                    queued,
                } => {
                    if !self.env.disk.admits(&command) {
                        return reply.send(Err(CallError::Overloaded {
                            what: crate::disk::REFUSAL.into(),
                        }));
                    }
                    let full = self.env.memory_full.load(std::sync::atomic::Ordering::Relaxed);
                    if full && crate::disk::is_telemetry(&command) {
                        return reply.send(Err(CallError::Overloaded {
                            what: "memory of this node".into(),
                        }));
                    }
                    if let Some(queued) = queued {
                        self.route_seconds.record(queued.elapsed().as_secs_f64());
                    }
                    if let Err(error) = serving.host.deliver(key, command, reply) {
                        let what = format!("shard {}: state cannot be read", self.group.shard);
                        (self.env.fatal)(Fatal::of(what, &error));
                    }
                }
                ShardMsg::Barrier(done) => serving.journal.barrier(done),
                ShardMsg::Transfer { to } => self.begin_hand_over(to),
            },
        }
    }

    fn begin_hand_over(&mut self, to: NodeId) {
        let Lead::Serving(serving) = &self.lead else { return };
        if self.hand_over.is_some() || to == self.group.node {
            return;
        }
        tracing::info!(shard = %self.group.shard, to, "handing leadership over");
        serving.journal.hold(true);
        self.hand_over = Some(HandOver {
            to,
            since_ms: self.env.clock.monotonic_ms(),
            asked: false,
        });
        self.go_on_with_hand_over();
    }

    /// Asks the successor once nothing is in flight; leads on when it does not take over in time.
    fn go_on_with_hand_over(&mut self) {
        let (Some(hand_over), Lead::Serving(serving)) = (&mut self.hand_over, &self.lead) else {
            return;
        };
        let now = self.env.clock.monotonic_ms();
        if now.saturating_sub(hand_over.since_ms) > TRANSFER_DEADLINE_MS {
            tracing::warn!(shard = %self.group.shard, to = hand_over.to, "successor did not take over, leading on");
            let (asked, to) = (hand_over.asked, hand_over.to);
            self.hand_over = None;
            serving.journal.hold(false);
            if asked {
                let group = self.group.clone();
                tokio::task::spawn_local(seeded(now, async move { group.end_transfer(to).await }));
            }
            return;
        }
        if !hand_over.asked && serving.journal.is_idle() {
            hand_over.asked = true;
            let (group, to) = (self.group.clone(), hand_over.to);
            tokio::task::spawn_local(seeded(now, async move { group.start_transfer(to).await }));
        }
    }

    fn on_tick(&mut self) {
        self.tick_at = None;
        self.go_on_with_hand_over();
        if self.group.failure().is_some() {
            let what = format!("shard {} has stopped", self.group.shard);
            (self.env.fatal)(self.group.ended(&what));
        }
        let now_ms = self.env.clock.monotonic_ms();
        let Lead::Serving(serving) = &self.lead else {
            if self.is_stuck() {
                self.refuse_waiting();
            }
            if self.role.leading {
                self.tick_soon();
            }
            return;
        };
        let (sweep, before) = (serving.sweep_at <= Instant::now(), serving.host.counts());
        let due = if sweep && serving.fence.is_open() {
            self.swept(now_ms)
        } else {
            Ok(Vec::new())
        };
        let Lead::Serving(serving) = &mut self.lead else { return };
        if sweep {
            serving.sweep_at = next_sweep(self.group.shard, serving.sweeps.is_calm());
            for (tenant, count) in serving.host.take_share_refusals() {
                (self.env.share_refused)(tenant, count);
            }
        }
        let result = due.and_then(|due| {
            for (key, command) in due {
                serving.host.deliver(key, command, ReplyTo::nobody())?;
            }
            serving.host.on_settled()?;
            if sweep {
                let pressed = self.env.memory_pressure.load(std::sync::atomic::Ordering::Relaxed);
                let active = serving.host.counts().active;
                // Half of what is awake leaves with every sweep if it is idle, until the pressure is gone.
                let awake_max = if pressed {
                    active / 2
                } else {
                    self.env.config.active_devices_max
                };
                serving.host.limit_active(awake_max);
            }
            serving.host.tick(now_ms)
        });
        let (counts, depth) = (serving.host.counts(), serving.journal.depth());
        if let Err(error) = result {
            let what = format!("shard {}: state cannot be read", self.group.shard);
            (self.env.fatal)(Fatal::of(what, &error));
        }
        let has_work = counts.outstanding + counts.recovering > 0 || counts.passivations > before.passivations;
        if has_work || self.hand_over.is_some() {
            self.tick_soon();
        }
        if sweep {
            self.report_counts(counts, depth);
        }
    }

    fn swept(&mut self, now_ms: u64) -> std::io::Result<Vec<(DeviceKey, Command)>> {
        let Lead::Serving(serving) = &mut self.lead else {
            return Ok(Vec::new());
        };
        let config = &self.env.config;
        let shared = &self.group.shared;
        let clock = &self.env.clock;
        let mut due = Vec::new();
        if clock.is_settled() {
            let moment = due::Moment {
                now: clock.now(),
                steps: clock.steps(),
            };
            due = serving.sweeps.sweep(shared, moment, config.telemetry_age_max)?;
            let rules = config.policy.get().rules;
            due.retain(|(key, command)| !matches!(command, Command::Rules(_)) || !rules.disabled.contains(&key.tenant));
        }
        let grace_ms = u64::try_from(config.gateway_grace.as_millis()).unwrap_or(u64::MAX);
        due.extend(
            serving
                .presence
                .sweep(shared, now_ms, grace_ms, &*self.env.gateway_life)?,
        );
        Ok(due)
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
