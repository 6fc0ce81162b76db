//! Measures the latency of a cloud-to-device message to a connected device: the HTTP request to one node, the quorum
//! commit, and MQTT delivery from another node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use futures::{SinkExt as _, StreamExt as _};
use node_api::client::ApiClient;
use node_api::messages::MessageBody;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v3::{Codec, Connect, Packet};
use serde_json::value::{to_raw_value, RawValue};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_util::codec::Framed;

use crate::harness::{HarnessError, Interrupt};
use crate::local_cluster::LocalCluster;
use crate::report::{BenchReport, MeasuredSystem};
use crate::{log_progress, BenchArgs};

/// Number of devices, each with at most one message in flight.
const DEVICES: usize = 16;
/// Messages per measurement.
const MESSAGES: usize = 1_000;
const DEADLINE: Duration = Duration::from_secs(10);

type MqttFramed = Framed<TcpStream, Codec>;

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
            report.add(
                MeasuredSystem::Holdfast,
                format!("{} (p50)", named(label)),
                "ms",
                &[at(&times, 0.5)],
            );
            report.add(
                MeasuredSystem::Holdfast,
                format!("{} (p99)", named(label)),
                "ms",
                &[at(&times, 0.99)],
            );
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
        let failed = |label: &str| HarnessError::new(format!("device {id}"), label);
        let stream = TcpStream::connect(node).await.map_err(|e| failed(&e.to_string()))?;
        let _ = stream.set_nodelay(true);
        let mut link = Framed::new(stream, Codec::new(1 << 20));
        let connect = Connect {
            clean_session: true,
            keep_alive: 60,
            client_id: ByteString::from(id),
            ..Connect::default()
        };
        let filter = ByteString::from(format!("devices/{id}/messages/+"));
        let subscribe = Packet::Subscribe {
            packet_id: NonZeroU16::MIN,
            topic_filters: vec![(filter, QoS::AtLeastOnce)],
        };
        for (packet, expected) in [(Packet::Connect(Box::new(connect)), "CONNACK"), (subscribe, "SUBACK")] {
            link.send(packet).await.map_err(|e| failed(&e.to_string()))?;
            let response = tokio::time::timeout(DEADLINE, link.next()).await;
            match response {
                Ok(Some(Ok((Packet::ConnectAck(_) | Packet::SubscribeAck { .. }, _)))) => {}
                _ => return Err(failed(&format!("no {expected}"))),
            }
        }
        let (tx, arrivals) = mpsc::unbounded_channel();
        tokio::spawn(receive(link, tx));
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
async fn receive(mut link: MqttFramed, arrivals: mpsc::UnboundedSender<(String, Instant)>) {
    while let Some(Ok((packet, _))) = link.next().await {
        let Packet::Publish(publish) = packet else { continue };
        let id = publish.topic.rsplit('/').next().unwrap_or_default().to_owned();
        if arrivals.send((id, Instant::now())).is_err() {
            return;
        }
        let Some(packet_id) = publish.packet_id else { continue };
        if link.send(Packet::PublishAck { packet_id }).await.is_err() {
            return;
        }
    }
}
