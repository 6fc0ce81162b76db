//! The fixture of tests that send invalid input to a node.

use std::sync::Arc;

use super::dev::DevCluster;
use super::raw::{publish, RawMqttClient};

/// Allowed growth of an idle node's anonymous memory: well above the limits for one client, and well below what
/// retaining the input would take.
pub const GROWTH_BYTES_MAX: u64 = 192 << 20;

/// A node that receives invalid input, with its memory baseline for the final check.
pub struct BadInputFixture {
    pub cluster: Arc<DevCluster>,
    pub anonymous_before: u64,
    pub name: &'static str,
}

impl BadInputFixture {
    pub fn new(name: &'static str) -> Self {
        let cluster = DevCluster::shared(1);
        let anonymous_before = cluster.anonymous_bytes(1);
        Self {
            cluster,
            anonymous_before,
            name,
        }
    }

    pub fn open(&self) -> RawMqttClient {
        RawMqttClient::open(self.cluster.node(1).mqtt)
    }

    pub fn connected(&self, version: u8, id: &str) -> RawMqttClient {
        RawMqttClient::connected(self.cluster.node(1).mqtt, version, id)
    }

    /// Sends `bytes` and returns the type and body of the first response packet, or `None` if the server just closes
    /// the connection.
    pub fn reply(&self, bytes: &[u8]) -> Option<(u8, Vec<u8>)> {
        let mut raw = self.open();
        raw.send(bytes);
        raw.next_packet()
    }

    pub fn topic(&self) -> String {
        format!("devices/{}/telemetry", self.name)
    }

    pub fn assert_still_serving(self) {
        for version in [4, 5] {
            let id = format!("{}-good-{version}", self.name);
            let mut good = self.connected(version, &id);
            good.send(&publish(version, format!("devices/{id}/telemetry"), 1, false, b"{}"));
            assert_eq!(good.puback(1), 0);
        }
        let grown = self.cluster.anonymous_bytes(1).saturating_sub(self.anonymous_before);
        assert!(
            grown < GROWTH_BYTES_MAX,
            "{}: anonymous memory grew by {grown} bytes",
            self.name
        );
        self.cluster.assert_no_panic();
        assert!(self.cluster.is_running(1));
    }
}
