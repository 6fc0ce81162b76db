//! The devices of a stamp drill. They publish over MQTT 5, follow server references, and record every write.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use simulator::clients::mqtt::SimMqttClient;
use simulator::clients::within;
use simulator::payloads::SeededRng;
use simulator::protocol::{SimConnectOptions, SimIncomingPacket, SimMqttVersion, SimPubackOutcome};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Messages per second of the whole fleet, if each device sends at least every 5 s and at most every 50 ms.
const RATE: u64 = 500;
/// The bits of a receipt's term below the epoch.
const TERM_BITS: u32 = 40;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// One message. It is never sent again, so it may be stored at most once.
#[derive(Clone, Copy)]
pub struct Write {
    pub device: u32,
    pub number: u64,
    pub sent_us: u64,
    pub ack: Option<Acknowledgement>,
}

#[derive(Clone, Copy)]
pub struct Acknowledgement {
    pub at_us: u64,
    pub stamp: usize,
    pub epoch: u64,
}

struct FleetState {
    /// The stamp and MQTT address of each node.
    nodes: Vec<(usize, SocketAddr)>,
    interval_ms: u64,
    started: Instant,
    /// Each device reaches only the stamp of its own region.
    is_partitioned: AtomicBool,
    is_stopped: AtomicBool,
    writes: Mutex<Vec<Write>>,
}

pub struct Fleet {
    pub devices: u32,
    pub runtime: Runtime,
    state: Arc<FleetState>,
    tasks: Vec<JoinHandle<()>>,
}

pub fn device_id(device: u32) -> String {
    format!("drill-{device}")
}

impl Fleet {
    pub fn start(runtime: Runtime, nodes: Vec<(usize, SocketAddr)>, devices: u32, seed: u64) -> Self {
        let state = Arc::new(FleetState {
            nodes,
            interval_ms: (u64::from(devices) * 1_000 / RATE).clamp(50, 5_000),
            started: Instant::now(),
            is_partitioned: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            writes: Mutex::default(),
        });
        let device = |id| SimulatedDevice {
            fleet: state.clone(),
            id,
            sent: 0,
            rng: SeededRng::new(seed << 32 | u64::from(id)),
        };
        let tasks = (0..devices).map(|id| runtime.spawn(device(id).run())).collect();
        Self {
            devices,
            runtime,
            state,
            tasks,
        }
    }

    pub fn elapsed_us(&self) -> u64 {
        self.state.elapsed_us()
    }

    pub fn set_partitioned(&self, is_partitioned: bool) {
        self.state.is_partitioned.store(is_partitioned, Ordering::Relaxed);
    }

    /// Whether `stamp` has acknowledged a message that was sent at `since_us` or later.
    pub fn is_served_by(&self, stamp: usize, since_us: u64) -> bool {
        let writes = self.state.writes.lock().unwrap_or_else(PoisonError::into_inner);
        writes
            .iter()
            .rev()
            .any(|write| write.sent_us >= since_us && write.ack.is_some_and(|ack| ack.stamp == stamp))
    }

    /// Waits for the messages in flight, and returns all writes.
    pub fn stop(&mut self) -> Vec<Write> {
        self.state.is_stopped.store(true, Ordering::Relaxed);
        self.runtime.block_on(futures::future::join_all(self.tasks.drain(..)));
        std::mem::take(&mut self.state.writes.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl FleetState {
    fn elapsed_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }
}

struct SimulatedDevice {
    fleet: Arc<FleetState>,
    id: u32,
    sent: u64,
    rng: SeededRng,
}

impl SimulatedDevice {
    async fn run(mut self) {
        let mut reference: Option<SocketAddr> = None;
        while !self.fleet.is_stopped.load(Ordering::Relaxed) {
            let referenced = self
                .fleet
                .nodes
                .iter()
                .find(|(_, address)| Some(*address) == reference)
                .copied();
            let node =
                referenced.unwrap_or_else(|| self.fleet.nodes[self.rng.below(self.fleet.nodes.len() as u64) as usize]);
            reference = self.session(node).await.and_then(|text| text.parse().ok());
            sleep(Duration::from_millis(if reference.is_some() {
                10
            } else {
                self.fleet.interval_ms
            }))
            .await;
        }
    }

    fn may_use(&self, stamp: usize) -> bool {
        let is_cut = self.fleet.is_partitioned.load(Ordering::Relaxed) && self.id as usize % 2 != stamp;
        !is_cut && !self.fleet.is_stopped.load(Ordering::Relaxed)
    }

    /// Returns the server reference, if the node sent one.
    async fn session(&mut self, (stamp, address): (usize, SocketAddr)) -> Option<String> {
        self.may_use(stamp).then_some(())?;
        let id = device_id(self.id);
        let topic = format!("devices/{id}/telemetry");
        let stream = TcpStream::connect(address).await.ok()?;
        let mut client = SimMqttClient::new(stream, SimMqttVersion::V5, &SimConnectOptions::new(&id, 60)).ok()?;
        match within(RESPONSE_TIMEOUT, client.exchange()).await.ok()? {
            SimIncomingPacket::Connected { .. } => {}
            SimIncomingPacket::ConnectRefused { server_reference, .. } => return Some(server_reference?.to_string()),
            _ => return None,
        }
        while self.may_use(stamp) {
            self.sent += 1;
            let sent_us = self.fleet.elapsed_us();
            client.publish(&topic, Some(1), &[], self.sent.to_string().as_bytes());
            let response = within(RESPONSE_TIMEOUT, client.exchange()).await.ok();
            let ack = response.as_ref().and_then(epoch_of).map(|epoch| Acknowledgement {
                at_us: self.fleet.elapsed_us(),
                stamp,
                epoch,
            });
            let write = Write {
                device: self.id,
                number: self.sent,
                sent_us,
                ack,
            };
            self.fleet
                .writes
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(write);
            match response? {
                SimIncomingPacket::Acknowledged { .. } => {
                    sleep(Duration::from_millis(
                        self.fleet.interval_ms / 2 + self.rng.below(self.fleet.interval_ms),
                    ))
                    .await
                }
                SimIncomingPacket::Disconnected { server_reference, .. } => return Some(server_reference?.to_string()),
                _ => return None,
            }
        }
        None
    }
}

/// The epoch in the receipt of a successful PUBACK.
fn epoch_of(packet: &SimIncomingPacket) -> Option<u64> {
    match packet {
        SimIncomingPacket::Acknowledged {
            outcome: SimPubackOutcome::Stored(Some(receipt)),
            ..
        } => Some(receipt.term >> TERM_BITS),
        _ => None,
    }
}
