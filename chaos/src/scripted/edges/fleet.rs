//! The devices of `edge-offline`. Each resends a reading under the same message id until it is acknowledged, so the
//! drill knows exactly what the edge has accepted.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use actor_types::time::Timestamp;
use simulator::clients::mqtt::SimMqttClient;
use simulator::protocol::{SimConnectOptions, SimIncomingPacket, SimMqttVersion, SimPubackOutcome};

pub const READINGS_PER_DAY: u64 = 96;
const READING_INTERVAL_MS: u64 = 86_400_000 / READINGS_PER_DAY;
/// The real time between two readings.
const PAUSE: Duration = Duration::from_millis(20);
/// From high to low priority, with the default expressions.
pub const STREAMS: [&str; 3] = ["alarm", "data", "debug"];

pub fn device_id(device: u32) -> String {
    format!("drill-{device}")
}

/// An index into [`STREAMS`].
pub fn priority_of(number: u64) -> usize {
    [0, 1, 2, 1, 2, 1, 2, 2][number as usize % 8]
}

#[derive(Clone)]
pub struct ReadingSender {
    pub edge: SocketAddr,
    /// The device time of reading 0.
    pub first_at: Timestamp,
    pub acknowledged: Arc<AtomicU64>,
}

impl ReadingSender {
    pub fn time_of(&self, number: u64) -> Timestamp {
        self.first_at.plus_millis(number * READING_INTERVAL_MS)
    }

    pub async fn send(self, device: u32, mut numbers: Range<u64>) {
        while self.session(device, &mut numbers).await.is_none() {
            tokio::time::sleep(10 * PAUSE).await;
        }
    }

    /// Removes the acknowledged readings from `numbers`. `None` if the connection has failed.
    async fn session(&self, device: u32, numbers: &mut Range<u64>) -> Option<()> {
        let id = device_id(device);
        let options = SimConnectOptions::new(&id, 60);
        let mut client = SimMqttClient::open(self.edge, SimMqttVersion::V5, &options)
            .await
            .ok()?;
        for number in numbers.clone() {
            self.publish(&mut client, &id, number);
            let SimIncomingPacket::Acknowledged { outcome, .. } = client.exchange().await.ok()? else {
                return None;
            };
            matches!(outcome, SimPubackOutcome::Stored(_)).then_some(())?;
            numbers.start += 1;
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        Some(())
    }

    fn publish(&self, client: &mut SimMqttClient, id: &str, number: u64) {
        let stream = STREAMS[priority_of(number)];
        let properties = [("message-id", number), ("hf-device-time", self.time_of(number).0)];
        let texts = properties.map(|(name, value)| (name.as_bytes(), value.to_string()));
        let properties = texts.each_ref().map(|(name, value)| (*name, value.as_bytes()));
        // Varied, because the drill counts the bytes of compressed uploads.
        let words = (0..if stream == "debug" { 62 } else { 0 }).map(|word| {
            let mut hasher = std::hash::DefaultHasher::new();
            std::hash::Hash::hash(&(&id, number, word), &mut hasher);
            format!("{:016x}", std::hash::Hasher::finish(&hasher))
        });
        let payload = serde_json::json!({ "n": number, "log": words.collect::<Vec<_>>().concat() });
        let topic = format!("devices/{id}/telemetry/{stream}");
        client.publish(&topic, Some(1), &properties, payload.to_string().as_bytes());
    }
}
