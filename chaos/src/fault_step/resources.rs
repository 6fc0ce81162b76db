//! Names the resources that fault steps hold, so that overlapping faults do not heal each other.

use super::{files, FaultStep};
use crate::target_cluster::TargetCluster;

impl FaultStep {
    /// The resources that this step keeps in a faulty state. The cleanup of another fault must not restore them while
    /// this step is active.
    pub fn held_resources(&self, site: &TargetCluster) -> Vec<String> {
        match self {
            Self::Kill { node }
            | Self::Stop { node }
            | Self::Pause { node }
            | Self::CrashLoop { node, .. }
            | Self::SlowStart { node, .. }
            | Self::EmptyDisk { node } => vec![process_resource(*node)],
            Self::PowerCut { .. } | Self::LoseAll => vec![ALL_PROCESSES.to_owned()],
            Self::Drain { node } => vec![drain_resource(*node)],
            Self::Shuffle => vec!["drain of *".to_owned()],
            Self::Fill => files::filler_path(site).map_or(Vec::new(), |path| vec![path.display().to_string()]),
            _ => Vec::new(),
        }
    }
}

pub const ALL_PROCESSES: &str = "process of *";

pub fn process_resource(node: u64) -> String {
    format!("process of node {node}")
}

pub(super) fn drain_resource(node: u64) -> String {
    format!("drain of node {node}")
}

/// Whether two resource names are equal, or one is a wildcard that matches the other.
pub fn resources_overlap(one: &str, other: &str) -> bool {
    let all_of = |all: &str, other: &str| all.strip_suffix('*').is_some_and(|kind| other.starts_with(kind));
    one == other || all_of(one, other) || all_of(other, one)
}
