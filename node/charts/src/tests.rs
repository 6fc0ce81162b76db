//! Builds charts from readings in memory. `tests/python/charts.py` compares the SQL source with a computation.

use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::time::Timestamp;
use node_api::charts::{ChartList, ChartOmissionKind, ChartRequest};
use node_archive::RangeCoverage;
use serde_json::{json, Value};
use worker_protocol::row::MessageRow;

use crate::members::ChartMembers;
use crate::plan::ReadPlan;
use crate::scan::ChartSource;
use crate::shards::ShardReadings;
use crate::{ChartError, ChartQuery, ChartRange, DeviceSelection};

const HOUR: i64 = 3_600_000;

fn query(request: Value, hours: i64) -> Result<ChartQuery, ChartError> {
    let request: ChartRequest = serde_json::from_value(request).unwrap();
    let key = |id: &String| DeviceKey::new(TenantId(1), DeviceId::parse(id).unwrap());
    let devices = match &request.devices[..] {
        [] => DeviceSelection::Matching(None),
        ids => DeviceSelection::Named(ids.iter().map(key).collect()),
    };
    let range = ChartRange {
        from: Timestamp(0),
        to: Timestamp((hours * HOUR) as u64),
        ends_now: false,
    };
    ChartQuery::new(request, devices, range)
}

fn row(device: &str, hour: i64, body: &Value) -> MessageRow {
    MessageRow {
        device: device.to_owned(),
        time: hour * HOUR,
        payload: body.to_string().into_bytes(),
        ..MessageRow::default()
    }
}

/// A device's group is the first letter of its id.
fn charts(request: Value, rows: &[MessageRow]) -> ChartList {
    let (query, mut readings) = (query(request, 24).unwrap(), ShardReadings::default());
    readings.add(&query, rows);
    let members = ChartMembers {
        groups: rows
            .iter()
            .map(|row| (row.device.clone(), row.device[..1].to_owned()))
            .collect(),
        ..ChartMembers::default()
    };
    let source = ChartSource::Shards(readings);
    futures::executor::block_on(crate::chart::build(&source, &query, &members))
        .unwrap()
        .list
}

/// Each line as `title/label=value`.
fn values(list: &ChartList) -> String {
    let lines = list.charts.iter().flat_map(|chart| {
        let lines = chart.lines.iter();
        lines.map(move |line| format!("{}/{}={}", chart.field.title, line.label, line.value))
    });
    Vec::from_iter(lines).join(" ")
}

fn kinds(list: &ChartList) -> Vec<ChartOmissionKind> {
    list.omissions.iter().map(|omission| omission.kind).collect()
}

#[test]
fn a_component_is_never_mixed_into_the_field_of_the_same_name() {
    let of = |component: &str, t: i64| MessageRow {
        component: Some(component.to_owned()),
        ..row("a", 1, &json!({ "t": t }))
    };
    let rows = [
        row("a", 1, &json!({ "t": 4, "motor": { "t": 80 } })),
        of("motor", 90),
        of("fan", 30),
    ];
    assert_eq!(values(&charts(json!({}), &rows)), "fan.t/=30 motor.t/=85 t/=4");
    let alarm = charts(json!({ "devices": ["a"], "fields": ["body.t"] }), &rows);
    assert_eq!(kinds(&alarm), [ChartOmissionKind::Lines]);
    for (rows, expected) in [(&rows[..], "t/=4 fan.t/=30 motor.t/=85"), (&rows[1..2], "motor.t/=90")] {
        let list = charts(
            json!({ "devices": ["a"], "fields": ["body.t"], "components": true }),
            rows,
        );
        assert_eq!((values(&list), kinds(&list)), (expected.to_owned(), Vec::new()));
        assert_eq!(list.charts.last().unwrap().rule_path.as_deref(), Some("body.t"));
    }
    let joined = [row("a", 1, &json!({ "heat": 4 })), of("hea", 90)];
    assert_eq!(values(&charts(json!({}), &joined)), "hea.t/=90 heat/=4");
    let sensors = [of("urn:dev:1:", 1), of("urn:dev:2:", 3)];
    let (fleet, device) = (
        charts(json!({}), &sensors),
        charts(json!({ "devices": ["a"] }), &sensors),
    );
    assert_eq!(
        (values(&fleet), kinds(&fleet)),
        ("t/=2".to_owned(), vec![ChartOmissionKind::Combined])
    );
    assert_eq!(values(&device), "t/urn:dev:1:=1 t/urn:dev:2:=3");
}

#[test]
fn a_sparkplug_metric_has_one_line_for_its_birth_and_its_data() {
    let of = |stream: &str, t: i64| MessageRow {
        stream: stream.to_owned(),
        ..row("a", t, &json!({ "t": t }))
    };
    let list = charts(json!({ "devices": ["a"] }), &[of("DBIRTH", 1), of("DDATA", 3)]);
    assert_eq!(values(&list), "t/=2");
}

#[test]
fn text_counts_if_it_is_a_number_and_is_reported_otherwise() {
    let rows = [json!(1), json!(" 3 "), json!("n/a"), json!("NaN")].map(|t| row("a", 1, &json!({ "t": t, "s": "on" })));
    let list = charts(json!({}), &rows);
    assert_eq!(values(&list), "t/=2");
    assert_eq!(list.omissions[0].message, "Omitted as not numeric: 2 values.");
}

#[test]
fn arrays_and_undecodable_payloads_are_reported_and_items_can_be_selected() {
    let mut rows = Vec::from([json!({ "t": 1, "s": [7] }), json!([{ "t": 2 }]), json!(0)].map(|it| row("a", 1, &it)));
    rows[2].payload = vec![0xff];
    let messages = |list: ChartList| Vec::from_iter(list.omissions.into_iter().map(|it| it.message));
    let expected = [
        "Omitted as neither JSON nor decoded: 1 message, such as from a.",
        "Omitted as arrays instead of objects: 1 message, such as from a.",
        "Omitted as arrays: body.s. An item is a field such as body.s[0].",
    ];
    assert_eq!(messages(charts(json!({}), &rows)), expected);
    let item = charts(json!({ "fields": ["body.s[0]"] }), &rows[..1]);
    assert_eq!((values(&item), kinds(&item)), ("s[0]/=7".to_owned(), Vec::new()));
}

#[test]
fn the_limit_omits_lines_and_keeps_the_peak_and_the_newest_time() {
    let rows = (0..100).flat_map(|device| {
        let t = move |hour| if (device, hour) == (77, 3) { 999 } else { 20 };
        (0..24).map(move |hour| row(&format!("{device}"), hour, &json!({ "t": t(hour) })))
    });
    let rows = Vec::from_iter(rows);
    for (group_by, lines, first, last) in [("device", 16, "77", "21"), ("tags.site", 3, "1", "(others)")] {
        let list = charts(json!({ "group_by": group_by, "lines": lines }), &rows);
        let drawn = &list.charts[0].lines;
        assert_eq!(
            (drawn.len(), &*drawn[0].label, &*drawn[lines - 1].label),
            (lines, first, last)
        );
        assert!(drawn.iter().all(|line| line.points.len() == 24));
        assert_eq!(kinds(&list), [ChartOmissionKind::Lines]);
    }
}

#[test]
fn a_limited_map_has_both_coordinates_of_the_same_devices() {
    let rows = [("a", 1), ("b", 2), ("c", 3)].map(|(id, n)| row(id, 1, &json!({ "lat": n, "lon": -n })));
    let list = charts(json!({ "group_by": "device", "points": 0, "lines": 1 }), &rows);
    assert_eq!(values(&list), "lat/c=3 lon/c=-3");
}

#[test]
fn a_total_has_each_device_once_with_its_latest_value() {
    let rows = [("a", 1, 10), ("b", 1, 1), ("a", 3, 30), ("a", 3, 40), ("a", 2, 20)];
    let rows = rows.map(|(device, hour, power)| row(device, hour, &json!({ "power": power })));
    for (aggregate, value, points) in [
        ("sum", 41.0, [11.0, 21.0, 41.0]),
        ("last", 20.5, [5.5, 10.5, 20.5]),
        ("sum_all", 101.0, [11.0, 20.0, 70.0]),
    ] {
        let list = charts(json!({ "aggregate": aggregate }), &rows);
        let line = &list.charts[0].lines[0];
        let found = Vec::from_iter(line.points.iter().map(|point| point.value));
        assert_eq!((line.value, found), (value, points.to_vec()), "{aggregate}");
    }
}

#[test]
fn rollups_replace_messages_only_if_those_have_expired_or_the_result_is_the_same() {
    for (zone, message_values, expired_hours, rolled_hours) in [
        ("UTC", 1_000, None, None),
        ("UTC", 100_000_000, None, Some(240)),
        ("Asia/Kathmandu", 100_000_000, None, None),
        ("Asia/Kathmandu", 100_000_000, Some(48), Some(48)),
    ] {
        let coverage = RangeCoverage {
            message_values,
            complete_rollups: [(HOUR as u64, 1_000)].into(),
            expired_until_ms: expired_hours.map(|hours| hours * HOUR),
            ..RangeCoverage::default()
        };
        let query = query(json!({ "step": "1d", "time_zone": zone }), 240).unwrap();
        let plan = ReadPlan::new(&query, &query.buckets(200).unwrap(), Some(&coverage));
        assert_eq!(plan.rollup.map(|piece| piece.times.end / HOUR), rolled_hours, "{zone}");
    }
}

#[test]
fn an_invalid_request_names_the_parameter() {
    for (key, value) in [
        ("fields", json!(["t"])),
        ("time_zone", json!("+05:30")),
        ("step", json!("1s")),
        ("group_by", json!("tags")),
        ("lines", json!(51)),
    ] {
        let error = query(json!({ key: value }), 24).err().unwrap();
        assert!(error.to_string().starts_with(key), "{error}");
    }
}
