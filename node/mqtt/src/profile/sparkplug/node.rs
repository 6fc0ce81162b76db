//! What one connection knows about its Sparkplug B node: its sequence, and the births that it has seen.
//!
//! A node begins each connection with its births, so this state needs to outlive only a leader, not the connection. The
//! device actors keep a copy of each birth for messages that arrive without one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use actors::payload::sparkplug::{BirthTable, SparkplugPayload};
use node_profiles::{SparkplugKind, SparkplugTopic};

use super::rebirth::RebirthRequests;
use super::topic::command_topic;

/// The devices of one node that are tracked. The actors resolve the data of any others.
const DEVICES_MAX: usize = 10_000;
/// The size of the births that all connections of this process hold. The actors resolve the data of any others.
const CACHED_BYTES_MAX: usize = 256 << 20;
/// The part of that which one connection may hold.
const NODE_BYTES_MAX: usize = 16 << 20;
/// The node among the senders. No device has an empty name.
const NODE: &str = "";

static CACHED_BYTES: AtomicUsize = AtomicUsize::new(0);

#[derive(Default)]
pub(in crate::profile) struct SparkplugNode {
    /// The group and the node's name in topics.
    address: Option<(String, String)>,
    /// Set from the node's birth to its death.
    life: Option<NodeLife>,
    /// The node and each device that has published since the node's birth, and has not died. By name, because an
    /// edge may change the ID of a device.
    senders: HashMap<Box<str>, Sender>,
    /// The size of their births.
    bytes: usize,
    pub(super) rebirth: RebirthRequests,
}

struct NodeLife {
    bd_seq: Option<u64>,
    next_seq: u8,
    /// The digest of the latest message, and whether it followed a gap. A publish that is held is seen again.
    latest: (u64, bool),
}

struct Sender {
    is_born: bool,
    /// `None` without a birth, or without memory for it.
    birth: Option<BirthTable>,
}

/// A message of the node or of one of its devices.
pub(super) struct NodeMessage<'a> {
    pub topic: &'a SparkplugTopic<'a>,
    /// `false` for a device whose name cannot be an ID.
    pub has_id: bool,
    /// `None` if it is undecodable.
    pub payload: Option<&'a SparkplugPayload<'a>>,
    /// `None` for a message that was seen before and has been overtaken since.
    pub digest: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SparkplugFault {
    SequenceGap,
    UnknownAlias,
    NoBirth,
    StaleDeath,
    OtherNode,
}

#[derive(Default)]
pub(super) struct Observation {
    /// The properties that name the metrics. Without them, the actor uses its latest birth.
    pub names: Vec<(String, String)>,
    pub fault: Option<SparkplugFault>,
}

impl SparkplugFault {
    /// The label in metrics, and the explanation that is stored with the message.
    pub(super) fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::SequenceGap => ("sequence_gap", "its seq does not follow that of the previous message"),
            Self::UnknownAlias => ("unknown_alias", "it has an alias that the birth does not declare"),
            Self::NoBirth => ("no_birth", "its birth is missing on this connection"),
            Self::StaleDeath => ("stale_death", "its bdSeq is not that of the birth on this connection"),
            Self::OtherNode => (
                "other_node",
                "its topic names another node; each node needs its own connection",
            ),
        }
    }
}

impl SparkplugNode {
    /// Has the same result if it is called again for the same message.
    pub(super) fn observe(&mut self, message: &NodeMessage<'_>, now: Instant) -> Observation {
        let NodeMessage { topic, payload, .. } = *message;
        let (is_node, is_new) = (topic.device.is_none(), message.digest.is_some());
        if topic.kind == SparkplugKind::Birth && is_node && is_new {
            self.begin_life(message);
        }
        let (group, node) = self
            .address
            .get_or_insert_with(|| (topic.group.to_owned(), topic.node.to_owned()));
        if (group.as_str(), node.as_str()) != (topic.group, topic.node) {
            let names = payload.map(|payload| BirthTable::default().annotate(payload).0);
            return Observation {
                names: names.unwrap_or_default(),
                fault: Some(SparkplugFault::OtherNode),
            };
        }
        if topic.kind == SparkplugKind::Death && is_node {
            let is_current = |(life, death): (&NodeLife, &SparkplugPayload<'_>)| {
                life.bd_seq.is_none() || life.bd_seq == death.bd_seq()
            };
            let is_stale = !self.life.as_ref().zip(payload).is_some_and(is_current);
            return Observation {
                names: Vec::new(),
                fault: is_stale.then_some(SparkplugFault::StaleDeath),
            };
        }
        let out_of_sequence = self.check_sequence(message);
        let mut observation = Observation::default();
        match (topic.kind, message.has_id.then_some(topic.device.unwrap_or(NODE))) {
            (SparkplugKind::Data, Some(name)) => observation = self.resolve(name, message),
            // An undecodable birth still ends the aliases of the previous one.
            (SparkplugKind::Birth, Some(name)) if is_new => {
                self.set_sender(name, Some(payload.map(BirthTable::of).unwrap_or_default()))
            }
            (SparkplugKind::Death, Some(name)) if is_new => self.remove_sender(name),
            _ => {}
        }
        observation.fault = out_of_sequence.or(observation.fault);
        if observation.fault.is_some() {
            self.rebirth.need(now);
        }
        observation
    }

    pub(super) fn end_life(&mut self) {
        self.life = None;
        CACHED_BYTES.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
        self.senders.clear();
    }

    pub(super) fn rebirth_topic(&self) -> Option<String> {
        Some(command_topic(self.address.as_ref()?, None))
    }

    /// The topic for the commands of the node or of the device with this name, and its birth. `None` until it has
    /// published.
    pub(super) fn command_target(&self, device: Option<&str>) -> Option<(String, Option<&BirthTable>)> {
        let sender = self.senders.get(device.unwrap_or(NODE))?;
        Some((command_topic(self.address.as_ref()?, device), sender.birth.as_ref()))
    }

    fn begin_life(&mut self, birth: &NodeMessage<'_>) {
        self.end_life();
        self.rebirth.answered();
        self.address = Some((birth.topic.group.to_owned(), birth.topic.node.to_owned()));
        let seq = birth.payload.and_then(|payload| payload.seq).unwrap_or_default();
        self.life = Some(NodeLife {
            bd_seq: birth.payload.and_then(SparkplugPayload::bd_seq),
            next_seq: (seq as u8).wrapping_add(1),
            latest: (birth.digest.unwrap_or_default(), false),
        });
    }

    fn check_sequence(&mut self, message: &NodeMessage<'_>) -> Option<SparkplugFault> {
        let (digest, payload) = message.digest.zip(message.payload)?;
        let Some(life) = &mut self.life else {
            return Some(SparkplugFault::NoBirth);
        };
        if life.latest.0 != digest {
            // Some nodes count to 256 or beyond, so only the lowest byte is compared.
            let seq = payload.seq.map(|seq| seq as u8);
            life.latest = (digest, seq != Some(life.next_seq));
            life.next_seq = seq.unwrap_or(life.next_seq).wrapping_add(1);
        }
        life.latest.1.then_some(SparkplugFault::SequenceGap)
    }

    fn resolve(&mut self, name: &str, data: &NodeMessage<'_>) -> Observation {
        if !self.senders.contains_key(name) {
            self.set_sender(name, None);
        }
        let Some((sender, payload)) = self.senders.get(name).zip(data.payload) else {
            return Observation::default();
        };
        let Some(birth) = &sender.birth else {
            return Observation {
                names: Vec::new(),
                fault: (!sender.is_born).then_some(SparkplugFault::NoBirth),
            };
        };
        let (names, is_complete) = birth.annotate(payload);
        let fault = (!is_complete).then_some(SparkplugFault::UnknownAlias);
        Observation { names, fault }
    }

    fn set_sender(&mut self, name: &str, birth: Option<BirthTable>) {
        self.remove_sender(name);
        if self.senders.len() <= DEVICES_MAX {
            let sender = Sender {
                is_born: birth.is_some(),
                birth: birth.filter(|birth| self.reserve(birth.bytes())),
            };
            self.senders.insert(name.into(), sender);
        }
    }

    fn remove_sender(&mut self, name: &str) {
        if let Some(birth) = self.senders.remove(name).and_then(|sender| sender.birth) {
            self.bytes -= birth.bytes();
            CACHED_BYTES.fetch_sub(birth.bytes(), Ordering::Relaxed);
        }
    }

    fn reserve(&mut self, bytes: usize) -> bool {
        let add = |used: usize| Some(used + bytes).filter(|sum| *sum <= CACHED_BYTES_MAX);
        let fits = self.bytes + bytes <= NODE_BYTES_MAX
            && CACHED_BYTES
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, add)
                .is_ok();
        self.bytes += if fits { bytes } else { 0 };
        fits
    }
}

impl Drop for SparkplugNode {
    fn drop(&mut self) {
        self.end_life();
    }
}
