//! Tests of Sparkplug B payloads. `BIRTH` and `DATA` were encoded with Google's Protobuf library and Eclipse Tahu's schema.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{json, Value as Json};

use super::command::{put_bytes, put_varint};
use super::*;
use crate::device::check_telemetry;
use crate::payload::tests::mutated;
use crate::time::Timestamp;

const BIRTH: &str = "\
    0880bcd9f29e34120b0a0562645365712004580312160a0b4c696e6520312f54656d7010002009656666aa4112120a064f666673657410\
    01200250fbffffff0f121e0a0a4d6f746f722054797065201392010d12090a0372706d20033801280112360a054d6f746f721002201392\
    0128120d0a0372706d200350fcf8ffff0f1a0b0a05706f6c657310051804220a4d6f746f72205479706512290a05426174636810032010\
    8a011b0802120269641203646576180c1801220a0a033201610a0308ff0112130a0442697473100420208201060c00000034d01800";
const DATA: &str = "\
    08d0cbd9f29e3412071000650000b4411210100018e8c3d9f29e342801650000a0411206100150ffff031212100292010d120b0a037270\
    6d50ffffffff0f1204100338011801";
const AT: Timestamp = Timestamp(1_795_000_000_000);

fn hex(text: &str) -> Vec<u8> {
    let pairs = (0..text.len()).step_by(2);
    pairs
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

/// A payload of metrics that have a name (unless it is empty), an alias, a type and an integer.
fn payload(metrics: impl IntoIterator<Item = (String, u64, u8, u64)>) -> Vec<u8> {
    let mut payload = Vec::new();
    for (name, alias, datatype, value) in metrics {
        let mut metric = Vec::new();
        put_bytes(1, name.as_bytes(), &mut metric);
        put_varint(2, alias, &mut metric);
        put_varint(4, datatype.into(), &mut metric);
        put_varint(10, value, &mut metric);
        put_bytes(2, &metric, &mut payload);
    }
    payload
}

fn table(birth: &[u8]) -> BirthTable {
    BirthTable::of(&SparkplugPayload::parse(birth).unwrap())
}

/// The message as it is stored, and whether all its aliases are known.
fn stored(table: &BirthTable, body: &[u8]) -> (TelemetryMessage, bool) {
    let parsed = SparkplugPayload::parse(body);
    let (properties, is_complete) = parsed.map(|data| table.annotate(&data)).unwrap_or_default();
    let message = TelemetryMessage {
        content_type: Some(CONTENT_TYPE.to_owned()),
        properties,
        body: body.to_vec(),
        ..TelemetryMessage::default()
    };
    (message, is_complete)
}

#[test]
fn a_birth_is_readable_by_itself() {
    let decoded = decode(&stored(&BirthTable::default(), &hex(BIRTH)).0).unwrap();
    let bits = [0, 0, 1, 1, 0, 1, 0, 0, 1, 1, 0, 1].map(|bit| bit == 1);
    let expected = json!({
        "bdSeq": 3, "Line 1/Temp": 21.3, "Offset": -5, "Motor": {"poles": 4, "rpm": -900},
        "Batch": [{"id": "a", "dev": -1}], "Bits": bits,
    });
    assert_eq!((decoded.body, decoded.readings.len()), (expected, 1));
}

#[test]
fn a_death_ends_only_the_birth_with_its_number() {
    for (name, number, expected) in [("bdSeq", 3, true), ("bdSeq", 2, false), ("other", 3, false)] {
        let death = payload([(name.to_owned(), 0, 4, number)]);
        let death = SparkplugPayload::parse(&death).ok();
        assert_eq!(table(&hex(BIRTH)).is_ended_by(death.as_ref()), expected);
    }
}

#[test]
fn data_gets_its_names_and_types_from_the_birth_and_keeps_its_times() {
    let (message, is_complete) = stored(&table(&hex(BIRTH)), &hex(DATA));
    let decoded = decode(&message).unwrap();
    assert!(decoded.readings.iter().map(|it| it.is_historical).eq([true, false]));
    let newest = json!({"Line 1/Temp": 22.5, "Offset": -1, "Motor": {"rpm": -1}, "Batch": null});
    let readings = Vec::from_iter(decoded.readings.into_iter().map(|it| (it.time, it.body)));
    let expected = [
        (Some(AT.plus_millis(1000)), json!({"Line 1/Temp": 20.0})),
        (Some(AT.plus_millis(2000)), newest.clone()),
    ];
    assert_eq!(
        (is_complete, decoded.body, &readings[..]),
        (true, newest, &expected[..])
    );
}

#[test]
fn an_unknown_or_ambiguous_alias_gets_no_name_and_hides_no_other_metric() {
    let declared = [("a", 1), ("b", 2), ("c", 2)];
    let table = table(&payload(declared.map(|(name, alias)| (name.to_owned(), alias, 3, 0))));
    let data = |aliases: &[u64]| stored(&table, &payload(aliases.iter().map(|it| (String::new(), *it, 0, 7))));
    let (message, is_complete) = data(&[1, 2, 9]);
    assert_eq!((decode(&message).unwrap().body, is_complete), (json!({"a": 7}), false));
    let error = decode(&data(&[9]).0).unwrap_err().to_string();
    assert!(error.ends_with("no birth has declared the alias 9"), "{error}");
}

#[test]
fn the_names_of_the_largest_message_fit_beside_it() {
    let name = |number| format!("Area 1/Line 2/{number:06}");
    let table = table(&payload((0..10_000).map(|number| (name(number), number, 3, 0))));
    let (message, is_complete) = stored(&table, &payload((0..10_000).map(|it| (String::new(), it, 0, it))));
    assert!(is_complete && check_telemetry(&message).is_ok());
    assert_eq!(decode(&message).unwrap().body[name(9_999)], 9_999);
    let native = TelemetryMessage {
        content_type: None,
        ..message
    };
    assert!(check_telemetry(&native).is_err());
}

#[test]
fn a_table_is_bounded() {
    let table = table(&payload(
        (0..2_000).map(|number| (format!("{number:0500}"), number, 3, 0)),
    ));
    assert!(table.bytes() < 1 << 20);
    let is_known = |alias| stored(&table, &payload([(String::new(), alias, 0, 0)])).1;
    assert!(is_known(0) && !is_known(1_999));
}

#[test]
fn other_payloads_are_errors() {
    for body in [&br#"{"t":1}"#[..], b"hello", b"21.5", b"\x12\x05\x0a", b"\x78\x01"] {
        assert!(SparkplugPayload::parse(body).is_err(), "{body:?}");
    }
}

#[test]
fn a_compressed_payload_is_an_error() {
    let mut envelope = payload([("algorithm".to_owned(), 0, 12, 0)]);
    put_bytes(4, b"SPBV1.0_COMPRESSED", &mut envelope);
    let error = SparkplugPayload::parse(&envelope).unwrap_err().to_string();
    assert!(error.contains("is compressed"), "{error}");
}

#[test]
fn a_command_has_the_type_of_the_birth() {
    let check = |datatype, value: &str| -> Result<Json, String> {
        let table = table(&payload([("m".to_owned(), 5, datatype, 0)]));
        let command = table.encode_command(Some("m"), value.as_bytes(), AT)?;
        let metric = &SparkplugPayload::parse(&command).unwrap().metrics[0];
        assert_eq!(
            (metric.alias, metric.datatype, metric.time),
            (Some(5), datatype, Some(AT))
        );
        Ok(decode(&stored(&table, &command).0).unwrap().body["m"].take())
    };
    for (datatype, value, expected) in [
        (1, "127", json!(127)),
        (3, " -7\n", json!(-7)),
        (3, "7.0", json!(7)),
        (4, "-9223372036854775808", json!(i64::MIN)),
        (7, "4294967295", json!(u32::MAX)),
        (8, "18446744073709551615", json!(u64::MAX)),
        (9, "21.3", json!(21.3)),
        (10, "\"5\"", json!(5.0)),
        (10, "null", json!(null)),
        (11, "ON", json!(true)),
        (11, "False", json!(false)),
        (12, "007", json!("007")),
        (12, "1.50", json!("1.50")),
        (12, "\"a b\"", json!("a b")),
        (12, "", json!("")),
        (13, "2026-11-18T12:06:40+01:00", json!("2026-11-18T11:06:40.000Z")),
        (17, "abc", json!("YWJj")),
        (23, "[-300, 2]", json!([-300, 2])),
        (30, "[1.1]", json!([1.1])),
        (32, "[true, false, true]", json!([true, false, true])),
        (33, r#"["a", "", "é"]"#, json!(["a", "", "é"])),
    ] {
        assert_eq!(check(datatype, value), Ok(expected), "{datatype} {value}");
    }
    for (datatype, value, reason) in [
        (1, "128", "an integer from -128 to 127"),
        (1, "-129", "an integer from -128 to 127"),
        (5, "-1", "an integer from 0 to 255"),
        (3, "1.5", "an integer"),
        (9, "1e39", "a number"),
        (10, "21,5", "a number"),
        (11, "2", "true or false"),
        (22, "1", "a JSON array"),
        (16, "[]", "is a data set"),
    ] {
        let error = check(datatype, value).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn an_unsigned_32_bit_command_has_both_integer_fields() {
    let table = table(&payload([("m".to_owned(), 5, 7, 0)]));
    let command = table.encode_command(Some("m"), b"9", AT).unwrap();
    assert!(command.ends_with(&[0x58, 9, 0x50, 9]), "{command:?}");
}

#[test]
fn a_negative_short_command_has_the_form_that_its_node_reads() {
    // The type and the value in the birth, the command, and its type and bits.
    for (datatype, in_birth, value, expected) in [
        (2, 0xfffd, "-7", (2, 0xfff9)),
        (2, 0xffff_fffd, "-7", (2, 0xffff_fff9)),
        (2, 200, "-7", (3, 0xffff_fff9)),
        (2, 200, "32767", (2, 0x7fff)),
        (1, 0x80, "-128", (1, 0x80)),
        (1, 0x7f, "-128", (3, 0xffff_ff80)),
    ] {
        let table = table(&payload([("m".to_owned(), 5, datatype, in_birth)]));
        let command = table.encode_command(Some("m"), value.as_bytes(), AT).unwrap();
        let metric = &SparkplugPayload::parse(&command).unwrap().metrics[0];
        assert!(
            matches!(metric.value, WireValue::Int(bits) if (metric.datatype, bits) == expected),
            "{in_birth:#x} {value}: {metric:?}"
        );
    }
}

#[test]
fn only_control_metrics_need_no_declaration() {
    let encode = |name, value: &[u8]| BirthTable::default().encode_command(name, value, AT);
    let rebirth = encode(Some(REBIRTH_METRIC), b"true").unwrap();
    assert_eq!(encode(None, &rebirth), Ok(rebirth));
    assert!(encode(None, b"true").unwrap_err().contains("--name"));
    assert!(encode(Some("Valve"), b"true")
        .unwrap_err()
        .contains("no metric \"Valve\""));
}

/// Births in which names and aliases collide.
fn declarations() -> impl Strategy<Value = BirthTable> {
    vec(("[abc]", 0..5u64, 1..9u8, Just(0)), 0..4).prop_map(|metrics| table(&payload(metrics)))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn scalars_are_visited_as_they_are_decoded(
        births in [declarations(), declarations()],
        metrics in vec((0..4usize, 0..5u64, 0..3u64, any::<bool>(), any::<u32>()), 0..8),
    ) {
        let mut body = Vec::new();
        for (name, alias, time, is_historical, value) in metrics {
            let mut metric = Vec::new();
            put_bytes(1, ["", "", "a", "z"][name].as_bytes(), &mut metric);
            put_varint(2, alias, &mut metric);
            put_varint(3, if time == 0 { 0 } else { AT.0 + time }, &mut metric);
            put_varint(5, is_historical.into(), &mut metric);
            put_varint(10, value.into(), &mut metric);
            put_bytes(2, &metric, &mut body);
        }
        let message = stored(&births[0], &body).0;
        let mut expected = BTreeMap::new();
        for reading in decode(&message).unwrap_or_default().readings.iter().filter(|it| !it.is_historical) {
            let values = reading.body.as_object().unwrap().clone();
            expected.extend(values.into_iter().map(|(name, value)| (name, (reading.time, value))));
        }
        for (index, birth) in births.iter().enumerate() {
            let mut found = BTreeMap::new();
            match visit_scalars(&message, birth, |time, name, value| _ = found.insert(name.to_owned(), (time, value))) {
                Some(()) => prop_assert_eq!(&found, &expected),
                None => prop_assert_eq!(index, 1, "only another birth needs the decoder"),
            }
        }
    }

    #[test]
    fn fuzzed_sparkplug(birth in mutated(hex(BIRTH)), data in mutated(hex(DATA)), value in mutated(b"[-1,2.5]".to_vec())) {
        let tables = [SparkplugPayload::parse(&birth).map(|it| BirthTable::of(&it)).unwrap_or_default(), table(&hex(BIRTH))];
        for (table, body) in tables.iter().flat_map(|table| [(table, &birth), (table, &data)]) {
            let (mut message, is_complete) = stored(table, body);
            // What is stored beside a message resolves it as the whole table does.
            let again = stored(&BirthTable::beside(&message.properties), body);
            prop_assert_eq!((decode(&again.0), again.1), (decode(&message), is_complete));
            message.properties = vec![(METRICS_PROPERTY.to_owned(), String::from_utf8_lossy(&value).into_owned())];
            let readings = decode(&message).unwrap_or_default().readings;
            prop_assert!(readings.is_sorted_by_key(|reading| reading.time.map_or(u64::MAX, |time| time.0)));
            for name in ["Offset", "Bits", "Line 1/Temp"] {
                if let Ok(command) = table.encode_command(Some(name), &value, AT) {
                    prop_assert!(SparkplugPayload::parse(&command).is_ok());
                }
            }
        }
    }
}
