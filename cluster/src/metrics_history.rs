//! The last hour of a few metrics, sampled every ten seconds, for the console's charts.
//!
//! Each node keeps the samples of all nodes, in memory and in one file, so the history outlives the node that it
//! describes. It is not replicated state: losing it loses nothing else.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use crate::storage::file;

/// The sampling interval.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Samples kept per node: one hour, in 20 KiB.
pub const SAMPLES_MAX: usize = 360;
const RETENTION_MS: u64 = 3_600_000;
/// File name in the data directory.
const FILE: &str = "metrics-history";

/// One sample of a node's metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricsSample {
    pub at: Timestamp,
    /// Connected devices.
    pub connections: u32,
    /// Acknowledged telemetry messages per second.
    pub messages: f64,
    /// Rejected telemetry messages per second.
    pub refused: f64,
    /// p99 write latency. `None` if there were no writes.
    pub slowest_secs: Option<f64>,
    /// CPU cores in use.
    pub cpu: f64,
    pub memory_bytes: u64,
}

/// The retained samples of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeHistory {
    pub node: NodeId,
    /// False if the node did not respond: its newest samples may be missing.
    pub is_reachable: bool,
    /// Oldest first.
    pub samples: Vec<MetricsSample>,
}

type Samples = BTreeMap<NodeId, BTreeMap<Timestamp, MetricsSample>>;

/// The samples of every node, as far as this node has received them.
#[derive(Debug, Default)]
pub struct MetricsHistory(Mutex<Samples>);

impl MetricsHistory {
    /// Starts empty if the file is missing or corrupt.
    pub fn load(dir: &Path) -> Self {
        let decode = |body: Vec<u8>| codec::decode::<Samples>(&body).map_err(|e| io::Error::other(e.to_string()));
        match file::read(&dir.join(FILE)).and_then(|body| body.map(decode).transpose()) {
            Ok(samples) => Self(Mutex::new(samples.unwrap_or_default())),
            Err(error) => {
                tracing::warn!(%error, "failed to read the metrics history; starting without it");
                Self::default()
            }
        }
    }

    /// Blocks until the file is durable.
    ///
    /// # Errors
    /// The write failed; the previous file is intact.
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        let body = codec::encode(&*self.lock());
        file::replace(&dir.join(FILE), &body)
    }

    /// Adds samples of a node. Existing ones stay, because a node that restarted may have lost some.
    pub fn merge(&self, node: NodeId, samples: &[MetricsSample]) {
        let mut all = self.lock();
        let retained = all.entry(node).or_default();
        retained.extend(samples.iter().map(|sample| (sample.at, *sample)));
        while retained.len() > SAMPLES_MAX {
            retained.pop_first();
        }
    }

    /// Removes samples that are more than an hour from `now`, and nodes that have none left.
    pub fn expire(&self, now: Timestamp) {
        self.lock().retain(|_, retained| {
            retained.retain(|at, _| at.0.abs_diff(now.0) <= RETENTION_MS);
            !retained.is_empty()
        });
    }

    /// Oldest first.
    pub fn samples_of(&self, node: NodeId) -> Vec<MetricsSample> {
        let all = self.lock();
        all.get(&node)
            .map_or_else(Vec::new, |retained| retained.values().copied().collect())
    }

    /// The nodes that have samples, including removed ones.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.lock().keys().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Samples> {
        self.0.lock().expect("lock is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(times: impl IntoIterator<Item = u64>) -> Vec<MetricsSample> {
        let sample = |at| MetricsSample {
            at: Timestamp(at),
            ..MetricsSample::default()
        };
        times.into_iter().map(sample).collect()
    }

    #[test]
    fn retention_is_bounded_by_count_and_age() {
        let history = MetricsHistory::default();
        let count = SAMPLES_MAX as u64;
        history.merge(1, &samples(0..count + 2));
        history.merge(2, &samples([5]));
        assert_eq!(history.samples_of(1), samples(2..count + 2));
        history.expire(Timestamp(RETENTION_MS + count));
        assert_eq!(
            (history.nodes(), history.samples_of(1)),
            (vec![1], samples([count, count + 1]))
        );
    }

    #[test]
    fn a_peer_that_lost_its_samples_does_not_erase_the_copy() {
        let history = MetricsHistory::default();
        history.merge(2, &samples([10, 20]));
        history.merge(2, &samples([20, 30]));
        history.merge(2, &[]);
        history.merge(2, &samples([50]));
        assert_eq!(history.samples_of(2), samples([10, 20, 30, 50]));
    }

    #[test]
    fn history_survives_a_restart_and_a_corrupt_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let history = MetricsHistory::load(dir.path());
        history.merge(1, &samples([10]));
        history.merge(3, &samples([11, 21]));
        history.save(dir.path()).unwrap();
        let loaded = MetricsHistory::load(dir.path());
        assert_eq!(
            (loaded.samples_of(1), loaded.samples_of(3)),
            (samples([10]), samples([11, 21]))
        );
        std::fs::write(dir.path().join(FILE), b"nonsense").unwrap();
        assert!(MetricsHistory::load(dir.path()).nodes().is_empty());
    }
}
