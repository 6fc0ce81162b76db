//! Table tests of the decision. Each case breaks one thing in a healthy pair of three-node stamps.

use std::time::Duration;

use actors::device::RootId;
use actors::id::{NodeId, TenantId};
use actors::level::Level;
use cluster::catalog::stamps::ReplicationPhase;

use super::decision::{decide, CheckInput, ComparedFacts};
use super::facts::{NodeFacts, StampFacts};
use super::CheckArea as Area;
use super::CheckSeverity::{DataLoss, NotReady, Unknown, Warning};
use super::{CheckResult, CheckSeverity, ConfiguredValue, NodeConfiguration, StampLevels, StandbyCheck};

const TENANT: TenantId = TenantId(7);

type Expected = &'static [(Area, CheckSeverity)];

fn value(severity: CheckSeverity, items: &[&str]) -> ConfiguredValue {
    ConfiguredValue {
        shown: "x".to_owned(),
        amount: 10,
        items: items.iter().map(|it| (*it).to_owned()).collect(),
        severity,
        moves: false,
        is_for_default_tenant: false,
    }
}

fn stamp() -> StampFacts {
    let (mut age, mut hosts) = (value(DataLoss, &[]), value(NotReady, &["hub.example"]));
    (age.moves, hosts.is_for_default_tenant) = (true, true);
    let values = [
        ("age", age),
        ("azure.hub_hosts", hosts),
        ("bytes", value(DataLoss, &[])),
        ("roots", value(NotReady, &["a", "b"])),
        ("timeout", value(Warning, &[])),
    ];
    let node = NodeFacts {
        configuration: NodeConfiguration {
            values: values.map(|(key, value)| (key.to_owned(), value)).into(),
            certificate_names: vec!["acme.iot.example".to_owned()],
            certificate_issuer: Some("root".to_owned()),
            faults: [].into(),
            device_roots: ["ca".to_owned()].into(),
            recipients: [("hook".to_owned(), 1)].into(),
        },
        root_keys: vec![RootId([1; 8])],
        destinations: [(TENANT, vec!["hook".to_owned(), "unused".to_owned()])].into(),
        is_ready: true,
        ..NodeFacts::default()
    };
    StampFacts {
        levels: StampLevels {
            active: Level(3),
            supported: Level(3),
        },
        nodes: [1, 2, 3].map(|id| (id, node.clone())).into(),
        voters: [vec![1, 2, 3]].into(),
        used_destinations: [(TENANT, vec!["hook".to_owned()])].into(),
        links: [("w".to_owned(), true)].into(),
        ..StampFacts::of_earlier_version()
    }
}

fn node(stamp: &mut StampFacts, id: NodeId) -> &mut NodeFacts {
    stamp.nodes.get_mut(&id).unwrap()
}

fn key<'a>(stamp: &'a mut StampFacts, name: &str) -> &'a mut ConfiguredValue {
    node(stamp, 2).configuration.values.get_mut(name).unwrap()
}

fn move_root(stamp: &mut StampFacts, tenant: TenantId) {
    node(stamp, 2).configuration.device_roots.clear();
    stamp.peer_roots.insert("ca".to_owned(), [(tenant, false)].into());
}

fn run(active: &StampFacts, standby: &StampFacts, change: fn(&mut CheckInput<'_>)) -> StandbyCheck {
    let hosts = ["acme.iot.example".to_owned(), "plaintext.example".to_owned()];
    let age = Duration::from_secs(5);
    let mut input = CheckInput {
        tenant: TENANT,
        hosts: &hosts,
        active: "eu",
        standby: "us",
        standby_phase: Some(ReplicationPhase::Standby),
        lag: Duration::from_millis(600),
        missing_images: 0,
        history_gap: None,
        witness: Some("w"),
        upload_gap: None,
        has_more_shards: false,
        link_error: None,
        problem: None,
        blocker: None,
        facts: Some(ComparedFacts { active, standby, age }),
    };
    change(&mut input);
    decide(&input)
}

fn assert_findings(case: &str, check: &StandbyCheck, expected: Expected) {
    let found: Vec<_> = check.findings.iter().map(|it| (it.area, it.severity)).collect();
    assert_eq!(found, expected, "{case}: {check:?}");
}

#[test]
fn both_stamps_need_the_witness() {
    for links in [vec![("w".to_owned(), false)], vec![]] {
        let links = links.into_iter().collect();
        let broken = StampFacts { links, ..stamp() };
        assert_findings("standby", &run(&stamp(), &broken, |_| {}), &[(Area::Witness, NotReady)]);
        assert_findings("active", &run(&broken, &stamp(), |_| {}), &[(Area::Witness, Warning)]);
        assert_findings("none", &run(&broken, &broken, |it| it.witness = None), &[]);
    }
}

#[test]
fn the_state_of_the_replication_is_reported() {
    type Case = (&'static str, fn(&mut CheckInput<'_>), Expected);
    #[rustfmt::skip]
    let cases: &[Case] = &[
        ("healthy", |_| {}, &[]),
        ("lag at the limit", |it| it.lag = Duration::from_secs(3), &[]),
        ("lag", |it| it.lag = Duration::from_secs(4), &[(Area::Lag, NotReady)]),
        ("copying", |it| it.standby_phase = Some(ReplicationPhase::Copying), &[(Area::Copy, NotReady)]),
        ("fenced", |it| it.standby_phase = Some(ReplicationPhase::Fenced), &[(Area::Copy, NotReady)]),
        ("no report", |it| it.standby_phase = None, &[(Area::Copy, Unknown)]),
        ("stuck", |it| it.problem = Some(String::new()), &[(Area::Copy, NotReady)]),
        ("images", |it| it.missing_images = 1, &[(Area::Images, NotReady)]),
        ("history", |it| it.history_gap = Some(String::new()), &[(Area::History, NotReady)]),
        ("uploads", |it| it.upload_gap = Some(crate::UploadGap::Closing(String::new())), &[(Area::Uploads, NotReady)]),
        ("more shards", |it| it.has_more_shards = true, &[(Area::Shards, Warning)]),
        ("link down", |it| it.link_error = Some(String::new()), &[(Area::Link, Unknown)]),
        ("never compared", |it| it.facts = None, &[(Area::Link, Unknown)]),
        ("stale", |it| it.facts.as_mut().unwrap().age = Duration::from_secs(21), &[(Area::Link, Unknown)]),
        ("blocker", |it| it.blocker = Some(String::new()), &[(Area::Settings, NotReady)]),
    ];
    for (case, change, expected) in cases {
        assert_findings(case, &run(&stamp(), &stamp(), *change), expected);
    }
}

#[test]
fn every_node_of_the_standby_needs_what_the_active_stamp_has() {
    type Case = (&'static str, fn(&mut StampFacts), Expected);
    #[rustfmt::skip]
    let cases: &[Case] = &[
        ("paused after a restore", |it| it.is_paused = true, &[(Area::Health, NotReady)]),
        ("larger limit", |it| key(it, "bytes").amount = 11, &[]),
        ("smaller limit", |it| key(it, "bytes").amount = 9, &[(Area::Settings, DataLoss)]),
        ("shorter timeout", |it| key(it, "timeout").amount = 9, &[(Area::Settings, Warning)]),
        ("retention that moves", |it| key(it, "age").amount = 9, &[]),
        ("retention at level 2", |it| (key(it, "age").amount, it.levels.active) = (9, Level(2)),
         &[(Area::Settings, DataLoss), (Area::FeatureLevel, NotReady)]),
        ("more items", |it| _ = key(it, "roots").items.insert("c".to_owned()), &[]),
        ("missing item", |it| _ = key(it, "roots").items.remove("b"), &[(Area::Settings, NotReady)]),
        ("device CA not copied", |it| node(it, 2).configuration.device_roots.clear(), &[(Area::Settings, NotReady)]),
        ("device CA copied", |it| move_root(it, TENANT), &[]),
        ("device CA of another tenant", |it| move_root(it, TenantId(8)), &[(Area::Settings, NotReady)]),
        ("hosts of another tenant", |it| key(it, "azure.hub_hosts").items.clear(), &[]),
        ("wildcard", |it| node(it, 2).configuration.certificate_names = vec!["*.iot.example".to_owned()], &[]),
        ("wildcard too high", |it| node(it, 2).configuration.certificate_names = vec!["*.example".to_owned()],
         &[(Area::Settings, NotReady)]),
        ("another CA", |it| node(it, 2).configuration.certificate_issuer = Some("other".to_owned()),
         &[(Area::Settings, Warning)]),
        ("failed store", |it| _ = node(it, 2).configuration.faults.insert((NotReady, String::new())),
         &[(Area::Health, NotReady)]),
        ("root key", |it| node(it, 3).root_keys = vec![RootId([2; 8])], &[(Area::Keys, NotReady)]),
        ("unused destination", |it| node(it, 1).destinations.get_mut(&TENANT).unwrap().truncate(1), &[]),
        ("destination", |it| node(it, 1).destinations.get_mut(&TENANT).unwrap().clear(),
         &[(Area::Destinations, NotReady)]),
        ("higher level", |it| it.levels.active = Level(4), &[]),
        ("earlier version", |it| *it = StampFacts::of_earlier_version(),
         &[(Area::FeatureLevel, NotReady), (Area::FeatureLevel, Unknown)]),
        ("one full disk", |it| node(it, 1).is_disk_low = true, &[(Area::Disk, Warning)]),
        ("two full disks", |it| (node(it, 1).is_disk_low, node(it, 2).is_disk_low) = (true, true),
         &[(Area::Disk, DataLoss)]),
        ("one down, one full", |it| (it.offline, node(it, 1).is_disk_low, _) = (vec![3], true, it.nodes.remove(&3)),
         &[(Area::Disk, DataLoss), (Area::Health, Warning)]),
        ("silent node", |it| it.silent = vec![4], &[(Area::Health, Unknown)]),
        ("shard without leader", |it| it.unavailable_shards = 1, &[(Area::Health, NotReady)]),
        ("health issue", |it| node(it, 1).health_issues = vec![String::new()], &[(Area::Health, Warning)]),
        ("no ready node", |it| it.nodes.values_mut().for_each(|node| node.is_ready = false),
         &[(Area::Health, NotReady)]),
    ];
    for (case, change, expected) in cases {
        let mut standby = stamp();
        change(&mut standby);
        assert_findings(case, &run(&stamp(), &standby, |_| {}), expected);
    }
}

#[test]
fn findings_name_the_key_and_the_nodes_and_outlast_the_link() {
    let (mut active, mut standby) = (stamp(), stamp());
    (key(&mut active, "bytes").amount, key(&mut standby, "bytes").amount) = (11, 9);
    key(&mut standby, "azure.hub_hosts").items.clear();
    let check = run(&active, &standby, |it| {
        (it.tenant, it.link_error) = (TenantId::DEFAULT, Some(String::new()));
    });
    let expected = &[
        (Area::Settings, DataLoss),
        (Area::Settings, NotReady),
        (Area::Link, Unknown),
    ];
    assert_findings("lost link", &check, expected);
    let detail = &check.findings[0].detail;
    assert!(detail.starts_with("bytes is x on node 2 of stamp us"), "{detail}");
}

#[test]
fn a_tenant_that_is_implicit_on_one_stamp_needs_its_own_names() {
    let (mut active, mut standby) = (stamp(), stamp());
    active.implicit_tenant = TENANT;
    standby.peer_roots.insert("ca".to_owned(), [(TENANT, true)].into());
    let check = run(&active, &standby, |_| {});
    assert_findings("hub host", &check, &[(Area::Settings, NotReady)]);
    let check = run(&active, &standby, |it| it.hosts = &[]);
    assert_findings(
        "no host",
        &check,
        &[(Area::Settings, NotReady), (Area::Settings, Warning)],
    );
    let check = run(&active, &standby, |it| it.hosts = vec!["hub.example".to_owned()].leak());
    assert_findings("own host", &check, &[]);
    let check = run(&active, &standby, |it| {
        (it.hosts, it.has_more_shards) = (vec!["hub.example".to_owned()].leak(), true)
    });
    assert_findings(
        "resharding",
        &check,
        &[(Area::Shards, Warning), (Area::Settings, Warning)],
    );
}

#[test]
fn what_belongs_to_another_fleet_or_stamp_is_reported() {
    const DEFAULT: TenantId = TenantId::DEFAULT;
    fn redirect(standby: &mut StampFacts, is_common: bool) {
        let node = node(standby, 2);
        node.configuration.recipients.insert("hook".to_owned(), 2);
        node.common_destinations.extend(is_common.then(|| "hook".to_owned()));
    }
    type Case = (&'static str, fn(&mut StampFacts, &mut StampFacts), Expected);
    #[rustfmt::skip]
    let cases: &[Case] = &[
        ("one recipient for both", |_, it| _ = node(it, 2).common_destinations.insert("hook".to_owned()), &[]),
        ("two recipients for both", |_, it| redirect(it, true), &[(Area::Destinations, DataLoss)]),
        ("two recipients", |_, it| redirect(it, false), &[(Area::Destinations, Warning)]),
        ("one fleet", |_, it| (it.implicit_tenant, ()) = (DEFAULT, redirect(it, false)), &[]),
        ("edges", |_, it| _ = it.common_edges.insert("plant".to_owned()), &[(Area::Settings, Warning)]),
        ("tokens", |it, _| it.application_tokens = 1, &[(Area::Settings, Warning)]),
        ("ignored CA", |it, _| _ = it.foreign_roots.insert("ca".to_owned()), &[(Area::Settings, Warning)]),
        ("tokens of the standby", |_, it| it.application_tokens = 1, &[]),
        ("former CA in a file", |_, it| _ = it.former_roots.insert("ca".to_owned(), [(DEFAULT, true)].into()), &[]),
        ("former CA", |_, it| _ = it.former_roots.insert("old".to_owned(), [(DEFAULT, true)].into()),
         &[(Area::Settings, Warning)]),
    ];
    for (case, change, expected) in cases {
        let (mut active, mut standby) = (stamp(), stamp());
        active.used_destinations.insert(DEFAULT, vec!["hook".to_owned()]);
        node(&mut standby, 2)
            .destinations
            .insert(DEFAULT, vec!["hook".to_owned()]);
        standby.implicit_tenant = TENANT;
        standby.peer_roots.insert("ca".to_owned(), [(DEFAULT, true)].into());
        change(&mut active, &mut standby);
        let check = run(&active, &standby, |it| {
            (it.tenant, it.hosts) = (DEFAULT, vec!["hub.example".to_owned()].leak())
        });
        assert_findings(case, &check, expected);
    }
}

#[test]
fn only_warnings_leave_a_standby_ready() {
    for (severities, expected) in [
        (&[][..], CheckResult::Ready),
        (&[Warning], CheckResult::Ready),
        (&[Warning, Unknown], CheckResult::Unknown),
        (&[Unknown, NotReady], CheckResult::NotReady),
        (&[DataLoss], CheckResult::NotReady),
    ] {
        let mut check = StandbyCheck::default();
        for severity in severities {
            check.add(Area::Health, *severity, String::new());
        }
        assert_eq!(check.result(), expected, "{severities:?}");
    }
}
