//! Reads and writes twins while a test injects faults, and checks the history for linearizability.
//!
//! Each twin is a register with server-assigned versions, so a history can be checked by sorting: (A) a version is
//! acknowledged for only one write and identifies that write's value; (B) no version is observed before its write
//! began; (C) once a version was returned, no later operation returns an older one. A write without a response may or
//! may not have been applied.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Deserialize;

use crate::harness::{client, TestCluster};

/// Maximum number of recorded operations, far above what a test performs.
const OPS_MAX: usize = 2_000_000;
/// Longer than any pause in a test, so that the response of a resumed node is observed.
const REQUEST_DEADLINE: Duration = Duration::from_secs(12);
/// Delay between two operations of one client.
const PACE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterOpKind {
    /// `write` is the value written.
    Write,
    /// `write` is the value read.
    Read,
}

/// One operation on one device.
#[derive(Clone, Debug)]
pub struct RegisterOp {
    pub kind: RegisterOpKind,
    pub node: usize,
    /// Time since the start of the history.
    pub began: Duration,
    /// `None` if the outcome is unknown.
    pub ended: Option<Duration>,
    /// Twin version; 0 if unknown.
    pub version: u64,
    /// Number of the write; 0 before the first.
    pub write: u64,
}

#[derive(Clone, Debug, Default)]
pub struct RegisterHistory {
    pub devices: BTreeMap<String, Vec<RegisterOp>>,
    /// Requests that did not get a 2xx response.
    pub failures: Vec<String>,
}

impl RegisterHistory {
    pub fn operations(&self) -> usize {
        self.devices.values().map(Vec::len).sum()
    }

    /// Panics unless every twin behaved like a linearizable register.
    #[track_caller]
    pub fn assert_linearizable(&self) {
        for (device, ops) in &self.devices {
            let problems = violations(ops);
            assert!(problems.is_empty(), "{device}: {problems:#?}");
        }
    }
}

/// Describes the violations in one device's history; empty if there are none.
pub fn violations(ops: &[RegisterOp]) -> Vec<String> {
    let mut problems = Vec::new();
    let mut written: BTreeMap<u64, &RegisterOp> = BTreeMap::new();
    for op in ops
        .iter()
        .filter(|op| op.kind == RegisterOpKind::Write && op.ended.is_some())
    {
        if let Some(other) = written.insert(op.version, op) {
            problems.push(format!(
                "A: version {} was given to writes {} and {}",
                op.version, other.write, op.write
            ));
        }
    }
    for read in ops
        .iter()
        .filter(|op| op.kind == RegisterOpKind::Read && op.ended.is_some())
    {
        match written.get(&read.version) {
            Some(write) if write.write != read.write => {
                let (v, w, r) = (read.version, write.write, read.write);
                problems.push(format!("A: version {v} is write {w}, a read of it returned {r}"));
            }
            Some(write) if read.ended < Some(write.began) => {
                problems.push(format!("B: version {} was read before its write began", read.version));
            }
            Some(_) => {}
            None => {
                // The version came from a write of unknown outcome, or from no write at all.
                let is_source = |op: &&RegisterOp| op.kind == RegisterOpKind::Write && op.write == read.write;
                match ops.iter().find(is_source) {
                    _ if read.write == 0 => {}
                    Some(write) if write.ended.is_none() && Some(write.began) <= read.ended => {}
                    Some(write) => problems.push(format!(
                        "A: write {} got version {}, a read returned it as {}",
                        write.write, write.version, read.version
                    )),
                    None => problems.push(format!("B: a read returned {}, which was never written", read.write)),
                }
            }
        }
    }
    problems.extend(stale_operations(ops));
    problems
}

/// Checks rule C.
fn stale_operations(ops: &[RegisterOp]) -> Vec<String> {
    let mut ends: Vec<(Duration, u64)> = ops.iter().filter_map(|op| Some((op.ended?, op.version))).collect();
    ends.sort_unstable();
    let mut highest = 0;
    for (_, version) in &mut ends {
        highest = highest.max(*version);
        *version = highest;
    }
    let mut problems = Vec::new();
    for op in ops.iter().filter(|op| op.ended.is_some()) {
        let before = ends.partition_point(|(end, _)| *end < op.began);
        let seen = before.checked_sub(1).map_or(0, |last| ends[last].1);
        let stale = match op.kind {
            RegisterOpKind::Read => op.version < seen,
            RegisterOpKind::Write => op.version <= seen,
        };
        if stale {
            problems.push(format!("C: version {seen} had been returned before {op:?} began"));
        }
    }
    problems
}

/// Clients that operate on twins until they are stopped.
pub struct RegisterWorkload {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    threads: Vec<JoinHandle<RegisterHistory>>,
}

impl RegisterWorkload {
    /// Registers `devices` devices and starts `operators` clients, spread over all nodes.
    pub fn start(cluster: &TestCluster, prefix: &str, devices: usize, operators: u64) -> Self {
        let names: Arc<Vec<String>> = Arc::new((0..devices).map(|i| format!("{prefix}-{i}")).collect());
        let http = client(REQUEST_DEADLINE);
        for name in names.iter() {
            let url = format!("http://{}/api/v1/devices/{name}", cluster.http()[0]);
            let put = http.put(url).bearer_auth(&cluster.file.token);
            let response = cluster
                .runtime()
                .block_on(async { put.send().await?.error_for_status() });
            response.unwrap_or_else(|error| panic!("failed to register device {name}: {error}"));
        }
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let next_write = Arc::new(AtomicU64::new(1));
        let start = Instant::now();
        let threads = (0..operators)
            .map(|number| {
                let operator = RegisterClient {
                    nodes: cluster.http(),
                    token: cluster.file.token.clone(),
                    names: names.clone(),
                    // Each client uses one node, so an unresponsive node blocks only its own clients.
                    node: number as usize % cluster.file.nodes.len(),
                    random: SmallRng::seed_from_u64(number),
                    next_write: next_write.clone(),
                    start,
                    history: RegisterHistory::default(),
                };
                let (stop, done) = (stop.clone(), done.clone());
                std::thread::spawn(move || operator.run(&stop, &done))
            })
            .collect();
        Self { stop, done, threads }
    }

    /// Number of operations completed so far.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    pub fn finish(mut self) -> RegisterHistory {
        self.stop.store(true, Ordering::Relaxed);
        let mut merged = RegisterHistory::default();
        for thread in self.threads.drain(..) {
            let part = thread.join().expect("operators do not panic");
            merged.failures.extend(part.failures);
            for (device, ops) in part.devices {
                merged.devices.entry(device).or_default().extend(ops);
            }
        }
        merged
    }
}

impl Drop for RegisterWorkload {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

struct RegisterClient {
    nodes: Vec<SocketAddr>,
    token: String,
    names: Arc<Vec<String>>,
    node: usize,
    random: SmallRng,
    next_write: Arc<AtomicU64>,
    start: Instant,
    history: RegisterHistory,
}

#[derive(Deserialize)]
struct RegisterTwin {
    version: u64,
    #[serde(default)]
    desired: serde_json::Value,
}

enum RegisterOutcome {
    Applied(RegisterTwin),
    /// The operation was definitely not applied.
    NotApplied(String),
    Unknown(String),
}

impl RegisterClient {
    fn run(mut self, stop: &AtomicBool, done: &AtomicU64) -> RegisterHistory {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let http = client(REQUEST_DEADLINE);
        let mut count = 0;
        while !stop.load(Ordering::Relaxed) && count < OPS_MAX {
            runtime.block_on(async {
                self.operate(&http).await;
                tokio::time::sleep(PACE).await;
            });
            count += 1;
            done.fetch_add(1, Ordering::Relaxed);
        }
        self.history
    }

    async fn operate(&mut self, http: &reqwest::Client) {
        let node = self.node;
        let name = self.names[self.random.random_range(0..self.names.len())].clone();
        let kind = if self.random.random_bool(0.4) {
            RegisterOpKind::Write
        } else {
            RegisterOpKind::Read
        };
        let url = format!("http://{}/api/v1/devices/{name}/twin", self.nodes[node]);
        let write = match kind {
            RegisterOpKind::Write => self.next_write.fetch_add(1, Ordering::Relaxed),
            RegisterOpKind::Read => 0,
        };
        let request = match kind {
            RegisterOpKind::Write => http
                .patch(url)
                .json(&serde_json::json!({ "desired": { "write": write } })),
            RegisterOpKind::Read => http.get(url),
        };
        let began = self.start.elapsed();
        let response = execute(request.bearer_auth(&self.token)).await;
        let ended = self.start.elapsed();
        let op = |ended, version, write| RegisterOp {
            kind,
            node,
            began,
            ended,
            version,
            write,
        };
        let (op, failure) = match response {
            RegisterOutcome::Applied(twin) => {
                let read = twin
                    .desired
                    .get("write")
                    .and_then(serde_json::Value::as_u64)
                    .unwrap_or(0);
                let value = if kind == RegisterOpKind::Write { write } else { read };
                (Some(op(Some(ended), twin.version, value)), None)
            }
            RegisterOutcome::Unknown(reason) => (
                (kind == RegisterOpKind::Write).then(|| op(None, 0, write)),
                Some(reason),
            ),
            RegisterOutcome::NotApplied(reason) => (None, Some(reason)),
        };
        self.history.devices.entry(name.clone()).or_default().extend(op);
        if let Some(reason) = failure {
            let at = ended.as_millis();
            self.history
                .failures
                .push(format!("{at} ms, {kind:?} of {name} at node {}: {reason}", node + 1));
        }
    }
}

async fn execute(request: reqwest::RequestBuilder) -> RegisterOutcome {
    let response = match request.send().await {
        Ok(response) => response,
        // Nothing was sent if there was no connection.
        Err(error) if error.is_connect() => return RegisterOutcome::NotApplied(error.to_string()),
        Err(error) => return RegisterOutcome::Unknown(format!("{error:?}")),
    };
    let status = response.status();
    match status.as_u16() {
        200..=299 => match response.json().await {
            Ok(twin) => RegisterOutcome::Applied(twin),
            Err(error) => RegisterOutcome::Unknown(error.to_string()),
        },
        429 | 503 => RegisterOutcome::NotApplied(status.to_string()),
        // 504 means an unknown outcome; any other status is unexpected and treated the same way.
        _ => RegisterOutcome::Unknown(format!("{status}: {}", response.text().await.unwrap_or_default())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `w2@10-20=3`: write 2 began at 10, ended at 20, got version 3; `r`: a read returned write 2
    /// as version 3; `w2@10-?`: unknown.
    fn op(text: &str) -> RegisterOp {
        let (what, rest) = text.split_once('@').unwrap();
        let (times, version) = rest.split_once('=').unwrap_or((rest, "0"));
        let (began, ended) = times.split_once('-').unwrap();
        let ms = |text: &str| Duration::from_millis(text.parse().unwrap());
        RegisterOp {
            kind: if what.starts_with('w') {
                RegisterOpKind::Write
            } else {
                RegisterOpKind::Read
            },
            node: 0,
            began: ms(began),
            ended: (ended != "?").then(|| ms(ended)),
            version: version.parse().unwrap(),
            write: what[1..].parse().unwrap(),
        }
    }

    #[track_caller]
    fn check(history: &str, rules: &str) {
        let ops: Vec<RegisterOp> = history.split_whitespace().map(op).collect();
        let found: String = violations(&ops)
            .iter()
            .map(|text| text.chars().next().unwrap())
            .collect();
        assert_eq!(found, rules, "{history}: {:?}", violations(&ops));
    }

    #[test]
    fn linearizable_histories_pass() {
        check("w1@0-10=1 r1@20-30=1 w2@40-50=2 r2@60-70=2", "");
        check("w1@0-10=1 w2@20-90=2 r2@30-40=2 r2@45-60=2", ""); // read before the write was acknowledged
        check("w1@0-10=1 w2@20-?  r2@30-40=2", ""); // unknown and applied
        check("w1@0-10=1 w2@20-?  r1@30-40=1", ""); // unknown and not (yet) applied
        check("w1@0-10=1 w2@20-30=2 r1@15-40=1", ""); // an old version in an overlapping read
        check("r0@0-10=0 w1@20-30=1", "");
    }

    #[test]
    fn planted_faults_are_caught() {
        check("w1@0-10=1 w2@20-30=2 r1@40-50=1", "C"); // a stale read
        check("w1@0-10=1 w2@5-30=1", "A"); // one version for two writes
        check("w1@0-10=5 w2@20-30=4", "C"); // a write with a lower version
        check("w1@0-10=1 w2@20-?  r2@30-40=2 r1@50-60=1", "C"); // seen, then lost
        check("w1@50-60=1 r1@0-10=1", "BC"); // read from the future
        check("w1@0-10=1 r7@20-30=2", "B"); // a value that was never written
        check("w1@0-10=1 w2@12-15=2 r1@20-30=2", "A"); // the wrong content under a version
    }
}
