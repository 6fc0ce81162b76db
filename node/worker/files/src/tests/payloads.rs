//! Payloads become typed columns, and none is rejected.

use arrow::array::{AsArray as _, RecordBatch};
use serde_json::Value;
use worker_protocol::schema::{TableSchema, COLUMNS_MAX};

use super::{lines, message, seeded_random, MemoryNode};

fn convert(payloads: &[&[u8]]) -> (TableSchema, RecordBatch) {
    let mut node = MemoryNode::default();
    let rows: Vec<_> = payloads.iter().map(|payload| message("d", 1, 0, payload)).collect();
    let files = node.encode(&rows, 1);
    (node.schema.clone(), node.read(&files[0]))
}

fn fields(payload: &[u8]) -> String {
    let (schema, batch) = convert(&[payload]);
    let names = schema.columns.iter().map(|column| &column.name);
    names
        .map(|name| format!("{name}={}", lines(&batch, name)[0]))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn scalar_fields_become_columns() {
    let deep = |open: &str, close: &str| format!(r#"{{"a":{}1{},"b":2}}"#, open.repeat(50_000), close.repeat(50_000));
    let (objects, arrays) = (deep(r#"{"a":"#, "}"), deep("[", "]"));
    let utf16: Vec<_> = "\u{feff}{\"a\":\"é\"}"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let cases: &[(&[u8], &str)] = &[
        (br#"{"a":-1.5,"b":{"c":true},"d":[1],"e":null}"#, "a=-1.5 b_c=true"),
        (br#"{"\u0061":"x\ty"}"#, "a=x\ty"),
        (
            b"\xef\xbb\xbf{\"a\":\"x\\ny\",\"b\":\"plain\",\"c\":\"\\\"\"}",
            "a=x\ny b=plain c=\"",
        ),
        (br#"{"a":"plain","b":1e999,"c":"x\ty"}"#, "a=plain c=x\ty"),
        (b"21.5\r\n", "value=21.5"),
        (b"\xef\xbb\xbf{\"a\":1}", "a=1.0"),
        (&utf16, ""),
        (br#"{"a":1,"a":2}"#, "a=2.0"),
        (br#"{"a":1e999,"b":{"c":"\ud800","d":2}}"#, "b_d=2.0"),
        (objects.as_bytes(), "b=2.0"),
        (arrays.as_bytes(), "b=2.0"),
        (br#"{"a":1,"b":"#, ""),
        (br#"{"a":1} x"#, ""),
        (b"\xff\xfe\x00", ""),
        (b"", ""),
    ];
    for (number, (payload, expected)) in cases.iter().enumerate() {
        assert_eq!(fields(payload), *expected, "case {number}");
    }
}

#[test]
fn the_column_value_has_the_numbers_of_plain_text_in_any_order() {
    let readings = [("online\n", r#""online""#), ("True", "true"), ("21.5", "21.5")];
    for first in 0..readings.len() {
        let mut node = MemoryNode::default();
        for (payload, json) in readings.iter().cycle().skip(first).take(readings.len()) {
            let mut row = message("d", 1, 0, payload.as_bytes());
            row.decoded = Some(format!(r#"{{"value":{json}}}"#));
            node.encode(&[row], 1);
        }
        for (name, kind) in [
            ("value", "number"),
            ("value_text", "text"),
            ("value_boolean", "boolean"),
        ] {
            let column = node.schema.columns.iter().find(|column| column.name == name);
            assert_eq!(column.map(|it| it.field.kind.name()), Some(kind), "{first}");
        }
    }
    assert_eq!(fields(br#"{"value":"online"}"#), "value=online");
}

#[test]
fn a_value_stays_with_its_path_when_the_order_or_the_nesting_of_keys_changes() {
    let payloads = [
        r#"{"a":1,"b":{"v":2},"v":3}"#,
        r#"{"a":1,"b":{"v":2},"v":3}"#,
        r#"{"b":{},"v":3,"a":1}"#,
        r#"{"gone":{"v":null},"v":3,"b":{"v":2}}"#,
    ];
    let (schema, batch) = convert(&payloads.map(str::as_bytes));
    for (name, value, count) in [("a", "1.0", 3), ("b_v", "2.0", 3), ("v", "3.0", 4)] {
        let found = lines(&batch, name).iter().filter(|line| *line == value).count();
        assert_eq!(found, count, "{name}");
    }
    assert_eq!(schema.columns.len(), 3);
}

#[test]
fn mutated_payloads_are_kept_and_agree_with_a_full_parse() {
    let (mut random, mut node) = (seeded_random(), MemoryNode::default());
    let mutated = |seq| {
        let mut payload = br#"{"a":[1,{"x":2}],"b":{"c":"text","v":12.25},"d":false}"#.to_vec();
        let alphabet = b"{}[]\",:\\-.19 ad\x00\xff";
        for _ in 0..random(4) {
            let position = random(payload.len());
            payload[position] = alphabet[random(alphabet.len())];
        }
        message("d", seq, 0, payload)
    };
    let rows: Vec<_> = (0..5000).map(mutated).collect();
    let files = node.encode(&rows, 1);
    let merged = node.merge(files);
    let batch = node.read(&merged);
    let values = lines(&batch, "b_v");
    for (index, row) in rows.iter().enumerate() {
        let parsed: Value = serde_json::from_slice(&row.payload).unwrap_or_default();
        assert_eq!(
            values[index].parse().ok(),
            parsed["b"]["v"].as_f64(),
            "{}",
            row.payload.escape_ascii()
        );
        assert_eq!(batch["payload"].as_binary::<i32>().value(index), row.payload);
    }
}

#[test]
fn a_message_with_endless_keys_leaves_columns_for_other_fields() {
    let mut node = MemoryNode::default();
    let keys: Vec<_> = (0..30_000).map(|number| format!("\"k{number}\":1")).collect();
    let mut rows = vec![message("d", 1, 0, format!("{{{}}}", keys.join(",")))];
    rows.extend([2, 3].map(|seq| message("d", seq, 0, r#"{"k700":1,"z":5,"k1":2}"#)));
    let files = node.encode(&rows, 1);
    assert_eq!(
        (node.schema.columns.len(), node.schema.has_overflowed),
        (COLUMNS_MAX + 1, true)
    );
    assert_eq!(lines(&node.read(&files[0]), "z k1"), [" 1.0", "5.0 2.0", "5.0 2.0"]);
}
