//! On an edge: the publishes for which its buffer or its disk has no space.
//!
//! Rules evaluate such a message at once. It then waits here, unacknowledged, and delays only the later publishes of its
//! own priority. The connection must stay usable, because it carries the actions of those rules.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use actors::device::{check_telemetry, Command, PublishDelivery, TelemetryMessage};
use actors::edge::{EdgeQueue, WithheldSender, WithheldTelemetry};
use actors::id::DeviceId;
use actors::wire::topic::PublishTopic;
use rmqtt_codec::types::Publish;
use tokio::io::{AsyncRead, AsyncWrite};

use super::child_requests::TargetChild;
use super::connection::MqttConnection;
use super::inflight::CompletionAction;
use super::metrics;
use super::publish::{digest, telemetry};
use super::reasons::DisconnectCause;
use super::session::OVERHEAD_BYTES;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Per connection and priority. One publish may exceed it.
const LANE_BYTES_MAX: usize = 256 * 1024;
const LABEL: &str = "edge_full";

#[derive(Default)]
pub(super) struct WithheldPublishes {
    /// `None` is the lane of messages that are not uploaded.
    lanes: BTreeMap<Option<EdgeQueue>, WithheldLane>,
    /// The packet id and digest of a publish that has left its lane, and may still wait in the input queue.
    released: Option<(Option<NonZeroU16>, u64)>,
}

struct WithheldLane {
    /// The device whose publish was withheld first. On a gateway's connection, the other devices wait for it.
    device: DeviceId,
    /// Each with its size.
    publishes: VecDeque<(Box<Publish>, usize)>,
    bytes: usize,
    /// Publishes were discarded. The client resends them if the connection is closed once there is room.
    has_overflowed: bool,
}

impl WithheldLane {
    fn new(device: DeviceId) -> Self {
        Self {
            device,
            publishes: VecDeque::new(),
            bytes: 0,
            has_overflowed: false,
        }
    }

    /// Returns whether the publish is lost: the client does not resend one with QoS 0.
    fn push(&mut self, publish: Box<Publish>, bytes: usize) -> bool {
        self.has_overflowed |= self.bytes >= LANE_BYTES_MAX;
        let is_lost = self.has_overflowed && publish.packet_id.is_none();
        if !self.has_overflowed {
            self.bytes += bytes;
            self.publishes.push_back((publish, bytes));
        }
        is_lost
    }

    fn has_original_of(&self, publish: &Publish) -> bool {
        let mut waiting = self.publishes.iter().map(|(known, _)| known);
        publish.dup && waiting.any(|known| known.packet_id == publish.packet_id && digest(known) == digest(publish))
    }
}

impl WithheldPublishes {
    pub(super) fn bytes(&self) -> usize {
        self.lanes.values().map(|lane| lane.bytes).sum()
    }

    pub(super) fn qos0_publishes(&self) -> usize {
        let publishes = self.lanes.values().flat_map(|lane| &lane.publishes);
        publishes.filter(|(publish, _)| publish.packet_id.is_none()).count()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Returns the publish unless it must wait or is dropped.
    pub(super) fn withhold(
        &mut self,
        publish: Box<Publish>,
        device: &TargetChild,
        target: &PublishTopic,
    ) -> Option<Box<Publish>> {
        if self.is_exempt(&publish) {
            return Some(publish);
        }
        match (telemetry_of(&publish, target), target) {
            (Some(message), _) => self.withhold_without_room(publish, device, Some(message)),
            (None, PublishTopic::TwinReported { .. }) => self.withhold_without_room(publish, device, None),
            (None, _) => Some(publish),
        }
    }

    /// Like [`Self::withhold`], for a publish that is stored as `message`.
    pub(super) fn withhold_telemetry(
        &mut self,
        publish: Box<Publish>,
        device: &TargetChild,
        message: &TelemetryMessage,
    ) -> Option<Box<Publish>> {
        if self.is_exempt(&publish) || check_telemetry(message).is_err() {
            return Some(publish);
        }
        self.withhold_without_room(publish, device, Some(message.clone()))
    }

    /// Like [`Self::withhold`], for a publish that patches the reported properties.
    pub(super) fn withhold_report(&mut self, publish: Box<Publish>, device: &TargetChild) -> Option<Box<Publish>> {
        if self.is_exempt(&publish) {
            return Some(publish);
        }
        self.withhold_without_room(publish, device, None)
    }

    /// Whether the publish has waited in a lane, where later ones may have overtaken it.
    pub(super) fn was_withheld(&self, publish: &Publish) -> bool {
        self.withheld.is_some() && self.is_exempt(publish)
    }

    fn is_exempt(&self, publish: &Publish) -> bool {
        match &self.withheld {
            Some(withheld) => withheld.released == Some((publish.packet_id, digest(publish))),
            None => !self.shared.devices.is_edge_short_of_room(),
        }
    }

    /// Without a `message`, the publish is a patch of the reported properties.
    fn withhold_without_room(
        &mut self,
        publish: Box<Publish>,
        device: &TargetChild,
        message: Option<TelemetryMessage>,
    ) -> Option<Box<Publish>> {
        let id = device.as_ref().unwrap_or(&self.key.device).clone();
        let queue = match &message {
            Some(message) => self.shared.devices.edge_queue(&id, message),
            None => Some(EdgeQueue::State),
        };
        let may_be_lost = message.is_some() && publish.packet_id.is_none();
        let lane = self.withheld.as_ref().and_then(|it| it.lanes.get(&queue));
        if lane.is_some_and(|lane| lane.has_original_of(&publish)) {
            return None;
        }
        if (lane.is_none() || may_be_lost) && self.shared.devices.edge_has_room(&id, queue) {
            return Some(publish);
        }
        self.trace_throttled(&publish, LABEL, may_be_lost);
        let bytes = OVERHEAD_BYTES + publish.topic.len() + publish.payload.len() + properties_bytes(&publish);
        if let Some(message) = message {
            self.evaluate_rules(&publish, device, message);
        }
        let is_lost = if may_be_lost {
            self.count_failed(1);
            true
        } else {
            let lanes = &mut self.withheld.get_or_insert_default().lanes;
            let lane = lanes.entry(queue).or_insert_with(|| WithheldLane::new(id));
            lane.push(publish, bytes)
        };
        if is_lost {
            metrics::publish_dropped(LABEL);
            self.shared.devices.count_edge_drop();
        }
        None
    }

    /// Queued like a read, so it stays in order with the stored messages and a fast client is slowed down.
    fn evaluate_rules(&mut self, publish: &Publish, device: &TargetChild, message: TelemetryMessage) {
        let delivery = publish.packet_id.map(|packet_id| PublishDelivery {
            packet_id: packet_id.get(),
            dup: publish.dup,
            digest: digest(publish),
        });
        let command = Command::from(WithheldTelemetry {
            messages: vec![message],
            sender: WithheldSender::Session(delivery),
        });
        match device {
            Some(child) => self.read_for(child, CompletionAction::Nothing, 0, command),
            None => self.inflight.push_read(CompletionAction::Nothing, command, self.now),
        }
    }

    /// Processes the withheld publishes for which there is room now.
    pub(super) fn release_withheld(&mut self) -> Result<(), DisconnectCause> {
        while self.withheld.is_some() && self.ending.is_none() && self.processes_immediately() {
            let (devices, withheld) = (&self.shared.devices, self.withheld.get_or_insert_default());
            withheld.released = None;
            let mut lanes = withheld.lanes.iter_mut();
            let Some((&queue, lane)) = lanes.find(|(queue, lane)| devices.edge_has_room(&lane.device, **queue)) else {
                self.withheld.take_if(|withheld| withheld.lanes.is_empty());
                break;
            };
            match lane.publishes.pop_front() {
                Some((publish, bytes)) => {
                    lane.bytes -= bytes;
                    withheld.released = Some((publish.packet_id, digest(&publish)));
                    self.input.start_new(bytes);
                    self.on_publish(publish)?;
                }
                None if lane.has_overflowed => self.ending = Some(DisconnectCause::Unanswered { overloaded: true }),
                None => drop(withheld.lanes.remove(&queue)),
            }
        }
        Ok(())
    }

    pub(super) fn withheld_retry_at(&self) -> Option<Instant> {
        self.withheld.as_ref().map(|_| self.now + RETRY_INTERVAL)
    }
}

/// `None` for other topics and for an invalid message, which is rejected as usual.
fn telemetry_of(publish: &Publish, target: &PublishTopic) -> Option<TelemetryMessage> {
    let properties = publish.properties.as_ref();
    let content_type = properties.and_then(|it| it.content_type.as_ref());
    let user = properties.map_or(&[][..], |it| it.user_properties.as_slice());
    telemetry(target.clone(), content_type, user, &publish.payload).filter(|it| check_telemetry(it).is_ok())
}

fn properties_bytes(publish: &Publish) -> usize {
    let user = publish.properties.iter().flat_map(|it| &it.user_properties);
    user.map(|(name, value)| name.len() + value.len()).sum()
}
