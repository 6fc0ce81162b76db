//! Polls every node several times a second for shard leaders and terms, and records each change.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use simulator::run::directory::JsonLinesWriter;

use super::load_monitor::LoadMonitor;
use super::observe::fetch_view;
use crate::check::LeaderObservation;
use crate::drill::ObservedCluster;
use crate::target_cluster::{NodeHttpClient, TargetCluster, TargetClusterError};

/// Polling interval, which is also the resolution of detection and election times.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of observations retained, far more than a drill produces.
const OBSERVATIONS_MAX: usize = 2_000_000;

type SharedObservations = Arc<Mutex<Vec<LeaderObservation>>>;

/// One polling thread per node. The threads stop when this is dropped.
pub struct LeaderObserver {
    stop: Arc<AtomicBool>,
    observations: SharedObservations,
    threads: Vec<std::thread::JoinHandle<()>>,
}

impl LeaderObserver {
    pub fn start(site: &TargetCluster, monitor: &LoadMonitor, file: &Path) -> Result<Self, TargetClusterError> {
        let lines = JsonLinesWriter::append(file).map_err(|error| TargetClusterError::file(file, error))?;
        let lines = Arc::new(Mutex::new(lines));
        let (stop, observations): (Arc<AtomicBool>, SharedObservations) = Default::default();
        let mut threads = Vec::new();
        for node in &site.nodes {
            let http = NodeHttpClient::new(site)?;
            let (stop, observations, lines, monitor, node) = (
                stop.clone(),
                observations.clone(),
                lines.clone(),
                monitor.clone(),
                node.clone(),
            );
            threads.push(std::thread::spawn(move || {
                let mut last: BTreeMap<u16, (Option<u64>, u64)> = BTreeMap::new();
                while !stop.load(Ordering::Relaxed) {
                    if let (Some(at_us), Some(view)) = (monitor.now_us(), fetch_view(&http, &node.http)) {
                        record_changes(node.id, at_us, &view, &mut last, &observations, &lines);
                    }
                    std::thread::sleep(POLL_INTERVAL);
                }
            }));
        }
        Ok(Self {
            stop,
            observations,
            threads,
        })
    }

    /// Stops polling and returns the observations.
    pub fn finish(mut self) -> Vec<LeaderObservation> {
        self.shut_down();
        std::mem::take(&mut *self.observations.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn shut_down(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl Drop for LeaderObserver {
    fn drop(&mut self) {
        self.shut_down();
    }
}

fn record_changes(
    node: u64,
    at_us: u64,
    view: &ObservedCluster,
    last: &mut BTreeMap<u16, (Option<u64>, u64)>,
    observations: &SharedObservations,
    lines: &Mutex<JsonLinesWriter>,
) {
    let mut changed = Vec::new();
    for shard in &view.shards {
        let now = (shard.leader, shard.term);
        if last.insert(shard.id, now) != Some(now) {
            changed.push(LeaderObservation {
                at_us,
                node,
                shard: shard.id,
                leader: shard.leader,
                term: shard.term,
            });
        }
    }
    let mut lines = lines.lock().unwrap_or_else(PoisonError::into_inner);
    for observation in &changed {
        let _ = lines.write_line(observation);
    }
    let mut observations = observations.lock().unwrap_or_else(PoisonError::into_inner);
    if observations.len() < OBSERVATIONS_MAX {
        observations.extend(changed);
    }
}
