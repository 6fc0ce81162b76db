//! Publishes binary payloads over MQTT 3.1.1 with QoS 1. The simulator's payloads are text.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use simulator::clients::mqtt::SimMqttClient;
use simulator::clients::within;
use simulator::protocol::{SimConnectOptions, SimMqttVersion};
use tokio::io::AsyncReadExt;

/// Messages in flight per device.
const WINDOW: u16 = 16;
const TIMEOUT: Duration = Duration::from_secs(30);
const PUBACK_BYTES: usize = 4;

pub struct BurstPublisher {
    /// With their topics.
    devices: Vec<(SimMqttClient, String)>,
    payloads: Vec<Vec<u8>>,
}

impl BurstPublisher {
    pub async fn connect(endpoints: &[SocketAddr], count: u32, payloads: Vec<Vec<u8>>) -> Result<Self, HarnessError> {
        let mut devices = Vec::new();
        for (number, endpoint) in (0..count).zip(endpoints.iter().cycle()) {
            let id = format!("bench-{number}");
            let options = SimConnectOptions::new(&id, 0);
            let client = within(TIMEOUT, SimMqttClient::open(*endpoint, SimMqttVersion::V311, &options)).await;
            let client = client.map_err(|error| HarnessError::new("failed to connect a device", error))?;
            devices.push((client, format!("devices/{id}/telemetry")));
        }
        Ok(Self { devices, payloads })
    }

    /// Returns the number of messages, all of which are acknowledged.
    pub async fn publish(&mut self, duration: Duration, interrupt: &Interrupt) -> Result<usize, HarnessError> {
        let failed = |error: io::Error| HarnessError::new("failed to publish", error);
        let end = Instant::now() + duration;
        let mut sent = 0;
        let mut acks = [0; PUBACK_BYTES * WINDOW as usize];
        loop {
            interrupt.check()?;
            let is_first = sent == 0;
            let is_last = !is_first && Instant::now() >= end;
            for (client, topic) in &mut self.devices {
                if !is_first {
                    within(TIMEOUT, client.stream.read_exact(&mut acks))
                        .await
                        .map_err(failed)?;
                }
                for id in (1..=WINDOW).filter(|_| !is_last) {
                    client.publish(topic, Some(id), &[], &self.payloads[sent % self.payloads.len()]);
                    sent += 1;
                }
                client.flush().await.map_err(failed)?;
            }
            if is_last {
                return Ok(sent);
            }
        }
    }
}
