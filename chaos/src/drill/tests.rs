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
    assert!(parse(
        Path::new("x.toml"),
        VALID_DRILL.replace("[[workload.fleet]]", "[workload.fleet]")
    )
    .is_ok());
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
        ("at = \"1s\"", "at = \"25h\"", 11, "fault[0].at", "has ended"),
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
            "[workload]",
            "[workload]\ntarget.mqtt = []",
            4,
            "workload.target",
            "itself",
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

/// Each row has a `[phases]` table, the timing of a fault, the resulting fault phase, and whether that is reported.
#[test]
fn the_fault_phase_covers_every_fault() {
    for (phases, timing, expected, is_reported) in [
        ("", "at = '1s'", "30s", false),
        ("", "at = '1m'\nfor = '5m'", "6m", false),
        ("[phases]\nfaults = '1m'", "at = '1s'", "1m", false),
        (
            "[phases]\nfaults = '1m'",
            "for = '20s'\nrepeat = 3\nevery = '25s'\nspread = '5s'",
            "75s",
            true,
        ),
    ] {
        let text = VALID_DRILL.replace("at = \"1s\"", timing) + phases;
        let drill = parse(Path::new("x.toml"), text).unwrap().drill;
        assert_eq!(drill.phases.faults.to_string(), expected);
        assert_eq!(drill.all_warnings().len(), usize::from(is_reported), "{timing}");
    }
}

#[test]
fn built_in_drills_have_no_key_without_effect() {
    for (name, text) in builtin::ALL {
        let drill = parse(Path::new(name), text.to_string()).unwrap().drill;
        assert_eq!(drill.all_warnings(), [""; 0], "{name}");
    }
}

#[test]
fn targets_that_a_fault_does_not_honour_are_reported() {
    for (kind, on, is_reported) in [
        ("power.cut", "node:2", true),
        ("power.cut", "all", false),
        ("operator.scrub", "busiest", true),
        ("load.chatty", "node:1", true),
        ("disk.fill", "node:1", true),
        ("partition.halves", "zone:a", true),
        ("partition.halves", "node:1", false),
        ("process.kill", "zone:a", false),
    ] {
        let text = format!("{VALID_DRILL}[[fault]]\nkind = '{kind}'\non = '{on}'\n[cluster]\ndisk_mib = 256");
        let warnings = parse(Path::new("x.toml"), text).unwrap().drill.all_warnings().concat();
        assert_eq!(warnings.contains("fault[2].on"), is_reported, "{kind} {on}: {warnings}");
    }
}

#[test]
fn disabled_checks_are_reported() {
    let keys = "[checks]\nwithout = ['no_hang']\nrequest_max = '2s'\n[workload.audit]\nenabled = false";
    let drill = parse(Path::new("x.toml"), format!("{VALID_DRILL}{keys}"))
        .unwrap()
        .drill;
    let warnings = drill.all_warnings().concat();
    for key in ["checks.request_max", "workload.audit.enabled"] {
        assert!(warnings.contains(key), "{warnings}");
    }
}

#[test]
fn a_nemesis_that_reaches_the_limit_of_faults_is_reported() {
    let nemesis =
        "[phases]\nfaults = '6h'\n[nemesis]\nmean_between = '1s'\nfault = [{ kind = 'link.cut' }]\nat_once = 9";
    let drill = parse(Path::new("x.toml"), format!("{VALID_DRILL}{nemesis}"))
        .unwrap()
        .drill;
    assert!(drill.all_warnings().concat().contains("[nemesis] ends early"));
}

#[test]
fn workload_keys_are_honoured_or_reported() {
    let dir = tempfile::tempdir().unwrap();
    let keys = "count = 10\nrate = 5\nprotocols.mqtt5-ws = 1\nreplay.file = 't.csv'\n\
         [workload.run]\nworkers = 2\nack_timeout = '10s'";
    std::fs::write(dir.path().join("t.csv"), "device,time,payload\na,0,x\na,4,y\n").unwrap();
    std::fs::write(dir.path().join("d.toml"), VALID_DRILL.replace("count = 10", keys)).unwrap();
    let mut drill = load(&dir.path().join("d.toml")).unwrap().drill;
    drill.scale(7);
    let target = LoadTarget {
        ws: vec!["h:1".into()],
        prefix: "x".into(),
        ..Default::default()
    };
    let loaded = scenario(&drill, 1, &[], &target).unwrap();
    let (load, run) = (&loaded.scenario, &loaded.scenario.run);
    assert_eq!(
        (loaded.traces.len(), load.devices(), &load.target.ws),
        (1, 7, &target.ws)
    );
    assert_eq!((run.threads, run.ack_timeout), (2, HumanDuration::secs(10)));
    let warnings = drill.all_warnings();
    let keys = Vec::from_iter(warnings.iter().filter_map(|warning| warning.split(' ').next()));
    assert_eq!(keys, ["workload.run.workers", "workload.fleet[0].rate"]);
}

/// The fault phase starts at 13 s and lasts 30 s. In a brief run, it starts at 9 s and lasts 12 s.
#[test]
fn jobs_start_within_the_drill_or_are_reported() {
    let with_job = |at: &str| {
        let text = format!("{VALID_DRILL}[[workload.job]]\nat = '{at}'\ndo.desired.a = 1");
        parse(Path::new("x.toml"), text).unwrap().drill
    };
    let warnings = with_job("4m").all_warnings().concat();
    assert!(warnings.contains("workload.job[0].at"), "{warnings}");
    let mut brief = with_job("28s");
    brief.shorten();
    assert_eq!(brief.workload.load.job[0].at.as_secs_f64().round() as u64, 15);
}

#[test]
fn limits_that_need_acknowledgements_are_reported_without_them() {
    let limits = "[thresholds.during]\navailability_min = 0.9\n[abort]\nlatency_p99_max = '1s'\nwithin = '2s'";
    let text = VALID_DRILL.replace("count = 10", "count = 10\nqos = 0") + limits;
    let warnings = parse(Path::new("x.toml"), text).unwrap().drill.all_warnings().concat();
    for key in ["thresholds.during.availability_min", "abort.latency_p99_max"] {
        assert!(warnings.contains(key), "{warnings}");
    }
}

#[test]
fn the_copy_of_a_built_in_drill_is_complete() {
    for (name, text) in builtin::ALL {
        let copy = parse(Path::new(name), text.to_string()).unwrap().drill.to_public_toml();
        let again = parse(Path::new(name), copy.clone()).unwrap().drill;
        assert!(
            !copy.contains("<redacted>") && again.all_warnings().is_empty(),
            "{copy}"
        );
        assert_eq!(again.to_public_toml(), copy);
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
    let fleets = scenario(
        &drill,
        1,
        &plan,
        &LoadTarget {
            prefix: "x".into(),
            ..Default::default()
        },
    )
    .unwrap()
    .scenario
    .fleet;
    let periods = Vec::from_iter(fleets.iter().filter_map(|fleet| fleet.joins.zip(fleet.leaves)));
    assert_eq!(periods, [(HumanDuration::secs(14), HumanDuration::secs(42))]);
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
