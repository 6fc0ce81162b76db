//! A few metrics of each node for the console's charts: an hour in detail, and eight days as rollups.
//!
//! Each node keeps the samples of all nodes, in memory and in one file per tier, so the history outlives the node that
//! it describes. It is not replicated state: losing it loses nothing else.

mod sample;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

pub use self::sample::{MetricsSample, ResourceSample};
use crate::storage::file;

/// The sampling interval.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// A resolution of the history. The variant order is part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryTier {
    Detail,
    Rollup,
}

impl HistoryTier {
    pub fn step_ms(self) -> u64 {
        match self {
            Self::Detail => SAMPLE_INTERVAL.as_secs() * 1_000,
            Self::Rollup => 300_000,
        }
    }

    pub fn retention_ms(self) -> u64 {
        match self {
            Self::Detail => 3_600_000,
            Self::Rollup => 8 * 86_400_000,
        }
    }

    /// File name in the data directory.
    fn file(self) -> &'static str {
        match self {
            Self::Detail => "metrics-history",
            Self::Rollup => "metrics-rollups",
        }
    }
}

/// The retained samples of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeHistory {
    pub node: NodeId,
    /// False if the node did not respond: its newest samples may be missing.
    pub is_reachable: bool,
    /// Oldest first.
    pub samples: Vec<ResourceSample>,
}

/// The samples of every node, as far as this node has received them.
#[derive(Debug)]
pub struct MetricsHistory([TierSamples; 2]);

impl MetricsHistory {
    /// A tier starts empty if its file is missing or corrupt.
    pub fn load(dir: &Path) -> Self {
        Self([HistoryTier::Detail, HistoryTier::Rollup].map(|tier| TierSamples::load(dir, tier)))
    }

    pub fn tier(&self, tier: HistoryTier) -> &TierSamples {
        &self.0[tier as usize]
    }

    /// Adds the missing rollups of intervals that have ended, then removes expired samples. Returns whether it added any.
    pub fn roll_up(&self, now: Timestamp) -> bool {
        let [detail, rollups] = &self.0;
        let step = HistoryTier::Rollup.step_ms();
        let start = |sample: &ResourceSample| Timestamp(sample.load.at.0 / step * step);
        let mut has_added = false;
        for node in detail.nodes() {
            for samples in detail.after(node, None).chunk_by(|a, b| start(a) == start(b)) {
                let at = start(&samples[0]);
                if at.plus_millis(step) <= now
                    && !rollups.lock().get(&node).is_some_and(|known| known.contains_key(&at))
                {
                    rollups.merge(node, &[ResourceSample::rollup(at, samples)]);
                    has_added = true;
                }
            }
        }
        detail.expire(now);
        rollups.expire(now);
        has_added
    }
}

type Samples = BTreeMap<NodeId, BTreeMap<Timestamp, ResourceSample>>;

/// The samples of all nodes at one resolution.
#[derive(Debug)]
pub struct TierSamples {
    tier: HistoryTier,
    samples: Mutex<Samples>,
}

impl TierSamples {
    fn load(dir: &Path, tier: HistoryTier) -> Self {
        let decode = |body: Vec<u8>| codec::decode::<Samples>(&body).map_err(|e| io::Error::other(e.to_string()));
        let samples = file::read(&dir.join(tier.file())).and_then(|body| body.map(decode).transpose());
        let samples = samples
            .inspect_err(|error| tracing::warn!(%error, "failed to read the metrics history; starting without it"));
        Self {
            tier,
            samples: Mutex::new(samples.ok().flatten().unwrap_or_default()),
        }
    }

    /// Blocks until the file is durable.
    ///
    /// # Errors
    /// The write failed; the previous file is intact.
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        let body = codec::encode(&*self.lock());
        file::replace(&dir.join(self.tier.file()), &body)
    }

    /// Adds samples of a node. Existing ones stay, because a node that restarted may have lost some.
    pub fn merge(&self, node: NodeId, samples: &[ResourceSample]) {
        let mut all = self.lock();
        let retained = all.entry(node).or_default();
        retained.extend(samples.iter().map(|sample| (sample.load.at, *sample)));
        while retained.len() as u64 > self.tier.retention_ms() / self.tier.step_ms() {
            retained.pop_first();
        }
    }

    /// Removes old samples, and nodes that have none left. Rollups from the future stay, so that a clock that starts at
    /// 1970 does not delete a week of history.
    fn expire(&self, now: Timestamp) {
        let retention = self.tier.retention_ms();
        self.lock().retain(|_, retained| {
            retained.retain(|at, _| at.0.abs_diff(now.0) <= retention || self.tier == HistoryTier::Rollup && *at > now);
            !retained.is_empty()
        });
    }

    /// The samples that are newer than `after`, oldest first.
    pub fn after(&self, node: NodeId, after: Option<Timestamp>) -> Vec<ResourceSample> {
        let from = after.map_or(Timestamp(0), |after| after.plus_millis(1));
        self.lock().get(&node).map_or_else(Vec::new, |retained| {
            retained.range(from..).map(|(_, sample)| *sample).collect()
        })
    }

    /// The nodes that have samples, including removed ones.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.lock().keys().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().expect("lock is not poisoned")
    }
}
