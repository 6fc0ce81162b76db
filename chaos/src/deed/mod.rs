//! What the warden does, one deed at a time: its undoing first, then the deed, then what has to be
//! repeated while it lasts.
//!
//! A fault of the catalogue is one deed or several (a partition is a lease on each node). A deed
//! names its node; who that is was decided by whoever ordered it.

mod backup_loss;
mod certificates;
pub mod disaster;
mod files;
mod leases;
mod operator;
mod packets;
mod process;
#[cfg(test)]
mod tests;
mod undo;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use simulator::payloads::seeded_rng::salt;

use crate::damage::Damage;
use crate::proxy::{Only, Proxies, Toxic};
use crate::site::{Http, Site, SiteError};

pub use packets::{Between, Direction, Fate, Rules};
pub use undo::{Undo, UndoError};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "deed", rename_all = "snake_case")]
pub enum Deed {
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
        only: Option<Only>,
    },
    /// What the kernel does to packets of a node.
    Packets {
        node: u64,
        name: String,
        between: Between,
        direction: Direction,
        fate: Fate,
    },
    Damage {
        node: u64,
        part: String,
        how: Damage,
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

impl Deed {
    /// The node that has less than it had, for good, and gets it from others.
    pub fn costs(&self) -> Option<u64> {
        match self {
            Self::Damage { node, .. } | Self::OldCopy { node } | Self::SyncLies { node } => Some(*node),
            _ => None,
        }
    }

    /// What is not as it was for as long as this lasts, so that no other fault's undoing may end it.
    pub fn holds(&self, site: &Site) -> Vec<String> {
        match self {
            Self::Kill { node }
            | Self::Stop { node }
            | Self::Pause { node }
            | Self::CrashLoop { node, .. }
            | Self::SlowStart { node, .. }
            | Self::EmptyDisk { node } => vec![process_of(*node)],
            Self::PowerCut { .. } | Self::LoseAll => vec![ALL_PROCESSES.to_owned()],
            Self::Drain { node } => vec![drain_of(*node)],
            Self::Shuffle => vec!["drain of *".to_owned()],
            Self::Fill => files::filler(site).map_or(Vec::new(), |path| vec![path.display().to_string()]),
            _ => Vec::new(),
        }
    }
}

pub const ALL_PROCESSES: &str = "process of *";

pub fn process_of(node: u64) -> String {
    format!("process of node {node}")
}

fn drain_of(node: u64) -> String {
    format!("drain of node {node}")
}

/// Whether two things are one, or one of them is all of the kind.
pub fn meets(one: &str, other: &str) -> bool {
    let all_of = |all: &str, other: &str| all.strip_suffix('*').is_some_and(|kind| other.starts_with(kind));
    one == other || all_of(one, other) || all_of(other, one)
}

/// Leases of several wardens never have one name, so that none ends or replaces another's. What they draw
/// by chance is as if they had the name they were given.
fn named(mut deed: Deed) -> Deed {
    if let Deed::Lease { lease, fault, .. } | Deed::Flap { lease, fault, .. } = &mut deed {
        if fault.get("seed").is_none() {
            fault["seed"] = salt(lease).into();
        }
        *lease = format!("{lease}.{:06x}", mark() & 0xff_ffff);
    }
    deed
}

/// This process among all of all machines.
fn mark() -> u64 {
    let started = crate::process::Process::of(std::process::id()).map_or(0, |own| own.started_ticks());
    salt(&format!("{} {} {started}", crate::process::boot(), std::process::id()))
}

/// How the injection of a fault ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", content = "why", rename_all = "snake_case")]
pub enum Outcome {
    /// With what there is to say of it.
    Installed(String),
    /// Nothing was done.
    Skipped(String),
    /// It may have been done. It is undone all the same.
    Indeterminate(String),
}

impl Outcome {
    pub fn word(&self) -> &'static str {
        match self {
            Self::Installed(_) => "installed",
            Self::Skipped(_) => "skipped",
            Self::Indeterminate(_) => "indeterminate",
        }
    }

    pub fn why(&self) -> &str {
        match self {
            Self::Installed(why) | Self::Skipped(why) | Self::Indeterminate(why) => why,
        }
    }
}

/// What deeds need.
pub struct Context {
    pub site: Site,
    pub proxies: Arc<Proxies>,
}

/// A deed under way.
pub struct Doing {
    deed: Deed,
    context: Arc<Context>,
    /// For deeds that alternate: which way it is now.
    on: bool,
    turn: usize,
    /// For packets: what was planned, and will be undone.
    rules: Option<Rules>,
    began: Instant,
    /// For toxics that are over: how often they acted.
    hits: Option<u64>,
}

/// Leases inside nodes are short, and renewed: when this host dies, they end soon.
const LEASE_MS: u64 = 10_000;
const RENEW_EVERY: Duration = Duration::from_secs(3);
const FLUSH_EVERY: Duration = Duration::from_millis(300);

impl Doing {
    pub fn new(deed: Deed, context: Arc<Context>) -> Self {
        Self {
            deed: named(deed),
            context,
            on: false,
            turn: 0,
            rules: None,
            began: Instant::now(),
            hits: None,
        }
    }

    /// How it will be undone; to be journaled before [`Doing::begin`].
    ///
    /// # Errors
    /// It cannot be done here; nothing was done.
    pub fn undo(&mut self) -> Result<Vec<Undo>, SiteError> {
        let site = &self.context.site;
        let local = |undo: Vec<Undo>| site.directory().map(|_| undo);
        match &self.deed {
            Deed::Kill { node } | Deed::Stop { node } | Deed::CrashLoop { node, .. } => {
                local(vec![Undo::Start { node: *node }])
            }
            Deed::Pause { node } => {
                let process = site.process(*node)?;
                Ok(vec![Undo::Continue {
                    pid: process.pid,
                    started: process.started_ticks(),
                    node: *node,
                }])
            }
            Deed::SlowStart { node, .. } => {
                local(vec![Undo::ContinueNode { node: *node }, Undo::Start { node: *node }])
            }
            Deed::DoubleStart { .. } => local(Vec::new()),
            Deed::EmptyDisk { node } => {
                let (from, to) = files::aside(site, *node)?;
                Ok(vec![Undo::MoveBack { node: *node, from, to }])
            }
            Deed::Lease {
                node,
                lease,
                fault,
                restarts,
            } => {
                let mut undo = vec![leases::undo(site, *node, lease)?];
                if *restarts {
                    undo.extend(leases::restart(site, *node, fault)?);
                }
                Ok(undo)
            }
            Deed::Flap { node, lease, .. } => Ok(vec![leases::undo(site, *node, lease)?]),
            Deed::Toxic { .. } | Deed::Elsewhere => Ok(Vec::new()),
            Deed::Packets {
                node,
                name,
                between,
                direction,
                fate,
            } => {
                let rules = Rules::plan(site, *node, name, (*between, *direction), *fate)?;
                let undo = rules.undo();
                self.rules = Some(rules);
                Ok(vec![undo])
            }
            Deed::Damage { node, .. } | Deed::OldCopy { node } => local(vec![Undo::Repair { node: *node }]),
            Deed::Fill => Ok(vec![Undo::Remove {
                path: files::filler(site)?,
            }]),
            Deed::PowerCut { .. } => files::mirror(site, 1).and_then(|_| local(vec![Undo::StartAll])),
            Deed::DeleteFullBackups => disaster::depot(site).map(|_| Vec::new()),
            Deed::LoseAll => disaster::depot(site).and_then(|_| local(vec![Undo::Restore])),
            Deed::SyncLies { node } => {
                let mirror = files::mirror(site, *node)?;
                local(vec![Undo::Honest { mirror }, Undo::Repair { node: *node }])
            }
            Deed::ClockAtStart { node, .. } => {
                let clock = files::clock(site, *node)?;
                local(vec![Undo::Clock { file: clock }, Undo::Start { node: *node }])
            }
            Deed::Drain { node } => Ok(vec![Undo::Undrain { node: *node }]),
            Deed::Shuffle => Ok(vec![Undo::UndrainAll]),
            Deed::AddNode | Deed::TwoChanges => local(vec![Undo::StartAll]),
            Deed::RemoveReadd { .. } => local(vec![Undo::StartAll]),
            Deed::Upgrade { node, .. } => local(vec![Undo::Start { node: *node }, Undo::Undrain { node: *node }]),
            Deed::Recertify => local(Vec::new()),
            Deed::Foreign { node } => local(vec![Undo::Certificate { node: *node }]),
            Deed::Scrub | Deed::Flush { .. } => Ok(Vec::new()),
            Deed::Mount { path, .. } => Ok(vec![Undo::Unmount { path: path.clone() }]),
            Deed::Own { dir } => Ok(vec![Undo::TearDown { dir: dir.clone() }]),
            Deed::Impossible { why } => Err(SiteError::Unknown(why.clone())),
        }
    }

    /// Does it.
    pub fn begin(&mut self) -> Outcome {
        let context = self.context.clone();
        let site = &context.site;
        match self.deed.clone() {
            Deed::Kill { node } => process::kill(site, node),
            Deed::Stop { node } => process::stop(site, node),
            Deed::Pause { node } => process::pause(site, node),
            Deed::CrashLoop { node, .. } => process::kill(site, node),
            Deed::SlowStart { node, .. } => process::slow_start(site, node),
            Deed::DoubleStart { node } => process::double_start(site, node),
            Deed::EmptyDisk { node } => files::empty_disk(site, node),
            Deed::Lease { node, lease, fault, .. } | Deed::Flap { node, lease, fault, .. } => {
                self.on = true;
                leases::put(site, node, &lease, &fault, LEASE_MS)
            }
            Deed::Toxic {
                node,
                name,
                toxic,
                only,
            } => match context.proxies.set(node, &name, toxic, only) {
                true => Outcome::Installed("the proxy in front of it".into()),
                false => Outcome::Skipped(
                    "there is no proxy in front of this node: only a drill's own fleet goes through one".into(),
                ),
            },
            Deed::Packets {
                node,
                between,
                direction,
                fate,
                ..
            } => match &self.rules {
                Some(rules) => rules.install(site, node, (between, direction), fate),
                None => Outcome::Skipped("nobody has planned how to undo it".into()),
            },
            Deed::Damage { node, part, how } => files::damage(site, node, &part, how),
            Deed::OldCopy { node } => files::old_copy(site, node),
            Deed::Fill => files::fill(site),
            Deed::PowerCut { torn_seed } => files::power_cut(site, torn_seed),
            Deed::DeleteFullBackups => backup_loss::delete_full_backups(site),
            Deed::LoseAll => disaster::lose(site),
            Deed::SyncLies { node } => files::sync_lies(site, node),
            Deed::ClockAtStart { node, ms } => files::clock_at_start(site, node, ms),
            Deed::Drain { node } => operator::drain(site, node),
            Deed::Shuffle => {
                self.on = true;
                operator::shuffle(site, &mut self.turn)
            }
            Deed::AddNode => operator::add(site),
            Deed::RemoveReadd { node } => operator::remove_readd(site, node),
            Deed::TwoChanges => operator::two_changes(site),
            Deed::Scrub => operator::scrub(site),
            Deed::Upgrade { node, back } => operator::upgrade(site, node, back),
            Deed::Recertify => certificates::rotate(site),
            Deed::Foreign { node } => certificates::foreign(site, node),
            Deed::Flush { node } => operator::flush(site, node),
            Deed::Mount { path, bytes } => files::mount(&path, bytes),
            Deed::Own { .. } => Outcome::Installed("this drill's own cluster".into()),
            Deed::Elsewhere => Outcome::Installed("the fleet does it".into()),
            Deed::Impossible { why } => Outcome::Skipped(why),
        }
    }

    /// What has to be done again and again while it lasts; returns when next. `None`: nothing.
    pub fn go_on(&mut self) -> Option<Duration> {
        let context = self.context.clone();
        let site = &context.site;
        match &self.deed {
            Deed::Lease { node, lease, fault, .. } => {
                // A node that was started anew has forgotten it; a renewal puts it there again.
                let _ = leases::put(site, *node, lease, fault, LEASE_MS);
                Some(RENEW_EVERY)
            }
            Deed::Flap {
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
            Deed::CrashLoop { node, every_ms } => {
                Some(process::crash_again(site, *node, Duration::from_millis(*every_ms)))
            }
            Deed::SlowStart { node, pause_ms } => {
                self.on = !self.on;
                Some(process::stutter(site, *node, self.on, Duration::from_millis(*pause_ms)))
            }
            Deed::Shuffle => {
                operator::shuffle(site, &mut self.turn);
                Some(Duration::from_secs(2))
            }
            Deed::Flush { node } => {
                operator::flush(site, *node);
                Some(FLUSH_EVERY)
            }
            _ => None,
        }
    }

    /// When [`Doing::go_on`] is first due.
    pub fn first(&self) -> Option<Duration> {
        match &self.deed {
            Deed::Lease { .. } => Some(RENEW_EVERY),
            Deed::Flap { every_ms, .. } => Some(Duration::from_millis(*every_ms)),
            Deed::CrashLoop { .. } | Deed::SlowStart { .. } => Some(Duration::ZERO),
            Deed::Shuffle => Some(Duration::from_secs(2)),
            Deed::Flush { .. } => Some(FLUSH_EVERY),
            _ => None,
        }
    }

    /// What is undone in this process: proxies end with it anyway.
    pub fn let_go(&mut self) {
        if let Deed::Toxic { name, .. } = &self.deed {
            self.hits = Some(self.context.proxies.hits(name));
            self.context.proxies.clear(name);
        }
    }

    /// How often it acted, once it is undone. `None`: nobody counts, or who did was started anew.
    pub fn hits(&self) -> Option<u64> {
        match &self.deed {
            Deed::Lease { node, lease, .. } | Deed::Flap { node, lease, .. } => {
                leases::hits(&self.context.site, *node, lease, self.began)
            }
            _ => self.hits,
        }
    }
}

/// What came of a step that either works or says why not.
fn outcome(result: Result<String, SiteError>) -> Outcome {
    match result {
        Ok(said) => Outcome::Installed(said),
        Err(error) => Outcome::Indeterminate(in_a_line(&error.to_string())),
    }
}

/// Ends of logs are for the directory of the verdict, not for a table.
fn in_a_line(text: &str) -> String {
    let line = text.lines().map(str::trim).collect::<Vec<_>>().join("; ");
    line.chars().take(300).collect()
}

fn http(site: &Site) -> Result<Http, SiteError> {
    Http::new(&site.token)
}
