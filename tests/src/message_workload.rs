//! Sends messages to devices while a test injects faults, then verifies that every acknowledged message was delivered
//! in order and settled exactly once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::{json, Value};

use crate::clients::http::TestHttpClient;
use crate::clients::inbox::{InboxConnectOptions, InboxDevice};
use crate::harness::{eventually, TestCluster};

const DEVICES: usize = 4;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Retry delay while the cluster is down. It only paces the test.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Sends messages to a few devices in turn until it is stopped.
pub struct MessageWorkload {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    prefix: String,
    sender: JoinHandle<Vec<Vec<String>>>,
    devices: Vec<JoinHandle<Vec<String>>>,
    stop_devices: Arc<AtomicBool>,
}

impl MessageWorkload {
    pub fn start(cluster: &TestCluster, prefix: &str) -> Self {
        let (stop, stop_devices) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let devices = (0..DEVICES)
            .map(|at| {
                let (nodes, id, stop_devices) = (cluster.mqtt(), device(prefix, at), stop_devices.clone());
                std::thread::spawn(move || receive(&nodes, at, &id, &stop_devices))
            })
            .collect();
        let sender = {
            let (nodes, token, prefix) = (cluster.http(), cluster.file.token.clone(), prefix.to_owned());
            let (stop, acknowledged) = (stop.clone(), acknowledged.clone());
            std::thread::spawn(move || send(&nodes, &token, &prefix, &stop, &acknowledged))
        };
        Self {
            stop,
            acknowledged,
            prefix: prefix.to_owned(),
            sender,
            devices,
            stop_devices,
        }
    }

    /// Waits until `more` further messages are acknowledged.
    #[track_caller]
    pub fn wait_for_acks(&self, more: u64) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + more;
        eventually("messages are queued", DRAIN_TIMEOUT, || {
            let now = self.acknowledged.load(Ordering::Relaxed);
            (now >= goal).then_some(()).ok_or_else(|| format!("{now} of {goal}"))
        });
    }

    /// Stops the load, waits for the queues to drain, and verifies the delivery guarantees.
    ///
    /// # Panics
    /// If an acknowledged message was lost, settled twice, or delivered out of order.
    pub fn finish_and_verify(self, cluster: &TestCluster) {
        self.stop.store(true, Ordering::Relaxed);
        let acknowledged = self.sender.join().expect("the sender runs until it is stopped");
        let http = TestHttpClient::new(cluster.http()[0], &cluster.file.token);
        for at in 0..DEVICES {
            let path = format!("/api/v1/devices/{}/messages", device(&self.prefix, at));
            eventually("the queue drains", DRAIN_TIMEOUT, || {
                let queue = http.get(&path).json();
                let waiting = queue["items"].as_array().map_or(usize::MAX, Vec::len);
                (waiting == 0).then_some(()).ok_or_else(|| queue.to_string())
            });
        }
        self.stop_devices.store(true, Ordering::Relaxed);
        let received: Vec<Vec<String>> = self
            .devices
            .into_iter()
            .map(|device| device.join().expect("a device runs until it is stopped"))
            .collect();
        let mut total = 0;
        for at in 0..DEVICES {
            total += acknowledged[at].len();
            verify_device(&http, &device(&self.prefix, at), &acknowledged[at], &received[at]);
        }
        println!("verified: {total} messages acknowledged, all received in order and settled once");
    }
}

fn device(prefix: &str, at: usize) -> String {
    format!("{prefix}-inbox-{at}")
}

/// Retries each message with the same id until it is acknowledged.
fn send(nodes: &[SocketAddr], token: &str, prefix: &str, stop: &AtomicBool, count: &AtomicU64) -> Vec<Vec<String>> {
    let clients: Vec<TestHttpClient> = nodes.iter().map(|node| TestHttpClient::new(*node, token)).collect();
    let mut acknowledged = vec![Vec::new(); DEVICES];
    let mut client_index = 0;
    for number in 0.. {
        let at = number % DEVICES;
        let path = format!("/api/v1/devices/{}/messages", device(prefix, at));
        let id = format!("m-{number}");
        let body = json!({"payload": number, "message_id": id}).to_string();
        loop {
            let response = clients[client_index].try_send(reqwest::Method::POST, &path, &[], body.clone().into());
            if response.is_some_and(|response| matches!(response.status, 200 | 201)) {
                break;
            }
            if stop.load(Ordering::Relaxed) {
                return acknowledged;
            }
            client_index = (client_index + 1) % clients.len();
            std::thread::sleep(RETRY_DELAY);
        }
        acknowledged[at].push(id);
        count.fetch_add(1, Ordering::Relaxed);
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
    acknowledged
}

/// A device that acknowledges every message and reconnects to the next node after a disconnect. Returns the ids in
/// order of arrival.
fn receive(nodes: &[SocketAddr], first: usize, id: &str, stop_devices: &AtomicBool) -> Vec<String> {
    let mut received = Vec::new();
    let filter = format!("devices/{id}/messages/#");
    for node in (0..nodes.len()).cycle().skip(first) {
        if stop_devices.load(Ordering::Relaxed) {
            break;
        }
        let login = InboxConnectOptions::RESUMED;
        let Some(mut inbox) = InboxDevice::try_open(nodes[node], id, login) else {
            std::thread::sleep(RETRY_DELAY);
            continue;
        };
        // The subscription survives a node failure; only a new session must subscribe.
        if !inbox.session_present && !inbox.try_subscribe(&filter, 1) {
            continue;
        }
        while let Some(delivery) = inbox.next_until(stop_devices) {
            inbox.acknowledge(&delivery);
            received.push(delivery.message_id);
        }
    }
    received
}

fn verify_device(http: &TestHttpClient, device: &str, acknowledged: &[String], received: &[String]) {
    let mut seen = BTreeSet::new();
    let first: Vec<&String> = received.iter().filter(|id| seen.insert(*id)).collect();
    let lost: Vec<&String> = acknowledged.iter().filter(|id| !seen.contains(id)).collect();
    assert!(lost.is_empty(), "{device}: acknowledged and never delivered: {lost:?}");
    let number = |id: &&String| id[2..].parse::<u64>().expect("ids are numbered");
    let order: Vec<u64> = first.iter().map(number).collect();
    assert!(order.is_sorted(), "{device}: out of order: {order:?}");
    let path = format!("/api/v1/devices/{device}/messages");
    let feedback = http.get(&format!("{path}/feedback?limit=1000")).expect(200).json();
    let mut outcomes_by_id: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for item in feedback["items"].as_array().expect("items") {
        let text = |name: &str| item[name].as_str().unwrap_or_default().to_owned();
        outcomes_by_id
            .entry(text("message_id"))
            .or_default()
            .push(text("outcome"));
    }
    for (id, outcomes) in outcomes_by_id {
        assert_eq!(outcomes, ["completed"], "{device}: {id}");
    }
    let dead = http.get(&format!("{path}/dead")).expect(200).json();
    assert_eq!(dead["items"], Value::Array(Vec::new()), "{device}");
}
