#![allow(clippy::unwrap_used)]
//! Telemetry fills the disks of some nodes while their leaders still have space. Deleting devices brings those nodes
//! back, without a restart.

use std::process::Command;
use std::time::Duration;

use holdfast_tests::clients::raw;
use holdfast_tests::harness::{as_soon_as, client, eventually, eventually_true, TestCluster};
use holdfast_tests::small_disk::SmallDisk;
use rand::{RngCore, SeedableRng};
use reqwest::Method;

const TIMEOUT: Duration = Duration::from_secs(240);
const DISK_MIB: u32 = 300;
const DEVICES: u32 = 16;
const MESSAGE_BYTES: usize = 200_000;

struct UnequalCluster {
    cluster: TestCluster,
    http: reqwest::Client,
    _disks: Vec<SmallDisk>,
}

impl UnequalCluster {
    fn start(small: &[u64], feed_retention: &str) -> Option<Self> {
        let Some(disks) = small
            .iter()
            .map(|_| SmallDisk::mount(DISK_MIB))
            .collect::<Option<Vec<_>>>()
        else {
            eprintln!("not tested: a full disk needs permission to mount a tmpfs");
            return None;
        };
        let env = [
            ("HOLDFAST_FEED_RETENTION", feed_retention),
            ("HOLDFAST_STORAGE_FLUSH_INTERVAL", "2s"),
        ];
        let mut cluster = TestCluster::up_with(3, &env);
        for (id, disk) in small.iter().zip(&disks) {
            cluster.stop(*id);
            let (data, moved) = (cluster.node(*id).dir.join("data"), disk.path().join("data"));
            std::fs::remove_file(data.join("reserve")).unwrap();
            assert!(Command::new("mv").args([&data, &moved]).status().unwrap().success());
            std::os::unix::fs::symlink(moved, data).unwrap();
        }
        cluster.start_all();
        let started = Self {
            cluster,
            http: client(TIMEOUT),
            _disks: disks,
        };
        for device in 0..DEVICES {
            eventually_true("a device is registered", TIMEOUT, || {
                started.send(Method::PUT, &device.to_string(), b"{}".into()) < 300
            });
        }
        Some(started)
    }

    fn send(&self, method: Method, path: &str, body: Vec<u8>) -> u16 {
        let url = format!("http://{}/api/v1/devices/{path}", self.cluster.node(1).http);
        let request = self
            .http
            .request(method, url)
            .bearer_auth(&self.cluster.file.token)
            .body(body);
        self.cluster.send(request).unwrap().status
    }

    /// Sends as much telemetry as a small disk holds. Returns whether all of it was accepted.
    fn fill(&self) -> bool {
        let (mut rng, mut body) = (rand::rngs::StdRng::seed_from_u64(1), vec![0; MESSAGE_BYTES]);
        (0..(DISK_MIB << 20) / MESSAGE_BYTES as u32).all(|number| {
            rng.fill_bytes(&mut body);
            let path = format!("{}/telemetry", number % DEVICES);
            as_soon_as("node 1 stores or rejects a message", TIMEOUT, || {
                match self.send(Method::POST, &path, body.clone()) {
                    201 => Ok(true),
                    429 if self.reports(2, "disk_low") && self.cluster.leaders().iter().all(|id| *id == 1) => Ok(false),
                    status => Err(status.to_string()),
                }
            })
        })
    }

    fn reports(&self, id: u64, reason: &str) -> bool {
        self.cluster
            .counter(id, &format!("holdfast_node_unfit{{reason=\"{reason}\"}}"))
            > 0.0
    }

    fn assert_deletion_restores_all_nodes(&self) {
        for device in DEVICES / 4..DEVICES {
            eventually_true("a device is deleted", TIMEOUT, || {
                matches!(
                    self.send(Method::DELETE, &device.to_string(), Vec::new()),
                    200..300 | 404
                )
            });
        }
        eventually("every node is healthy and in sync", TIMEOUT, || {
            let status: serde_json::Value = self.cluster.get(1, "/api/v1/cluster")?;
            let is_in_sync = |shard: &serde_json::Value| shard["progress"]["in_sync"] == serde_json::json!([1, 2, 3]);
            let is_restored = status["shards"].as_array().unwrap().iter().all(is_in_sync)
                && status["nodes"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .all(|node| node["unfit"][0].is_null());
            is_restored.then_some(()).ok_or(status["health_issues"].to_string())
        });
        eventually_true("telemetry is accepted", TIMEOUT, || {
            self.send(Method::POST, "0/telemetry", b"{}".into()) == 201
        });
        self.cluster.assert_digests_agree(TIMEOUT);
        self.cluster.assert_all_running();
    }
}

#[test]
fn one_full_disk_stops_no_telemetry_and_recovers() {
    let Some(nodes) = UnequalCluster::start(&[3], "0s") else {
        return;
    };
    assert!(nodes.fill());
    eventually_true("node 3 reports the cause", TIMEOUT, || {
        nodes.reports(3, "disk_too_small")
    });
    let mut device = raw::RawMqttClient::connected(nodes.cluster.node(3).mqtt, 5, "0");
    device.send(&raw::publish(5, "devices/0/telemetry", 1, false, b"{}"));
    assert_eq!(device.puback(1), 0, "node 3 forwards the telemetry of its connections");
    nodes.assert_deletion_restores_all_nodes();
}

/// The feed also holds the deleted messages.
#[test]
fn a_leader_does_not_fill_the_disks_of_its_majority() {
    let Some(nodes) = UnequalCluster::start(&[2, 3], "1d") else {
        return;
    };
    assert!(!nodes.fill());
    nodes.assert_deletion_restores_all_nodes();
}
