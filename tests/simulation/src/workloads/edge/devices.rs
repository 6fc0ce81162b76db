//! The devices of an edge: they publish, and watch that what a local rule has done to them is never undone.

use actors::device::{Command, CommandResponse, TelemetryMessage, TwinSection, WriteOrigin};
use actors::ports::CallError;
use rand::Rng as _;

use super::{call, is_restored, is_running, ERASED_DEVICE, MOVING_DEVICE};
use crate::coverage;
use crate::machine::time::{now_ms, sleep_ms};
use crate::schedule::{EDGE_NODE, FAULT_PHASE_MS};
use crate::world::{Violation, World};

pub const STREAMS: [&str; 3] = ["high", "normal", "low"];

/// A message's number selects its stream.
#[derive(Default)]
pub struct SentMessages {
    /// Numbers, with the simulation's time of the acknowledgement.
    pub acknowledged: Vec<(usize, u64)>,
    /// The messages whose outcome is unknown.
    pub unknown: u64,
}

pub fn is_secret(device: u32, number: usize) -> bool {
    device == ERASED_DEVICE && number.is_multiple_of(4)
}

pub async fn publish(world: &World, device: u32) -> SentMessages {
    let (mut rng, mut sent) = (world.seeds.rng(format!("device {device}")), SentMessages::default());
    let trips_at_ms = now_ms() + rng.random_range(0..FAULT_PHASE_MS);
    let padding = if is_restored(world) { 0 } else { 400 };
    for number in (0..).take_while(|_| is_running(world)) {
        let (hot, trip, secret) = (number % 20 < 5, now_ms() >= trips_at_ms, is_secret(device, number));
        let telemetry = TelemetryMessage {
            stream: STREAMS[number % 3].to_owned(),
            message_id: Some(number.to_string()),
            body: format!(r#"{{"hot": {hot}, "trip": {trip}, "secret": {secret}}}{:padding$}"#, "").into(),
            ..TelemetryMessage::default()
        };
        let origin = WriteOrigin::Operator;
        match call(
            world,
            (EDGE_NODE, device),
            Command::RecordTelemetry { origin, telemetry },
        )
        .await
        {
            Ok(_) => sent.acknowledged.push((number, now_ms())),
            Err(CallError::Overloaded { what }) if what == cluster::edge_admission::BUFFER_FULL => {
                coverage::count("edge: the buffer was full")
            }
            Err(CallError::Refused(_)) => {}
            Err(_) => sent.unknown += 1,
        }
        sleep_ms(rng.random_range(1..2 * world.schedule.load.message_interval_ms)).await;
    }
    sent
}

/// Returns once a guard that a rule has closed is open again. Nothing is meant to open one.
pub async fn watch_guards(world: &World) -> Violation {
    // A cluster that is restored and resumed without the assignment removes the device and its twin from the edge.
    let devices = (0..world.schedule.load.devices).filter(|device| !is_restored(world) || *device != MOVING_DEVICE);
    let mut guards: Vec<_> = devices.map(|device| (device, false)).collect();
    loop {
        for (device, was_closed) in &mut guards {
            let Ok(CommandResponse::Twin(twin)) = call(world, (EDGE_NODE, *device), Command::ReadTwin).await else {
                continue;
            };
            let is_closed = twin.sections[TwinSection::Desired as usize].json.contains("closed");
            if *was_closed && !is_closed {
                return Violation::new(
                    "local_actions_stay",
                    format!("the guard of device-{device} is open again"),
                );
            }
            if is_closed && !std::mem::replace(was_closed, true) {
                coverage::count("edge: a rule closed a guard");
            }
        }
        sleep_ms(50).await;
    }
}
