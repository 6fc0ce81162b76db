//! Draws a schedule from a seed. Each seed enables only some kinds of faults (swarm testing): if every run had all
//! kinds, they would mask each other.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::Rng;

use super::{
    ClusterSettings, Fault, FaultKind, LinkDirection, LoadSettings, MachineSettings, Rank, Schedule, FAULT_PHASE_MS,
};
use crate::seeds::Seeds;

/// In a stable schedule nothing changes after this time, so that liveness is checked while its faults last.
const STABLE_FROM_MS: u64 = 8_000;
/// With this mean time between writes, a leader is usually idle when it is isolated.
const QUIET_INTERVAL_MS: u64 = 3_000;
/// One seed in this many is an aged cluster.
const AGED_EVERY: u64 = 8;

type FaultDraw = fn(&mut SmallRng) -> FaultKind;

/// Each kind of fault, with the probability that a seed enables it.
const FAULTS: [(f64, FaultDraw); 15] = [
    (0.5, |_| FaultKind::Kill),
    (0.5, |_| FaultKind::PowerCut),
    (0.2, |_| FaultKind::Stop),
    (0.3, |_| FaultKind::Pause),
    (0.2, |rng| FaultKind::Overload {
        period_ms: rng.random_range(20..400),
    }),
    (0.4, |_| FaultKind::Partition),
    (0.5, |_| FaultKind::BreakLinks(LinkDirection::Both)),
    (0.3, |rng| {
        FaultKind::BreakLinks(one_of(rng, [LinkDirection::Outgoing, LinkDirection::Incoming]))
    }),
    (0.2, |_| FaultKind::ResetConnections),
    (0.2, |rng| FaultKind::Latency {
        ms: rng.random_range(10..=150),
    }),
    (0.2, |rng| FaultKind::SlowDisk {
        ms: rng.random_range(10..=300),
    }),
    (0.2, |_| FaultKind::HungDisk),
    (0.1, |_| FaultKind::FailSync),
    (0.2, |rng| FaultKind::ClockJump {
        ms: one_of(rng, [-1, 1]) * one_of(rng, [500, 10_000, 3_600_000, 86_400_000]),
    }),
    (0.2, |_| FaultKind::Drain),
];

const CATALOG_CHANGES: [FaultKind; 3] = [FaultKind::CreateJob, FaultKind::CreateRule, FaultKind::RevokeToken];

pub(super) fn one_of<T: Clone, const N: usize>(rng: &mut SmallRng, values: [T; N]) -> T {
    values[rng.random_range(0..N)].clone()
}

impl Schedule {
    pub fn draw(seed: u64) -> Self {
        if seed.is_multiple_of(AGED_EVERY) {
            Self::draw_aged(seed)
        } else {
            Self::draw_new(seed).with_empty_disks()
        }
    }

    /// Adds lost disks to some schedules that have no other membership change.
    fn with_empty_disks(mut self) -> Self {
        let changes_members = |fault: &Fault| matches!(fault.kind, FaultKind::AddNode | FaultKind::ReplaceNode { .. });
        let rng = &mut Seeds(self.seed).rng("empty disk");
        if !self.faults.iter().any(changes_members) && rng.random_bool(0.25) {
            let kind = FaultKind::EmptyDisk {
                returns: rng.random_bool(0.6),
            };
            self.faults.push(draw_fault(rng, &self.cluster, kind, false));
            self.faults.sort_by_key(|fault| fault.at_ms);
        }
        self
    }

    /// A cluster without history.
    pub(super) fn draw_new(seed: u64) -> Self {
        let rng = &mut Seeds(seed).rng("schedule");
        let nodes = one_of(rng, [3, 3, 5]);
        let cluster = ClusterSettings {
            nodes,
            shards: rng.random_range(1..=3),
            replication: one_of(rng, [3, nodes as u8]),
            flush_interval_ms: one_of(rng, [1_000, 1_000, 3_000, 30_000]),
            log_entries_retained: one_of(rng, [1, 20, 500]),
            log_retention_bytes: one_of(&mut Seeds(seed).rng("log retention"), [0, 0, 200 << 10, 2 << 30]),
            passivate_after_ms: one_of(rng, [1_000, 300_000]),
            gateway_grace_ms: one_of(rng, [2_000, 10_000]),
        };
        let machines = MachineSettings {
            step_ms: one_of(rng, [1, 2, 5, 5, 5]),
            network_latency_max_ms: one_of(rng, [0, 3, 10]),
            disk_latency_max_ms: one_of(rng, [1, 5, 20]),
            segment_bytes: one_of(rng, [64 << 10, 256 << 10, 32 << 20]),
        };
        // The longest intervals let groups quiesce.
        let message_interval_ms = one_of(rng, [200, 500, 1_000, 3_000, 8_000]);
        let load = LoadSettings {
            devices: rng.random_range(4..=8),
            message_interval_ms,
            read_interval_ms: one_of(rng, [300, 300, 1_000, message_interval_ms]),
            write_interval_ms: one_of(rng, [500, 1_000, message_interval_ms]),
            writers: one_of(rng, [1, 1, nodes as usize]),
            anomaly_rule: true,
            routine_detector: message_interval_ms != 1_000,
            no_request_fails: false,
        };
        let mut faults = draw_faults(rng, &cluster);
        if load.write_interval_ms >= QUIET_INTERVAL_MS {
            faults.extend(draw_brief_isolations(rng, &cluster));
        }
        if u64::from(cluster.replication) < nodes && rng.random_bool(0.3) {
            faults = draw_missed_rule(rng, &cluster);
        }
        faults.sort_by_key(|fault| fault.at_ms);
        Self {
            seed,
            cluster,
            machines,
            load,
            faults,
            stamps: None,
            edge: None,
            aged: None,
            reaches: Vec::new(),
        }
    }
}

fn draw_faults(rng: &mut SmallRng, cluster: &ClusterSettings) -> Vec<Fault> {
    let mut enabled = Vec::new();
    while enabled.is_empty() {
        enabled.extend(FAULTS.iter().filter(|(chance, _)| rng.random_bool(*chance)));
    }
    let is_stable = rng.random_bool(0.4);
    let count = rng.random_range(if is_stable { 0..=4 } else { 3..=12 });
    let mut kinds: Vec<FaultKind> = Vec::new();
    for _ in 0..count {
        let (_, draw): &&(f64, FaultDraw) = enabled.choose(rng).expect("at least one kind is enabled");
        kinds.push(draw(rng));
    }
    // At most one per schedule: two permanent losses could destroy a majority.
    if rng.random_bool(0.25) {
        let is_dead = rng.random_bool(0.5);
        kinds.push(one_of(rng, [FaultKind::AddNode, FaultKind::ReplaceNode { is_dead }]));
    }
    for change in CATALOG_CHANGES {
        kinds.extend(std::iter::repeat_n(change, one_of(rng, [0, 1, 1, 2])));
    }
    kinds.shuffle(rng);
    let mut faults: Vec<Fault> = Vec::new();
    for kind in kinds {
        let mut fault = draw_fault(rng, cluster, kind, is_stable);
        // Faults that coincide find more than faults that follow each other.
        if let Some(other) = faults.choose(rng).filter(|_| rng.random_bool(0.3)) {
            (fault.at_ms, fault.shard, fault.after_election) = (other.at_ms, other.shard, other.after_election);
        }
        // A hung disk ensures that writes are unsynced when the power fails.
        if fault.kind == FaultKind::PowerCut && !fault.after_election && rng.random_bool(0.5) {
            let hung_ms = rng.random_range(20..500);
            faults.push(Fault {
                duration_ms: hung_ms + 10,
                kind: FaultKind::HungDisk,
                ..fault.clone()
            });
            fault.at_ms += hung_ms;
        }
        faults.push(fault);
    }
    if rng.random_bool(if is_stable { 0.7 } else { 0.3 }) {
        faults.extend(draw_leader_isolation(rng, cluster, is_stable));
    }
    faults
}

/// Isolates shard leaders briefly. Under a light load they have no pending write, so they could serve stale reads.
fn draw_brief_isolations(rng: &mut SmallRng, cluster: &ClusterSettings) -> [Fault; 2] {
    [0..1_000, 3_500..4_500].map(|starts| Fault {
        at_ms: rng.random_range(starts),
        duration_ms: rng.random_range(2_000..2_500),
        shard: Some(rng.random_range(0..cluster.shards)),
        after_election: false,
        nodes: vec![0],
        kind: FaultKind::Partition,
    })
}

/// A follower misses a new rule, and then takes over its shard while the catalog has no quorum.
fn draw_missed_rule(rng: &mut SmallRng, cluster: &ClusterSettings) -> Vec<Fault> {
    let shard = Some(rng.random_range(0..cluster.shards));
    let mut at_ms = 0;
    let mut next = |delays: Range<u64>, duration_ms, kind, nodes| {
        at_ms += rng.random_range(delays);
        Fault {
            at_ms,
            duration_ms,
            shard,
            after_election: false,
            nodes,
            kind,
        }
    };
    vec![
        next(0..500, 6_000, FaultKind::Kill, vec![1]),
        next(500..1_000, 0, FaultKind::CreateRule, Vec::new()),
        next(
            3_000..4_500,
            FAULT_PHASE_MS,
            FaultKind::Kill,
            (2..cluster.nodes as usize).collect(),
        ),
        next(3_500..6_000, 100, FaultKind::Stop, vec![0]),
    ]
}

/// Cuts a leader off from most of its followers while it keeps running. One follower may keep its link, and another may
/// be down. Independent faults rarely add up to this, yet it decides whether elections and leases are correct.
fn draw_leader_isolation(rng: &mut SmallRng, cluster: &ClusterSettings, is_stable: bool) -> Vec<Fault> {
    let mut followers: Vec<Rank> = (1..cluster.nodes as usize).collect();
    followers.shuffle(rng);
    let mut links = draw_fault(rng, cluster, FaultKind::BreakLinks(LinkDirection::Both), is_stable);
    links.duration_ms = if is_stable {
        FAULT_PHASE_MS
    } else {
        rng.random_range(2_000..8_000)
    };
    let mut faults = Vec::new();
    if followers.len() > 2 && rng.random_bool(0.7) {
        followers.pop();
        faults.push(Fault {
            kind: FaultKind::Kill,
            nodes: followers.pop().into_iter().collect(),
            ..links.clone()
        });
    }
    links.nodes = [0].into_iter().chain(followers).collect();
    faults.push(links);
    faults
}

fn draw_fault(rng: &mut SmallRng, cluster: &ClusterSettings, kind: FaultKind, is_stable: bool) -> Fault {
    let durations = if is_stable {
        [
            10..300,
            300..2_000,
            FAULT_PHASE_MS..FAULT_PHASE_MS + 1,
            FAULT_PHASE_MS..FAULT_PHASE_MS + 1,
        ]
    } else {
        [10..300, 300..2_000, 2_000..6_000, 6_000..14_000]
    };
    let duration = one_of(rng, durations);
    let latest_ms = if is_stable { STABLE_FROM_MS } else { FAULT_PHASE_MS } - 2_000;
    Fault {
        at_ms: rng.random_range(0..latest_ms),
        duration_ms: rng.random_range(duration),
        shard: rng.random_bool(0.65).then(|| rng.random_range(0..cluster.shards)),
        after_election: !is_stable && rng.random_bool(0.25),
        nodes: draw_nodes(rng, cluster.nodes as usize, &kind),
        kind,
    }
}

fn draw_nodes(rng: &mut SmallRng, nodes: usize, kind: &FaultKind) -> Vec<Rank> {
    let count = match kind {
        FaultKind::AddNode | FaultKind::CreateJob | FaultKind::CreateRule | FaultKind::RevokeToken => 0,
        FaultKind::ReplaceNode { .. } | FaultKind::EmptyDisk { returns: false } | FaultKind::Drain => 1,
        FaultKind::EmptyDisk { returns: true } => one_of(rng, [1, 1, 2, nodes - 1]),
        FaultKind::Partition => rng.random_range(1..=nodes / 2),
        FaultKind::BreakLinks(_) => one_of(rng, [2, 2, 3, nodes]),
        _ => one_of(rng, [1, 1, 1, 2, 2, nodes]),
    };
    let mut ranks: Vec<Rank> = (0..nodes).collect();
    // Half of the faults hit the leader first.
    let first_shuffled = usize::from(rng.random_bool(0.5));
    ranks[first_shuffled..].shuffle(rng);
    ranks.truncate(count);
    ranks
}
