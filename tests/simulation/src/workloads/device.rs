//! Devices that publish telemetry with QoS 1, read and report their twins, receive cloud-to-device messages, and resend
//! after they reconnect.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::Rng;
use serde_json::{json, Value};
use simulator::drive::packet::{self, SimPublishHeader};
use simulator::history::{
    digest, ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryRecord, ReceiptPosition, SimOpKind,
    SimOpOutcome,
};
use simulator::protocol::{SimIncomingPacket, SimMqttVersion, SimPubackOutcome, MESSAGE_ID_PROPERTY};
use tokio::time::timeout;

use super::messages::MessageLedger;
use super::mqtt::{self, ConnectionLost, MqttClient};
use super::{device_key, rival, rules, twins, RUN};
use crate::coverage;
use crate::machine::time::{now_ms, now_us, sleep_ms};
use crate::world::{Phase, Violation, World};

/// Maximum unacknowledged messages per device.
const WINDOW: usize = 8;
/// How long an ordinary device waits for a response before it reconnects.
const RESPONSE_TIMEOUT_MS: u64 = 8_000;
/// An idle device pings, so that it notices when its node has lost power and restarted.
const PING_INTERVAL_MS: u64 = 3_000;
const PINGREQ: [u8; 2] = [0xc0, 0];
/// Interval at which an idle device checks the phase of the run.
const POLL_MS: u64 = 200;

/// The progress of all devices.
#[derive(Default)]
pub struct Fleet {
    /// Devices that are disconnected or wait for a response.
    busy: RefCell<BTreeSet<u32>>,
    /// The highest version of desired properties that each device has received.
    desired: RefCell<BTreeMap<u32, u64>>,
    /// Devices that have yet to send their last message.
    pending_last_message: RefCell<BTreeSet<u32>>,
}

impl Fleet {
    pub fn busy_devices(&self) -> Vec<u32> {
        self.busy.borrow().iter().copied().collect()
    }

    /// Makes every device publish one more message, which the recovered cluster must accept.
    pub fn request_last_messages(&self, devices: u32) {
        self.pending_last_message.borrow_mut().extend(0..devices);
        self.busy.borrow_mut().extend(0..devices);
    }

    pub fn desired_version(&self, device: u32) -> u64 {
        self.desired.borrow().get(&device).copied().unwrap_or(0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum DeviceBehavior {
    Steady,
    /// Disconnects whenever all its messages are acknowledged, and sleeps for seconds.
    Sleepy,
    /// Reconnects and resends with DUP if a response takes longer than this.
    Impatient {
        timeout_ms: u64,
    },
    /// A second client keeps connecting with the same id.
    Contested,
}

pub fn start(world: &Rc<World>, fleet: &Rc<Fleet>, ledger: &Rc<MessageLedger>) {
    for number in 0..world.schedule.load.devices {
        let mut rng = world.seeds.rng(format!("device {number}"));
        let behavior = match rng.random_range(0..6) {
            0 => DeviceBehavior::Sleepy,
            1 => DeviceBehavior::Contested,
            2 | 3 => DeviceBehavior::Impatient {
                timeout_ms: rng.random_range(400..1_500),
            },
            _ => DeviceBehavior::Steady,
        };
        // MQTT 3.1.1 has neither message ids nor receipts, so its duplicates are detected by packet id.
        let version = if behavior != DeviceBehavior::Contested && rng.random_ratio(1, 4) {
            SimMqttVersion::V311
        } else {
            SimMqttVersion::V5
        };
        if behavior == DeviceBehavior::Contested {
            actix_rt::spawn(world.track("rival client", rival::run(world.clone(), number)));
        }
        tracing::info!(number, ?behavior, ?version, "device");
        let device = Device {
            world: world.clone(),
            fleet: fleet.clone(),
            ledger: ledger.clone(),
            number,
            id: device_key(number).device.to_string(),
            behavior,
            version,
            next_message_ms: now_ms(),
            rng,
            operations: 0,
            last_message: None,
            unacknowledged: VecDeque::new(),
            requests: BTreeMap::new(),
        };
        actix_rt::spawn(device.run());
    }
}

struct Device {
    world: Rc<World>,
    fleet: Rc<Fleet>,
    ledger: Rc<MessageLedger>,
    number: u32,
    id: String,
    behavior: DeviceBehavior,
    version: SimMqttVersion,
    rng: SmallRng,
    next_message_ms: u64,
    /// Numbers messages and twin requests. A message's number is also its packet id.
    operations: u64,
    /// The number of the message that was sent after the recovery.
    last_message: Option<u64>,
    /// Messages with their encoded packets, oldest first.
    unacknowledged: VecDeque<(HistoryOp, Vec<u8>)>,
    /// Unanswered twin requests, by request id.
    requests: BTreeMap<u64, HistoryOp>,
}

/// The reason a device ends a working connection.
enum SessionEnd {
    Finished,
    TimedOut,
}

impl Device {
    async fn run(mut self) {
        while self.world.phase.get() < Phase::Audit {
            self.fleet.busy.borrow_mut().insert(self.number);
            let node = self.world.random_node(&mut self.rng);
            let connect = mqtt::connect(&self.world, node, &self.id, self.version);
            let connected = timeout(Duration::from_millis(self.timeout_ms()), connect).await;
            let pause_ms = match connected {
                Ok(Ok(client)) => {
                    tracing::debug!(device = self.number, node, "connected");
                    self.serve(client).await
                }
                _ => {
                    self.record_event(ConnectionEventKind::ConnectFailed);
                    self.rng.random_range(10..300)
                }
            };
            sleep_ms(pause_ms).await;
        }
    }

    fn timeout_ms(&self) -> u64 {
        match self.behavior {
            DeviceBehavior::Impatient { timeout_ms } => timeout_ms,
            _ => RESPONSE_TIMEOUT_MS,
        }
    }

    /// Uses a connection until it ends. Returns the time to wait before the next one.
    async fn serve(&mut self, mut client: MqttClient) -> u64 {
        self.record_event(ConnectionEventKind::Connected);
        let end = self.run_session(&mut client).await;
        for mut request in std::mem::take(&mut self.requests).into_values() {
            request.outcome = SimOpOutcome::Unknown;
            self.finish(request);
        }
        self.fleet.busy.borrow_mut().insert(self.number);
        match end {
            Ok(SessionEnd::Finished) => {
                self.record_event(ConnectionEventKind::Left);
                let _ = client.disconnect().await;
                return self.rng.random_range(500..4_000);
            }
            Ok(SessionEnd::TimedOut) if self.rng.random_bool(0.5) => client.stream.abandon(),
            Ok(SessionEnd::TimedOut) | Err(ConnectionLost) => {}
        }
        self.record_event(ConnectionEventKind::Lost);
        self.rng.random_range(1..100)
    }

    async fn run_session(&mut self, client: &mut MqttClient) -> Result<SessionEnd, ConnectionLost> {
        client
            .subscribe(&format!("devices/{}/#", self.id))
            .expect("a valid packet");
        for (op, encoded) in &mut self.unacknowledged {
            coverage::count("device: resent with DUP");
            op.sends += 1;
            packet::mark_dup(encoded);
            client.send(encoded);
        }
        self.request(client, SimOpKind::DeviceRead);
        let (mut last_progress_ms, mut last_ping_ms) = (now_ms(), now_ms());
        loop {
            let phase = self.world.phase.get();
            if self.is_idle() {
                last_progress_ms = now_ms();
                if now_ms() >= last_ping_ms + PING_INTERVAL_MS {
                    last_ping_ms = now_ms();
                    client.send(&PINGREQ);
                }
            }
            let may_publish = |device: &Self| phase == Phase::Faults && device.unacknowledged.len() < WINDOW;
            while may_publish(self) && self.next_message_ms <= now_ms() {
                self.publish(client);
            }
            if self.fleet.pending_last_message.borrow_mut().remove(&self.number) {
                self.last_message = Some(self.operations + 1);
                self.publish(client);
            }
            let is_bedtime = self.behavior == DeviceBehavior::Sleepy && phase == Phase::Faults && self.is_idle();
            if is_bedtime || phase == Phase::Audit {
                return Ok(SessionEnd::Finished);
            }
            if self.is_idle() {
                self.fleet.busy.borrow_mut().remove(&self.number)
            } else {
                self.fleet.busy.borrow_mut().insert(self.number)
            };
            let deadline_ms = last_progress_ms + self.timeout_ms();
            if now_ms() >= deadline_ms {
                return Ok(SessionEnd::TimedOut);
            }
            let next_ms = if may_publish(self) {
                self.next_message_ms
            } else {
                u64::MAX
            };
            let wait_ms = (next_ms.min(deadline_ms) - now_ms()).min(POLL_MS);
            if let Ok(packet) = timeout(Duration::from_millis(wait_ms), mqtt::exchange(client)).await {
                self.handle(packet?);
                last_progress_ms = now_ms();
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.unacknowledged.is_empty() && self.requests.is_empty()
    }

    fn begin(&mut self, kind: SimOpKind) -> HistoryOp {
        self.operations += 1;
        HistoryOp {
            intended_us: now_us(),
            sent_us: now_us(),
            ..HistoryOp::new(self.number, kind, self.operations)
        }
    }

    fn finish(&self, op: HistoryOp) {
        let done_us = now_us();
        self.world.record(HistoryRecord::Op(HistoryOp { done_us, ..op }));
    }

    fn publish(&mut self, client: &mut MqttClient) {
        self.next_message_ms += self
            .rng
            .random_range(0..=2 * self.world.schedule.load.message_interval_ms);
        let mut op = self.begin(SimOpKind::Telemetry);
        let payload = json!({ "n": op.n, "temperature": rules::draw_temperature(&mut self.rng) }).to_string();
        let (topic, message_id) = (format!("devices/{}/telemetry", self.id), format!("{RUN}-{}", op.n));
        (op.digest, op.has_id) = (digest(payload.as_bytes()), self.version == SimMqttVersion::V5);
        let header = SimPublishHeader {
            v5: op.has_id,
            packet_id: Some(op.n as u16),
            topic: topic.as_bytes(),
            properties: &[(MESSAGE_ID_PROPERTY.as_bytes(), message_id.as_bytes())],
        };
        let mut encoded = Vec::new();
        packet::publish(&header, payload.as_bytes(), &mut encoded);
        client.send(&encoded);
        self.unacknowledged.push_back((op, encoded));
        if self.requests.is_empty() && self.rng.random_ratio(1, 6) {
            self.request(client, SimOpKind::Report);
        }
    }

    fn request(&mut self, client: &mut MqttClient, kind: SimOpKind) {
        let op = self.begin(kind);
        let (action, payload) = match kind {
            SimOpKind::Report => ("reported", twins::marker(op.n)),
            _ => ("get", String::new()),
        };
        client.publish(
            &format!("devices/{}/twin/{action}/{}", self.id, op.n),
            None,
            &[],
            payload.as_bytes(),
        );
        self.requests.insert(op.n, op);
    }

    fn handle(&mut self, packet: SimIncomingPacket) {
        match packet {
            SimIncomingPacket::Acknowledged { packet_id, outcome } => self.acknowledged(packet_id.get(), outcome),
            SimIncomingPacket::Message { topic, payload, .. } => {
                if let Some((_, id)) = topic.rsplit_once("/messages/") {
                    return self.ledger.record_delivery(&self.world, self.number, id, &payload);
                }
                let body: Value = serde_json::from_slice(&payload).expect("twin messages are JSON");
                match topic.rsplit_once("/twin/res/") {
                    Some((_, request)) => self.answered(request.parse().expect("a request id"), &body),
                    None => self.saw_desired(body["$version"].as_u64().expect("a patch has a version")),
                }
            }
            _ => {}
        }
    }

    fn acknowledged(&mut self, packet_id: u16, outcome: SimPubackOutcome) {
        let at = self.unacknowledged.iter().position(|(op, _)| op.n as u16 == packet_id);
        let at = at.expect("the node acknowledges only packets that are in flight");
        let (mut op, _) = self.unacknowledged.remove(at).expect("it was found");
        op.acked_out_of_order = at > 0;
        match outcome {
            SimPubackOutcome::Refused(code) if self.last_message == Some(op.n) => {
                let detail = format!(
                    "{}: message {} was rejected with code {code:#x} after the recovery",
                    self.id, op.n
                );
                self.world.fail(Violation::new("serves_again", detail));
            }
            SimPubackOutcome::Refused(code) => op.outcome = SimOpOutcome::Refused(code.into()),
            SimPubackOutcome::Stored(None) => {}
            SimPubackOutcome::Stored(Some(receipt)) => {
                op.version = receipt.seq;
                op.position = Some(ReceiptPosition {
                    shard: receipt.shard.0,
                    term: receipt.term,
                    index: receipt.index,
                });
            }
        }
        self.finish(op);
    }

    fn answered(&mut self, request: u64, body: &Value) {
        let Some(mut op) = self.requests.remove(&request) else {
            return;
        };
        let number = |pointer| body.pointer(pointer).and_then(Value::as_u64).unwrap_or(0);
        match number("/status") {
            200 => {
                (op.version, op.other) = (number("/versions/desired"), number("/versions/reported"));
                self.saw_desired(op.version);
            }
            204 => op.version = number("/version"),
            _ => op.outcome = SimOpOutcome::Unknown,
        }
        self.finish(op);
    }

    fn saw_desired(&self, version: u64) {
        let highest = version.max(self.fleet.desired_version(self.number));
        self.fleet.desired.borrow_mut().insert(self.number, highest);
        self.finish(HistoryOp {
            version,
            ..HistoryOp::new(self.number, SimOpKind::DesiredSeen, 0)
        });
    }

    fn record_event(&self, kind: ConnectionEventKind) {
        record_event(&self.world, self.number, kind);
    }
}

/// Records a connection event. The history ends with the recovery, so that it shows which devices stayed connected.
pub fn record_event(world: &World, subject: u32, kind: ConnectionEventKind) {
    if world.phase.get() < Phase::Audit {
        world.record(HistoryRecord::ConnectionEvent(ConnectionEventRecord {
            subject,
            kind,
            at_us: now_us(),
            code: 0,
        }));
    }
}
