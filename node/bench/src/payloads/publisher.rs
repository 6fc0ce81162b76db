//! Publishes binary payloads over MQTT 3.1.1 with QoS 1. The simulator's payloads are text.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use simulator::clients::mqtt::SimMqttClient;
use simulator::clients::within;
use simulator::protocol::{SimConnectOptions, SimMqttVersion};
use tokio::io::AsyncReadExt;

use super::sparkplug::SEQUENCE_LENGTH;
use crate::{workers, BenchArgs};

pub const NATIVE_TOPIC: &str = "devices/{id}/telemetry";
/// Messages in flight per device.
const WINDOW: u16 = 16;
const TIMEOUT: Duration = Duration::from_secs(30);
const PUBACK_BYTES: usize = 4;

pub struct BurstPublisher {
    devices: Vec<PublishingDevice>,
    payloads: Vec<Vec<u8>>,
}

struct PublishingDevice {
    client: SimMqttClient,
    id: String,
    topic: String,
    /// Each device sends the payloads in order.
    next_payload: usize,
}

impl BurstPublisher {
    /// Connects the devices that [`crate::bulk::register`] would name. `{id}` in `topic` is replaced by their IDs.
    pub async fn connect(
        endpoints: &[SocketAddr],
        (prefix, count): (&str, u32),
        topic: &str,
        payloads: Vec<Vec<u8>>,
    ) -> Result<Self, HarnessError> {
        let mut devices = Vec::new();
        for (number, endpoint) in (1..=count).zip(endpoints.iter().cycle()) {
            let id = format!("{prefix}-{number}");
            let options = SimConnectOptions::new(&id, 0);
            let client = within(TIMEOUT, SimMqttClient::open(*endpoint, SimMqttVersion::V311, &options)).await;
            let client = client.map_err(|error| HarnessError::new("failed to connect a device", error))?;
            devices.push(PublishingDevice {
                client,
                topic: topic.replace("{id}", &id),
                id,
                next_payload: number as usize * SEQUENCE_LENGTH,
            });
        }
        Ok(Self { devices, payloads })
    }

    /// Queues a message with QoS 0 before the first burst of each device.
    pub fn begin_with(&mut self, topic: &str, payload: &[u8]) {
        for PublishingDevice { client, id, .. } in &mut self.devices {
            client.publish(&topic.replace("{id}", id), None, &[], payload);
        }
    }

    /// Warms up, then returns the CPU time of all nodes per message, in microseconds.
    pub async fn cpu_per_message(
        &mut self,
        args: &BenchArgs,
        cluster: &LocalCluster,
        interrupt: &Interrupt,
    ) -> Result<f64, HarnessError> {
        self.publish(args.warm_up, interrupt).await?;
        let nodes = cluster.processes()?;
        let before = workers::total_cpu_time(&nodes);
        let acked = self.publish(args.time, interrupt).await?;
        Ok(workers::total_cpu_time(&nodes).saturating_sub(before).as_secs_f64() * 1e6 / acked as f64)
    }

    /// Returns the number of messages, all of which are acknowledged.
    async fn publish(&mut self, duration: Duration, interrupt: &Interrupt) -> Result<usize, HarnessError> {
        let failed = |error: io::Error| HarnessError::new("failed to publish", error);
        let end = Instant::now() + duration;
        let mut sent = 0;
        let mut acks = [0; PUBACK_BYTES * WINDOW as usize];
        loop {
            interrupt.check()?;
            let is_first = sent == 0;
            let is_last = !is_first && Instant::now() >= end;
            for device in &mut self.devices {
                let client = &mut device.client;
                if !is_first {
                    within(TIMEOUT, client.stream.read_exact(&mut acks))
                        .await
                        .map_err(failed)?;
                }
                for id in (1..=WINDOW).filter(|_| !is_last) {
                    let payload = &self.payloads[device.next_payload % self.payloads.len()];
                    client.publish(&device.topic, Some(id), &[], payload);
                    device.next_payload += 1;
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
