//! Records each change of the shard leaders and terms that the nodes report.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use simulator::run::directory::JsonLinesWriter;

use super::load_monitor::LoadMonitor;
use crate::check::LeaderObservation;
use crate::drill::ObservedCluster;
use crate::guard::ClusterWatch;
use crate::target_cluster::{TargetCluster, TargetClusterError};

/// The time of a slower response is too uncertain for measuring elections.
const RESPONSE_TIME_MAX: Duration = Duration::from_millis(1_500);
/// Maximum number of observations retained, far more than a drill produces.
const OBSERVATIONS_MAX: usize = 2_000_000;

struct LeaderLog {
    lines: JsonLinesWriter,
    /// The latest leader and term, by reporting node and shard.
    latest: BTreeMap<(u64, u16), (Option<u64>, u64)>,
    observations: Vec<LeaderObservation>,
}

/// Polls the nodes until it is dropped.
pub struct LeaderObserver {
    pub watch: ClusterWatch,
    log: Arc<Mutex<LeaderLog>>,
}

impl LeaderObserver {
    pub fn start(site: &TargetCluster, monitor: &LoadMonitor, file: &Path) -> Result<Self, TargetClusterError> {
        let log = Arc::new(Mutex::new(LeaderLog {
            lines: JsonLinesWriter::append(file).map_err(|error| TargetClusterError::file(file, error))?,
            latest: BTreeMap::new(),
            observations: Vec::new(),
        }));
        let (monitor, shared) = (monitor.clone(), log.clone());
        let watch = ClusterWatch::start(site, move |node, response_time, view| {
            if let Some(now_us) = monitor.now_us().filter(|_| response_time <= RESPONSE_TIME_MAX) {
                let at_us = now_us.saturating_sub(response_time.as_micros() as u64);
                shared
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .record_changes(node, at_us, view);
            }
        })?;
        Ok(Self { watch, log })
    }

    /// Stops polling and returns the observations.
    pub fn finish(self) -> Vec<LeaderObservation> {
        drop(self.watch);
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut log.observations)
    }
}

impl LeaderLog {
    fn record_changes(&mut self, node: u64, at_us: u64, view: &ObservedCluster) {
        for shard in &view.shards {
            let (leader, term) = (shard.leader, shard.term);
            if self.latest.insert((node, shard.id), (leader, term)) == Some((leader, term)) {
                continue;
            }
            let observation = LeaderObservation {
                at_us,
                node,
                shard: shard.id,
                leader,
                term,
            };
            let _ = self.lines.write_line(&observation);
            if self.observations.len() < OBSERVATIONS_MAX {
                self.observations.push(observation);
            }
        }
    }
}
