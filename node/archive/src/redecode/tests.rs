//! Tests of which messages are decoded again, and of what happens to their rollups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actors::device::TelemetryMessage;
use actors::feed::TelemetryRecord;
use actors::id::DeviceId;
use actors::payload::PayloadDecoder;
use actors::time::Timestamp;
use serde_json::{json, Value};
use worker_protocol::file::DataFile;
use worker_protocol::row::MessageRow;

use super::message::{MessageDecoder, MessageReplacement};
use super::rollups::add_corrected;
use crate::manifest::{record, FileCommit, Manifest, FILE};
use crate::planner::DAY_MS;
use crate::policy::PolicySet;
use crate::RetentionPolicy;

const NOW: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;
const CBOR: &[u8] = b"\xa1\x61t\x05";
const PACK: &[u8] = br#"[{"bn":"a:","n":"t","t":-60,"v":1},{"bn":"b:","n":"t","t":-60,"v":2},{"n":"t","v":3}]"#;
const LINES: &[u8] = b"m,s=a t=2\nm,s=a t=1\nm,s=b t=3\n";

/// `decoders` maps names to definitions.
fn policies(decoders: Value) -> PolicySet {
    let spec = serde_json::from_value(json!({ "rollups": [{ "every": "1h" }] })).unwrap();
    let default = RetentionPolicy::parse("default", &spec).unwrap();
    let mut policies = PolicySet::new(vec![default], Duration::from_millis(DAY_MS)).unwrap();
    let decoders = decoders.as_object().unwrap().iter();
    policies.decoders = decoders
        .map(|(name, spec)| Arc::new(PayloadDecoder::parse(name, &spec.to_string()).unwrap()))
        .collect();
    policies.alias_columns = Some(BTreeSet::from(["b:t".to_owned()]));
    policies
}

fn rows(policies: &PolicySet, body: &[u8]) -> Vec<MessageRow> {
    let message = TelemetryRecord {
        device: DeviceId::parse("d").unwrap(),
        seq: 1,
        at: Timestamp(NOW),
        term: 1,
        index: 1,
        will: false,
        telemetry: TelemetryMessage {
            body: body.to_vec(),
            device_time: Some(Timestamp(NOW - HOUR_MS)),
            ..TelemetryMessage::default()
        },
    };
    let mut rows = Vec::new();
    policies.expand(message, |message| rows.push(message.row));
    rows
}

fn replacement(before: &PolicySet, after: &PolicySet, body: &[u8]) -> Option<MessageReplacement> {
    let file = DataFile {
        policy: "default".into(),
        decoding: before.decoding(),
        ..DataFile::default()
    };
    let (decoder, old) = (MessageDecoder::new(after, &file), rows(before, body));
    assert!(old[1..].iter().all(|row| decoder.replacement(row).is_none()));
    decoder.replacement(&old[0])
}

#[test]
fn a_message_gets_the_rows_that_it_would_get_on_arrival() {
    let (cbor, senml) = (
        json!({ "x": { "format": "cbor" } }),
        json!({ "x": { "format": "senml" } }),
    );
    let narrowed = json!({ "x": { "format": "cbor", "where": "stream = 'other'" } });
    let [text, influx] = ["text", "influx"].map(|format| json!({ "x": { "format": format } }));
    for (before, after, body, old_continuations, had_values) in [
        (json!({}), influx.clone(), LINES, 0, false),
        (text.clone(), influx.clone(), LINES, 0, true),
        (influx.clone(), text, LINES, 2, true),
        (influx, senml.clone(), LINES, 2, true),
        (json!({}), cbor.clone(), CBOR, 0, false),
        (json!({}), senml.clone(), PACK, 0, true),
        (senml, json!({ "x": { "format": "json" } }), PACK, 2, true),
        (cbor, narrowed, CBOR, 0, true),
    ] {
        let new = policies(after.clone());
        let found = replacement(&policies(before), &new, body).unwrap();
        assert_eq!(found.rows, rows(&new, body), "{after}");
        assert_eq!(
            (found.old_continuations, found.had_values),
            (old_continuations, had_values)
        );
    }
}

#[test]
fn unaffected_messages_and_the_values_of_a_deleted_decoder_stay() {
    let (cbor, senml) = (json!({ "format": "cbor" }), json!({ "format": "senml" }));
    for (before, after, body) in [
        (json!({}), json!({ "x": cbor }), &br#"{"t":1}"#[..]),
        (json!({ "x": senml }), json!({ "y": senml }), PACK),
        (json!({ "x": cbor }), json!({}), CBOR),
        (json!({ "x": { "format": "influx" } }), json!({}), LINES),
        (json!({ "x": senml }), json!({}), PACK),
        (json!({ "x": senml, "y": cbor }), json!({ "y": cbor }), PACK),
        (json!({ "x": cbor }), json!({ "y": { "format": "json" } }), CBOR),
    ] {
        let found = replacement(&policies(before.clone()), &policies(after.clone()), body);
        assert!(found.is_none(), "{before} {after}: {found:?}");
    }
}

#[test]
fn a_deleted_decoder_counts_only_in_files_that_have_its_values() {
    let (cbor, unused) = (
        json!({ "format": "cbor" }),
        json!({ "format": "cbor", "where": "stream = 'other'" }),
    );
    let before = policies(json!({ "x": cbor, "y": unused }));
    for (after, expected) in [(json!({ "x": cbor }), false), (json!({ "y": unused }), true)] {
        // The second is a file of feature level 2.
        for decoding in [before.decoding(), None] {
            let (after, mut file) = (policies(after.clone()), DataFile::default());
            file.decoding = decoding;
            let decoder = MessageDecoder::new(&after, &file);
            assert!(decoder.replacement(&rows(&before, CBOR)[0]).is_none());
            assert_eq!(decoder.has_found_orphaned_values(), expected);
        }
    }
}

#[test]
fn packs_of_feature_level_2_gain_components_and_keep_their_columns() {
    let [mut before, after] = [(); 2].map(|()| policies(json!({ "x": { "format": "senml" } })));
    before.alias_columns = None;
    let found = replacement(&before, &after, PACK).unwrap();
    assert_eq!((&found.rows, found.old_continuations), (&rows(&after, PACK), 1));
    let values = found.rows.iter().map(|row| {
        let body: Value = serde_json::from_str(row.decoded.as_ref().unwrap()).unwrap();
        json!([row.component, body])
    });
    assert_eq!(
        values.collect::<Value>(),
        json!([["a:", { "t": 1, "b:t": 2 }], ["b:", { "t": 2 }], ["b:", { "t": 3, "b:t": 3 }]])
    );
}

fn file(path: &str, day: u64, values: u64) -> DataFile {
    let mut file = DataFile::default();
    (file.path, file.policy, file.stats.values) = (path.into(), "default".into(), values);
    (file.stats.time_min, file.stats.time_max) = ((day * DAY_MS) as i64, (day * DAY_MS) as i64);
    match path {
        "new" => {}
        _ if path.starts_with("rollup") => file.every_ms = Some(HOUR_MS),
        _ => file.rolled_up_ms = vec![HOUR_MS],
    }
    file
}

/// The day's raw files have 5 values.
#[test]
fn rollups_are_rebuilt_only_from_complete_days_and_never_count_a_message_twice() {
    for (rollup_values, removed, added) in [
        (5, "old other rollup", json!({ "kept": 0, "new": 0, "other": 0 })),
        (6, "old", json!({ "kept": 1, "new": 1 })),
    ] {
        let files = [
            file("old", 1, 3),
            file("other", 1, 2),
            file("rollup", 1, rollup_values),
            file("later", 2, 1),
            file("rollup-later", 2, 1),
        ];
        let mut manifest = Manifest::default();
        let records = files.iter().map(|file| record(FILE, &file.path, file));
        manifest.load(&records.collect()).unwrap();
        let mut commit = FileCommit::replace(&manifest, vec![files[0].clone()], vec![file("kept", 1, 1)]);
        let (no_rollups, mut same) = (PolicySet::new(Vec::new(), Duration::ZERO).unwrap(), commit.clone());
        let unlisted = add_corrected(&manifest, &no_rollups, &mut same, vec![file("new", 1, 9)]);
        let paths = (rollup_values == 5).then(|| ["kept", "new", "other"].map(String::from).into());
        assert_eq!(unlisted.get(&HOUR_MS), paths.as_ref());
        assert!(add_corrected(&manifest, &policies(json!({})), &mut commit, vec![file("new", 1, 9)]).is_empty());
        let paths: BTreeSet<_> = commit.remove.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(Vec::from_iter(paths).join(" "), removed);
        let widths = commit
            .add
            .iter()
            .map(|file| (file.path.clone(), file.rolled_up_ms.len()));
        assert_eq!(widths.collect::<Value>(), added);
    }
}

#[test]
fn expired_rollups_of_a_width_that_the_policy_no_longer_lists_do_not_return() {
    let (old, mut manifest) = (file("old", 1, 3), Manifest::default());
    manifest.load(&[record(FILE, &old.path, &old)].into()).unwrap();
    let mut commit = FileCommit::replace(&manifest, vec![old], Vec::new());
    let no_rollups = PolicySet::new(Vec::new(), Duration::ZERO).unwrap();
    assert!(add_corrected(&manifest, &no_rollups, &mut commit, vec![file("new", 1, 9)]).is_empty());
    assert_eq!(commit.add, [file("new", 1, 9)]);
}
