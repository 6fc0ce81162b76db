//! Tests of the decoders. `tests/python/payloads.py` compares them with independent encoders.
#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use prost::Message;
use prost_reflect::prost_types::{FileDescriptorSet, ListValue, Value as StructValue};
use prost_reflect::DescriptorPool;
use serde_json::json;

use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000);

fn decode(format: PayloadFormat<'_>, body: &[u8]) -> Result<DecodedPayload, PayloadError> {
    format.decode(
        &TelemetryMessage {
            body: body.to_vec(),
            ..Default::default()
        },
        NOW,
    )
}

fn readings(pack: &Json) -> Json {
    let all = decode(PayloadFormat::Senml, pack.to_string().as_bytes())
        .unwrap()
        .readings;
    all.iter()
        .map(|it| json!([it.time.map(|at| at.0 as i64 - NOW.0 as i64), it.body]))
        .collect()
}

fn well_known(name: &str) -> ProtobufSchema {
    ProtobufSchema::new(&[], Some(&format!("google.protobuf.{name}"))).unwrap()
}

#[test]
fn cbor_values_keep_their_meaning() {
    for (bytes, expected) in [
        (
            &b"\xbf\x01\xf9\x3e\x00\x61b\x9f\x2b\xf7\xff\xff"[..],
            json!({ "1": 1.5, "b": [-12, null] }),
        ),
        (b"\x7f\x61a\x61b\xff", json!("ab")),
        (b"\x82\x38\xff\x38\x7f", json!([-256, -128])),
        (b"\xd9\xd9\xf7\xc4\x82\x20\x18\xd5", json!(21.3)),
        (b"\xc3\x41\x09", json!(-10.0)),
        (b"\xf9\x7e\x00", json!(null)),
    ] {
        assert_eq!(decode(PayloadFormat::Cbor, bytes).unwrap().body, expected);
    }
}

#[test]
fn skipping_a_cbor_member_agrees_with_decoding_it() {
    for (head, length) in (0..=u8::MAX).flat_map(|head| (0..10).map(move |length| (head, length))) {
        for fill in [0, 0x7f, 0xff] {
            check_projection(
                PayloadFormat::Cbor,
                &[vec![0xa1, 0x61, b'a', head], vec![fill; length]].concat(),
                "t",
            );
        }
    }
}

#[test]
fn limits_are_exact() {
    let nested = |depth| [vec![0x81; depth], vec![0]].concat();
    let list = |values: usize| [vec![0x9f], vec![0; values - 1], vec![0xff]].concat();
    for (accepted, rejected) in [
        (nested(DEPTH_MAX), nested(DEPTH_MAX + 1)),
        (list(VALUES_MAX), list(VALUES_MAX + 1)),
    ] {
        assert!(decode(PayloadFormat::Cbor, &accepted).is_ok());
        assert!(decode(PayloadFormat::Cbor, &rejected)
            .unwrap_err()
            .0
            .contains("more than"));
    }
}

#[test]
fn errors_name_their_cause() {
    let (list, duration) = (well_known("ListValue"), well_known("Duration"));
    let deep = (0..20).fold(Vec::new(), |inner, _| vec![StructValue::from(inner)]);
    for (format, bytes, cause) in [
        (
            PayloadFormat::Cbor,
            &b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff"[..],
            "ends in the middle",
        ),
        (PayloadFormat::Cbor, b"21.5", "3 bytes follow"),
        (PayloadFormat::Cbor, &[0xc6; 100_000], "levels deep"),
        (
            PayloadFormat::Senml,
            br#"[{"n":"t","v":"1"}]"#,
            "record 1: v must be a number",
        ),
        (
            PayloadFormat::Senml,
            br#"[{"n":"t","v":1,"t":1800000000000}]"#,
            "in seconds",
        ),
        (PayloadFormat::Senml, br#"[{"n":"t","v":1,"scale_":2}]"#, "mandatory"),
        (
            PayloadFormat::Protobuf(&list),
            &ListValue { values: deep }.encode_to_vec(),
            "levels deep",
        ),
        (
            PayloadFormat::Protobuf(&list),
            &b"\x0a\x00".repeat(VALUES_MAX),
            "values",
        ),
        (
            PayloadFormat::Protobuf(&duration),
            b"\x0a\x00",
            "field seconds has the wire type",
        ),
        (PayloadFormat::Protobuf(&duration), b"\x48\x01", "no field"),
    ] {
        let error = decode(format, bytes).unwrap_err().0;
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn editions_are_rejected_by_name() {
    let mut set = FileDescriptorSet::decode(&descriptor_sample()[..]).unwrap();
    set.file[0].syntax = Some("editions".into());
    assert!(ProtobufSchema::new(&set.encode_to_vec(), None)
        .unwrap_err()
        .contains("editions"));
}

#[test]
fn senml_records_are_resolved_and_none_is_lost() {
    for (pack, expected) in [
        (
            json!([{ "bn": "urn:dev:x:", "bv": 20, "n": "t", "v": 1.5 }, { "n": "t", "t": -2.5, "v": 0.5 }, { "n": "on", "vb": true }]),
            json!([[-2500, { "t": 20.5 }], [null, { "t": 21.5, "on": true }]]),
        ),
        (
            json!([{ "bn": "/3303/0/", "bt": 1_799_999_990 }, { "n": "5700", "t": 4, "v": 1, "s": 9 }]),
            json!([[-6000, { "/3303/0/5700": 1, "/3303/0/5700_sum": 9 }]]),
        ),
        (
            json!([{ "bn": "a/", "n": "t", "v": 1 }, { "bn": "b/", "n": "t", "v": 2 }, { "n": "t", "v": 3 }]),
            json!([[null, { "t": 1 }], [null, { "t": 2 }], [null, { "t": 3 }]]),
        ),
        (
            json!([{ "bn": "urn:dev:x", "u": "lat", "v": 1 }, { "u": "lon", "v": 2 }]),
            json!([[null, { "value_lat": 1, "value_lon": 2 }]]),
        ),
    ] {
        assert_eq!(readings(&pack), expected);
    }
}

#[test]
fn senml_names_of_feature_level_2_remain_as_aliases_and_count_once() {
    for (pack, components, legacy) in [
        (
            json!([{ "bn": "a/", "n": "t", "v": 1 }, { "bn": "b/", "n": "t", "v": 2, "s": 3 }]),
            json!([["a/", { "t": 1 }], ["b/", { "t": 2, "t_sum": 3 }]]),
            json!({ "a/t": 1, "b/t": 2, "b/t_sum": 3 }),
        ),
        (
            json!([{ "bn": "x:", "n": "motor/h", "v": 1 }, { "n": "t", "v": 2 }]),
            json!([["x:", { "t": 2 }], ["x:motor/", { "h": 1 }]]),
            json!({ "motor/h": 1, "t": 2 }),
        ),
        (
            json!([{ "n": "charge", "u": "V", "v": 3 }, { "n": "charge", "u": "%EL", "v": 80 }]),
            json!([["[V]", { "charge": 3 }], ["[%EL]", { "charge": 80 }]]),
            json!({ "charge_V": 3, "charge_%EL": 80 }),
        ),
        (
            json!([{ "n": "position", "u": "lat", "v": 60 }]),
            json!([[null, { "position_lat": 60 }]]),
            json!({ "position": 60 }),
        ),
    ] {
        let payload = decode(PayloadFormat::Senml, pack.to_string().as_bytes()).unwrap();
        let found = payload.readings.iter().map(|it| json!([it.component, it.body]));
        assert_eq!(found.collect::<Json>(), components);
        for (name, value) in legacy.as_object().unwrap() {
            let steps = [name.clone()];
            let values: Vec<_> = payload.items().filter_map(|item| item.get(&steps)).collect();
            assert_eq!(values, [value], "{name}");
        }
        let bodies: Vec<_> = payload.into_legacy().readings.into_iter().map(|it| it.body).collect();
        assert_eq!(bodies, [legacy]);
    }
}

#[test]
fn a_content_type_wins_unless_the_decoder_names_it() {
    let decoder = |name, spec: Json| PayloadDecoder::parse(name, &spec.to_string()).unwrap().into();
    let set = DecoderSet::from_iter([
        decoder("a", json!({ "format": "cbor" })),
        decoder(
            "b",
            json!({ "format": "json", "where": "stream = 'log' OR content_type = 'x/cbor'" }),
        ),
    ]);
    for (stream, content_type, expected) in [
        ("", None, "cbor"),
        ("log", None, "json"),
        ("", Some("application/json"), "json"),
        ("", Some("x/cbor"), "json"),
        ("", Some("Application/SenML+JSON; charset=utf-8"), "senml"),
    ] {
        let message = TelemetryMessage {
            stream: stream.into(),
            content_type: content_type.map(Into::into),
            ..Default::default()
        };
        assert_eq!(set.format_of("d", &message).name(), expected, "{message:?}");
    }
}

#[test]
fn only_the_messages_of_profiles_are_decoded_by_their_bytes() {
    let line = "cpu idle=1 1800000000000000000\n";
    for (body, content_type, native, profile) in [
        ("21.5", None, "json", "text"),
        ("ON", Some("text/plain"), "json", "text"),
        ("[I] boot", None, "json", "text"),
        ("mode a=1", None, "json", "text"),
        ("retry n=1 20", None, "json", "text"),
        ("a=1, b=2", None, "json", "text"),
        (line, None, "json", "influx"),
        ("room,floor=1 t=21.5", None, "json", "influx"),
        ("room t=21.5,h=40i\n", None, "json", "influx"),
        ("room t=21.5 1800000000", None, "json", "influx"),
        (" {\"t\":", None, "json", "json"),
        ("[1]", None, "json", "json"),
        ("", None, "json", "json"),
        ("21.5", Some("application/json"), "json", "json"),
        ("21.5", Some("text/vnd.holdfast.value"), "text", "text"),
        (
            "m v=1",
            Some("application/vnd.influx.line-protocol"),
            "influx",
            "influx",
        ),
    ] {
        let mut message = TelemetryMessage {
            body: body.into(),
            content_type: content_type.map(Into::into),
            ..Default::default()
        };
        assert_eq!(DecoderSet::NONE.format_of("d", &message).name(), native, "{body}");
        message.properties.push((TOPIC_PROPERTY.into(), "a/b".into()));
        assert_eq!(DecoderSet::NONE.format_of("d", &message).name(), profile, "{body}");
    }
}

#[test]
fn a_line_that_was_archived_as_text_is_no_pack() {
    let message = TelemetryMessage {
        body: br#"m "measurement":=1"#.to_vec(),
        ..Default::default()
    };
    for (format, is_pack) in [(PayloadFormat::Influx, true), (PayloadFormat::Text, false)] {
        let payload = format.decode(&message, NOW).unwrap();
        let json = payload.items().next().unwrap().archive_json(|_| false);
        assert_eq!(archived_pack(&message, NOW, &json).is_some(), is_pack, "{json}");
    }
}

/// Replaces, inserts or removes a few bytes.
pub(super) fn mutated(sample: Vec<u8>) -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<(prop::sample::Index, Option<u8>, bool)>(), 0..4).prop_map(move |edits| {
        let mut bytes = sample.clone();
        for (index, inserted, removes) in edits {
            let at = index.index(bytes.len());
            bytes.splice(at..at + usize::from(removes), inserted);
        }
        bytes
    })
}

/// A rule and the archive must agree on every payload.
fn check_projection(format: PayloadFormat<'_>, bytes: &[u8], member: &str) {
    let (whole, mut value) = (decode(format, bytes), Json::Null);
    if let Some(result) = format.decode_members(bytes, &[member.to_owned()], &mut |_, found| value = found) {
        assert_eq!(
            result.ok().map(|()| value),
            whole.ok().map(|it| it.body[member].clone())
        );
    }
}

fn struct_sample() -> Vec<u8> {
    let members = std::collections::BTreeMap::from([(
        "a".to_owned(),
        StructValue::from(vec![1.5.into(), "text".into(), true.into()]),
    )]);
    StructValue::from(members).encode_to_vec()
}

fn descriptor_sample() -> Vec<u8> {
    let file = DescriptorPool::global()
        .get_file_by_name("google/protobuf/struct.proto")
        .unwrap()
        .file_descriptor_proto()
        .clone();
    let mut bytes = FileDescriptorSet { file: vec![file] }.encode_to_vec();
    while let Some(at) = bytes.windows(6).position(|name| name == b"google") {
        bytes[at..at + 6].copy_from_slice(b"sample");
    }
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn fuzzed_cbor(bytes in mutated(b"\xa3\x61a\x9f\x01\xc4\x82\x20\x05\xff\x02\xa1\x61x\x5f\x41a\xff\x61t\xf9\x3e\x00".to_vec())) {
        check_projection(PayloadFormat::Cbor, &bytes, "t");
        check_projection(PayloadFormat::Cbor, &bytes, "a");
    }

    #[test]
    fn fuzzed_senml(bytes in prop_oneof![
        mutated(br#"[{"bn":"a:","bt":1.7e9,"n":"t","u":"Cel","v":1},{"t":-5,"s":2}]"#.to_vec()),
        mutated(b"\x82\xa3\x21\x61a\x00\x61t\x02\x01\xa2\x06\x24\x08\x41a".to_vec()),
    ]) {
        let readings = decode(PayloadFormat::Senml, &bytes).unwrap_or_default().readings;
        prop_assert!(readings.is_sorted_by_key(|reading| reading.time.unwrap_or(NOW)));
    }

    #[test]
    fn fuzzed_protobuf(value in mutated(struct_sample()), set in mutated(descriptor_sample())) {
        check_projection(PayloadFormat::Protobuf(&well_known("Value")), &value, "struct_value");
        check_projection(PayloadFormat::Protobuf(&well_known("FileDescriptorSet")), &set, "other");
        if let Ok(schema) = ProtobufSchema::new(&set, Some("Value")) {
            check_projection(PayloadFormat::Protobuf(&schema), &value, "struct_value");
        }
    }
}
