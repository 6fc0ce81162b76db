//! Tests which files count, and how changes are validated and recorded.

use std::path::Path;

use actors::id::TenantId;
use actors::level::Level;
use actors::restore::RestoreState;
use actors::time::Timestamp;
use cluster::audit::CLUSTER;
use cluster::catalog::{Catalog, DefinitionChange, DefinitionType as _, Definitions, NodeRecord, NodeStage};
use node_regions::StampRetention;
use serde_json::{json, Value};

use crate::documents::{NodeFileRecord, HISTORY_MAX};
use crate::stamps::StampRecord;
use crate::{SettingsPlan, SettingsRefusal, SettingsSnapshot};

const COUNT: &str = "retention.telemetry_count";
const ACME: TenantId = TenantId(2);
const FILE: &str = r#"node = { id = 1, data_dir = "data" }
cluster.id = "c"
cluster.secret = "0123456789abcdef"
cluster.replication = 1
cluster.members = [{ id = 1, peer = "127.0.0.1:7400", mqtt = "127.0.0.1:1883", http = "127.0.0.1:8080" }]
security.operator_token = "0123456789abcdef"
retention.telemetry_count = 5
"#;

/// The catalog of node 1, whose file keeps 5 messages.
#[derive(Default)]
struct SettingsFixture {
    catalog: Catalog,
    definitions: Definitions,
}

impl SettingsFixture {
    /// `published` is the UUID under which the node has published a file that keeps 1,000 messages. Its own is 7.
    fn add_node(&mut self, id: u64, stage: NodeStage, published: Option<u128>) {
        let text = String::new;
        let node = NodeRecord {
            uuid: 7,
            boot: 1,
            zone: text(),
            version: text(),
            mqtt: text(),
            http: text(),
            peer: text(),
            draining: false,
            stage,
        };
        self.catalog.nodes.insert(id, node);
        if let Some(uuid) = published {
            let mut record = self.snapshot().files[&1].clone();
            record.uuid = format!("{uuid:032x}");
            record.values.insert(COUNT.to_owned(), "1000".to_owned());
            self.publish(id, &record);
        }
    }

    fn at_level(&self, level: Level) -> SettingsSnapshot {
        let (config, _) = node_config::parse(Path::new("node.toml"), FILE, [].into()).unwrap();
        SettingsSnapshot::new(1, config, level, self.definitions.clone().into(), &self.catalog)
    }

    fn snapshot(&self) -> SettingsSnapshot {
        self.at_level(Level::SETTINGS)
    }

    /// `ACME` is, or was, replicated with the stamp `us`.
    fn with_stamp(&mut self, retention: StampRetention, is_current: bool) -> SettingsSnapshot {
        let key = StampRetention::key(ACME, "us");
        self.definitions
            .apply(DefinitionChange::put(key, json!(retention).to_string(), None));
        let mut snapshot = self.snapshot();
        snapshot.stamps.push(StampRecord {
            stored: self.definitions.find(ACME, "us").unwrap(),
            retention,
            tenant_name: "acme".to_owned(),
            is_current,
        });
        snapshot
    }

    fn count(&self) -> String {
        let snapshot = self.snapshot();
        snapshot.resolve(&snapshot.cluster_values())[COUNT].clone()
    }

    fn publish(&mut self, id: u64, record: &NodeFileRecord) {
        let key = NodeFileRecord::key(CLUSTER, &id.to_string());
        self.definitions
            .apply(DefinitionChange::put(key, json!(record).to_string(), None));
    }

    fn plan(&self, owner: TenantId, patch: Value) -> Result<SettingsPlan, SettingsRefusal> {
        self.snapshot().plan(owner, &serde_json::from_value(patch).unwrap())
    }

    fn set(&mut self, owner: TenantId, key: &str, value: &str) {
        let plan = self.plan(owner, json!({ "values": { key: value } })).unwrap();
        let revision = Some(plan.revision);
        let draft = plan.into_draft("test".to_owned(), Timestamp(1)).unwrap();
        self.definitions.apply(draft.into_change(owner, revision)).unwrap();
    }
}

#[test]
fn nothing_is_deleted_until_the_file_of_every_member_is_known() {
    for (case, stage, published, limit) in [
        ("up or down", NodeStage::Member, Some(7), Some("1000")),
        ("lost", NodeStage::Lost, Some(7), Some("1000")),
        ("not published yet", NodeStage::Member, None, None),
        ("published before a restore", NodeStage::Member, Some(8), None),
        ("never started", NodeStage::Joining, None, Some("5")),
        ("removed", NodeStage::Removed, None, Some("5")),
    ] {
        let mut fixture = SettingsFixture::default();
        fixture.add_node(2, stage, published);
        let snapshot = fixture.snapshot();
        let resolved = snapshot.resolve(&snapshot.cluster_values());
        assert_eq!(
            (!snapshot.suspends_retention()).then_some(&*resolved[COUNT]),
            limit,
            "{case}"
        );
        let names_node = snapshot
            .health_issues(|_| false)
            .iter()
            .any(|it| it.what.contains("node 2"));
        assert_eq!(names_node, limit != Some("5"), "{case}");
    }
}

#[test]
fn a_removed_node_counts_until_its_replacement_has_published() {
    let mut fixture = SettingsFixture::default();
    fixture.add_node(2, NodeStage::Removed, Some(7));
    fixture.add_node(3, NodeStage::Joining, None);
    assert!(fixture.snapshot().obsolete.is_empty() && fixture.snapshot().files.contains_key(&2));
    fixture.add_node(3, NodeStage::Member, Some(7));
    assert_eq!(fixture.snapshot().obsolete, ["2"]);
}

#[test]
fn an_older_cluster_follows_its_files_except_after_a_restore() {
    let mut fixture = SettingsFixture::default();
    fixture.add_node(2, NodeStage::Member, None);
    let snapshot = fixture.at_level(Level(2));
    assert!(!snapshot.suspends_retention());
    assert!(matches!(
        snapshot.plan(CLUSTER, &Default::default()),
        Err(SettingsRefusal::LevelTooLow)
    ));
    let pause = fixture.definitions.restore_update(RestoreState::paused(Timestamp(1)));
    fixture.definitions.apply(pause);
    assert!(fixture.at_level(Level(2)).suspends_retention());
}

#[test]
fn a_refusal_names_its_cause() {
    for (owner, values, reason) in [
        (CLUSTER, json!({ "cluster.secret": "x" }), "belongs to each node"),
        (
            CLUSTER,
            json!({ "destinations.pager.url": "x" }),
            "belongs to each node",
        ),
        (
            CLUSTER,
            json!({ "retention.telemetry_ag": "1d" }),
            "did you mean retention.telemetry_age",
        ),
        (
            CLUSTER,
            json!({ "feed.keep": "1d", "feed.retention": "2d" }),
            "two names",
        ),
        (CLUSTER, json!({ "messages.ttl": "3d" }), "messages.ttl_max"),
        (CLUSTER, json!({ COUNT: "many" }), "must be"),
        (ACME, json!({ COUNT: "0" }), "out of range"),
        (ACME, json!({ "retention.audit_age": "1d" }), "belongs to the cluster"),
    ] {
        let refusal = SettingsFixture::default()
            .plan(owner, json!({ "values": values }))
            .err()
            .unwrap();
        assert!(refusal.to_string().contains(reason), "{refusal}");
    }
}

#[test]
fn a_reset_can_shorten_retention() {
    let mut fixture = SettingsFixture::default();
    fixture.set(CLUSTER, COUNT, "50");
    fixture.set(ACME, COUNT, "500");
    for patch in [json!({ "values": { COUNT: null } }), json!({ "prune": true })] {
        for (owner, limit) in [(CLUSTER, 5), (ACME, 50)] {
            let plan = fixture.plan(owner, patch.clone()).unwrap();
            assert_eq!(plan.shortened().collect::<Vec<_>>(), [(COUNT, limit)]);
        }
    }
}

#[test]
fn the_history_is_bounded_by_count_and_size() {
    let mut fixture = SettingsFixture::default();
    for count in 1..=HISTORY_MAX + 1 {
        fixture.set(CLUSTER, COUNT, &count.to_string());
    }
    assert_eq!(
        fixture.snapshot().history(CLUSTER, None).unwrap().items.len(),
        HISTORY_MAX
    );
    for letter in ["a", "b", "c"] {
        fixture.set(CLUSTER, "console.cluster_name", &letter.repeat(64 << 10));
    }
    let history = fixture.snapshot().history(CLUSTER, None).unwrap().items;
    assert_eq!((history.len(), history[0].version), (1, HISTORY_MAX as u64 + 4));
}

#[test]
fn a_restored_retention_applies_until_the_key_is_set() {
    // Node 1 replaces its restored record, and node 2 no longer exists.
    for id in [1, 2] {
        let mut fixture = SettingsFixture::default();
        fixture.add_node(1, NodeStage::Member, None);
        fixture.add_node(id, NodeStage::Member, Some(8));
        fixture.catalog.nodes.remove(&2);
        let snapshot = fixture.snapshot();
        fixture.publish(1, &snapshot.files[&1]);
        assert_eq!(fixture.count(), "1000");
        assert!(fixture.snapshot().obsolete.is_empty());
        assert!(matches!(&fixture.snapshot().conflicts()[..], [only] if !only.serious && only.what.contains(COUNT)));
        let plan = fixture.plan(CLUSTER, json!({ "values": { COUNT: "5" } })).unwrap();
        assert_eq!(plan.shortened().collect::<Vec<_>>(), [(COUNT, 5)]);
        fixture.set(CLUSTER, COUNT, "5");
        let snapshot = fixture.snapshot();
        assert!(snapshot.conflicts().is_empty() && snapshot.files[&1].restored.is_empty());
    }
}

#[test]
fn a_restore_with_equal_files_inherits_nothing() {
    let mut fixture = SettingsFixture::default();
    let snapshot = fixture.snapshot();
    fixture.publish(2, &snapshot.files[&1]);
    assert!(fixture.snapshot().conflicts().is_empty());
    assert_eq!(fixture.snapshot().obsolete, ["2"]);
}

#[test]
fn removing_a_node_does_not_shorten_retention() {
    let mut fixture = SettingsFixture::default();
    fixture.add_node(2, NodeStage::Removed, Some(7));
    assert_eq!(fixture.count(), "1000");
    assert!(fixture.snapshot().obsolete.is_empty());
    fixture.set(CLUSTER, COUNT, "5");
    assert_eq!(fixture.snapshot().obsolete, ["2"]);
}

#[test]
fn an_invalid_message_lifetime_does_not_suspend_retention() {
    assert!(crate::service::is_retention_limit(COUNT));
    assert!(!crate::service::is_retention_limit("messages.ttl"));
}

#[test]
fn a_disagreement_that_leaves_no_role_is_serious() {
    let mut snapshot = SettingsFixture::default().snapshot();
    let mut file = snapshot.files[&1].clone();
    file.values.insert("oidc.issuer".to_owned(), "issuer".to_owned());
    snapshot.files.insert(1, file.clone());
    assert!(snapshot.conflicts().is_empty(), "the roles may be set later");
    let roles = "[{ group = 'a', role = 'owner' }]";
    file.values.insert("oidc.roles".to_owned(), roles.to_owned());
    snapshot.files.insert(2, file);
    assert!(snapshot.conflicts().iter().any(|it| it.serious));
}

#[test]
fn an_unpublished_file_is_overdue_after_a_minute() {
    let (mut fixture, tracker) = (SettingsFixture::default(), crate::UnpublishedFileTracker::default());
    for (published, now, overdue) in [(None, 1, 0), (None, 60_001, 1), (Some(7), 60_002, 0)] {
        fixture.add_node(2, NodeStage::Member, published);
        assert_eq!(tracker.observe(&fixture.snapshot(), Timestamp(now)).len(), overdue);
    }
}

fn stamp_with(key: &str, limit: u64) -> StampRetention {
    StampRetention {
        stamp: "us".to_owned(),
        is_known: true,
        limits: [(key.to_owned(), limit)].into(),
    }
}

#[test]
fn the_longest_retention_of_a_tenants_stamps_applies_and_is_reported() {
    let unknown = |has_served| StampRetention::unknown("us", has_served);
    for (retention, is_current, count, issue) in [
        (stamp_with(COUNT, 5), true, None, ""),
        (stamp_with(COUNT, 2), true, None, "5 here; 2 on stamp us; the longest"),
        (
            stamp_with(COUNT, 9),
            true,
            Some(9),
            "5 here; 9 on stamp us; the longest",
        ),
        (stamp_with(COUNT, 2), false, None, ""),
        (stamp_with(COUNT, 9), false, Some(9), "former stamp us still decides"),
        (
            stamp_with("feed.retention", 1_000),
            true,
            None,
            "each stamp uses its own",
        ),
        (stamp_with("feed.retention", 1 << 29), false, None, ""),
        (unknown(false), true, None, "may delete older data"),
        (unknown(true), true, Some(1 << 40), "no telemetry expires"),
    ] {
        let snapshot = SettingsFixture::default().with_stamp(retention, is_current);
        let applied = snapshot.tenant_retention().get(&ACME).and_then(|it| it.telemetry_count);
        let issues: String = snapshot.conflicts().into_iter().map(|it| it.what).collect();
        assert_eq!(applied, count, "{issue}");
        assert!(
            issues.contains(issue) && issues.is_empty() == issue.is_empty(),
            "{issues}"
        );
        assert_eq!(
            snapshot.stamp_cleanup().len(),
            usize::from(!is_current && count.is_none())
        );
    }
}

#[test]
fn only_the_tenants_own_value_overrides_a_former_stamp() {
    let mut fixture = SettingsFixture::default();
    let snapshot = fixture.with_stamp(stamp_with(COUNT, 9), false);
    let plan = |owner, count: &str| {
        let patch = serde_json::from_value(json!({ "values": { COUNT: count } })).unwrap();
        snapshot.plan(owner, &patch).unwrap()
    };
    let warning = format!("{COUNT} stays 9 for tenant acme while the value of stamp us applies");
    assert_eq!(snapshot.plan_warnings(&plan(CLUSTER, "3")), [warning]);
    assert_eq!(plan(ACME, "5").shortened().collect::<Vec<_>>(), [(COUNT, 5)]);
    fixture.set(ACME, COUNT, "5");
    let snapshot = fixture.with_stamp(stamp_with(COUNT, 9), false);
    assert_eq!(snapshot.tenant_retention()[&ACME].telemetry_count, Some(5));
    assert!(snapshot.conflicts().is_empty() && snapshot.stamp_cleanup().len() == 1);
}

#[test]
fn overriding_the_audit_retention_of_a_former_stamp_shortens_it() {
    let key = "retention.audit_records";
    let snapshot = SettingsFixture::default().with_stamp(stamp_with(key, 200_000), false);
    let patch = serde_json::from_value(json!({ "values": { key: "100000" } })).unwrap();
    let plan = snapshot.plan(CLUSTER, &patch).unwrap();
    assert_eq!(plan.shortened().collect::<Vec<_>>(), [(key, 100_000)]);
    assert!(snapshot.plan_warnings(&plan).is_empty());
}
