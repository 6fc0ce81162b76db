//! Tests of drill validation, error locations, deterministic planning and target selection.

use super::*;

#[test]
fn builtin_drills_are_valid() {
    assert!(builtin::ALL.len() >= 18);
    for (name, text) in builtin::ALL {
        let loaded = parse(Path::new(name), (*text).to_owned()).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(&loaded.drill.name, name);
        assert!(
            !loaded.drill.teaches.is_empty() && !loaded.drill.expect.text.is_empty(),
            "{name}"
        );
        let mut brief = loaded.drill.clone();
        brief.shorten();
        assert!(brief.phases.faults.0 <= BRIEF_FAULT_PHASE, "{name}");
        assert!(!plan(&brief, 1).is_empty(), "{name} has no faults left in a brief run");
    }
}

const VALID_DRILL: &str = r#"name = "t"
title = "T"
[workload]
[[workload.fleet]]
name = "a"
profile = "constant"
count = 10
[[fault]]
kind = "process.kill"
on = "busiest"
at = "1s"
[[fault]]
kind = "link.drop"
at = "2s"
with = { percent = 10 }
"#;

fn problems_of(text: &str) -> Vec<FileValidationError> {
    match parse(Path::new("x.toml"), text.to_owned()) {
        Err(DrillLoadError::Invalid { problems, .. }) => problems,
        other => panic!("{other:?} for {text}"),
    }
}

/// Each row has an edit to a valid file, the line and key of the resulting error, and a substring of its reason.
#[test]
fn problems_have_line_and_key() {
    assert!(parse(Path::new("x.toml"), VALID_DRILL.to_owned()).is_ok());
    let rows = [
        ("process.kill", "process.kil", 9, "fault[0].kind", "process.kill"),
        ("\"busiest\"", "\"nobody\"", 10, "fault[0].on", "busiest"),
        (
            "\"process.kill\"\non = \"busiest\"",
            "\"client.loss\"\non = \"fleet:b\"",
            10,
            "fault[0].on",
            "defined fleets: a",
        ),
        ("percent = 10", "percent = 0", 15, "fault[1].with.percent", "1 to 100"),
        ("percent = 10", "precent = 10", 15, "fault[1].with.precent", "percent"),
        ("at = \"1s\"", "at = \"1h\"", 11, "fault[0].at", "has ended"),
        ("at = \"1s\"", "at = 1", 11, "fault[0].at", "invalid type"),
        ("count = 10", "count = 0", 7, "workload.fleet[0].count", "1 to "),
        ("name = \"t\"", "name = \"t\"\nnodes = 3", 2, "nodes", "unknown field"),
        ("[workload]", "[workload]\nseed = 3", 4, "workload.seed", "itself"),
        (
            "title = \"T\"",
            "title = \"T\"\n[checks]\nwithout = [\"x\"]",
            4,
            "checks.without[0]",
            "acked_survive",
        ),
        (
            "title = \"T\"",
            "title = \"T\"\n[cluster]\nnodes = 12",
            4,
            "cluster.nodes",
            "1 to 9",
        ),
        (
            "count = 10",
            "count = 10\nprotocols = { mqtt5 = 1, mqtt5-ws = 1 }",
            8,
            "workload.fleet[0].protocols.mqtt5-ws",
            "over TCP",
        ),
        (
            "\"process.kill\"",
            "\"load.reconnect_storm\"\nrepeat = 3\nevery = \"4s\"",
            13,
            "fault[0].at",
            "must not overlap",
        ),
    ];
    for (from, to, line, key, reason) in rows {
        let problems = problems_of(&VALID_DRILL.replacen(from, to, 1));
        let found = &problems[0];
        assert_eq!((found.line, found.key.as_str()), (line, key), "{to}: {problems:?}");
        assert!(found.reason.contains(reason), "{to}: {}", found.reason);
    }
}

#[test]
fn plan_is_determined_by_seed() {
    let sink = parse(Path::new("x"), builtin::source("kitchen-sink").unwrap().to_owned())
        .unwrap()
        .drill;
    assert_eq!(plan(&sink, 7), plan(&sink, 7));
    assert_ne!(plan(&sink, 7), plan(&sink, 8));
    let mut ends: Vec<Duration> = Vec::new();
    for planned in plan(&sink, 7) {
        ends.retain(|end| *end > planned.at);
        assert!(ends.is_empty(), "two faults overlap");
        ends.push(planned.at + planned.length);
    }
}

/// Every catalog fault resolves to at least one step. Killing one node is predicted to leave a quorum.
#[test]
fn faults_resolve_to_selected_targets() {
    let view = ObservedCluster::synthetic(5, 10, None);
    for entry in crate::catalogue::all() {
        let drill = Drill {
            fault: vec![model::ScheduledFault {
                kind: entry.id.into(),
                on: "node:2".into(),
                at: simulator::scenario::HumanDuration::secs(1),
                spread: simulator::scenario::HumanDuration::default(),
                length: simulator::scenario::HumanDuration::secs(1),
                repeat: 1,
                every: simulator::scenario::HumanDuration::secs(1),
                with: match entry.id {
                    "command" => toml::from_str("inject = 'true'\nheal = 'true'").unwrap(),
                    _ => toml::Table::new(),
                },
            }],
            ..parse(Path::new("x"), VALID_DRILL.to_owned()).unwrap().drill
        };
        let planned = &plan(&drill, 1)[0];
        let targeted = resolve_targets(planned, &view).unwrap();
        assert!(!targeted.steps.is_empty(), "{}", entry.id);
        let impact = predict(
            &Disruption::of(&targeted, &view.ids()),
            &Disruption::default(),
            &view,
            &|_| 10,
        );
        if entry.id == "process.kill" {
            assert_eq!(targeted.nodes, [2]);
            assert_eq!((impact.shards_leaderless, impact.devices_reconnect), (2, 10));
            assert!(impact.majority_survives);
        }
        if entry.id == "power.cut" {
            assert!(!impact.majority_survives);
        }
    }
}

/// In a ring of five, every node reaches three nodes, including itself.
#[test]
fn ring_leaves_every_node_a_majority() {
    let ring = parse(Path::new("x"), builtin::source("majority-ring").unwrap().to_owned())
        .unwrap()
        .drill;
    let view = ObservedCluster::synthetic(5, 10, None);
    let targeted = resolve_targets(&plan(&ring, 1)[0], &view).unwrap();
    let mut unreachable_peers = std::collections::BTreeMap::<u64, usize>::new();
    for step in &targeted.steps {
        let crate::fault_step::FaultStep::Lease { node, fault, .. } = step else {
            panic!("{step:?}")
        };
        *unreachable_peers.entry(*node).or_default() += 1;
        *unreachable_peers.entry(fault["peer"].as_u64().unwrap()).or_default() += 1;
    }
    assert_eq!(unreachable_peers.values().copied().collect::<Vec<_>>(), [2; 5]);
    let ring = Disruption::of(&targeted, &view.ids());
    assert!(predict(&ring, &Disruption::default(), &view, &|_| 0).majority_survives);
}

/// Set-up takes 5 s and the steady phase 8 s; the fault starts 1 s later and lasts 28 s.
#[test]
fn misbehaving_cohort_exists_only_during_its_fault() {
    let drill = parse(Path::new("x"), builtin::source("stolen-ids").unwrap().to_owned())
        .unwrap()
        .drill;
    let plan = plan(&drill, 1);
    let text = scenario(&drill, 1, &plan, &LoadTarget::default());
    let scenario: toml::Table = toml::from_str(&text).unwrap();
    let fleets = scenario["fleet"].as_array().unwrap();
    let cohorts: Vec<&toml::Value> = fleets.iter().filter(|fleet| fleet.get("joins").is_some()).collect();
    assert_eq!(cohorts.len(), 1, "{text}");
    assert_eq!(
        (cohorts[0]["joins"].as_str(), cohorts[0]["leaves"].as_str()),
        (Some("14s"), Some("42s"))
    );
    assert_eq!(super::temporary_device_count(&plan), 20);
}

/// Each row has a fault, a target, and whether the combination is valid.
#[test]
fn only_client_faults_can_target_devices() {
    for (kind, on, is_valid) in [
        ("client.latency", "tenant:acme", true),
        ("client.latency", "fleet:lamp", true),
        ("client.latency", "30%", true),
        ("client.latency", "130%", false),
        ("process.kill", "30%", false),
        ("process.kill", "zone:a", true),
    ] {
        let planned = single(kind, on, Duration::from_secs(1), &toml::Table::new());
        assert_eq!(planned.is_ok(), is_valid, "{kind} on {on}: {planned:?}");
    }
}

/// Each row has the cluster size, an optional unhealthy node, the target, and whether the fault is injected.
#[test]
fn last_copy_is_never_corrupted() {
    for (nodes, unhealthy, on, is_injected) in [
        (3, None, "node:1", true),
        (3, None, "all", false),
        (3, Some((2, "down")), "node:1", false),
        (3, Some((2, "rebuilding")), "node:1", false),
        (3, Some((1, "damaged")), "node:1", true),
        (1, None, "node:1", false),
    ] {
        let mut view = ObservedCluster::synthetic(nodes, 4, None);
        if let Some((node, state)) = unhealthy {
            view.nodes[node - 1].state = state.into();
        }
        let planned = single("file.missing", on, Duration::from_secs(1), &toml::Table::new()).unwrap();
        let steps = resolve_targets(&planned, &view).unwrap().steps;
        let is_skipped = matches!(&steps[..], [crate::fault_step::FaultStep::Impossible { .. }]);
        assert_eq!(is_skipped, !is_injected, "{on} of {nodes}, {unhealthy:?}: {steps:?}");
    }
}

#[test]
fn link_peer_must_exist() {
    for (peer, exists) in [(3, true), (7, false)] {
        let with = toml::from_str::<toml::Table>(&format!("peer = {peer}")).unwrap();
        let planned = single("link.drop", "node:1", Duration::from_secs(1), &with).unwrap();
        assert_eq!(
            resolve_targets(&planned, &ObservedCluster::synthetic(3, 4, None)).is_ok(),
            exists,
            "{peer}"
        );
    }
}
