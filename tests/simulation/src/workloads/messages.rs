//! Operators that send cloud-to-device messages, and their audit. Every accepted message must reach its device in
//! order and be settled once, unless it is dead-lettered for a documented reason.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use actors::device::{CloudToDeviceMessage, Command, DeliveryOutcome, Policy};
use cluster::api::FeedbackRow;
use cluster::Cluster;
use rand::Rng;

use super::device_key;
use crate::coverage;
use crate::machine::time::{now_ms, sleep_until_ms};
use crate::schedule::{FaultKind, FAULT_PHASE_MS};
use crate::world::{Phase, Violation, World, REQUEST_DEADLINE};

const INVARIANT: &str = "messages_arrive_in_order";
/// Only this many devices receive messages, to keep a run cheap.
const DEVICES_MAX: u32 = 3;
/// Per device. It is below the default limits of the queue, the deduplication window and the feedback.
const MESSAGES_MAX: u32 = 40;
/// Lower limit of the mean time between messages, so that [`MESSAGES_MAX`] lasts for the whole fault phase.
const INTERVAL_MS_MIN: u64 = 700;

/// The messages that the cluster accepted and that the devices received, by device number.
#[derive(Default)]
pub struct MessageLedger(RefCell<BTreeMap<u32, DeviceMessages>>);

#[derive(Clone, Default)]
struct DeviceMessages {
    /// Message IDs in the order of acceptance.
    accepted: Vec<String>,
    /// Message IDs in the order of arrival, including redeliveries.
    received: Vec<String>,
}

pub fn start(world: &Rc<World>, ledger: &Rc<MessageLedger>) {
    for device in recipients(world) {
        actix_rt::spawn(world.track("message sender", send(world.clone(), device, ledger.clone())));
    }
}

impl MessageLedger {
    /// Records a delivery to a device, and fails the run if the payload is not the one that was sent.
    pub fn record_delivery(&self, world: &World, device: u32, id: &str, body: &[u8]) {
        tracing::debug!(device, id, "message received");
        if body != payload(device, id) {
            world.fail(violation(device, &format!("message {id} has the wrong payload")));
        }
        let mut devices = self.0.borrow_mut();
        let received = &mut devices.entry(device).or_default().received;
        if received.iter().any(|earlier| earlier == id) {
            coverage::count("message: redelivered");
        }
        received.push(id.to_owned());
    }

    /// Waits until all messages are settled, and compares them with the deliveries and the feedback. The senders must
    /// have finished, and the devices must still be connected.
    ///
    /// # Errors
    /// The first violated guarantee, or the feedback could not be read.
    pub async fn audit(&self, world: &World) -> Result<(), Violation> {
        for device in recipients(world) {
            let messages = || self.0.borrow().get(&device).cloned().unwrap_or_default();
            let accepted = messages().accepted.len();
            let is_settled = async || {
                read_feedback(world, device)
                    .await
                    .is_ok_and(|rows| rows.len() >= accepted)
            };
            // After a timeout, the checks name the message that is not settled.
            world.wait_until(is_settled).await;
            let feedback = read_feedback(world, device).await?;
            let messages = messages();
            let checked = messages
                .check_order()
                .and_then(|()| messages.check_outcomes(world, &feedback));
            checked.map_err(|detail| violation(device, &detail))?;
        }
        coverage::count("checked: messages_arrive_in_order");
        Ok(())
    }
}

impl DeviceMessages {
    /// Checks that the first deliveries follow the order of acceptance. Redeliveries are ignored.
    fn check_order(&self) -> Result<(), String> {
        let (mut seen, mut remaining) = (BTreeSet::new(), self.accepted.iter());
        for id in self.received.iter().filter(|id| seen.insert(*id)) {
            if !remaining.any(|accepted| accepted == id) {
                let received = &self.received;
                return Err(format!(
                    "message {id} arrived out of order or was never sent: {received:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that each accepted message has exactly one outcome, and that the run explains it.
    fn check_outcomes(&self, world: &World, feedback: &[FeedbackRow]) -> Result<(), String> {
        // The default time to live is far longer than a run.
        let may_expire = world.has_fault(|kind| matches!(kind, FaultKind::ClockJump { .. }));
        let deliveries_max = Policy::default().message_deliveries_max;
        for id in &self.accepted {
            let rows: Vec<&FeedbackRow> = feedback.iter().filter(|row| row.message_id == *id).collect();
            let deliveries = self.received.iter().filter(|received| *received == id).count();
            let is_valid = |row: &FeedbackRow| match row.outcome {
                DeliveryOutcome::Completed => deliveries > 0,
                DeliveryOutcome::Expired => may_expire,
                DeliveryOutcome::MaxDeliveries => row.deliveries >= deliveries_max,
                DeliveryOutcome::Rejected | DeliveryOutcome::Purged => false,
            };
            match rows[..] {
                [row] if is_valid(row) => coverage::count(&format!("message: {}", row.outcome.name())),
                _ => {
                    let outcomes: Vec<&str> = rows.iter().map(|row| row.outcome.name()).collect();
                    return Err(format!(
                        "message {id} arrived {deliveries} times and has the outcomes {outcomes:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Retries each message with the same ID until it is accepted, so that the order of a device's messages is known.
async fn send(world: Rc<World>, device: u32, ledger: Rc<MessageLedger>) -> Result<(), Violation> {
    let mut rng = world.seeds.rng(format!("messages to device {device}"));
    let interval_ms = world.schedule.load.message_interval_ms.max(INTERVAL_MS_MIN);
    let operation = format!("queue a message for device-{device}");
    for number in 1..=MESSAGES_MAX {
        if world.phase.get() != Phase::Faults {
            break;
        }
        let id = format!("m{number}");
        let command = Command::EnqueueMessage {
            message: Box::new(CloudToDeviceMessage {
                id: id.clone(),
                body: payload(device, &id),
                ..CloudToDeviceMessage::default()
            }),
            ttl_secs: None,
        };
        let key = device_key(device);
        let enqueue = async move |node: Cluster| node.call(&key, command, REQUEST_DEADLINE).await.map(drop);
        world.retry(&operation, enqueue).await?;
        tracing::debug!(device, id, "message accepted");
        ledger.0.borrow_mut().entry(device).or_default().accepted.push(id);
        // Bursts put several messages in flight, which is when they can be reordered.
        if rng.random_ratio(2, 3) {
            let next_ms = now_ms() + rng.random_range(0..=3 * interval_ms);
            sleep_until_ms(next_ms.min(world.faults_from_ms.get() + FAULT_PHASE_MS + 1)).await;
        }
    }
    Ok(())
}

async fn read_feedback(world: &World, device: u32) -> Result<Vec<FeedbackRow>, Violation> {
    let key = device_key(device);
    let read = async move |node: Cluster| node.feedback(&key, (0, 1000), REQUEST_DEADLINE).await;
    Ok(world.retry("read message feedback", read).await?.rows)
}

fn recipients(world: &World) -> Range<u32> {
    0..world.schedule.load.devices.min(DEVICES_MAX)
}

fn payload(device: u32, id: &str) -> Vec<u8> {
    format!("{id} for device-{device}").into_bytes()
}

fn violation(device: u32, detail: &str) -> Violation {
    Violation::new(INVARIANT, format!("device-{device}: {detail}"))
}
