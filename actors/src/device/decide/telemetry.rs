//! Decisions for telemetry: gap-free sequence numbers, deduplication, and a limit on retained rows.

use std::collections::BTreeSet;

use super::DecisionContext;
use crate::device::dedup::is_derived_id;
use crate::device::restored::used_count;
use crate::device::{apply, Event, PublishDelivery, Refusal, TelemetryMessage, TelemetryRecorded, Will, WriteOrigin};
use crate::edge::{EdgeEvent, EdgeQueue, ReadingPosition};
use crate::payload::sparkplug;
use crate::rules::RuleTrigger;
use crate::time::Timestamp;
use crate::wire::topic::{is_stream_name, PROPERTY_COUNT_MAX, STREAM_LEN_MAX};

/// Maximum length of a message ID, in bytes.
const MESSAGE_ID_LEN_MAX: usize = 128;
/// Maximum total size of a message's property names and values and its content type, in bytes.
const PROPERTY_BYTES_MAX: usize = 16 * 1024;
/// Maximum body size, in bytes. A node's packet and request limits may be lower.
const BODY_BYTES_MAX: usize = 1024 * 1024;
/// How long after a device has left an edge its readings are ordered with that edge's backlog: the default of
/// `edge.offline_max`.
const FORMER_BACKLOG_MS: u64 = 90 * 86_400_000;

/// Validates a message's names and sizes, which needs no device state. The gateway checks before it sends the command,
/// and the device checks again.
pub fn check_telemetry(telemetry: &TelemetryMessage) -> Result<(), Refusal> {
    let reject = |reason: String| Err(Refusal::TelemetryInvalid { reason });
    if !telemetry.stream.is_empty() && !is_stream_name(&telemetry.stream) {
        return reject(format!(
            "a stream name must have 1 to {STREAM_LEN_MAX} bytes, without +, # and control characters"
        ));
    }
    match telemetry.message_id.as_deref().map(str::len) {
        Some(len) if len == 0 || len > MESSAGE_ID_LEN_MAX => {
            return reject(format!(
                "message id has {len} bytes, 1 to {MESSAGE_ID_LEN_MAX} are allowed"
            ));
        }
        _ => {}
    }
    let check = |properties: &[(String, String)]| check_properties(properties, telemetry.content_type.as_deref());
    let without_metrics = |reason| sparkplug::ordinary_properties(telemetry).map_or(Err(reason), |rest| check(&rest));
    if let Err(reason) = check(&telemetry.properties).or_else(without_metrics) {
        return reject(reason);
    }
    let bytes = telemetry.body.len();
    if bytes > BODY_BYTES_MAX {
        return reject(format!("body has {bytes} bytes, at most {BODY_BYTES_MAX} are allowed"));
    }
    Ok(())
}

/// Validates the properties of a telemetry or cloud-to-device message.
pub(in crate::device) fn check_properties(
    properties: &[(String, String)],
    content_type: Option<&str>,
) -> Result<(), String> {
    let count = properties.len();
    if count > PROPERTY_COUNT_MAX {
        return Err(format!("{count} properties, at most {PROPERTY_COUNT_MAX} are allowed"));
    }
    let each = properties.iter().map(|(name, value)| name.len() + value.len());
    let bytes = each.sum::<usize>() + content_type.map_or(0, str::len);
    if bytes > PROPERTY_BYTES_MAX {
        return Err(format!(
            "properties have {bytes} bytes, at most {PROPERTY_BYTES_MAX} are allowed"
        ));
    }
    Ok(())
}

impl DecisionContext<'_> {
    pub(super) fn record_telemetry(
        &self,
        origin: &WriteOrigin,
        telemetry: &TelemetryMessage,
        events: &mut Vec<Event>,
    ) -> Result<(), Refusal> {
        self.enabled()?;
        check_telemetry(telemetry)?;
        let (ordinal, delivery) = match origin {
            WriteOrigin::Session { fence, delivery } => (fence.ordinal, *delivery),
            WriteOrigin::Operator | WriteOrigin::Overriding => (0, None),
        };
        let has_no_id = telemetry.message_id.is_none();
        if self.is_stored(telemetry, delivery) {
            events.extend(delivery.filter(|_| has_no_id).map(|d| Event::PacketRepeated {
                ordinal,
                packet_id: d.packet_id,
            }));
            return Ok(());
        }
        // For a message with a message ID, the packet is recorded only to free its packet ID.
        let is_tracked = |d: &PublishDelivery| has_no_id || self.state.windows.contains_packet(d.packet_id);
        let arrival = TelemetryArrival {
            ordinal,
            packet: delivery.filter(is_tracked).map(|d| (d.packet_id, d.digest)),
            ..TelemetryArrival::default()
        };
        self.record(arrival, telemetry, events);
        Ok(())
    }

    /// A batch commits atomically, so one key deduplicates all of it. Without a key, each message ID is checked against
    /// the window from before the batch, so that new IDs cannot evict ones that the batch repeats.
    pub(super) fn record_batch(&self, batch: &[TelemetryMessage], key: Option<&str>) -> Result<Vec<Event>, Refusal> {
        self.enabled()?;
        match key {
            Some(key) => self.record_batch_once(batch, key),
            None => self.record_each(batch, None),
        }
    }

    pub(super) fn record_batch_once(&self, batch: &[TelemetryMessage], key: &str) -> Result<Vec<Event>, Refusal> {
        let digest = digest(batch);
        match self.state.windows.batch(key) {
            Some(known) if known.digest == digest => return Ok(Vec::new()),
            Some(_) => return Err(Refusal::MessageIdTaken),
            None => {}
        }
        let mut events = self.record_each(batch, Some(key))?;
        events.push(Event::BatchRecorded {
            key: key.into(),
            digest,
            first_seq: self.state.telemetry.last_seq.saturating_add(1),
        });
        Ok(events)
    }

    fn record_each(&self, batch: &[TelemetryMessage], key: Option<&str>) -> Result<Vec<Event>, Refusal> {
        let mut state = self.state.clone();
        let mut events = Vec::with_capacity(batch.len() + 1);
        let mut ids = BTreeSet::new();
        for telemetry in batch {
            check_telemetry(telemetry)?;
            let id = telemetry.message_id.as_deref();
            if id.is_some_and(|id| !ids.insert(id)) || self.is_stored(telemetry, None) {
                continue;
            }
            let arrival = TelemetryArrival {
                by_key: id.is_some_and(|id| is_derived_id(key, id)),
                ..TelemetryArrival::default()
            };
            let context = DecisionContext { state: &state, ..*self };
            let mut new = Vec::with_capacity(1);
            context.record(arrival, telemetry, &mut new);
            for event in &new {
                // Events decided on a consistent state always apply.
                apply(&mut state, event, self.now).map_err(|_| Refusal::Quarantined)?;
            }
            events.append(&mut new);
        }
        let (count, max) = (ids.len(), self.policy.message_ids_max);
        if key.is_none() && count > max {
            let reason = format!(
                "the batch has {count} message ids, but only the last {max} are retained for deduplication, so it \
                 could not be retried safely; add an Idempotency-Key, or send fewer messages per batch"
            );
            return Err(Refusal::TelemetryInvalid { reason });
        }
        Ok(events)
    }

    /// Stores a valid message that an edge has deduplicated.
    pub(super) fn record_deduplicated(
        &self,
        telemetry: &TelemetryMessage,
        position: ReadingPosition,
        will: bool,
    ) -> Vec<Event> {
        let mut events = Vec::with_capacity(2);
        let will = will && self.policy.has_edge_extensions();
        let arrival = TelemetryArrival {
            ordinal: if will { TelemetryRecorded::UPLOADED_WILL } else { 0 },
            will,
            position: Some(position),
            ..TelemetryArrival::default()
        };
        self.record(arrival, telemetry, &mut events);
        events
    }

    /// The event that tells rules the position of a message, if it may overtake others or may have been overtaken.
    fn place_reading(&self, uploaded: Option<ReadingPosition>) -> Option<Event> {
        if !self.policy.has_edge_extensions() {
            return None;
        }
        let may_have_backlog = || {
            let former = self.state.edge.as_ref().and_then(|edge| edge.former_edges.last());
            former.is_some_and(|it| it.removed_at > self.now.minus_millis(FORMER_BACKLOG_MS))
                || self.policy.edge_of(self.key, self.state).is_some()
        };
        let direct = ReadingPosition {
            queue: EdgeQueue::State,
            is_former: false,
            seq: None,
            at: Some(self.now),
        };
        let position = uploaded.or_else(|| may_have_backlog().then_some(direct))?;
        let rules = self.policy.rules.for_tenant(self.key.tenant);
        let mut rules = rules.into_iter().flat_map(|rules| &rules.all);
        let is_evaluated = rules.any(|rule| rule.on == RuleTrigger::Telemetry && !rule.runs_at_edge);
        (is_evaluated || self.state.known_metrics().is_some()).then(|| EdgeEvent::ReadingPlaced(position).into())
    }

    /// Records nothing if a message with the will's ID is already stored.
    pub(super) fn record_will(&self, will: &Will, events: &mut Vec<Event>) {
        if !self.is_stored(&will.telemetry, None) {
            let arrival = TelemetryArrival {
                will: true,
                ..TelemetryArrival::default()
            };
            self.record(arrival, &will.telemetry, events);
            events.extend(self.will_patch_events().into_iter().flatten());
        }
    }

    fn is_stored(&self, telemetry: &TelemetryMessage, delivery: Option<PublishDelivery>) -> bool {
        #[cfg(feature = "planted")]
        {
            use crate::planted::{is, Planted};
            if is(Planted::NoDeduplication) {
                return false;
            }
            let is_older = self.state.telemetry.last_at > Some(self.now.plus_millis(1_000));
            if is(Planted::OrderByOwnClock) && is_older && telemetry.message_id.is_some() {
                return true;
            }
        }
        let windows = &self.state.windows;
        match (&telemetry.message_id, delivery) {
            (Some(id), _) => windows.message(id).is_some(),
            // If in doubt, store the message: a duplicate is better than a loss.
            (None, Some(d)) if d.dup => windows
                .packet(d.packet_id, d.digest, self.state.telemetry.last_seq)
                .is_some(),
            _ => false,
        }
    }

    fn record(&self, arrival: TelemetryArrival, telemetry: &TelemetryMessage, events: &mut Vec<Event>) {
        let seq = self.state.telemetry.last_seq.saturating_add(1);
        let message_ids_max = u16::try_from(self.policy.message_ids_max).unwrap_or(u16::MAX);
        self.enforce_row_limit(seq, events);
        events.extend(self.place_reading(arrival.position));
        let mut telemetry = telemetry.clone();
        // A batch repeats messages that were resolved before, or comes from an operator.
        let is_live = arrival.ordinal > 0 || arrival.will || arrival.position.is_some();
        let birth = is_live.then(|| self.resolve_sparkplug(&mut telemetry, arrival.position.is_some()));
        events.push(Event::TelemetryRecorded(Box::new(TelemetryRecorded {
            seq,
            ordinal: arrival.ordinal,
            will: arrival.will,
            packet: arrival.packet,
            message_ids_max: if arrival.by_key { 0 } else { message_ids_max },
            packet_ids_max: u16::try_from(self.policy.packet_ids_max).unwrap_or(u16::MAX),
            telemetry,
        })));
        events.extend(birth.flatten());
    }

    /// Trims in batches of 1/16 of the limit, so that not every message causes a second event.
    fn enforce_row_limit(&self, seq: u64, events: &mut Vec<Event>) {
        let head = &self.state.telemetry;
        let max = self.policy.telemetry_count_of(self.key.tenant);
        let count = used_count(head.first_seq, seq);
        if !head.has_rows() || count <= max.saturating_add(max / 16) {
            return;
        }
        let before_seq = seq
            .saturating_sub(max)
            .saturating_add(1)
            .min(head.last_seq.saturating_add(1));
        events.push(Event::TelemetryTrimmed {
            before_seq,
            // The enqueue time of the first remaining row is unknown here. The previous time is a lower bound, which
            // the next retention sweep corrects.
            oldest_at: head.oldest_at.filter(|_| before_seq <= head.last_seq),
        });
    }

    pub(super) fn trim_telemetry(&self, before_seq: u64, oldest_at: Option<Timestamp>) -> Vec<Event> {
        let head = &self.state.telemetry;
        let end = head.last_seq.saturating_add(1);
        if !head.has_rows() || before_seq < head.first_seq || before_seq > end {
            return Vec::new();
        }
        let oldest_at = match (before_seq < end, oldest_at) {
            (false, _) => None,
            // The sweep found no remaining rows, but new telemetry has arrived since.
            (true, None) => head.oldest_at,
            (true, Some(at)) => Some(at),
        };
        if before_seq == head.first_seq && oldest_at <= head.oldest_at {
            return Vec::new();
        }
        vec![Event::TelemetryTrimmed { before_seq, oldest_at }]
    }
}

/// How a telemetry message arrived.
#[derive(Default)]
struct TelemetryArrival {
    /// 0 if it did not arrive through a session.
    ordinal: u64,
    will: bool,
    packet: Option<(u16, u64)>,
    /// Its ID is covered by the idempotency key of its batch.
    by_key: bool,
    /// Set if an edge has uploaded it.
    position: Option<ReadingPosition>,
}

/// Distinguishes a retry of a batch from a different batch with the same key.
fn digest(batch: &[TelemetryMessage]) -> u64 {
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    let mut field = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    };
    for telemetry in batch {
        field(telemetry.stream.as_bytes());
        field(&telemetry.body);
        field(telemetry.message_id.as_deref().unwrap_or_default().as_bytes());
        field(&telemetry.device_time.map_or(0, |at| at.0).to_le_bytes());
    }
    hasher.digest()
}
