//! What happens upstream, whether or not the edge is connected.

use actors::device::{Command, Precondition, RegistrationStatus, SectionWrite, TwinSection, WriteOrigin};
use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;
use cluster::api::{ErasureRecord, ErasureSelection, ErasureStep, ErasureSubject};
use cluster::catalog::{DefinitionChange, DefinitionKind};
use cluster::Cluster;
use rand::Rng as _;
use serde_json::json;

use super::{call, is_restored, is_running, retry, ERASED_DEVICE, MOVING_DEVICE, UPSTREAM_NODE};
use crate::coverage;
use crate::machine::time::{now_ms, sleep_ms};
use crate::schedule::EDGE_NODE;
use crate::uplink::edge_key;
use crate::workloads::{admin, device_key, retry_rejection};
use crate::world::{BackupStep, Violation, World, REQUEST_DEADLINE};

const TOGGLING_RULE: &str = r#"{"run_at": "edge", "raise": "body.hot = true",
    "then": [{"twin": {"desired": {"valve": -1}}}], "after": [{"twin": {"desired": {"valve": -2}}}]}"#;

/// When an erasure was created.
#[derive(Clone, Copy)]
pub struct ErasureTimes {
    /// The simulation's time before the request.
    pub requested_ms: u64,
    /// Upstream's time once the erasure was stored.
    pub stored_at: Timestamp,
    /// The simulation's time of the restore that followed, or 0.
    pub restored_ms: u64,
}

fn put_rule(name: &str, text: String) -> Box<DefinitionChange> {
    let at = (TenantId::DEFAULT, DefinitionKind::Rule, name.to_owned());
    Box::new(DefinitionChange::put(at, text, None))
}

/// Each version has another action.
fn guard_rule(version: u32) -> Box<DefinitionChange> {
    let then = json!([{ "twin": { "desired": { "guard": "closed", "by": version } } }]);
    let rule = json!({ "run_at": "edge", "where": "tags.kind = 'pump'", "raise": "body.trip = true", "then": then });
    put_rule("guard", rule.to_string())
}

fn write(section: TwinSection, json: &serde_json::Value) -> Command {
    Command::UpdateTwin {
        origin: WriteOrigin::Operator,
        writes: vec![SectionWrite::merge(section, json.to_string())],
        condition: None,
    }
}

fn register(is_enabled: bool, is_assigned: bool) -> Command {
    Command::PutDevice {
        status: if is_enabled {
            RegistrationStatus::Enabled
        } else {
            RegistrationStatus::Disabled
        },
        condition: Precondition::None,
        gateway: is_assigned.then(|| edge_key().device),
        credentials: None,
    }
}

async fn complete(world: &World, device: u32, command: Command) -> Result<(), Violation> {
    let request = async move |node: Cluster, _| {
        node.call(&device_key(device), command, REQUEST_DEADLINE).await?;
        Ok(())
    };
    retry(world, (UPSTREAM_NODE, "change a device"), request).await
}

pub async fn set_up(world: &World) -> Result<(), Violation> {
    let create = async |node: Cluster, _| {
        for rule in [put_rule("hot", TOGGLING_RULE.to_owned()), guard_rule(0)] {
            retry_rejection(admin(&node, rule).await?)?;
        }
        Ok(())
    };
    retry(world, (UPSTREAM_NODE, "create the rules"), create).await?;
    for device in 0..world.schedule.load.devices {
        complete(
            world,
            device,
            register(true, !is_restored(world) || device != MOVING_DEVICE),
        )
        .await?;
        complete(world, device, write(TwinSection::Tags, &json!({ "kind": "pump" }))).await?;
    }
    Ok(())
}

/// Removes every reason to refuse a record.
pub async fn admit_all(world: &World) -> Result<(), Violation> {
    for device in 0..world.schedule.load.devices {
        complete(world, device, register(true, true)).await?;
    }
    Ok(())
}

pub async fn change_twins(world: &World) {
    let mut rng = world.seeds.rng("operator");
    for number in (0..).take_while(|_| is_running(world)) {
        let name = if rng.random_bool(0.3) { "valve" } else { "rpm" };
        let target = (
            rng.random_range(1..EDGE_NODE),
            rng.random_range(0..world.schedule.load.devices),
        );
        let _ = call(world, target, write(TwinSection::Desired, &json!({ name: number }))).await;
        sleep_ms(200).await;
    }
}

/// Edits the guard rule, moves devices into and out of it, disables devices, and takes one from the edge.
pub async fn change_scope(world: &World) {
    let mut rng = world.seeds.rng("scope");
    for version in (1..).take_while(|_| is_running(world)) {
        sleep_ms(rng.random_range(100..1_200)).await;
        let (node, device) = (
            rng.random_range(1..EDGE_NODE),
            rng.random_range(0..world.schedule.load.devices),
        );
        let is_usual = rng.random_bool(0.6);
        let (device, command) = match rng.random_range(0..4) {
            0 => {
                let _ = world
                    .call(node, async move |it: Cluster| admin(&it, guard_rule(version)).await)
                    .await;
                continue;
            }
            1 => (
                device,
                write(
                    TwinSection::Tags,
                    &json!({ "kind": if is_usual { "pump" } else { "fan" } }),
                ),
            ),
            2 if device != MOVING_DEVICE => (device, register(is_usual, true)),
            _ if is_restored(world) => continue,
            _ => (MOVING_DEVICE, register(true, is_usual)),
        };
        let _ = call(world, (node, device), command).await;
    }
}

/// The simulation has no erasure coordinator, so the erasure only affects uploads.
pub async fn erase_and_restore(world: &World) -> Result<ErasureTimes, Violation> {
    let mut rng = world.seeds.rng("erasure");
    sleep_ms(rng.random_range(0..if is_restored(world) { 5_000 } else { 18_000 })).await;
    let requested_ms = now_ms();
    let erase = async |node: Cluster, _| {
        let subject = ErasureSubject {
            device: device_key(ERASED_DEVICE),
            until: node.clock().now(),
            messages: Some(ErasureSelection {
                condition: Some("body.secret = true".to_owned()),
                ..ErasureSelection::default()
            }),
        };
        let record = ErasureRecord {
            id: ErasureRecord::id_of(&subject.clone().into()),
            revision: 1,
            finished_at: Some(subject.until),
            subject,
            progress: "{}".to_owned(),
        };
        node.apply_erasure_step(ShardId::CATALOG, ErasureStep::PutRecord(Box::new(record)))
            .await?;
        Ok(node.clock().now())
    };
    let stored_at = retry(world, (UPSTREAM_NODE, "erase"), erase).await?;
    let mut restored_ms = 0;
    if is_restored(world) {
        sleep_ms(rng.random_range(0..3_000)).await;
        world.backup_step.set(Some(BackupStep::Create));
        sleep_ms(100).await;
        complete(world, MOVING_DEVICE, register(true, true)).await?;
        sleep_ms(rng.random_range(1_000..10_000)).await;
        world.backup_step.set(Some(BackupStep::Restore));
        coverage::count("edge: upstream was restored");
        sleep_ms(100).await;
        restored_ms = now_ms();
    }
    Ok(ErasureTimes {
        requested_ms,
        stored_at,
        restored_ms,
    })
}
