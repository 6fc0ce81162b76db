//! What the warden does, one deed at a time: its undoing first, then the deed, then what has to be
//! repeated while it lasts.
//!
//! A fault of the catalogue is one deed or several (a partition is a lease on each node). A deed
//! names its node; who that is was decided by whoever ordered it.

mod backup_loss;
mod certificates;
mod cleanup;
pub mod disaster;
mod files;
mod leases;
mod operator;
mod packets;
mod process;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use simulator::payloads::seeded_rng::salt;

use crate::corruption::FileCorruption;
use crate::proxy::{DeviceFilter, Proxies, Toxic};
use crate::site::{NodeHttpClient, TargetCluster, TargetClusterError};

pub use cleanup::{CleanupAction, CleanupError};
pub use packets::{PacketDirection, PacketEffect, PacketRules, TrafficPeer};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "deed", rename_all = "snake_case")]
pub enum FaultStep {
    Kill {
        node: u64,
    },
    Stop {
        node: u64,
    },
    Pause {
        node: u64,
    },
    CrashLoop {
        node: u64,
        every_ms: u64,
    },
    SlowStart {
        node: u64,
        pause_ms: u64,
    },
    DoubleStart {
        node: u64,
    },
    EmptyDisk {
        node: u64,
    },
    /// A lease inside the node; renewed while it lasts. `restarts`: the node may end of it.
    Lease {
        node: u64,
        lease: String,
        fault: Value,
        restarts: bool,
    },
    /// A lease that comes and goes.
    Flap {
        node: u64,
        lease: String,
        fault: Value,
        every_ms: u64,
    },
    Toxic {
        node: u64,
        name: String,
        toxic: Toxic,
        /// Which devices it falls on; `None`: all that come through this node.
        #[serde(default)]
        only: Option<DeviceFilter>,
    },
    /// What the kernel does to packets of a node.
    Packets {
        node: u64,
        name: String,
        between: TrafficPeer,
        direction: PacketDirection,
        fate: PacketEffect,
    },
    Damage {
        node: u64,
        part: String,
        how: FileCorruption,
    },
    OldCopy {
        node: u64,
    },
    Fill,
    PowerCut {
        torn_seed: Option<u64>,
    },
    /// All nodes and all their data.
    LoseAll,
    /// Every full backup in the store.
    DeleteFullBackups,
    /// Syncs that do nothing, and then no power.
    SyncLies {
        node: u64,
    },
    /// Stopped, and started with a clock that is off.
    ClockAtStart {
        node: u64,
        ms: i64,
    },
    Drain {
        node: u64,
    },
    Shuffle,
    AddNode,
    RemoveReadd {
        node: u64,
    },
    TwoChanges,
    Scrub,
    /// Another version of the program; `back`: the one with which the cluster began.
    Upgrade {
        node: u64,
        back: bool,
    },
    /// New certificates for everybody, by a new root.
    Recertify,
    /// A certificate that no other node trusts.
    Foreign {
        node: u64,
    },
    /// Flushes, and purges the log, again and again.
    Flush {
        node: u64,
    },
    /// A small file system for the drill's cluster.
    Mount {
        path: PathBuf,
        bytes: u64,
    },
    /// The drill's own cluster: undone, it never was.
    Own {
        dir: PathBuf,
    },
    /// What the fleet does by itself, or nobody can do here.
    Elsewhere,
    Impossible {
        why: String,
    },
}

impl FaultStep {
    /// The node that has less than it had, for good, and gets it from others.
    pub fn data_loss_node(&self) -> Option<u64> {
        match self {
            Self::Damage { node, .. } | Self::OldCopy { node } | Self::SyncLies { node } => Some(*node),
            _ => None,
        }
    }

    /// What is not as it was for as long as this lasts, so that no other fault's undoing may end it.
    pub fn held_resources(&self, site: &TargetCluster) -> Vec<String> {
        match self {
            Self::Kill { node }
            | Self::Stop { node }
            | Self::Pause { node }
            | Self::CrashLoop { node, .. }
            | Self::SlowStart { node, .. }
            | Self::EmptyDisk { node } => vec![process_resource(*node)],
            Self::PowerCut { .. } | Self::LoseAll => vec![ALL_PROCESSES.to_owned()],
            Self::Drain { node } => vec![drain_resource(*node)],
            Self::Shuffle => vec!["drain of *".to_owned()],
            Self::Fill => files::filler_path(site).map_or(Vec::new(), |path| vec![path.display().to_string()]),
            _ => Vec::new(),
        }
    }
}

pub const ALL_PROCESSES: &str = "process of *";

pub fn process_resource(node: u64) -> String {
    format!("process of node {node}")
}

fn drain_resource(node: u64) -> String {
    format!("drain of node {node}")
}

/// Whether two things are one, or one of them is all of the kind.
pub fn resources_overlap(one: &str, other: &str) -> bool {
    let all_of = |all: &str, other: &str| all.strip_suffix('*').is_some_and(|kind| other.starts_with(kind));
    one == other || all_of(one, other) || all_of(other, one)
}

/// Leases of several wardens never have one name, so that none ends or replaces another's. What they draw
/// by chance is as if they had the name they were given.
fn with_unique_lease_name(mut step: FaultStep) -> FaultStep {
    if let FaultStep::Lease { lease, fault, .. } | FaultStep::Flap { lease, fault, .. } = &mut step {
        if fault.get("seed").is_none() {
            fault["seed"] = salt(lease).into();
        }
        *lease = format!("{lease}.{:06x}", agent_id() & 0xff_ffff);
    }
    step
}

/// This process among all of all machines.
fn agent_id() -> u64 {
    let started = crate::process::ProcessHandle::from_pid(std::process::id()).map_or(0, |own| own.started_ticks());
    salt(&format!(
        "{} {} {started}",
        crate::process::boot_id(),
        std::process::id()
    ))
}

/// How the injection of a fault ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", content = "why", rename_all = "snake_case")]
pub enum InjectionOutcome {
    /// With what there is to say of it.
    Installed(String),
    /// Nothing was done.
    Skipped(String),
    /// It may have been done. It is undone all the same.
    Indeterminate(String),
}

impl InjectionOutcome {
    pub fn label(&self) -> &'static str {
        match self {
            Self::Installed(_) => "installed",
            Self::Skipped(_) => "skipped",
            Self::Indeterminate(_) => "indeterminate",
        }
    }

    pub fn detail(&self) -> &str {
        match self {
            Self::Installed(why) | Self::Skipped(why) | Self::Indeterminate(why) => why,
        }
    }
}

/// What deeds need.
pub struct StepContext {
    pub site: TargetCluster,
    pub proxies: Arc<Proxies>,
}

/// A deed under way.
pub struct ActiveStep {
    step: FaultStep,
    context: Arc<StepContext>,
    /// For deeds that alternate: which way it is now.
    on: bool,
    turn: usize,
    /// For packets: what was planned, and will be undone.
    rules: Option<PacketRules>,
    started_at: Instant,
    /// For toxics that are over: how often they acted.
    hits: Option<u64>,
}

/// Leases inside nodes are short, and renewed: when this host dies, they end soon.
const LEASE_MS: u64 = 10_000;
const RENEW_EVERY: Duration = Duration::from_secs(3);
const FLUSH_EVERY: Duration = Duration::from_millis(300);

impl ActiveStep {
    pub fn new(step: FaultStep, context: Arc<StepContext>) -> Self {
        Self {
            step: with_unique_lease_name(step),
            context,
            on: false,
            turn: 0,
            rules: None,
            started_at: Instant::now(),
            hits: None,
        }
    }

    /// How it will be undone; to be journaled before [`ActiveStep::inject`].
    ///
    /// # Errors
    /// It cannot be done here; nothing was done.
    pub fn plan_cleanup(&mut self) -> Result<Vec<CleanupAction>, TargetClusterError> {
        let site = &self.context.site;
        let local = |cleanup: Vec<CleanupAction>| site.directory().map(|_| cleanup);
        match &self.step {
            FaultStep::Kill { node } | FaultStep::Stop { node } | FaultStep::CrashLoop { node, .. } => {
                local(vec![CleanupAction::Start { node: *node }])
            }
            FaultStep::Pause { node } => {
                let process = site.process(*node)?;
                Ok(vec![CleanupAction::Continue {
                    pid: process.pid,
                    started: process.started_ticks(),
                    node: *node,
                }])
            }
            FaultStep::SlowStart { node, .. } => local(vec![
                CleanupAction::ContinueNode { node: *node },
                CleanupAction::Start { node: *node },
            ]),
            FaultStep::DoubleStart { .. } => local(Vec::new()),
            FaultStep::EmptyDisk { node } => {
                let (from, to) = files::data_paths(site, *node)?;
                Ok(vec![CleanupAction::MoveBack { node: *node, from, to }])
            }
            FaultStep::Lease {
                node,
                lease,
                fault,
                restarts,
            } => {
                let mut cleanup = vec![leases::delete_cleanup(site, *node, lease)?];
                if *restarts {
                    cleanup.extend(leases::restart_cleanup(site, *node, fault)?);
                }
                Ok(cleanup)
            }
            FaultStep::Flap { node, lease, .. } => Ok(vec![leases::delete_cleanup(site, *node, lease)?]),
            FaultStep::Toxic { .. } | FaultStep::Elsewhere => Ok(Vec::new()),
            FaultStep::Packets {
                node,
                name,
                between,
                direction,
                fate,
            } => {
                let rules = PacketRules::plan(site, *node, name, (*between, *direction), *fate)?;
                let cleanup = rules.cleanup();
                self.rules = Some(rules);
                Ok(vec![cleanup])
            }
            FaultStep::Damage { node, .. } | FaultStep::OldCopy { node } => {
                local(vec![CleanupAction::Repair { node: *node }])
            }
            FaultStep::Fill => Ok(vec![CleanupAction::Remove {
                path: files::filler_path(site)?,
            }]),
            FaultStep::PowerCut { .. } => files::mirror(site, 1).and_then(|_| local(vec![CleanupAction::StartAll])),
            FaultStep::DeleteFullBackups => disaster::store_dir(site).map(|_| Vec::new()),
            FaultStep::LoseAll => disaster::store_dir(site).and_then(|_| local(vec![CleanupAction::Restore])),
            FaultStep::SyncLies { node } => {
                let mirror = files::mirror(site, *node)?;
                local(vec![
                    CleanupAction::Honest { mirror },
                    CleanupAction::Repair { node: *node },
                ])
            }
            FaultStep::ClockAtStart { node, .. } => {
                let clock = files::clock(site, *node)?;
                local(vec![
                    CleanupAction::Clock { file: clock },
                    CleanupAction::Start { node: *node },
                ])
            }
            FaultStep::Drain { node } => Ok(vec![CleanupAction::Undrain { node: *node }]),
            FaultStep::Shuffle => Ok(vec![CleanupAction::UndrainAll]),
            FaultStep::AddNode | FaultStep::TwoChanges => local(vec![CleanupAction::StartAll]),
            FaultStep::RemoveReadd { .. } => local(vec![CleanupAction::StartAll]),
            FaultStep::Upgrade { node, .. } => local(vec![
                CleanupAction::Start { node: *node },
                CleanupAction::Undrain { node: *node },
            ]),
            FaultStep::Recertify => local(Vec::new()),
            FaultStep::Foreign { node } => local(vec![CleanupAction::Certificate { node: *node }]),
            FaultStep::Scrub | FaultStep::Flush { .. } => Ok(Vec::new()),
            FaultStep::Mount { path, .. } => Ok(vec![CleanupAction::Unmount { path: path.clone() }]),
            FaultStep::Own { dir } => Ok(vec![CleanupAction::TearDown { dir: dir.clone() }]),
            FaultStep::Impossible { why } => Err(TargetClusterError::Unknown(why.clone())),
        }
    }

    /// Does it.
    pub fn inject(&mut self) -> InjectionOutcome {
        let context = self.context.clone();
        let site = &context.site;
        match self.step.clone() {
            FaultStep::Kill { node } => process::kill(site, node),
            FaultStep::Stop { node } => process::stop(site, node),
            FaultStep::Pause { node } => process::pause(site, node),
            FaultStep::CrashLoop { node, .. } => process::kill(site, node),
            FaultStep::SlowStart { node, .. } => process::slow_start(site, node),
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
            } => match context.proxies.set(node, &name, toxic, only) {
                true => InjectionOutcome::Installed("the proxy in front of it".into()),
                false => InjectionOutcome::Skipped(
                    "there is no proxy in front of this node: only a drill's own fleet goes through one".into(),
                ),
            },
            FaultStep::Packets {
                node,
                between,
                direction,
                fate,
                ..
            } => match &self.rules {
                Some(rules) => rules.install(site, node, (between, direction), fate),
                None => InjectionOutcome::Skipped("nobody has planned how to undo it".into()),
            },
            FaultStep::Damage { node, part, how } => files::corrupt_store(site, node, &part, how),
            FaultStep::OldCopy { node } => files::old_copy(site, node),
            FaultStep::Fill => files::fill(site),
            FaultStep::PowerCut { torn_seed } => files::power_cut(site, torn_seed),
            FaultStep::DeleteFullBackups => backup_loss::delete_full_backups(site),
            FaultStep::LoseAll => disaster::lose_cluster(site),
            FaultStep::SyncLies { node } => files::ignore_syncs(site, node),
            FaultStep::ClockAtStart { node, ms } => files::clock_at_start(site, node, ms),
            FaultStep::Drain { node } => operator::drain(site, node),
            FaultStep::Shuffle => {
                self.on = true;
                operator::shuffle(site, &mut self.turn)
            }
            FaultStep::AddNode => operator::add(site),
            FaultStep::RemoveReadd { node } => operator::remove_readd(site, node),
            FaultStep::TwoChanges => operator::two_changes(site),
            FaultStep::Scrub => operator::scrub(site),
            FaultStep::Upgrade { node, back } => operator::upgrade(site, node, back),
            FaultStep::Recertify => certificates::rotate(site),
            FaultStep::Foreign { node } => certificates::install_untrusted(site, node),
            FaultStep::Flush { node } => operator::flush(site, node),
            FaultStep::Mount { path, bytes } => files::mount(&path, bytes),
            FaultStep::Own { .. } => InjectionOutcome::Installed("this drill's own cluster".into()),
            FaultStep::Elsewhere => InjectionOutcome::Installed("the fleet does it".into()),
            FaultStep::Impossible { why } => InjectionOutcome::Skipped(why),
        }
    }

    /// What has to be done again and again while it lasts; returns when next. `None`: nothing.
    pub fn tick(&mut self) -> Option<Duration> {
        let context = self.context.clone();
        let site = &context.site;
        match &self.step {
            FaultStep::Lease { node, lease, fault, .. } => {
                // A node that was started anew has forgotten it; a renewal puts it there again.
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
                operator::shuffle(site, &mut self.turn);
                Some(Duration::from_secs(2))
            }
            FaultStep::Flush { node } => {
                operator::flush(site, *node);
                Some(FLUSH_EVERY)
            }
            _ => None,
        }
    }

    /// When [`ActiveStep::tick`] is first due.
    pub fn first_tick_delay(&self) -> Option<Duration> {
        match &self.step {
            FaultStep::Lease { .. } => Some(RENEW_EVERY),
            FaultStep::Flap { every_ms, .. } => Some(Duration::from_millis(*every_ms)),
            FaultStep::CrashLoop { .. } | FaultStep::SlowStart { .. } => Some(Duration::ZERO),
            FaultStep::Shuffle => Some(Duration::from_secs(2)),
            FaultStep::Flush { .. } => Some(FLUSH_EVERY),
            _ => None,
        }
    }

    /// What is undone in this process: proxies end with it anyway.
    pub fn release(&mut self) {
        if let FaultStep::Toxic { name, .. } = &self.step {
            self.hits = Some(self.context.proxies.hits(name));
            self.context.proxies.clear(name);
        }
    }

    /// How often it acted, once it is undone. `None`: nobody counts, or who did was started anew.
    pub fn hits(&self) -> Option<u64> {
        match &self.step {
            FaultStep::Lease { node, lease, .. } | FaultStep::Flap { node, lease, .. } => {
                leases::hits(&self.context.site, *node, lease, self.started_at)
            }
            _ => self.hits,
        }
    }
}

/// What came of a step that either works or says why not.
fn to_outcome(result: Result<String, TargetClusterError>) -> InjectionOutcome {
    match result {
        Ok(description) => InjectionOutcome::Installed(description),
        Err(error) => InjectionOutcome::Indeterminate(to_single_line(&error.to_string())),
    }
}

/// Ends of logs are for the directory of the verdict, not for a table.
fn to_single_line(text: &str) -> String {
    let line = text.lines().map(str::trim).collect::<Vec<_>>().join("; ");
    line.chars().take(300).collect()
}

fn http(site: &TargetCluster) -> Result<NodeHttpClient, TargetClusterError> {
    NodeHttpClient::new(&site.token)
}
