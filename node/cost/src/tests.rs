//! The vendors' worked examples, and the limits of the sizing.

use actor_types::time::Timestamp;

use super::*;
use crate::units::{DAY_SECS, MONTH_SECS};

fn fleet(devices: f64, messages_per_day: f64) -> FleetWorkload {
    FleetWorkload {
        devices,
        connections: devices,
        messages_per_sec: devices * messages_per_day / DAY_SECS,
        peak_factor: 1.0,
        payload_bytes: 200.0,
        compression: 0.4,
        units_4k_per_message: 1.0,
        units_5k_per_message: 1.0,
        ..FleetWorkload::default()
    }
}

fn forecast(load: FleetWorkload, retention_secs: f64) -> CostForecast {
    forecast_with(load, retention_secs, PriceList::built_in())
}

fn forecast_with(load: FleetWorkload, retention_secs: f64, prices: PriceList) -> CostForecast {
    let options = ForecastOptions {
        months: 3,
        growth: 1.0,
        retention_count: 1e7,
        retention_secs,
        archive_retention_secs: 1.5 * MONTH_SECS,
        connections_per_node: 18_000.0,
    };
    let prices = PriceList {
        currency: "<b>".into(),
        ..prices
    };
    CostForecast::new(load, MachineProfile::reference(), &prices, options, Vec::new())
}

#[test]
fn aws_matches_its_worked_example_and_its_tiers() {
    for (per_day, messaging) in [
        (325.0, 975.0),
        (1440.0, 1000.0 + 2656.0),
        (2000.0, 1000.0 + 3200.0 + 700.0),
    ] {
        let charges = clouds::aws(&fleet(100_000.0, per_day), &PriceList::built_in().aws);
        assert_eq!((charges.messaging, charges.connectivity), (messaging, 345.6));
    }
}

#[test]
fn azure_matches_its_worked_example_and_chooses_the_cheapest_edition() {
    let azure = |load| clouds::azure(&load, &PriceList::built_in().azure);
    assert_eq!(
        azure(FleetWorkload {
            method_calls_per_sec: 1.0 / 600.0,
            ..fleet(1.0, 1440.0)
        })
        .messages_per_day,
        1728.0
    );
    for (load, expected) in [
        (fleet(100_000.0, 1440.0), ("S3", 1, 2500.0)),
        (
            FleetWorkload {
                peak_factor: 4.0,
                ..fleet(100_000.0, 1440.0)
            },
            ("S3", 2, 5000.0),
        ),
        (fleet(1000.0, 400.0), ("S1", 1, 25.0)),
        (fleet(1000.0, 401.0), ("S1", 2, 50.0)),
        (fleet(2_500_000.0, 0.1), ("S1", 3, 75.0)),
    ] {
        let charges = azure(load);
        assert_eq!((charges.edition.as_str(), charges.units, charges.service), expected);
    }
}

#[test]
fn a_cluster_carries_its_load_with_one_node_down() {
    let size = |load, retention| forecast(load, retention).months.remove(0).size;
    assert_eq!(
        [1.0, 36_000.0, 36_001.0].map(|devices| size(fleet(devices, 24.0), MONTH_SECS).nodes),
        [3, 3, 4]
    );
    assert_eq!(size(fleet(100_000.0, 1440.0), MONTH_SECS).limit, "connections");
    assert_eq!(size(fleet(10_000.0, 20.0 * DAY_SECS), 3600.0).limit, "cpu");
    let large_payloads = FleetWorkload {
        payload_bytes: 2048.0,
        ..fleet(10_000.0, 20.0 * DAY_SECS)
    };
    assert_eq!(size(large_payloads, MONTH_SECS).limit, "disk");
    let unconnected = FleetWorkload {
        connections: 0.0,
        ..fleet(2e7, 288.0)
    };
    let mut small_nodes = PriceList::built_in();
    small_nodes.holdfast.node_memory_gb = 8.0;
    assert_eq!(
        forecast_with(unconnected, 3600.0, small_nodes).months[0].size.limit,
        "memory"
    );
}

#[test]
fn a_disk_has_room_for_its_compactions() {
    for (devices, growth) in [(10.0, 1.3..1.4), (1e6, 1.0..1.01)] {
        let size = forecast(fleet(devices, 1440.0), MONTH_SECS).months.remove(0).size;
        assert!(growth.contains(&(size.peak_data_bytes as f64 / size.data_bytes as f64)));
        let compacting = size.data_bytes / size.nodes + size.peak_data_bytes - size.data_bytes;
        assert!(compacting < size.disk_bytes_per_node * 3 / 4);
    }
}

#[test]
fn a_fleet_report_is_used_up_to_its_maximum_with_expiry() {
    let read = |maximum: f64| {
        let row = |name: &str, median: f64| serde_json::json!({ "name": name, "who": "holdfast", "median": median });
        let mut rows = vec![row(measures::FLEET_DEVICES, 10_000.0)];
        for (load, rate, cpu_us) in [
            ("1000 msg/s, no expiry", 1_000.0, 400.0),
            ("1000 msg/s, expiry by age", 1_000.0, 500.0),
            ("5000 msg/s, expiry by age", 4_500.0, 200.0),
            ("maximum, expiry by age", maximum, 250.0),
        ] {
            for (quantity, median) in [("throughput", rate), ("server CPU", cpu_us), ("memory", 2e8)] {
                rows.push(row(&format!("fleet, {load}: {quantity}"), median));
            }
        }
        MachineProfile::from_bench(&serde_json::json!({ "measures": rows }).to_string(), &mut Vec::new())
    };
    let loads = read(4_000.0).unwrap().loads;
    let points: Vec<_> = loads.iter().map(|it| (it.messages_per_sec, it.cpu_cores)).collect();
    assert!(points.ends_with(&[(1_000.0, 0.5), (4_000.0, 1.0)]), "{points:?}");
    assert!(read(0.0).is_err(), "no rate was sustained");
}

#[test]
fn memory_includes_the_block_cache_that_the_traffic_fills() {
    let caches = [1.0, 10_000.0].map(|devices| {
        let size = forecast(fleet(devices, 1440.0), MONTH_SECS).months.remove(0).size;
        assert!(size.memory_bytes_per_node > size.cache_bytes_per_node);
        size.cache_bytes_per_node / 100_000_000
    });
    assert_eq!(caches, [0, 10], "in 100 MB, on a node with 16 GB");
}

#[test]
fn large_payloads_cause_a_warning() {
    for (payload_bytes, is_expected) in [(200.0, false), (4096.0, false), (5000.0, true)] {
        let load = FleetWorkload {
            payload_bytes,
            ..fleet(100.0, 1440.0)
        };
        let warnings = forecast(load, DAY_SECS).warnings.concat();
        assert_eq!(warnings.contains("256-byte messages"), is_expected, "{warnings}");
    }
}

#[test]
fn the_count_limit_ends_the_retention_of_fast_devices() {
    let bytes = |days: f64| forecast(fleet(10.0, 1e6), days * DAY_SECS).months[0].size.data_bytes;
    assert!(bytes(9.0) < bytes(11.0) && bytes(11.0) == bytes(30.0));
}

#[test]
fn the_archive_accumulates_until_its_retention_and_text_is_escaped() {
    let forecast = forecast(fleet(86_400.0, 1.0), DAY_SECS);
    let sizes: Vec<_> = forecast
        .months
        .iter()
        .map(|it| it.archive_bytes as f64 / forecast.months[0].archive_bytes as f64)
        .collect();
    assert_eq!(sizes, [1.0, 2.5, 5.0]);
    assert!(report::html(&forecast).contains("cost in &lt;b&gt;"));
}

#[test]
fn unverified_old_and_invalid_prices_are_named() {
    let parse =
        |from: &str, to: &str| PriceList::from_fields(toml::from_str(&PriceList::BUILT_IN.replace(from, to)).unwrap());
    let (now, later) = (Timestamp(1_799_000_000_000), Timestamp(1_831_000_000_000));
    let verified = parse("= false", "= true").unwrap();
    assert_eq!(
        [
            PriceList::built_in().warnings(now),
            verified.warnings(now),
            verified.warnings(later)
        ]
        .map(|it| it.len()),
        [4, 0, 1]
    );
    for (from, to, key) in [
        ("2026-12-29", "29.12.2026", "date"),
        ("= 400000,", "= 0,", "azure.editions[0].messages_day"),
        ("= 5000", "= 500", "aws.message_tiers"),
    ] {
        assert_eq!(parse(from, to).unwrap_err().0, key);
    }
}
