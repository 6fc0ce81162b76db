//! Tests the reference fleet against a third-party broker, Debian's mosquitto.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)]

use std::time::{Duration, Instant};

use holdfast_tests::clients::mosquitto::TestMosquitto;
use holdfast_tests::witness::{FleetConfig, WitnessFleet, WitnessLoad, WitnessProgress, WitnessTiming};

fn eventually(what: &str, condition: impl FnMut() -> bool) {
    test_wait::until(what, Duration::from_secs(120), condition);
}

/// Every publish is acknowledged once with both MQTT versions, even if the broker is killed and outstanding messages
/// are resent.
#[test]
fn every_publish_is_acknowledged_once_across_a_broker_restart() {
    let broker = TestMosquitto::start();
    let per_device = 2_000;
    let config = FleetConfig {
        endpoints: vec![broker.address],
        devices: 20,
        load: WitnessLoad::Closed { window: 16 },
        timing: WitnessTiming {
            messages_per_device_max: per_device,
            ..Default::default()
        },
        threads: 2,
        ..Default::default()
    };
    let fleet = WitnessFleet::start(config).unwrap();
    assert!(fleet.wait_connected(20, Duration::from_secs(10)));
    fleet.measure();
    fleet.publish();
    eventually("timed out waiting for acknowledgements", || {
        WitnessProgress::read(&fleet.progress.acknowledged) > 5_000
    });
    let port = broker.address.port();
    drop(broker);
    let _restarted = TestMosquitto::start_on(port);
    let all = 20 * u64::from(per_device);
    eventually("timed out waiting for all acknowledgements", || {
        WitnessProgress::read(&fleet.progress.acknowledged) == all
    });
    let report = fleet.finish(Duration::from_secs(10)).unwrap();
    assert_eq!(report.ledger.acknowledged(), all);
    assert_eq!(report.ledger.unknown(), 0);
    assert!(report.ledger.reconnects() >= 20);
    assert_eq!(report.latency.len(), all);
    for device in &report.ledger.devices {
        let numbers: Vec<u32> = device.acks.iter().map(|ack| ack.n).collect();
        assert_eq!(numbers, (1..=per_device).collect::<Vec<_>>(), "{}", device.device);
    }
}

/// An open-loop load keeps its rate and schedule despite the window.
#[test]
fn open_loop_load_follows_its_schedule() {
    let broker = TestMosquitto::start();
    let config = FleetConfig {
        endpoints: vec![broker.address],
        devices: 10,
        load: WitnessLoad::open(1_000.0, 10, 8),
        timing: WitnessTiming {
            messages_per_device_max: 100,
            ..Default::default()
        },
        ..Default::default()
    };
    let fleet = WitnessFleet::start(config).unwrap();
    assert!(fleet.wait_connected(10, Duration::from_secs(10)));
    let started = Instant::now();
    fleet.publish();
    eventually("timed out waiting for all acknowledgements", || {
        WitnessProgress::read(&fleet.progress.acknowledged) == 1_000
    });
    // 100 messages 10 ms apart take at least this long, because nothing is sent early.
    assert!(started.elapsed() >= Duration::from_millis(985));
    fleet.finish(Duration::from_secs(10)).unwrap();
}
