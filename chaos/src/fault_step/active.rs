//! Injects a fault step, runs its periodic action and releases it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use simulator::payloads::seeded_rng::salt;

use super::{
    agent_id, backup_loss, certificates, command, disaster, drains, files, host_disk, leases, operator, process,
    FaultStep, InjectionOutcome, PacketRules,
};
use crate::host_agent::controller::{self, SessionKeepAlive};
use crate::host_agent::protocol::HostFault;
use crate::kubernetes::{self, PodFault};
use crate::proxy::Proxies;
use crate::target_cluster::TargetCluster;

/// Resources shared by all fault steps.
pub struct StepContext {
    pub site: TargetCluster,
    pub proxies: Arc<Proxies>,
}

/// A fault step in progress.
pub struct ActiveStep {
    pub(super) step: FaultStep,
    pub(super) context: Arc<StepContext>,
    /// For alternating steps: whether the fault is currently on.
    on: bool,
    turn: usize,
    /// For a leader shuffle: the nodes that it may drain.
    pub(super) drainable: Vec<u64>,
    /// For packet faults: the planned rules, which cleanup removes.
    pub(super) rules: Option<PacketRules>,
    /// For a lease on an agent: its connection. The agent heals the fault when it closes.
    session: Option<SessionKeepAlive>,
    started_at: Instant,
    /// How often a finished fault was triggered, if this process counts it; 0 if it was reverted externally.
    hits: Option<u64>,
}

/// Leases are short and renewed periodically, so they expire soon if this host fails.
const LEASE_MS: u64 = 10_000;
const RENEW_EVERY: Duration = Duration::from_secs(3);
const ISOLATION_CHECK_EVERY: Duration = Duration::from_millis(500);
const FLUSH_EVERY: Duration = Duration::from_millis(300);

impl ActiveStep {
    pub fn new(step: FaultStep, context: Arc<StepContext>) -> Self {
        Self {
            step: with_unique_lease_name(kubernetes::to_pod_step(step, &context.site)),
            context,
            on: false,
            turn: 0,
            drainable: Vec::new(),
            rules: None,
            session: None,
            started_at: Instant::now(),
            hits: None,
        }
    }

    /// Whether a successful injection leaves nothing to clean up. A later drain of its node is then an operator's.
    pub fn ends_with_injection(&self) -> bool {
        matches!(self.step, FaultStep::Upgrade { .. })
    }

    /// Injects the fault.
    pub fn inject(&mut self) -> InjectionOutcome {
        let context = self.context.clone();
        let site = &context.site;
        if let Some(reason) = kubernetes::recovery_conflict(&self.step, site) {
            return InjectionOutcome::Skipped(reason);
        }
        match self.step.clone() {
            FaultStep::Kill { node } => process::kill(site, node),
            FaultStep::Stop { node } => process::stop(site, node),
            FaultStep::Pause { node } => process::pause(site, node),
            FaultStep::CrashLoop { node, .. } => process::kill(site, node),
            FaultStep::SlowStart { node, .. } => process::slow_start(site, node),
            FaultStep::Pod { node, fault } => {
                self.hits = matches!(fault, PodFault::Isolate { .. }).then_some(0);
                kubernetes::inject(site, node, &fault)
            }
            FaultStep::DoubleStart { node } => process::double_start(site, node),
            FaultStep::EmptyDisk { node } => files::empty_disk(site, node),
            FaultStep::Lease { node, lease, fault, .. } | FaultStep::Flap { node, lease, fault, .. } => {
                self.on = true;
                leases::put(site, node, &lease, &fault, LEASE_MS)
            }
            FaultStep::Toxic {
                node,
                name,
                toxic,
                only,
            } => {
                if context.proxies.set(node, &name, toxic, only) {
                    InjectionOutcome::Installed("set on the node's proxy".into())
                } else {
                    InjectionOutcome::Skipped(
                        "this node has no proxy: only a fleet run by the drill connects through one".into(),
                    )
                }
            }
            FaultStep::Packets {
                node,
                between,
                direction,
                effect,
                ..
            } => match &self.rules {
                Some(rules) => rules.install(site, node, (between, direction), effect),
                None => InjectionOutcome::Skipped("no cleanup was planned for this fault".into()),
            },
            FaultStep::Damage { node, part, how } => files::corrupt_store(site, node, &part, how),
            FaultStep::OldCopy { node } => files::old_copy(site, node),
            FaultStep::OnAgent { agent, lease } => {
                let (outcome, session) = controller::inject(&agent, *lease);
                self.session = session;
                outcome
            }
            FaultStep::HostPackets { rules } => rules.install(),
            FaultStep::HostFill { path, bytes_max } => host_disk::fill(&path, bytes_max),
            FaultStep::Recover { node } => InjectionOutcome::Installed(format!("node {node} is restarted if it exits")),
            FaultStep::Fill => files::fill(site),
            FaultStep::PowerCut { torn_seed } => files::power_cut(site, torn_seed),
            FaultStep::DeleteFullBackups => backup_loss::delete_full_backups(site),
            FaultStep::LoseAll => disaster::lose_cluster(site),
            FaultStep::IgnoreSyncs { node } => files::ignore_syncs(site, node),
            FaultStep::ClockAtStart { node, ms } => files::clock_at_start(site, node, ms),
            FaultStep::Drain { node } => drains::drain(site, node),
            FaultStep::Shuffle => {
                self.on = true;
                drains::shuffle(site, &self.drainable, &mut self.turn)
            }
            FaultStep::AddNode => operator::add(site),
            FaultStep::Replace { node } => operator::replace(site, node),
            FaultStep::RemoveReadd { node } => operator::remove_readd(site, node),
            FaultStep::TwoChanges => operator::two_changes(site),
            FaultStep::Scrub => operator::scrub(site),
            FaultStep::Upgrade { node, back } => operator::upgrade(site, node, back),
            FaultStep::Command { inject, .. } => command::run_inject(&inject, &|| false),
            FaultStep::Recertify => certificates::rotate(site),
            FaultStep::Foreign { node } => certificates::install_untrusted(site, node),
            FaultStep::Flush { node } => operator::flush(site, node),
            FaultStep::Mount { path, bytes } => files::mount(&path, bytes),
            FaultStep::TestDevices { .. } => InjectionOutcome::Installed("devices created by the drill".into()),
            FaultStep::Own { .. } => InjectionOutcome::Installed("cluster started by the drill".into()),
            FaultStep::Elsewhere => InjectionOutcome::Installed("injected by the simulated fleet".into()),
            FaultStep::Impossible { why } => InjectionOutcome::Skipped(why),
        }
    }

    /// Runs the step's periodic action and returns the delay until the next one, or `None` if the step has none.
    pub fn tick(&mut self) -> Option<Duration> {
        let context = self.context.clone();
        let site = &context.site;
        match &self.step {
            FaultStep::Lease { node, lease, fault, .. } => {
                if crate::agent::remote::is_revoked(site, *node, lease) {
                    // `chaos heal` ran on another machine. On this one, it would have sent the same signal.
                    let _ = kill(Pid::this(), Signal::SIGTERM);
                    return None;
                }
                // Leases do not survive a node restart; the renewal recreates the lease.
                let _ = leases::put(site, *node, lease, fault, LEASE_MS);
                Some(RENEW_EVERY)
            }
            FaultStep::Flap {
                node,
                lease,
                fault,
                every_ms,
            } => {
                if self.on {
                    let _ = leases::delete(site, *node, lease);
                } else {
                    let _ = leases::put(site, *node, lease, fault, LEASE_MS);
                }
                self.on = !self.on;
                Some(Duration::from_millis(*every_ms))
            }
            FaultStep::Pod { node, .. } => {
                let is_isolated = kubernetes::is_reported_down(site, *node);
                self.hits = Some(is_isolated.into());
                (!is_isolated).then_some(ISOLATION_CHECK_EVERY)
            }
            FaultStep::CrashLoop { node, every_ms } => {
                Some(process::crash_loop_tick(site, *node, Duration::from_millis(*every_ms)))
            }
            FaultStep::SlowStart { node, pause_ms } => {
                self.on = !self.on;
                Some(process::toggle_pause(
                    site,
                    *node,
                    self.on,
                    Duration::from_millis(*pause_ms),
                ))
            }
            FaultStep::Shuffle => {
                drains::shuffle(site, &self.drainable, &mut self.turn);
                Some(Duration::from_secs(2))
            }
            FaultStep::Flush { node } => {
                operator::flush(site, *node);
                Some(FLUSH_EVERY)
            }
            _ => None,
        }
    }

    /// Delay until the first call of [`ActiveStep::tick`].
    pub fn first_tick_delay(&self) -> Option<Duration> {
        match &self.step {
            FaultStep::Lease { .. } => Some(RENEW_EVERY),
            FaultStep::Flap { every_ms, .. } => Some(Duration::from_millis(*every_ms)),
            FaultStep::CrashLoop { .. } | FaultStep::SlowStart { .. } => Some(Duration::ZERO),
            FaultStep::Shuffle => Some(Duration::from_secs(2)),
            FaultStep::Pod {
                fault: PodFault::Isolate { .. },
                ..
            } => Some(ISOLATION_CHECK_EVERY),
            FaultStep::Flush { .. } => Some(FLUSH_EVERY),
            _ => None,
        }
    }

    /// Clears the step's in-process state. Proxy faults need no journaled cleanup, because the proxies exit with this
    /// process.
    pub fn release(&mut self) {
        match &self.step {
            // All agents start to heal now, so that a slow one does not delay the others.
            FaultStep::OnAgent { lease, .. } if lease.fault != HostFault::Recover => drop(self.session.take()),
            // A firewall reload can remove the rules, and a supervisor can restart the node.
            FaultStep::HostPackets { rules } => self.hits = rules.matched_packets().or(Some(0)),
            FaultStep::Kill { node } | FaultStep::Stop { node } if self.context.site.managed.is_some() => {
                self.hits = self.context.site.process(*node).is_ok().then_some(0)
            }
            _ => {}
        }
        if let FaultStep::Toxic { name, .. } = &self.step {
            self.hits = Some(self.context.proxies.hits(name));
            self.context.proxies.clear(name);
        }
    }

    /// How often the fault was triggered; available after cleanup. `None` if it is not counted or the counting node
    /// restarted.
    pub fn hits(&self) -> Option<u64> {
        match &self.step {
            FaultStep::Lease { node, lease, .. } | FaultStep::Flap { node, lease, .. } => {
                leases::hits(&self.context.site, *node, lease, self.started_at)
            }
            FaultStep::OnAgent { agent, lease }
                if matches!(
                    lease.fault,
                    HostFault::Packets { .. } | HostFault::Kill | HostFault::Stop
                ) =>
            {
                controller::hits(agent, &lease.id)
            }
            _ => self.hits,
        }
    }
}

/// Appends a per-process suffix to the lease name, so that concurrent fault agents never delete or replace each other's
/// leases. The random seed is still derived from the original name.
fn with_unique_lease_name(mut step: FaultStep) -> FaultStep {
    if let FaultStep::Lease { lease, fault, .. } | FaultStep::Flap { lease, fault, .. } = &mut step {
        if fault.get("seed").is_none() {
            fault["seed"] = salt(lease).into();
        }
        *lease = format!("{lease}.{:06x}", agent_id() & 0xff_ffff);
    }
    step
}
