//! Alarm rules, and the comparison of their alarms with the stored messages.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use actors::id::{DeviceKey, TenantId};
use actors::rules::{DetectorInput, DetectorKind, DeviceRuleState};
use actors::time::Timestamp;
use chaos::check::AlarmEvidence;
use cluster::api::{AlarmEntry, AlarmQuery, TelemetryRow};
use cluster::catalog::{DefinitionChange, DefinitionKind};
use cluster::Cluster;
use rand::rngs::SmallRng;
use rand::Rng;
use serde_json::{json, Value};

use super::{admin, retry_rejection, CreatedDefinitions};
use crate::coverage;
use crate::machine::time::sleep_ms;
use crate::world::{Violation, World, REQUEST_DEADLINE};

const THRESHOLD_RULE: &str = "overheated";
const ANOMALY_RULE: &str = "unusual";
const HOT: u64 = 90;
const WARM: u64 = 60;
const COLD: u64 = 20;
/// Time for every node to install a rule while there are no faults.
const INSTALL_MS: u64 = 300;

/// Mostly between the thresholds, so that single messages raise and clear the alarm.
pub fn draw_temperature(rng: &mut SmallRng) -> u64 {
    [HOT, COLD, WARM, WARM, WARM, WARM][rng.random_range(0..6)]
}

async fn put(world: &World, name: String, rule: Value) -> Result<(), Violation> {
    let change = DefinitionChange::put((TenantId::DEFAULT, DefinitionKind::Rule, name), rule.to_string(), None);
    let put = async move |node: Cluster| retry_rejection(admin(&node, Box::new(change)).await?);
    world.retry("create a rule", put).await.map(drop)
}

pub async fn create_threshold_rule(world: &World) -> Result<(), Violation> {
    let rule = json!({ "raise": "body.temperature > 85", "clear": "body.temperature < 40" });
    put(world, THRESHOLD_RULE.into(), rule).await?;
    if world.schedule.load.anomaly_rule {
        // It learns from every message, but raises no alarm.
        let mut rule = json!({ "raise": "change_point(body.temperature) < 0" });
        if world.schedule.load.routine_detector {
            // The shortest history, so that a run reaches the end of the warm-up and of epochs.
            (rule["detector"], rule["history"]) = (json!("routine"), json!(100));
        }
        put(world, ANOMALY_RULE.into(), rule).await?;
    }
    await_installation().await;
    Ok(())
}

pub async fn await_installation() {
    sleep_ms(INSTALL_MS).await;
}

/// Creates a rule whose alarms never clear. A shard leader with an older catalog would take the rule for deleted and
/// end them.
pub(super) async fn create_permanent_alarm(
    world: Rc<World>,
    number: u32,
    created: Rc<RefCell<CreatedDefinitions>>,
) -> Result<(), Violation> {
    let name = format!("permanent-{number}");
    put(&world, name.clone(), json!({ "raise": "body.n > 0" })).await?;
    created.borrow_mut().rules.push(name);
    Ok(())
}

/// Adds a device's expected and raised threshold alarms to `evidence`.
///
/// # Errors
/// The alarm of one of the `permanent` rules has ended, or was never raised.
pub async fn audit(
    world: &World,
    key: &DeviceKey,
    stored: &[TelemetryRow],
    permanent: &[String],
    evidence: &mut AlarmEvidence,
) -> Result<(), Violation> {
    let at = |time: Timestamp| (key.device.to_string(), time.0.to_string());
    let mut is_raised = false;
    for row in stored {
        let body: Value = serde_json::from_slice(&row.telemetry.body).unwrap_or_default();
        let temperature = body["temperature"].as_u64();
        if temperature == Some(HOT) && !is_raised {
            *evidence.expected.entry(at(row.enqueued_at)).or_default() += 1;
        }
        is_raised = temperature == Some(HOT) || is_raised && temperature != Some(COLD);
    }
    if world.schedule.load.anomaly_rule {
        audit_detector(world, key, stored).await?;
    }
    let mut missing = BTreeSet::from_iter(permanent);
    for is_ended in [false, true] {
        for AlarmEntry { rule, alarm, .. } in read_alarms(world, key, is_ended).await? {
            if rule == THRESHOLD_RULE {
                *evidence.raised.entry(at(alarm.since)).or_default() += 1;
            } else if alarm.ended_at.is_some() {
                let detail = format!(
                    "{}: the alarm of rule {rule} ended although its condition holds",
                    key.device
                );
                return Err(Violation::new("no_stale_catalog", detail));
            } else {
                coverage::count("checked: an alarm of a rule created during faults stays open");
                missing.remove(&rule);
            }
        }
    }
    missing.first().map_or(Ok(()), |rule| {
        let detail = format!(
            "{}: rule {rule} raised no alarm, although the last message meets its condition",
            key.device
        );
        Err(Violation::new("no_stale_catalog", detail))
    })
}

/// The detector has learned from each stored message exactly once, in order.
async fn audit_detector(world: &World, key: &DeviceKey, stored: &[TelemetryRow]) -> Result<(), Violation> {
    let (device, last_seq) = (key.clone(), stored.last().map_or(0, |row| row.seq));
    let state = world
        .retry("read a detector", async move |node: Cluster| {
            node.replica_state(&device)
                .filter(|state| state.telemetry.last_seq >= last_seq)
                .ok_or(actors::ports::CallError::Unknown)
        })
        .await?;
    let detectors = |state: &DeviceRuleState| state.get(ANOMALY_RULE)?.detectors.clone();
    let actual = state.rules.as_deref().and_then(detectors);
    let settings = actual.as_ref().map(|it| it.settings).unwrap_or_default();
    let mut expected = DeviceRuleState::default();
    for row in stored {
        let body: Value = serde_json::from_slice(&row.telemetry.body).unwrap_or_default();
        let Some(value) = body["temperature"].as_f64() else {
            continue;
        };
        let input = DetectorInput {
            rule: ANOMALY_RULE.into(),
            settings,
            values: [Some(value), None, None, None],
            taken_at: row.telemetry.device_time,
        };
        expected.update_detectors(&input, row.enqueued_at);
    }
    if settings.kind == DetectorKind::Routine {
        coverage::count("checked: the state of a routine detector follows from the messages");
    }
    if actual == detectors(&expected) {
        Ok(())
    } else {
        Err(Violation::new(
            "detectors_exact",
            format!(
                "{}: the detector's state does not follow from the stored messages",
                key.device
            ),
        ))
    }
}

async fn read_alarms(world: &World, key: &DeviceKey, ended: bool) -> Result<Vec<AlarmEntry>, Violation> {
    let query = AlarmQuery {
        tenant: key.tenant,
        device: Some(key.device.clone()),
        after: None,
        limit: 1000,
        ended,
        states: Vec::new(),
        severities: Vec::new(),
        rule: None,
        since: None,
        filter: String::new(),
    };
    let read = async move |node: Cluster| node.alarms(query, REQUEST_DEADLINE).await;
    let page = world.retry("read alarms", read).await?;
    let alarms = page.devices.into_iter().flat_map(|device| device.alarms);
    Ok(alarms.filter(|entry| entry.alarm.ended_at.is_some() == ended).collect())
}
