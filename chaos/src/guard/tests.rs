//! Tests of the quorum guard on a simulated cluster, whose nodes report what they can see.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::*;
use crate::check::{check_all, DrillEvidence, InvariantStatus};
use crate::drill::single;

const STEP_US: u64 = 200_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Health {
    Dead,
    Paused,
    Isolated,
    DiskStalled,
    DiskLow,
    Behind,
}

struct GuardFixture {
    guard: QuorumGuard,
    layout: ObservedCluster,
    health: BTreeMap<u64, Health>,
    fails_over: bool,
    now_us: u64,
}

impl GuardFixture {
    /// Each shard has three replicas on consecutive nodes. The catalog is on nodes 1 to 3.
    fn new(nodes: u16) -> Self {
        Self::with_layout(ObservedCluster::synthetic(nodes, nodes, None))
    }

    fn with_layout(layout: ObservedCluster) -> Self {
        let mut fixture = Self {
            guard: QuorumGuard::new(layout.clone(), Duration::from_secs(60)),
            layout,
            health: BTreeMap::new(),
            fails_over: true,
            now_us: 100_000_000,
        };
        fixture.run(1).unwrap();
        fixture
    }

    fn view_of(&self, reporter: u64) -> ObservedCluster {
        let health = |node: u64| self.health.get(&node).copied();
        let is_online = |node| !matches!(health(node), Some(Health::Dead | Health::Paused | Health::Isolated));
        let is_seen = |node: u64| node == reporter || (is_online(reporter) && is_online(node));
        let mut view = self.layout.clone();
        for node in &mut view.nodes {
            node.can_write = is_seen(node.id) && health(node.id) != Some(Health::DiskStalled);
            node.is_disk_low = health(node.id) == Some(Health::DiskLow);
            node.state = if is_seen(node.id) { "up" } else { "down" }.into();
        }
        for shard in view.shards.iter_mut().chain(&mut view.catalog) {
            let reachable: Vec<u64> = shard.voters.iter().copied().filter(|it| is_seen(*it)).collect();
            shard
                .in_sync
                .retain(|it| is_seen(*it) && matches!(health(*it), None | Some(Health::DiskLow)));
            let is_led = 2 * reachable.len() > shard.voters.len()
                && (self.fails_over || shard.leader.is_some_and(|it| shard.in_sync.contains(&it)));
            shard.in_sync.retain(|_| is_led);
            shard.leader = shard.in_sync.first().copied();
        }
        view
    }

    fn step(&mut self) -> Result<(), GuardStop> {
        self.now_us += STEP_US;
        let report = |node: u64| {
            let health = self.health.get(&node);
            (health != Some(&Health::Paused)).then(|| NodeReport {
                node,
                requested_us: self.now_us,
                view: (health != Some(&Health::Dead)).then(|| Arc::new(self.view_of(node))),
            })
        };
        let reports = self.layout.ids().into_iter().filter_map(report).collect();
        self.guard.observe(self.now_us, reports)
    }

    fn run(&mut self, secs: u64) -> Result<(), GuardStop> {
        (0..secs * 1_000_000 / STEP_US).try_for_each(|_| self.step())
    }

    /// `fault` is a kind, a target and parameters.
    fn disruption(&self, fault: &str) -> Disruption {
        let mut words = fault.splitn(3, ' ');
        let (kind, on) = (words.next().unwrap(), words.next().unwrap());
        if kind == "command" {
            return Disruption {
                is_opaque: true,
                ..Disruption::default()
            };
        }
        let with = toml::from_str(words.next().unwrap_or_default()).unwrap();
        let planned = single(kind, on, Duration::from_secs(1), &with).unwrap();
        resolve_fault(&planned, &self.layout, None).unwrap().1
    }

    /// Returns whether the fault was admitted within `secs`.
    fn try_inject(&mut self, fault: &str, secs: u64) -> Result<bool, GuardStop> {
        let disruption = self.disruption(fault);
        for _ in 0..secs * 1_000_000 / STEP_US {
            self.step()?;
            if self.guard.admit(&disruption, |id| !id.contains("slow_start"))? == Admission::Inject {
                self.guard.begin(fault, disruption);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn inject(&mut self, fault: &str, effects: &[(u64, Health)]) {
        assert_eq!(self.try_inject(fault, 1), Ok(true), "{fault}");
        self.health.extend(effects.iter().copied());
    }

    fn availability(&self) -> InvariantStatus {
        let evidence = DrillEvidence {
            service: self.guard.timeline().clone(),
            ..Default::default()
        };
        let results = check_all(&evidence, &[]);
        results
            .iter()
            .find(|it| it.invariant == "shards_available")
            .unwrap()
            .holds
    }
}

const FAILURES: [Health; 6] = [
    Health::DiskLow,
    Health::Dead,
    Health::Paused,
    Health::Isolated,
    Health::DiskStalled,
    Health::Behind,
];

#[track_caller]
fn assert_blames<T: std::fmt::Debug>(result: Result<T, GuardStop>, node: u64, case: &str) {
    let is_named = |failures: &str| failures.contains(&format!("node {node} "));
    assert!(
        matches!(&result, Err(GuardStop::UnplannedFailure { failures, .. }) if is_named(failures)),
        "{case}: {result:?}"
    );
}

#[test]
fn any_failure_stops_a_fault_before_and_after_its_start() {
    for failure in FAILURES {
        for (fault, effect) in [
            ("process.kill node:2", Health::Dead),
            ("process.pause node:2", Health::Paused),
            ("partition.isolate node:2", Health::Isolated),
            ("disk.stall node:2", Health::DiskStalled),
        ] {
            let case = format!("{fault}, {failure:?}");
            let mut before = GuardFixture::new(3);
            before.health.insert(3, failure);
            assert_eq!(before.run(60), Ok(()), "{case}");
            assert_blames(before.try_inject(fault, 31), 3, &case);

            let mut during = GuardFixture::new(3);
            during.inject(fault, &[(2, effect)]);
            assert_eq!(during.run(60), Ok(()), "{case}");
            assert_eq!(during.availability(), InvariantStatus::Yes, "{case}");
            during.health.insert(3, failure);
            assert_blames(during.run(if failure == Health::Dead { 2 } else { 6 }), 3, &case);
        }
    }
}

/// Node 3 is dead. A new kind of fault is refused here until it is known to leave every replica in service.
#[test]
fn only_harmless_kinds_start_on_the_last_majority() {
    let harmless = "process.double_start link.latency link.reorder packet.delay packet.duplicate \
        packet.reorder disk.latency certificate.rotate backup.objects_lost operator.drain operator.leader_shuffle \
        operator.add_node operator.two_changes operator.scrub operator.snapshot_purge";
    for entry in crate::catalogue::all() {
        let mut fixture = GuardFixture::new(3);
        fixture.health.insert(3, Health::Dead);
        // Node 3 is the bridge, and node 2 the target of the other faults.
        let node = if entry.id == "partition.bridge" { 3 } else { 2 };
        let result = fixture.try_inject(&format!("{} node:{node}", entry.id), 11);
        let is_harmless = harmless.split(' ').any(|kind| kind == entry.id)
            || ["client.", "load.", "depot."].iter().any(|it| entry.id.starts_with(it))
            // It is skipped on three nodes.
            || entry.id == "partition.majority_ring";
        if is_harmless {
            assert_eq!(result, Ok(true), "{}", entry.id);
        } else {
            assert_blames(result, 3, entry.id);
        }
        let mut healthy = GuardFixture::new(3);
        assert_eq!(
            healthy.try_inject(&format!("{} all", entry.id), 1),
            Ok(true),
            "{}",
            entry.id
        );
    }
}

#[test]
fn each_shard_and_the_catalog_are_judged_by_their_own_replicas() {
    for (catalog, target, blocked) in [
        ([1, 2, 3], 4, None),
        ([1, 2, 3], 2, Some(ShardName::Data(0))),
        ([1, 4, 5], 4, Some(ShardName::Catalog)),
    ] {
        let mut layout = ObservedCluster::synthetic(5, 3, None);
        // Nodes 1 to 3, and nodes 3 to 5.
        layout.shards.remove(1);
        let group = layout.catalog.as_mut().unwrap();
        (group.voters, group.in_sync) = (catalog.into(), catalog.into());
        let mut fixture = GuardFixture::with_layout(layout);
        fixture.health.insert(1, Health::Dead);
        match fixture.try_inject(&format!("process.kill node:{target}"), 11) {
            Err(GuardStop::UnplannedFailure { shard, .. }) => assert_eq!(Some(shard), blocked),
            other => assert_eq!((other, blocked), (Ok(true), None)),
        }
    }
}

/// Node 2 relays between nodes 1 and 3, so all replicas are in sync.
#[test]
fn the_relay_of_a_broken_link_is_not_taken_out() {
    let with_broken_link = || {
        let mut layout = ObservedCluster::synthetic(3, 3, None);
        layout.nodes[0].relayed_peers = vec![3];
        GuardFixture::with_layout(layout)
    };
    for fault in ["process.kill node:2", "partition.isolate node:2", "link.drop node:2"] {
        assert_blames(with_broken_link().try_inject(fault, 31), 1, fault);
    }
    for fault in ["process.kill node:1", "process.kill node:3", "link.latency node:2"] {
        assert_eq!(with_broken_link().try_inject(fault, 1), Ok(true), "{fault}");
    }
    let mut repaired = with_broken_link();
    assert_eq!(repaired.try_inject("process.kill node:2", 20), Ok(false));
    repaired.layout.nodes[0].relayed_peers.clear();
    assert_eq!(repaired.try_inject("process.kill node:2", 1), Ok(true));
}

#[test]
fn a_fault_waits_for_the_recovery_from_the_previous_one() {
    for recovers in [true, false] {
        let mut fixture = GuardFixture::new(3);
        // This fault is not planned to overlap with the next one.
        fixture.inject("process.slow_start node:3", &[(3, Health::Dead)]);
        assert_eq!(fixture.try_inject("process.kill node:2", 40), Ok(false));
        fixture.guard.end("process.slow_start node:3", fixture.now_us);
        fixture.health.insert(3, Health::Behind);
        assert_eq!(fixture.try_inject("process.kill node:2", 55), Ok(false));
        fixture.health.retain(|_, _| !recovers);
        match fixture.try_inject("process.kill node:2", 40) {
            Err(GuardStop::NotRecovered { node: 3, .. }) => assert!(!recovers),
            other => assert_eq!((other, recovers), (Ok(true), true)),
        }
        assert_eq!(fixture.guard.majority_taken_by("process.kill node:2"), None);
    }
}

#[test]
fn a_fault_waits_until_the_previous_one_on_its_node_is_healed() {
    let mut fixture = GuardFixture::new(3);
    fixture.inject("process.slow_start node:3", &[]);
    assert_eq!(fixture.try_inject("process.kill node:3", 40), Ok(false));
    fixture.guard.end("process.slow_start node:3", fixture.now_us);
    assert_eq!(fixture.try_inject("process.kill node:3", 1), Ok(true));
}

#[test]
fn a_node_that_fails_after_its_recovery_is_unplanned() {
    let mut fixture = GuardFixture::new(3);
    fixture.inject("process.kill node:3", &[]);
    fixture.guard.end("process.kill node:3", fixture.now_us);
    fixture.inject("process.kill node:2", &[(2, Health::Dead), (3, Health::Dead)]);
    assert_blames(fixture.run(2), 3, "second failure");
}

#[test]
fn a_majority_that_is_taken_on_purpose_stops_nothing() {
    let dead = |node| (node, Health::Dead);
    for faults in [
        vec![("power.cut all", vec![dead(1), dead(2), dead(3)])],
        vec![
            ("process.kill node:1", vec![dead(1)]),
            ("process.kill node:2", vec![dead(2)]),
        ],
    ] {
        let mut fixture = GuardFixture::new(3);
        faults
            .iter()
            .for_each(|(fault, effects)| fixture.inject(fault, effects));
        assert_eq!(fixture.run(120), Ok(()));
        assert!(fixture.guard.majority_taken_by(faults.last().unwrap().0).is_some());
        faults
            .iter()
            .for_each(|(fault, _)| fixture.guard.end(fault, fixture.now_us));
        assert_eq!(fixture.run(50), Ok(()), "the nodes are starting");
        assert_eq!(fixture.availability(), InvariantStatus::Yes);
    }
}

#[test]
fn short_stalls_of_a_busy_machine_stop_nothing() {
    let mut fixture = GuardFixture::new(3);
    fixture.inject("process.kill node:2", &[(2, Health::Dead)]);
    for stalled in [BTreeSet::from([3]), BTreeSet::from([1, 3]), BTreeSet::from([1])] {
        fixture
            .health
            .extend(stalled.iter().map(|node| (*node, Health::Paused)));
        assert_eq!(fixture.run(4), Ok(()));
        // The controller stalls as well.
        fixture.now_us += 60_000_000;
        assert_eq!(fixture.step(), Ok(()));
        fixture.health.retain(|node, _| !stalled.contains(node));
        assert_eq!(fixture.run(1), Ok(()));
    }
    assert_eq!(fixture.availability(), InvariantStatus::Yes);
}

#[test]
fn missing_and_stale_views_admit_nothing() {
    for is_stale in [false, true] {
        let mut fixture = GuardFixture::new(3);
        let (kill, requested_us) = (fixture.disruption("process.kill node:2"), fixture.now_us);
        let view = Some(Arc::new(fixture.layout.clone()));
        let reports = Vec::from_iter(is_stale.then_some(NodeReport {
            node: 1,
            requested_us,
            view,
        }));
        let stop = (5..200).find_map(|step| {
            let _ = fixture.guard.observe(requested_us + step * STEP_US, reports.clone());
            let admission = fixture.guard.admit(&kill, |_| true);
            assert_ne!(admission, Ok(Admission::Inject));
            admission.err()
        });
        assert_eq!(matches!(stop.unwrap(), GuardStop::Unconfirmed { .. }), is_stale);
    }
}

#[test]
fn a_shard_that_does_not_fail_over_violates_g6_and_ends_the_fault() {
    let mut fixture = GuardFixture::new(3);
    fixture.fails_over = false;
    fixture.inject("process.pause node:2", &[(2, Health::Paused)]);
    assert_eq!((fixture.run(9), fixture.availability()), (Ok(()), InvariantStatus::Yes));
    assert_eq!((fixture.run(2), fixture.availability()), (Ok(()), InvariantStatus::No));
    assert!(matches!(fixture.run(20), Err(GuardStop::Outage { .. })));
}

/// Nothing is observed while the faults are healed.
#[test]
fn an_outage_counts_across_the_healing_if_it_is_seen_before_and_after() {
    for (was_down, status) in [(true, InvariantStatus::No), (false, InvariantStatus::Yes)] {
        let mut fixture = GuardFixture::new(3);
        fixture.fails_over = !was_down;
        fixture.inject("process.kill node:2", &[(2, Health::Dead)]);
        assert_eq!((fixture.run(4), fixture.availability()), (Ok(()), InvariantStatus::Yes));
        fixture.now_us += 20_000_000;
        fixture.guard.end("process.kill node:2", fixture.now_us);
        fixture.fails_over = false;
        assert_eq!((fixture.run(1), fixture.availability()), (Ok(()), status));
    }
}

#[test]
fn a_degrading_fault_does_not_hide_the_exit_of_its_node() {
    let mut fixture = GuardFixture::new(3);
    fixture.inject("cpu.hog all", &[]);
    fixture.inject("process.kill node:2", &[(2, Health::Dead), (3, Health::Dead)]);
    assert_blames(fixture.run(2), 3, "cpu.hog");
}

/// The other two replicas need the degraded link or disk once node 3 has died.
#[test]
fn a_degrading_fault_is_healed_if_a_failure_makes_it_cost_the_majority() {
    for (fault, effect) in [
        ("link.drop node:2 peer = 1", (1, Health::Behind)),
        ("link.bandwidth node:2", (1, Health::Behind)),
        ("disk.full node:2", (2, Health::DiskLow)),
    ] {
        let mut fixture = GuardFixture::new(3);
        fixture.inject(fault, &[(3, Health::Dead)]);
        assert_eq!(fixture.run(20), Ok(()), "{fault}");
        fixture.health.extend([effect]);
        assert_blames(fixture.run(2), 3, fault);
    }
}

#[test]
fn a_strained_node_does_not_hide_its_real_failure() {
    for fault in ["cpu.hog all", "clock.drift node:3"] {
        for failure in FAILURES {
            let (case, mut during) = (format!("{fault}, {failure:?}"), GuardFixture::new(3));
            during.inject(fault, &[]);
            during.inject("process.kill node:2", &[(2, Health::Dead), (3, failure)]);
            assert_blames(during.run(6), 3, &case);
        }
        let mut before = GuardFixture::new(3);
        before.inject(fault, &[(3, Health::Isolated)]);
        assert_ne!(before.try_inject("process.kill node:2", 40), Ok(true), "{fault}");
    }
}

/// Node 3 has just hung, so its peers still report it as in sync. Later, their word is enough.
#[test]
fn a_fault_waits_for_the_answer_of_a_node_that_it_needs() {
    let mut fixture = GuardFixture::new(3);
    let (kill, view) = (
        fixture.disruption("process.kill node:2"),
        Arc::new(fixture.layout.clone()),
    );
    let is_admitted = |step: &u64| {
        let requested_us = fixture.now_us + step * STEP_US;
        let report = |node| NodeReport {
            node,
            requested_us,
            view: Some(view.clone()),
        };
        let last_answer = NodeReport {
            requested_us: fixture.now_us - 1,
            ..report(3)
        };
        let reports = vec![report(1), report(2), last_answer];
        fixture.guard.observe(requested_us, reports).unwrap();
        fixture.guard.admit(&kill, |_| true) == Ok(Admission::Inject)
    };
    assert_eq!((0..40).find(is_admitted), Some(25));
}

#[test]
fn only_the_plan_takes_a_majority_on_purpose() {
    for (nodes, faults, is_single_failure) in [
        (3, &["process.kill node:2"][..], true),
        (5, &["process.kill minority"], true),
        (3, &["process.kill all"], false),
        (1, &["process.kill node:1"], false),
        (5, &["process.kill node:1", "process.kill node:2"], false),
    ] {
        let mut fixture = GuardFixture::new(nodes);
        faults.iter().for_each(|fault| fixture.inject(fault, &[]));
        let last = faults.last().unwrap();
        assert_eq!(fixture.guard.was_single_failure(last), is_single_failure, "{last}");
        assert_eq!(
            fixture.guard.majority_taken_by(last).is_none(),
            is_single_failure,
            "{last}"
        );
    }
}

#[test]
fn degraded_links_excuse_an_outage_unless_the_majority_must_survive() {
    for (expected, status) in [(None, InvariantStatus::Yes), (Some(true), InvariantStatus::No)] {
        let mut fixture = GuardFixture::new(3);
        fixture.guard = fixture.guard.expecting(expected);
        fixture.inject("link.drop all", &[1, 2, 3].map(|node| (node, Health::Isolated)));
        assert_eq!((fixture.run(20), fixture.availability()), (Ok(()), status));
    }
}

#[test]
fn the_only_replica_is_a_majority() {
    let mut fixture = GuardFixture::new(2);
    fixture.inject("process.kill node:2", &[(2, Health::Dead)]);
    assert_eq!(fixture.run(60), Ok(()));
    let loss = fixture.guard.majority_taken_by("process.kill node:2").unwrap();
    assert!(loss.contains("shard 1 (one replica, on node 2)"), "{loss}");
}

#[test]
fn built_in_drills_state_what_the_model_predicts() {
    for (name, text) in crate::drill::builtin::ALL {
        let drill = crate::drill::parse(std::path::Path::new(name), (*text).to_owned())
            .unwrap()
            .drill;
        let mut brief = drill.clone();
        brief.shorten();
        for drill in [drill, brief] {
            let view = ObservedCluster::synthetic(drill.cluster.nodes, drill.cluster.shards, drill.cluster.zones);
            let plan = crate::drill::plan(&drill, drill.seed);
            let survives = plan.iter().enumerate().all(|(at, next)| {
                let mut all = Disruption::default();
                for planned in plan[..=at].iter().filter(|it| it.overlaps(next)) {
                    all.add(&resolve_fault(planned, &view, None).unwrap().1);
                }
                crate::drill::predict(&all, &Disruption::default(), &view, &|_| 0).majority_survives
            });
            assert_eq!(drill.expect.majority_survives.unwrap_or(survives), survives, "{name}");
        }
    }
}
