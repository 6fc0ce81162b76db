//! The devices of `edge-offline`. Each resends a reading under the same message id until it is acknowledged, so the
//! drill knows exactly what the edge has accepted.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use actors::time::Timestamp;
use futures::{SinkExt as _, StreamExt as _};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{Codec, Connect, ConnectAckReason, Packet, PublishAckReason, PublishProperties};
use tokio::net::TcpStream;
use tokio_util::codec::Framed;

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
        let mut connection = Framed::new(TcpStream::connect(self.edge).await.ok()?, Codec::default());
        let connect = Connect {
            client_id: device_id(device).into(),
            clean_start: true,
            keep_alive: 60,
            ..Connect::default()
        };
        connection.send(Packet::Connect(Box::new(connect))).await.ok()?;
        matches!(connection.next().await?.ok()?.0, Packet::ConnectAck(ack) if ack.reason_code == ConnectAckReason::Success).then_some(())?;
        for number in numbers.clone() {
            connection.send(Packet::from(self.reading(device, number))).await.ok()?;
            matches!(connection.next().await?.ok()?.0, Packet::PublishAck(ack) if ack.reason_code == PublishAckReason::Success).then_some(())?;
            numbers.start += 1;
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        Some(())
    }

    fn reading(&self, device: u32, number: u64) -> Publish {
        let stream = STREAMS[priority_of(number)];
        let properties = [
            ("message-id", number),
            (actors::event_time::DEVICE_TIME_PROPERTY, self.time_of(number).0),
        ];
        let user_properties = properties
            .map(|(name, value)| (name.into(), value.to_string().into()))
            .into();
        Publish {
            dup: false,
            retain: false,
            qos: QoS::AtLeastOnce,
            topic: format!("devices/{}/telemetry/{stream}", device_id(device)).into(),
            packet_id: Some(NonZeroU16::MIN),
            payload: serde_json::json!({ "n": number, "log": "x".repeat(if stream == "debug" { 1_000 } else { 0 }) })
                .to_string()
                .into(),
            properties: Some(PublishProperties {
                user_properties,
                ..PublishProperties::default()
            }),
        }
    }
}
