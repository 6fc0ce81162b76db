//! The run of a schedule with an edge. Devices publish to the edge, where a rule writes to their twins, while an
//! operator changes the same twins upstream. The audit compares both sides.

use std::collections::BTreeSet;
use std::rc::Rc;

use actors::audit::AuditOrigin;
use actors::device::{
    Command, CommandResponse, Precondition, RegistrationStatus, SectionWrite, TelemetryMessage, TwinSection, WriteMode,
    WriteOrigin,
};
use actors::id::{NodeId, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::api::TelemetryQuery;
use cluster::catalog::{DefinitionChange, DefinitionKind};
use cluster::Cluster;
use futures::future::join_all;
use node_edge::protocol::{decode_response, EdgeError, EdgeReport, EdgeRequest, Enrollment};
use node_edge::EdgeInvitation;
use rand::Rng as _;

use super::{admin, device_key, retry_rejection};
use crate::coverage;
use crate::machine::time::{now_ms, sleep_ms};
use crate::node::NodeControl;
use crate::schedule::{EDGE_NODE, FAULT_PHASE_MS};
use crate::uplink::{edge_key, PUBLIC_KEY};
use crate::world::{Phase, Violation, World, REQUEST_DEADLINE};

const UPSTREAM_NODE: NodeId = 1;
const STREAMS: [&str; 3] = ["high", "normal", "low"];
const RULE: &str = r#"{"run_at": "edge", "raise": "body.hot = true",
    "then": [{"twin": {"desired": {"valve": -1}}}], "after": [{"twin": {"desired": {"valve": -2}}}]}"#;

pub async fn run(world: &World) -> Result<(), Violation> {
    set_up(world).await?;
    world.faults_from_ms.set(now_ms());
    world.enter(Phase::Faults);
    let devices = 0..world.schedule.load.devices;
    let (acknowledged, ()) = futures::join!(
        join_all(devices.clone().map(|device| publish(world, device))),
        change_twins(world)
    );
    world.enter(Phase::Recovery);
    // A call that has timed out may still commit.
    sleep_ms(2_000).await;

    let (report, mut missing) = (caught_up(world).await?, 0);
    for (device, acknowledged) in devices.zip(acknowledged) {
        missing += check_telemetry(world, device, &acknowledged).await?;
        let agree = async || matches!((desired(world, EDGE_NODE, device).await, desired(world, UPSTREAM_NODE, device).await), (Some(a), Some(b)) if a == b);
        if !world.wait_until(agree).await {
            return Err(Violation::new(
                "changes_arrive",
                format!("the desired properties of device-{device} differ"),
            ));
        }
    }
    if missing > 0 {
        coverage::count("edge: messages were dropped");
    }
    if (report.dropped, report.rejected) == (missing, 0) {
        Ok(())
    } else {
        Err(Violation::new(
            "acked_survive",
            format!("{missing} messages are missing, but the edge reports {report:?}"),
        ))
    }
}

/// Repeats a request on one node until it succeeds.
async fn retry<T: 'static>(
    world: &World,
    (node, operation): (NodeId, &str),
    request: impl AsyncFnOnce(Cluster, Rc<NodeControl>) -> Result<T, EdgeError> + Clone + 'static,
) -> Result<T, Violation> {
    let mut last = Err(CallError::Unknown.into());
    let attempt = async || {
        let (Some(endpoint), request) = (world.nodes.borrow().get(&node).cloned().flatten(), request.clone()) else {
            return false;
        };
        let control = endpoint.control.clone();
        let limited = async move |it| {
            tokio::time::timeout(REQUEST_DEADLINE, request(it, control))
                .await
                .map_err(|_| CallError::Unknown)
        };
        last = world.call(node, limited).await.map_err(EdgeError::from).flatten();
        last.is_ok()
    };
    world.wait_until(attempt).await;
    last.map_err(|error| Violation::new("serves_again", format!("failed to {operation}: {error}")))
}

async fn set_up(world: &World) -> Result<(), Violation> {
    let devices = world.schedule.load.devices;
    let create = async move |node: Cluster, control: Rc<NodeControl>| {
        let (hub, token) = (control.hub.get().ok_or(CallError::Unknown)?, [1; 32]);
        let invitation = EdgeInvitation {
            options: None,
            may_replace: true,
            expires_at: Timestamp(u64::MAX),
            token,
            key: [2; 32],
        };
        hub.create(AuditOrigin::default(), &edge_key(), invitation).await?;
        let at = (TenantId::DEFAULT, DefinitionKind::Rule, "hot".to_owned());
        let rule = DefinitionChange::put(at, RULE.to_owned(), None);
        retry_rejection(admin(&node, Box::new(rule)).await?)?;
        let put = Command::PutDevice {
            status: RegistrationStatus::Enabled,
            condition: Precondition::None,
            gateway: Some(edge_key().device),
            credentials: None,
        };
        for device in 0..devices {
            node.call(&device_key(device), put.clone(), REQUEST_DEADLINE).await?;
        }
        decode_response::<Enrollment>(
            &hub.serve(&edge_key(), PUBLIC_KEY, &EdgeRequest::Enroll { token }.encode())
                .await,
        )
    };
    retry(world, (UPSTREAM_NODE, "create the edge"), create).await?;
    caught_up(world).await.map(drop)
}

async fn caught_up(world: &World) -> Result<EdgeReport, Violation> {
    let check = async |_, control: Rc<NodeControl>| {
        let status = control.uplink.get().ok_or(CallError::Unknown)?.status().await?;
        if status.is_connected && status.report.is_synchronized && status.report.backlog().records == 0 {
            Ok(status.report)
        } else {
            Err(EdgeError::Unavailable(format!(
                "{:?}, {:?}",
                status.error, status.report
            )))
        }
    };
    retry(world, (EDGE_NODE, "upload the backlog"), check).await
}

fn is_running(world: &World) -> bool {
    now_ms() < world.faults_from_ms.get() + FAULT_PHASE_MS
}

/// Returns the numbers of the acknowledged messages. A number selects the stream.
async fn publish(world: &World, device: u32) -> Vec<usize> {
    let (mut rng, mut acknowledged) = (world.seeds.rng(format!("device {device}")), Vec::new());
    for number in (0..).take_while(|_| is_running(world)) {
        let telemetry = TelemetryMessage {
            stream: STREAMS[number % 3].to_owned(),
            message_id: Some(number.to_string()),
            body: format!(r#"{{"hot": {}}}{:400}"#, number % 20 < 5, "").into(),
            ..TelemetryMessage::default()
        };
        match call(
            world,
            (EDGE_NODE, device),
            Command::RecordTelemetry {
                origin: WriteOrigin::Operator,
                telemetry,
            },
        )
        .await
        {
            Ok(_) => acknowledged.push(number),
            Err(CallError::Overloaded { what }) if what == cluster::edge_admission::BUFFER_FULL => {
                coverage::count("edge: the buffer was full")
            }
            Err(_) => {}
        }
        sleep_ms(rng.random_range(1..2 * world.schedule.load.message_interval_ms)).await;
    }
    acknowledged
}

async fn change_twins(world: &World) {
    let mut rng = world.seeds.rng("operator");
    for number in (0..).take_while(|_| is_running(world)) {
        let json = format!(
            r#"{{"{}": {number}}}"#,
            if rng.random_bool(0.3) { "valve" } else { "rpm" }
        );
        let writes = vec![SectionWrite {
            section: TwinSection::Desired,
            mode: WriteMode::Merge,
            json,
        }];
        let target = (
            rng.random_range(1..EDGE_NODE),
            rng.random_range(0..world.schedule.load.devices),
        );
        let _ = call(
            world,
            target,
            Command::UpdateTwin {
                origin: WriteOrigin::Operator,
                writes,
                condition: None,
            },
        )
        .await;
        sleep_ms(200).await;
    }
}

async fn call(world: &World, (node, device): (NodeId, u32), command: Command) -> Result<CommandResponse, CallError> {
    world
        .call(node, async move |it: Cluster| {
            Ok(it.call(&device_key(device), command, REQUEST_DEADLINE).await?.answer)
        })
        .await
}

async fn desired(world: &World, node: NodeId, device: u32) -> Option<String> {
    match call(world, (node, device), Command::ReadTwin).await {
        Ok(CommandResponse::Twin(twin)) => Some(twin.sections[TwinSection::Desired as usize].json.clone()),
        _ => None,
    }
}

/// Returns how many low-priority messages the edge has stored and upstream has not.
async fn check_telemetry(world: &World, device: u32, acknowledged: &[usize]) -> Result<u64, Violation> {
    let (local, stored) = (
        read(world, EDGE_NODE, device).await?,
        read(world, UPSTREAM_NODE, device).await?,
    );
    let (distinct, violation) = (BTreeSet::from_iter(&stored), |name, what: &str| {
        Err(Violation::new(name, format!("device-{device}: {what}")))
    });
    if distinct.len() < stored.len() {
        return violation("stored_once", "a message is stored twice");
    }
    let is_lost =
        |number: &&usize| !local.contains(number) || STREAMS[**number % 3] != "low" && !distinct.contains(number);
    if let Some(number) = acknowledged.iter().find(is_lost) {
        return violation("acked_survive", &format!("message {number} is lost"));
    }
    for stream in 0..3 {
        let is_compared = |number: &&usize| **number % 3 == stream && distinct.contains(number);
        if !local.iter().filter(is_compared).eq(stored.iter().filter(is_compared)) {
            return violation("device_order", "upstream has another order than the edge");
        }
    }
    Ok((local.len() - stored.len()) as u64)
}

async fn read(world: &World, node: NodeId, device: u32) -> Result<Vec<usize>, Violation> {
    let all = async move |it: Cluster, _| {
        let (mut numbers, mut after_seq) = (Vec::new(), 0);
        loop {
            let rows = it
                .telemetry(
                    &device_key(device),
                    TelemetryQuery {
                        after_seq,
                        from: None,
                        to: None,
                        limit: 1000,
                    },
                    REQUEST_DEADLINE,
                )
                .await?
                .rows;
            let Some(last) = rows.last() else { return Ok(numbers) };
            after_seq = last.seq;
            numbers.extend(
                rows.iter()
                    .filter_map(|row| row.telemetry.message_id.as_ref()?.parse::<usize>().ok()),
            );
        }
    };
    retry(world, (node, "read telemetry"), all).await
}
