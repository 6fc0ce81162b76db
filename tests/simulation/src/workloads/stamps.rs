//! The run of a schedule with stamps. Devices write to both stamps at random while the active one changes, and the
//! audit compares their acknowledgements with what both stamps store.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{Command, Precondition, RegistrationStatus, TelemetryMessage, WriteOrigin};
use actors::id::{NodeId, TenantId};
use actors::ports::CallError;
use cluster::api::{epoch_of_term, TelemetryQuery};
use cluster::catalog::stamps::ReplicationPhase;
use cluster::Cluster;
use futures::future::{join_all, try_join_all};
use node_regions::{FailoverOptions, StampError, StampService, WitnessChange};
use rand::Rng as _;

use super::stamp_changes::ExpectedItems;
use super::{await_ready, device_key};
use crate::coverage;
use crate::faults::ActiveFault;
use crate::machine::time::{now_ms, sleep_ms};
use crate::schedule::{FaultKind, StampLayout, FAULT_PHASE_MS, STAMP_NODES};
use crate::world::{Phase, Violation, World, REQUEST_DEADLINE};

const TENANT: TenantId = TenantId::DEFAULT;
/// The first node of each stamp.
const EU: NodeId = 1;
const US: NodeId = 4;
const WITNESS: NodeId = 7;

struct AcknowledgedWrite {
    device: u32,
    number: u64,
    sent_ms: u64,
    acked_ms: u64,
    epoch: u64,
}

/// Runs `request` with the stamp service of a node.
async fn call<T: 'static>(
    world: &World,
    node: NodeId,
    request: impl AsyncFnOnce(Arc<StampService>) -> Result<T, StampError> + 'static,
) -> Result<T, StampError> {
    let endpoint = world.nodes.borrow().get(&node).cloned().flatten();
    let service = endpoint
        .and_then(|endpoint| endpoint.control.stamps.get().cloned())
        .ok_or(CallError::Unknown)?;
    // Operations that involve another stamp have no deadline of their own.
    let limited = async move |_: Cluster| {
        tokio::time::timeout(2 * REQUEST_DEADLINE, request(service))
            .await
            .map_err(|_| CallError::Unknown)
    };
    world.call(node, limited).await?
}

async fn retry<T>(
    world: &World,
    operation: &str,
    attempt: impl AsyncFn() -> Result<T, StampError>,
) -> Result<T, Violation> {
    let started_ms = now_ms();
    loop {
        match attempt().await {
            Ok(response) => return Ok(response),
            Err(error) if world.is_overdue(started_ms) => {
                return Err(Violation::new(
                    "serves_again",
                    format!("failed to {operation}: {error}"),
                ))
            }
            Err(_) => sleep_ms(100).await,
        }
    }
}

/// A rejected command is not a violation.
pub async fn operate(world: Rc<World>, fault: ActiveFault) -> Result<(), Violation> {
    let is_failover = fault.kind == FaultKind::Failover;
    let command = async move |service: Arc<StampService>| {
        if is_failover {
            let phase = service.stamps().phase(TENANT);
            service
                .failover(TENANT, FailoverOptions::default(), AuditOrigin::default())
                .await
                .inspect(|()| coverage::count(&format!("stamps: a failover in the phase {phase:?}")))
        } else {
            service.switchover(TENANT, None, false, AuditOrigin::default()).await
        }
    };
    while now_ms() < fault.until_ms && call(&world, fault.nodes[0], command).await.is_err() {
        sleep_ms(200).await;
    }
    Ok(())
}

pub async fn run(world: Rc<World>, layout: StampLayout) -> Result<(), Violation> {
    let items = ExpectedItems::default();
    set_up(&world, layout, &items).await?;
    world.faults_from_ms.set(now_ms());
    world.enter(Phase::Faults);
    let writes = RefCell::new(Vec::new());
    let devices = (0..world.schedule.load.devices).map(|device| publish(&world, device, &writes));
    let operators = [EU, US].into_iter().zip(0..).filter(|_| layout.has_operators);
    let operators = operators.map(|(node, parity)| items.operate(&world, node, parity));
    futures::join!(join_all(devices), join_all(operators));
    world.enter(Phase::Recovery);
    let writes = writes.into_inner();
    if layout.has_witness {
        check_one_active_stamp(&writes)?;
    }
    world.wait_until(async || world.unfinished_tasks().is_empty()).await;
    try_join_all(world.node_ids().into_iter().map(|node| await_ready(&world, node))).await?;
    retry(&world, "converge", async || converge(&world, layout).await).await?;
    for device in 0..world.schedule.load.devices {
        let (eu, us) = (read(&world, EU, device).await?, read(&world, US, device).await?);
        if eu != us {
            return Err(Violation::new(
                "stamps_agree",
                format!("device-{device}: eu has {eu:?}, and us has {us:?}"),
            ));
        }
        check_device(device, &eu, &writes)?;
    }
    for node in [EU, US].into_iter().filter(|_| layout.has_operators) {
        retry(&world, "read tags and rules", async || {
            Ok(items.check(&world, node).await?)
        })
        .await??;
    }
    Ok(())
}

async fn set_up(world: &World, layout: StampLayout, items: &ExpectedItems) -> Result<(), Violation> {
    for (inviter, invitee, name) in [(EU, US, "us"), (EU, WITNESS, "witness"), (US, WITNESS, "witness")] {
        let link = async || {
            let invitation = call(world, inviter, async move |it| {
                it.invite(name, None, AuditOrigin::default()).await
            })
            .await?;
            call(world, invitee, async move |it| {
                it.link(invitation, AuditOrigin::default()).await
            })
            .await
        };
        retry(world, "link the stamps", link).await?;
    }
    let witness = if layout.has_witness {
        WitnessChange::Set("witness".to_owned())
    } else {
        WitnessChange::Keep
    };
    let replicate =
        async move |it: Arc<StampService>| it.replicate(TENANT, "us", witness, AuditOrigin::default()).await;
    retry(world, "replicate the tenant", async || {
        call(world, EU, replicate.clone()).await
    })
    .await?;
    for device in 0..world.schedule.load.devices {
        let put = async move |it: Cluster| {
            let (status, condition) = (RegistrationStatus::Enabled, Precondition::None);
            let command = Command::PutDevice {
                status,
                condition,
                gateway: None,
                credentials: None,
            };
            it.call(&device_key(device), command, REQUEST_DEADLINE).await
        };
        retry(world, "register a device", async || Ok(world.call(EU, put).await?)).await?;
    }
    if layout.has_operators {
        retry(world, "create tags and rules", async || {
            Ok(items.create_initial(world, EU).await?)
        })
        .await?;
    }
    retry(world, "copy the tenant", async || converge(world, layout).await).await
}

/// Succeeds if one stamp accepts writes, and the other is a current standby with equal digests.
async fn converge(world: &World, layout: StampLayout) -> Result<(), StampError> {
    let check = async move |service: Arc<StampService>| {
        let unsettled = |state: String| StampError::Conflict(format!("the stamps have not settled: {state}"));
        let started = tokio::time::Instant::now();
        let verify_from = service.verify(TENANT, AuditOrigin::default()).await?;
        loop {
            let (report, stamps) = (service.current_report().await, service.stamps());
            let (report, record) = (
                report.tenants.get(&TENANT).cloned().unwrap_or_default(),
                &stamps.tenants[&TENANT],
            );
            let is_settled =
                service.accepts_writes(TENANT) && report.peer == Some((record.epoch, ReplicationPhase::Standby));
            let is_current =
                report.lag.is_some_and(|lag| lag.get() < started.elapsed()) && report.verified_at >= Some(verify_from);
            if is_settled && is_current && record.witness_in_force().is_some() == layout.has_witness {
                return Ok(());
            }
            if started.elapsed() > Duration::from_secs(3) {
                return Err(unsettled(format!("{record:?}, {report:?}")));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    match (call(world, EU, check).await, call(world, US, check).await) {
        (Err(eu), Err(us)) => Err(StampError::Conflict(format!("eu: {eu}; us: {us}"))),
        _ => Ok(()),
    }
}

/// Never repeats a message, and stays with a node for as long as it acknowledges.
async fn publish(world: &World, device: u32, writes: &RefCell<Vec<AcknowledgedWrite>>) {
    let (mut rng, mut node) = (world.seeds.rng(format!("device {device}")), EU);
    for number in 1.. {
        sleep_ms(rng.random_range(0..2 * world.schedule.load.message_interval_ms)).await;
        let sent_ms = now_ms();
        if sent_ms >= world.faults_from_ms.get() + FAULT_PHASE_MS {
            return;
        }
        let telemetry = TelemetryMessage {
            body: u64::to_string(&number).into(),
            ..TelemetryMessage::default()
        };
        let command = Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry,
        };
        let reply = world
            .call(node, async move |it: Cluster| {
                it.call(&device_key(device), command, REQUEST_DEADLINE).await
            })
            .await;
        let epoch = reply
            .ok()
            .and_then(|reply| reply.receipt)
            .map(|receipt| epoch_of_term(receipt.term).0);
        tracing::debug!(node, ?epoch, sent_ms, "device-{device}: message {number}");
        writes.borrow_mut().extend(epoch.map(|epoch| AcknowledgedWrite {
            device,
            number,
            sent_ms,
            acked_ms: now_ms(),
            epoch,
        }));
        if epoch.is_none() || rng.random_bool(0.2) {
            node = rng.random_range(*STAMP_NODES[0].1.start()..=*STAMP_NODES[1].1.end());
        }
    }
}

/// The number of each stored message, and whether it was recovered.
async fn read(world: &World, node: NodeId, device: u32) -> Result<Vec<(u64, bool)>, Violation> {
    let (mut stored, mut after_seq) = (Vec::new(), 0);
    loop {
        let page = async move |it: Cluster| {
            let query = TelemetryQuery {
                after_seq,
                from: None,
                to: None,
                limit: 1000,
            };
            it.telemetry(&device_key(device), query, REQUEST_DEADLINE).await
        };
        let rows = retry(world, "read telemetry", async || Ok(world.call(node, page).await?))
            .await?
            .rows;
        let Some(last) = rows.last() else { return Ok(stored) };
        after_seq = last.seq;
        let number = |body: &[u8]| String::from_utf8_lossy(body).parse().expect("a body is a number");
        stored.extend(
            rows.iter()
                .map(|row| (number(&row.telemetry.body), !row.telemetry.properties.is_empty())),
        );
    }
}

fn check_one_active_stamp(writes: &[AcknowledgedWrite]) -> Result<(), Violation> {
    let mut began_ms = BTreeMap::new();
    writes
        .iter()
        .for_each(|write| _ = began_ms.entry(write.epoch).or_insert(write.acked_ms));
    for AcknowledgedWrite {
        device,
        number,
        sent_ms,
        epoch,
        ..
    } in writes
    {
        if let Some((later, _)) = began_ms.range(epoch + 1..).find(|(_, at_ms)| *at_ms < sent_ms) {
            let detail = format!(
                "device-{device}: message {number} was acknowledged in epoch {epoch} after epoch {later} had begun"
            );
            return Err(Violation::new("one_active_stamp", detail));
        }
    }
    Ok(())
}

fn check_device(device: u32, stored: &[(u64, bool)], writes: &[AcknowledgedWrite]) -> Result<(), Violation> {
    let fail = |invariant, number: u64, what| {
        Err(Violation::new(
            invariant,
            format!("device-{device}: message {number} {what}"),
        ))
    };
    let mut positions = BTreeMap::new();
    for (position, (number, is_recovered)) in stored.iter().enumerate() {
        if positions.insert(*number, (position, *is_recovered)).is_some() {
            return fail("stored_once", *number, "is stored twice");
        }
    }
    let mut previous = BTreeMap::new();
    for write in writes.iter().filter(|write| write.device == device) {
        match positions.get(&write.number) {
            None => return fail("acked_survive", write.number, "was acknowledged but is not stored"),
            Some((_, true)) => coverage::count("stamps: an acknowledged message was recovered"),
            Some((position, false)) if previous.insert(write.epoch, *position) > Some(*position) => {
                return fail("device_order", write.number, "is stored before an earlier one");
            }
            Some(_) => {}
        }
        coverage::count(if write.epoch > 1 {
            "stamps: a write after two changes of the active stamp"
        } else {
            "stamps: a write"
        });
    }
    Ok(())
}
