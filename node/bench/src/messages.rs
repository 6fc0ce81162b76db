//! Measures the latency of a cloud-to-device message to a connected device: the HTTP request to one node, the quorum
//! commit, and MQTT delivery from another node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_api::client::ApiClient;
use node_api::messages::MessageBody;
use serde_json::value::{to_raw_value, RawValue};
use simulator::clients::mqtt::SimMqttClient;
use simulator::clients::within;
use simulator::protocol::{SimConnectOptions, SimIncomingPacket, SimMqttVersion};
use tokio::sync::mpsc;

use crate::report::BenchReport;
use crate::{log_progress, BenchArgs};

/// Number of devices, each with at most one message in flight.
const DEVICES: usize = 16;
/// Messages per measurement.
const MESSAGES: usize = 1_000;
const DEADLINE: Duration = Duration::from_secs(10);

/// Latencies of one message, in milliseconds since the request.
struct MessageLatency {
    answered: f64,
    delivered: f64,
}

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    for concurrency in [1, DEVICES] {
        log_progress(&format!("messages to devices, {concurrency} at a time"));
        interrupt.sleep(Duration::ZERO)?;
        let samples = cluster.runtime().block_on(run(args, cluster, concurrency))?;
        let named = |label| format!("message, {concurrency} at a time: request to {label}");
        for (label, latency) in [
            ("response", answered as fn(&MessageLatency) -> f64),
            ("device", delivered),
        ] {
            let mut times: Vec<f64> = samples.iter().map(latency).collect();
            times.sort_by(f64::total_cmp);
            report.add(format!("{} (p50)", named(label)), "ms", &[at(&times, 0.5)]);
            report.add(format!("{} (p99)", named(label)), "ms", &[at(&times, 0.99)]);
        }
    }
    Ok(())
}

fn answered(sample: &MessageLatency) -> f64 {
    sample.answered
}

fn delivered(sample: &MessageLatency) -> f64 {
    sample.delivered
}

fn at(sorted: &[f64], quantile: f64) -> f64 {
    let index = (sorted.len() as f64 * quantile) as usize;
    sorted[index.min(sorted.len() - 1)]
}

async fn run(
    args: &BenchArgs,
    cluster: &LocalCluster,
    concurrency: usize,
) -> Result<Vec<MessageLatency>, HarnessError> {
    let (mqtt, clients) = (cluster.mqtt(), cluster.clients());
    let workers = (0..concurrency).map(|worker| {
        let id = format!("messages-{concurrency}-{worker}");
        // Send through one node and receive through another.
        let (gateway, client) = (mqtt[worker % mqtt.len()], &clients[(worker + 1) % clients.len()]);
        let payload = to_raw_value(&"x".repeat(args.payload as usize)).expect("a string serializes");
        async move {
            let mut device = ReceivingDevice::connect(gateway, &id).await?;
            run_worker(client, (&id, &mut device), &payload, MESSAGES / concurrency).await
        }
    });
    let samples = futures::future::try_join_all(workers).await?;
    Ok(samples.into_iter().flatten().collect())
}

async fn run_worker(
    client: &ApiClient,
    (device_id, device): (&str, &mut ReceivingDevice),
    payload: &RawValue,
    count: usize,
) -> Result<Vec<MessageLatency>, HarnessError> {
    let failed = |label: String| HarnessError::new("a message", label);
    let mut samples = Vec::with_capacity(count);
    for number in 0..count {
        let id = format!("m{number}");
        let body = MessageBody {
            payload: Some(payload.to_owned()),
            message_id: Some(id.clone()),
            ..MessageBody::default()
        };
        let started = Instant::now();
        let response = client
            .send_message(device_id, &body)
            .await
            .map_err(|e| failed(e.to_string()))?;
        let answered = started.elapsed();
        if response.status != 201 {
            return Err(failed(format!("unexpected status {}", response.status)));
        }
        let arrived = device
            .arrival_of(&id)
            .await
            .ok_or_else(|| failed("not delivered in time".into()))?;
        samples.push(MessageLatency {
            answered: answered.as_secs_f64() * 1e3,
            delivered: arrived.duration_since(started).as_secs_f64() * 1e3,
        });
    }
    Ok(samples)
}

/// A connected device that records the arrival time of messages and acknowledges them.
struct ReceivingDevice {
    arrivals: mpsc::UnboundedReceiver<(String, Instant)>,
    early: BTreeMap<String, Instant>,
}

impl ReceivingDevice {
    async fn connect(node: SocketAddr, id: &str) -> Result<Self, HarnessError> {
        let subscribed = within(DEADLINE, async {
            let mut client = SimMqttClient::open(node, SimMqttVersion::V311, &SimConnectOptions::new(id, 60)).await?;
            client.subscribe_and_wait(&format!("devices/{id}/messages/+")).await?;
            Ok(client)
        });
        let failed = |error| HarnessError::new(format!("device {id}"), error);
        let client = subscribed.await.map_err(failed)?;
        let (tx, arrivals) = mpsc::unbounded_channel();
        tokio::spawn(receive(client, tx));
        Ok(Self {
            arrivals,
            early: BTreeMap::new(),
        })
    }

    async fn arrival_of(&mut self, id: &str) -> Option<Instant> {
        let wait = async {
            loop {
                if let Some(at) = self.early.remove(id) {
                    return Some(at);
                }
                let (id, at) = self.arrivals.recv().await?;
                self.early.insert(id, at);
            }
        };
        tokio::time::timeout(DEADLINE, wait).await.ok().flatten()
    }
}

/// Runs until the connection closes or the receiver is dropped.
async fn receive(mut client: SimMqttClient, arrivals: mpsc::UnboundedSender<(String, Instant)>) {
    while let Ok(packet) = client.exchange().await {
        let SimIncomingPacket::Message { topic, .. } = packet else {
            continue;
        };
        let id = topic.rsplit('/').next().unwrap_or_default().to_owned();
        if arrivals.send((id, Instant::now())).is_err() {
            return;
        }
    }
}
