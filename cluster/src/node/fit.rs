//! Checks whether this node is fit to lead and to receive devices, and stores what peers report of themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::sync::watch;

use super::peers::Peers;
use super::slow_links::SlowLinks;
use super::stall::{DiskStall, STALLED_AFTER};
use crate::catalog::Catalog;
use crate::disk::DiskGuard;
use crate::fitness::{unready, Devices, Reason, Unfit};
use crate::storage::reserve::DiskLevel;
use crate::storage::LogStore;
use crate::transport::{Refusal, Transport};

/// A node dials its peers more often.
const DISOWNED_LASTS_MS: u64 = 10_000;
/// How often this node looks at itself.
const TICK: Duration = Duration::from_millis(200);
/// How often stalls are looked for from outside the arbiters.
const WATCHDOG_TICK: Duration = Duration::from_secs(1);
/// Ticks between two tellings of figures.
const TOLD_EVERY: u64 = 5;
/// Peers say it twice a second; one that is silent for longer has nothing to say any more.
const TOLD_LASTS_MS: u64 = 3_000;
/// Reasons that are kept of one peer.
const TOLD_MAX: usize = 32;

/// The fitness that peers have reported of themselves, and when.
#[derive(Default)]
pub struct PeerFitness(Mutex<BTreeMap<NodeId, (u64, Vec<Unfit>)>>);

impl PeerFitness {
    pub fn note(&self, peer: NodeId, now_ms: u64, mut unfit: Vec<Unfit>) {
        unfit.truncate(TOLD_MAX);
        let mut told = self.0.lock().expect("no holder of this lock panics");
        told.insert(peer, (now_ms, unfit));
    }

    pub fn forget(&self, peer: NodeId) {
        self.0.lock().expect("no holder of this lock panics").remove(&peer);
    }

    pub fn of(&self, peer: NodeId, now_ms: u64) -> Vec<Unfit> {
        let told = self.0.lock().expect("no holder of this lock panics");
        let lately = told
            .get(&peer)
            .filter(|(at, _)| now_ms.saturating_sub(*at) <= TOLD_LASTS_MS);
        lately.map(|(_, unfit)| unfit.clone()).unwrap_or_default()
    }
}

impl Peers {
    /// What holds a node back, as it says itself.
    pub fn unfit(&self, node: NodeId) -> Vec<Unfit> {
        if node == self.me.node {
            return self.fitness.now();
        }
        self.peer_fitness.of(node, self.clock.monotonic_ms())
    }

    pub fn may_lead(&self, node: NodeId) -> bool {
        self.unfit(node).iter().all(|unfit| unfit.may_lead)
    }

    /// Why devices should be sent to other nodes, if they should.
    pub fn unready(&self) -> Vec<Unfit> {
        let is_well = |node: &NodeId| self.unfit(*node).iter().all(|unfit| unfit.devices == Devices::Welcome);
        let elsewhere = self.connected().iter().any(is_well);
        unready(self.fitness.now(), elsewhere)
    }
}

/// Sees what this node can see of itself, and tells the metrics.
pub struct FitnessMonitor {
    pub peers: Arc<Peers>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub disk: Arc<DiskGuard>,
    pub log: Arc<dyn LogStore>,
    pub disk_stall: Mutex<DiskStall>,
    pub slow_links: Mutex<SlowLinks>,
    /// How often peers have said that this node is no member, and when last.
    pub disowned: Mutex<(u64, Option<u64>)>,
    /// Whose figures were told last.
    pub told: Mutex<(BTreeSet<ShardId>, BTreeSet<NodeId>)>,
}

impl FitnessMonitor {
    /// # Errors
    /// Never; the signature is that of a supervised task.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        for turn in 0u64.. {
            self.check();
            if turn.is_multiple_of(TOLD_EVERY) {
                self.tell_metrics();
            }
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = crate::grid::sleep(TICK) => {}
            }
        }
        Ok(())
    }

    /// Starts a thread that reports stalls until the node stops. A hung disk blocks [`Self::run`], and every
    /// runtime with a task that reads a shard.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start_watchdog(self: &Arc<Self>) -> std::io::Result<()> {
        // Weak: a node that starts again inside its process must be able to reopen the stores.
        let weak = Arc::downgrade(self);
        let report = move || {
            while let Some(monitor) = weak.upgrade() {
                let age = monitor.log.unsynced_age();
                metrics::gauge!("holdfast_log_unsynced_age_seconds").set(age.as_secs_f64());
                if monitor.peers.fitness.has(Reason::Stopping) {
                    return;
                }
                monitor.check_stalls();
                drop(monitor);
                std::thread::park_timeout(WATCHDOG_TICK);
            }
        };
        let thread = std::thread::Builder::new().name("holdfast-watchdog".to_owned());
        thread.spawn(report).map(drop)
    }

    fn check_stalls(&self) {
        let fitness = &self.peers.fitness;
        // A log that waits for free space has its own reason.
        let unsynced_age = match self.disk.level() > DiskLevel::Low {
            true => Duration::ZERO,
            false => self.log.unsynced_age(),
        };
        let mut stall = self.disk_stall.lock().expect("no holder of this lock panics");
        let is_stalled = stall.observe(unsynced_age, self.peers.clock.monotonic_ms());
        drop(stall);
        let limit = STALLED_AFTER.as_secs();
        let slow_write = || format!("a write or fsync of the log has taken more than {limit} s");
        fitness.note(Reason::DiskStalled, is_stalled.then(slow_write));
        // What the arbiters keep up to date, such as the connections to peers, is then out of date as well.
        let is_blocked = self.peers.lag.blocked_for() >= STALLED_AFTER;
        let blocked = || format!("it has not run for {limit} s or more; the disk may hang");
        fitness.note(Reason::WorkerStalled, is_blocked.then(blocked));
    }

    /// Notes what there is to see now.
    pub fn check(&self) {
        let fitness = &self.peers.fitness;
        if self.peers.service.quarantine.is_some() || fitness.has(Reason::Stopping) {
            return;
        }
        self.check_stalls();
        let catalog = self.catalog.borrow().clone();
        let me = self.peers.me.node;
        let note = |reason, is: bool, detail: &dyn Fn() -> String| fitness.note(reason, is.then(detail));
        let nothing = || String::new();
        note(Reason::Draining, catalog.is_draining(me), &nothing);
        let other_id = || "an id is never used twice: it joins anew with `holdfast cluster rejoin`".to_owned();
        note(Reason::Removed, self.is_disowned(), &other_id);
        let level = self.disk.level();
        let room = || "free some space on the disk of its data directory".to_owned();
        note(Reason::DiskLow, level == DiskLevel::Low, &room);
        note(Reason::DiskFull, level > DiskLevel::Low, &room);
        // Whoever has just begun knows nobody yet.
        let has_begun = !fitness.has(Reason::Starting);
        let silent = self.silent(&catalog);
        let silent_ones = || format!("it hears nothing of nodes {}", list(&silent));
        let reached = catalog.members().filter(|(id, _)| self.peers.is_connected(*id)).count();
        let is_isolated = is_cut_off(catalog.members().count(), reached, silent.len());
        note(Reason::Isolated, has_begun && is_isolated, &silent_ones);
        fitness.note(Reason::Link, self.broken_links());
        fitness.note(Reason::SlowLinks, self.distant_majority(&catalog));
        note(
            Reason::Leaderless,
            has_begun && !self.reaches_a_leader(&catalog),
            &nothing,
        );
    }

    /// Whether peers of earlier runs go on saying that this node is no member, and nobody says otherwise.
    fn is_disowned(&self) -> bool {
        let transport = self.peers.router.transport();
        let count = transport.map_or(0, |transport| transport.counters().disowned_for(Refusal::UnknownNode));
        let now = self.peers.clock.monotonic_ms();
        let mut disowned = self.disowned.lock().expect("no holder of this lock panics");
        if count > disowned.0 {
            *disowned = (count, Some(now));
        }
        let lately = disowned.1.is_some_and(|at| now.saturating_sub(at) < DISOWNED_LASTS_MS);
        lately && self.peers.connected().is_empty()
    }

    fn reaches_a_leader(&self, catalog: &Catalog) -> bool {
        let groups = self.peers.groups();
        let leads = |shard| groups.iter().any(|group| group.shard == shard && group.leads());
        let reaches = |shard: ShardId, leader: NodeId| match leader == self.peers.me.node {
            true => leads(shard),
            false => self.peers.is_connected(leader),
        };
        // A voter with a hung disk still answers heartbeats, so its leader does not notice that nothing commits.
        let is_stalled = |node: NodeId| {
            let unfit = self.peers.unfit(node);
            unfit.iter().any(|unfit| unfit.reason == Reason::DiskStalled.name())
        };
        let can_commit = |shard: ShardId| {
            let placement = catalog.placement(shard);
            placement.is_none_or(|placement| has_working_majority(&placement.voters, is_stalled))
        };
        let serves = |shard: ShardId, leader: NodeId| reaches(shard, leader) && can_commit(shard);
        self.peers.router.reaches_any(serves)
    }

    /// Members that may be alive where this node does not hear them.
    fn silent(&self, catalog: &Catalog) -> Vec<NodeId> {
        let others = catalog.members().map(|(id, _)| id);
        let is_silent = |id: &NodeId| !self.peers.is_connected(*id) && !self.peers.is_gone(*id);
        others.filter(is_silent).collect()
    }

    fn distant_majority(&self, catalog: &Catalog) -> Option<String> {
        let (peers, transport) = (&self.peers, self.peers.router.transport()?);
        let reached = catalog.members().filter(|(id, _)| peers.link(*id).is_some());
        let times: Vec<Duration> = reached.map(|(id, _)| transport.round_trip(id)).collect();
        let (members, now_ms) = (catalog.members().count(), peers.clock.monotonic_ms());
        let mut links = self.slow_links.lock().expect("no holder of this lock panics");
        let is_slow = links.observe(members, &times, peers.lag.is_patient(), now_ms);
        let limit = links.limit.as_millis();
        is_slow
            .then(|| format!("the latency is {limit} ms or more; raise raft.election_min_ms and raft.election_max_ms"))
    }

    /// Names the peers that are reached through a relay only.
    fn broken_links(&self) -> Option<String> {
        let transport = self.peers.router.transport()?;
        let describe = |peer| {
            let via = transport.relay_of(peer)?;
            Some(format!(
                "no direct connection to node {peer}, relayed through node {via}"
            ))
        };
        let links: Vec<String> = transport.peers().into_iter().filter_map(describe).collect();
        (!links.is_empty()).then(|| links.join("; "))
    }

    /// Of what is here now. What is no longer here has no figure: one that stood still would be taken for trouble.
    fn tell_metrics(&self) {
        let groups = self.peers.groups();
        for group in &groups {
            let shard = group.shard.to_string();
            let leads = group.leads();
            metrics::gauge!("holdfast_raft_leader", "shard" => shard.clone()).set(f64::from(u8::from(leads)));
            metrics::gauge!("holdfast_raft_applied", "shard" => shard.clone()).set(group.applied_index() as f64);
            if group.shard != ShardId::CATALOG {
                // Of the leader alone, so that the sum over all nodes is right.
                let devices: u64 = if leads { group.shared.census().values().sum() } else { 0 };
                metrics::gauge!("holdfast_devices_registered", "shard" => shard).set(devices as f64);
            }
        }
        metrics::gauge!("holdfast_raft_resting").set(groups.iter().filter(|group| group.rests()).count() as f64);
        let peers = self.peers.router.transport().map(Transport::peers).unwrap_or_default();
        for peer in &peers {
            let transport = self.peers.router.transport();
            let is_relayed = transport.is_some_and(|transport| transport.relay_of(*peer).is_some());
            let is_reached = self.peers.is_connected(*peer);
            let round_trip = transport
                .filter(|_| is_reached)
                .map(|transport| transport.round_trip(*peer));
            set_peer_gauges(
                *peer,
                [
                    f64::from(u8::from(is_reached && !is_relayed)),
                    f64::from(u8::from(is_relayed)),
                    round_trip.map_or(f64::NAN, |time| time.as_secs_f64()),
                ],
            );
        }
        let now = (
            groups.iter().map(|group| group.shard).collect(),
            peers.into_iter().collect(),
        );
        let mut told = self.told.lock().expect("no holder of this lock panics");
        let (shards, nodes) = std::mem::replace(&mut *told, now);
        shards.difference(&told.0).for_each(|shard| no_figures_of(*shard));
        for peer in nodes.difference(&told.1) {
            set_peer_gauges(*peer, [f64::NAN; 3]);
        }
    }
}

/// Whether this node reaches fewer than half of the members, itself included, while others may be alive and serve.
/// If all others have crashed, this node is the best there is.
fn is_cut_off(members: usize, reached: usize, silent: usize) -> bool {
    silent > 0 && 2 * reached < members
}

/// Whether the voters whose disks work are a majority. Unknown voters count as working.
fn has_working_majority(voters: &[NodeId], is_stalled: impl Fn(NodeId) -> bool) -> bool {
    let stalled = voters.iter().filter(|node| is_stalled(**node)).count();
    stalled == 0 || 2 * stalled < voters.len()
}

fn set_peer_gauges(peer: NodeId, [connected, relayed, round_trip]: [f64; 3]) {
    metrics::gauge!("holdfast_peer_connected", "peer" => peer.to_string()).set(connected);
    metrics::gauge!("holdfast_peer_relayed", "peer" => peer.to_string()).set(relayed);
    metrics::gauge!("holdfast_peer_round_trip_seconds", "peer" => peer.to_string()).set(round_trip);
}

/// There is no replica of the shard here any more.
pub fn no_figures_of(shard: ShardId) {
    // Sums go over these.
    metrics::gauge!("holdfast_raft_leader", "shard" => shard.to_string()).set(0.0);
    metrics::gauge!("holdfast_devices_registered", "shard" => shard.to_string()).set(0.0);
    metrics::gauge!("holdfast_raft_applied", "shard" => shard.to_string()).set(f64::NAN);
}

fn list(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    nodes.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_needs_a_majority_of_working_disks() {
        assert!(has_working_majority(&[1, 2, 3], |node| node == 1));
        assert!(!has_working_majority(&[1, 2, 3], |node| node <= 2));
        assert!(has_working_majority(&[1, 2, 3, 4, 5], |node| node <= 2));
        assert!(has_working_majority(&[], |_| true));
    }

    #[test]
    fn crashed_peers_count_towards_isolation() {
        // Members, reached, silent; the rest has crashed.
        for (case, isolated) in [
            ((3, 1, 2), true),
            ((3, 1, 1), true),
            ((3, 1, 0), false),
            ((3, 2, 1), false),
            ((4, 2, 2), false),
            ((5, 2, 2), true),
            ((5, 3, 1), false),
        ] {
            assert_eq!(is_cut_off(case.0, case.1, case.2), isolated, "{case:?}");
        }
    }

    #[test]
    fn what_a_peer_said_is_forgotten_when_it_falls_silent() {
        let told = PeerFitness::default();
        let fitness = crate::fitness::Fitness::default();
        fitness.note(Reason::DiskLow, Some(String::new()));
        told.note(2, 1_000, fitness.now());
        assert_eq!(told.of(2, 4_000), fitness.now());
        assert!(told.of(2, 4_001).is_empty() && told.of(3, 1_000).is_empty());
        told.note(2, 5_000, Vec::new());
        assert!(told.of(2, 5_000).is_empty());
    }
}
