//! Decodes the items of a payload into one reused buffer, for the apply path.
//!
//! Most items contain a single telemetry message. A hand-written decoder reads those into the previous item's
//! allocations, which is much faster than decoding from scratch. The result must equal that of [`super::batch::items`].

use actors::device::{Event, ProfileEvent, TelemetryMessage, TelemetryRecorded};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::time::Timestamp;
use actors::wire::codec::{self, CodecError, FieldReader};

use super::batch::ShardBatchItem;

/// The variant index of [`Event::TelemetryRecorded`].
const TELEMETRY_RECORDED: u32 = 9;
const DETECTORS_UPDATED: u32 = 40;
const PROFILE: u32 = 44;
/// The variant index of [`ProfileEvent::MetricsReported`].
const METRICS_REPORTED: u32 = 4;

pub struct BatchReader<'a> {
    rest: &'a [u8],
    item: Option<ShardBatchItem>,
}

impl<'a> BatchReader<'a> {
    /// `payload` excludes the first byte.
    pub fn new(payload: &'a [u8]) -> Self {
        Self {
            rest: payload,
            item: None,
        }
    }

    /// Returns the next item and its encoding. After an error, returns `None`.
    pub fn read(&mut self) -> Option<Result<(&ShardBatchItem, &'a [u8]), CodecError>> {
        let bytes = std::mem::take(&mut self.rest);
        if bytes.is_empty() {
            return None;
        }
        let mut fields = FieldReader(bytes);
        match self.item.as_mut().and_then(|item| decode_in_place(item, &mut fields)) {
            Some(()) => self.rest = fields.0,
            None => match codec::decode_prefix(bytes) {
                Ok((item, used)) => (self.item, self.rest) = (Some(item), &bytes[used..]),
                Err(error) => return Some(Err(error)),
            },
        }
        let encoded = &bytes[..bytes.len() - self.rest.len()];
        self.item.as_ref().map(|item| Ok((item, encoded)))
    }
}

/// Decodes in place if both the old and the new item are a telemetry message, followed by the same kinds of
/// detector updates and metric reports. On `None`, `item` may be partially overwritten.
fn decode_in_place(item: &mut ShardBatchItem, fields: &mut FieldReader<'_>) -> Option<()> {
    let ShardBatchItem {
        key,
        prev_version,
        at,
        events,
    } = item;
    let [Event::TelemetryRecorded(recorded), updates @ ..] = &mut events[..] else {
        return None;
    };
    let (tenant, device) = (TenantId(fields.number()?), fields.text()?);
    (*prev_version, *at) = (fields.number()?, Timestamp(fields.number()?));
    if (fields.number::<usize>()?, fields.number()?) != (1 + updates.len(), TELEMETRY_RECORDED) {
        return None;
    }
    if (key.tenant, key.device.as_str()) != (tenant, device) {
        *key = DeviceKey::new(tenant, DeviceId::parse_stored(device).ok()?);
    }
    let TelemetryRecorded {
        seq,
        ordinal,
        will,
        packet,
        message_ids_max,
        packet_ids_max,
        telemetry,
    } = &mut **recorded;
    (*seq, *ordinal, *will) = (fields.number()?, fields.number()?, fields.flag()?);
    *packet = fields.optional(|fields| Some((fields.number()?, fields.number()?)))?;
    (*message_ids_max, *packet_ids_max) = (fields.number()?, fields.number()?);
    read_telemetry(telemetry, fields)?;
    updates.iter_mut().try_for_each(|update| match update {
        Event::Profile(event) => read_metric_report(event, fields),
        _ => read_detector_update(update, fields),
    })
}

fn read_metric_report(event: &mut ProfileEvent, fields: &mut FieldReader<'_>) -> Option<()> {
    match (event, fields.number()?, fields.number()?) {
        (ProfileEvent::MetricsReported(report), PROFILE, METRICS_REPORTED) => report.read_in_place(fields),
        _ => None,
    }
}

fn read_detector_update(event: &mut Event, fields: &mut FieldReader<'_>) -> Option<()> {
    let (Event::DetectorsUpdated(input), DETECTORS_UPDATED) = (event, fields.number()?) else {
        return None;
    };
    fields.text()?.clone_into(&mut input.rule);
    input.settings = (fields.number::<u32>()?, fields.number::<u32>()?).into();
    for value in &mut input.values {
        *value = fields.optional(|fields| Some(f64::from_le_bytes(*fields.0.split_off(..8)?.first_chunk()?)))?;
    }
    input.taken_at = if input.settings.kind.uses_time() {
        fields.optional(FieldReader::number)?.map(Timestamp)
    } else {
        None
    };
    Some(())
}

fn read_telemetry(telemetry: &mut TelemetryMessage, fields: &mut FieldReader<'_>) -> Option<()> {
    let TelemetryMessage {
        stream,
        content_type,
        properties,
        device_time,
        message_id,
        body,
    } = telemetry;
    read_text(stream, fields)?;
    read_optional_text(content_type, fields)?;
    let count = fields.number()?;
    properties.truncate(count);
    for index in 0..count {
        if index == properties.len() {
            properties.push(Default::default());
        }
        let (name, value) = &mut properties[index];
        read_text(name, fields)?;
        read_text(value, fields)?;
    }
    *device_time = fields.optional(FieldReader::number)?.map(Timestamp);
    read_optional_text(message_id, fields)?;
    fields.bytes()?.clone_into(body);
    Some(())
}

/// Streams, topics and property names usually repeat, and then need neither validation nor a copy.
#[inline]
fn read_text(target: &mut String, fields: &mut FieldReader<'_>) -> Option<()> {
    match fields.bytes()? {
        [] => target.clear(),
        same if same == target.as_bytes() => {}
        other => str::from_utf8(other).ok()?.clone_into(target),
    }
    Some(())
}

fn read_optional_text(target: &mut Option<String>, fields: &mut FieldReader<'_>) -> Option<()> {
    if fields.flag()? {
        return read_text(target.get_or_insert_default(), fields);
    }
    *target = None;
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;
    use crate::shard::batch;

    /// Generates numbers of every encoded length.
    fn number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..64u32).prop_map(|(number, shift)| number >> shift)
    }

    fn telemetry() -> impl Strategy<Value = TelemetryMessage> {
        let text = || "[aä]{0,4}";
        let optional = (option::of(text()), option::of(number()), option::of(text()));
        (text(), vec((text(), text()), 0..3), optional, vec(any::<u8>(), 0..300)).prop_map(
            |(stream, properties, (content_type, time, message_id), body)| TelemetryMessage {
                stream,
                content_type,
                properties,
                device_time: time.map(Timestamp),
                message_id,
                body,
            },
        )
    }

    fn message() -> impl Strategy<Value = Event> {
        let packet = option::of((any::<u16>(), number()));
        (number(), number(), any::<(bool, u16, u16)>(), packet, telemetry()).prop_map(
            |(seq, ordinal, (will, message_ids_max, packet_ids_max), packet, telemetry)| {
                Event::TelemetryRecorded(Box::new(TelemetryRecorded {
                    seq,
                    ordinal,
                    will,
                    packet,
                    message_ids_max,
                    packet_ids_max,
                    telemetry,
                }))
            },
        )
    }

    fn item(events: impl Strategy<Value = Vec<Event>>) -> impl Strategy<Value = ShardBatchItem> {
        (1..3u32, "[ab]{1,2}", number(), number(), events).prop_map(|(tenant, id, prev_version, at, events)| {
            ShardBatchItem {
                key: DeviceKey::new(TenantId(tenant), DeviceId::parse(&id).unwrap()),
                prev_version,
                at: Timestamp(at),
                events,
            }
        })
    }

    fn any_item() -> impl Strategy<Value = ShardBatchItem> {
        let event = prop_oneof![message(), Just(Event::DeviceDeleted)];
        let detected = (message(), "[ab]", any::<Option<i32>>())
            .prop_map(|(message, rule, value)| vec![message, detector_update(rule, value.map(f64::from))]);
        item(prop_oneof![3 => vec(message(), 1), 2 => detected, 3 => sparkplug_events(), 1 => vec(event, 0..3)])
    }

    fn sparkplug_events() -> impl Strategy<Value = Vec<Event>> {
        /// Has the encoding of the private type in a report.
        #[derive(Debug, serde::Serialize)]
        enum MetricValue {
            Float(f64),
            Json(String),
            Integer(i64),
            Boolean(bool),
        }
        let value = prop_oneof![
            any::<i32>().prop_map(|it| MetricValue::Float(it.into())),
            "[aä]{0,4}".prop_map(MetricValue::Json),
            (any::<i64>(), 0..64).prop_map(|(it, shift)| MetricValue::Integer(it >> shift)),
            any::<bool>().prop_map(MetricValue::Boolean),
        ];
        let readings = vec((number(), vec((number(), value), 0..3)), 0..3);
        (message(), any::<bool>(), readings).prop_map(|(message, is_birth, readings)| {
            let bytes = codec::encode(&(is_birth, None::<()>, readings));
            let (report, _) = codec::decode_prefix(&bytes).unwrap();
            vec![message, ProfileEvent::MetricsReported(report).into()]
        })
    }

    fn detector_update(rule: String, value: Option<f64>) -> Event {
        let settings = actors::rules::DetectorSettings {
            inputs: u32::MAX,
            history: 8_000,
            kind: value.map_or(actors::rules::DetectorKind::Range, |_| {
                actors::rules::DetectorKind::Routine
            }),
        };
        Event::DetectorsUpdated(Box::new(actors::rules::DetectorInput {
            rule,
            settings,
            values: [value, None, Some(1.5), None],
            taken_at: value.filter(|value| *value > 0.0).map(|value| Timestamp(value as u64)),
        }))
    }

    #[test]
    fn detector_updates_are_decoded_in_place() {
        let (mut old, new) = (
            detector_update("a".into(), None),
            detector_update("b".into(), Some(2.0)),
        );
        assert_eq!(
            read_detector_update(&mut old, &mut FieldReader(&codec::encode(&new))),
            Some(())
        );
        assert_eq!(old, new);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2000,
            failure_persistence: None,
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn message_decodes_in_place_over_any_other(mut previous in item(vec(message(), 1)), next in item(vec(message(), 1))) {
            let bytes = codec::encode(&next);
            let mut fields = FieldReader(&bytes);
            prop_assert_eq!(decode_in_place(&mut previous, &mut fields), Some(()));
            prop_assert_eq!((previous, fields.0), (next, &[][..]));
        }

        #[test]
        fn metric_report_decodes_in_place(mut previous in item(sparkplug_events()), next in item(sparkplug_events())) {
            let bytes = codec::encode(&next);
            let mut fields = FieldReader(&bytes);
            prop_assert_eq!(decode_in_place(&mut previous, &mut fields), Some(()));
            prop_assert_eq!((previous, fields.0), (next, &[][..]));
        }

        /// Replicas of other versions use the generic decoder for every item.
        #[test]
        fn reader_matches_generic_decoder(
            items in vec(any_item(), 1..6),
            changed in vec(any::<(prop::sample::Index, u8)>(), 0..3),
            missing in prop_oneof![Just(0), 0..40usize],
        ) {
            let mut bytes: Vec<u8> = items.iter().flat_map(codec::encode).collect();
            for (at, byte) in changed {
                *at.get_mut(&mut bytes) = byte;
            }
            bytes.truncate(bytes.len().saturating_sub(missing));
            let mut reader = BatchReader::new(&bytes);
            let read: Vec<_> = std::iter::from_fn(|| Some(reader.read()?.map(|(item, _)| item.clone()))).collect();
            // As text, because a changed byte can produce NaN.
            prop_assert_eq!(format!("{read:?}"), format!("{:?}", batch::items(&bytes).collect::<Vec<_>>()));
        }
    }
}
