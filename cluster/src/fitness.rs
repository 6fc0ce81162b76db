//! Node health: the single list of reasons why this node should not lead shards or accept devices.
//!
//! Components report a reason with [`NodeHealth::report`], and clear it the same way. The leader balancer
//! (`node/leader_balancer.rs`) uses the list to move leadership to healthy nodes, and peers use it to choose
//! successors. It is exposed by `/readyz`, the cluster status, and `holdfast_node_unfit` and its alert.
//!
//! To add a reason, append a variant to [`UnhealthyReason`] with an entry in [`UnhealthyReason::info`], call `report`
//! (as often as needed) from the code that detects it, and document the fix in `docs/operations.md` under
//! "HoldfastNodeUnfit".

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// Maximum characters of a detail, so that it fits on one line.
const DETAIL_MAX: usize = 300;

/// Whether devices should be sent to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeviceAdmission {
    Welcome,
    /// Prefer other nodes, as long as one of them is healthy.
    Elsewhere,
    /// The node cannot serve devices.
    No,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnhealthyReason {
    Quarantined,
    Removed,
    EmptyDisk,
    Rejoining,
    Stopping,
    Draining,
    Starting,
    CatchingUp,
    Isolated,
    Leaderless,
    CatalogBehind,
    CatalogUnconfirmed,
    ShardUnreachable,
    ReplicaHalted,
    SlowLinks,
    DiskStalled,
    WorkerStalled,
    DiskFull,
    DiskLow,
    DiskTooSmall,
    Files,
    Memory,
    Clock,
    Connections,
    Link,
    Certificate,
    PeerCertificate,
    CertificateFile,
    ArchiveDamaged,
    ArchiveFailing,
    Archive,
    ErasureStuck,
    Replication,
    TaskFailed,
    HostFile,
    DeviceQuarantined,
}

/// The description and consequences of a reason.
struct ReasonInfo {
    /// The name used in metrics and documentation.
    name: &'static str,
    /// Public description, as shown by `/readyz`.
    description: &'static str,
    may_lead: bool,
    devices: DeviceAdmission,
}

impl UnhealthyReason {
    pub const ALL: [Self; 36] = [
        Self::Quarantined,
        Self::Removed,
        Self::EmptyDisk,
        Self::Rejoining,
        Self::Stopping,
        Self::Draining,
        Self::Starting,
        Self::CatchingUp,
        Self::Isolated,
        Self::Leaderless,
        Self::CatalogBehind,
        Self::CatalogUnconfirmed,
        Self::ShardUnreachable,
        Self::ReplicaHalted,
        Self::SlowLinks,
        Self::DiskStalled,
        Self::WorkerStalled,
        Self::DiskFull,
        Self::DiskLow,
        Self::DiskTooSmall,
        Self::Files,
        Self::Memory,
        Self::Clock,
        Self::Connections,
        Self::Link,
        Self::Certificate,
        Self::PeerCertificate,
        Self::CertificateFile,
        Self::ArchiveDamaged,
        Self::ArchiveFailing,
        Self::Archive,
        Self::ErasureStuck,
        Self::Replication,
        Self::TaskFailed,
        Self::HostFile,
        Self::DeviceQuarantined,
    ];

    fn info(self) -> ReasonInfo {
        use DeviceAdmission::{Elsewhere, No, Welcome};
        let (name, description, may_lead, devices) = match self {
            Self::Quarantined => ("quarantined", "the node is quarantined", false, No),
            Self::Removed => ("removed", "the node was removed from the cluster", false, No),
            Self::EmptyDisk => (
                "empty_disk",
                "the host has an empty disk and is waiting to join its cluster",
                false,
                No,
            ),
            Self::Rejoining => (
                "rejoining",
                "the node is copying the replicas that its host has lost",
                false,
                Elsewhere,
            ),
            Self::Stopping => ("stopping", "the node is stopping", false, No),
            Self::Draining => ("draining", "the node is draining", false, No),
            Self::Starting => ("starting", "the node has just started and is catching up", true, No),
            Self::CatchingUp => (
                "catching_up",
                "the node's replicas are catching up after its start",
                false,
                Elsewhere,
            ),
            Self::ReplicaHalted => ("replica_halted", "a replica on the node has halted", true, Welcome),
            Self::TaskFailed => ("task_failed", "a background task of the node has failed", true, Welcome),
            Self::HostFile => (
                "host_file",
                "the host file is missing, so a loss of all disks would create an empty cluster",
                true,
                Welcome,
            ),
            Self::DeviceQuarantined => ("device_quarantined", "devices are quarantined", true, Welcome),
            Self::ArchiveDamaged => ("archive_damaged", "archive files are missing or damaged", true, Welcome),
            Self::ArchiveFailing => (
                "archive_failing",
                "the node cannot write to the archive or maintain it",
                true,
                Welcome,
            ),
            Self::ErasureStuck => ("erasure_stuck", "an erasure is stuck", true, Welcome),
            Self::Archive => ("archive", "the node cannot write to the archive", true, Welcome),
            Self::Replication => (
                "replication",
                "replication to or from another stamp is degraded",
                true,
                Welcome,
            ),
            Self::Isolated => ("isolated", "the node cannot reach a majority of the cluster", false, No),
            Self::Leaderless => ("leaderless", "the node cannot reach any shard leader", true, No),
            Self::CatalogBehind => ("catalog_behind", "the node's catalog is behind", false, No),
            Self::CatalogUnconfirmed => (
                "catalog_unconfirmed",
                "the node cannot reach the catalog leader",
                true,
                Elsewhere,
            ),
            Self::ShardUnreachable => (
                "shard_unreachable",
                "the node cannot reach the leader of some shards",
                true,
                Elsewhere,
            ),
            Self::SlowLinks => (
                "slow_links",
                "round-trip times to most other nodes are too high",
                false,
                Welcome,
            ),
            Self::DiskStalled => ("disk_stalled", "disk writes on the node are stalled", false, No),
            Self::WorkerStalled => ("worker_stalled", "a worker thread of the node is blocked", false, No),
            Self::DiskFull => ("disk_full", "the disk of the node is full", false, No),
            Self::DiskLow => ("disk_low", "the disk of the node is nearly full", false, Elsewhere),
            Self::DiskTooSmall => (
                "disk_too_small",
                "the node's data has outgrown its disk",
                false,
                Elsewhere,
            ),
            Self::Files => ("files", "the node's open file limit is too low", false, Elsewhere),
            Self::Memory => ("memory", "the node has reached its memory limit", false, Elsewhere),
            Self::Clock => ("clock", "the clock of the node is wrong", false, Elsewhere),
            Self::Connections => (
                "connections",
                "the node has reached its connection limit",
                true,
                Elsewhere,
            ),
            Self::Link => ("link", "the link to another node is down", true, Welcome),
            Self::Certificate => ("certificate", "the certificate for clients expires soon", true, Welcome),
            Self::CertificateFile => (
                "certificate_file",
                "a certificate file failed to load; the previous certificate stays in use",
                true,
                Welcome,
            ),
            Self::PeerCertificate => ("peer_certificate", "the peer certificate expires soon", true, Welcome),
        };
        ReasonInfo {
            name,
            description,
            may_lead,
            devices,
        }
    }

    /// The name used in metrics and documentation.
    pub fn name(self) -> &'static str {
        self.info().name
    }
}

/// A health issue as sent to peers. Self-describing, because an older peer may not know the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHealthIssue {
    /// [`UnhealthyReason::name`]
    pub reason: String,
    /// Public description.
    pub says: String,
    /// Details for operators, which may name files and peers. May be empty.
    pub detail: String,
    pub may_lead: bool,
    pub devices: DeviceAdmission,
}

impl NodeHealthIssue {
    pub(crate) fn new(reason: UnhealthyReason, detail: &str) -> Self {
        let info = reason.info();
        Self {
            reason: info.name.to_owned(),
            says: info.description.to_owned(),
            detail: detail.to_owned(),
            may_lead: info.may_lead,
            devices: info.devices,
        }
    }
}

/// The current health issues of this node.
pub struct NodeHealth {
    issues: watch::Sender<BTreeMap<UnhealthyReason, String>>,
    failed_tasks: Mutex<BTreeMap<&'static str, String>>,
}

impl Default for NodeHealth {
    fn default() -> Self {
        // Initialize all gauges, so that alerts see them change.
        for reason in UnhealthyReason::ALL {
            gauge(reason).set(0.0);
        }
        Self {
            issues: watch::channel(BTreeMap::new()).0,
            failed_tasks: Mutex::default(),
        }
    }
}

impl NodeHealth {
    /// Sets a reason with its detail (which may be empty), or clears it if `found` is `None`. Cheap when nothing has
    /// changed.
    pub fn report(&self, reason: UnhealthyReason, found: Option<String>) {
        let found = found.map(|detail| detail.chars().take(DETAIL_MAX).collect::<String>());
        self.issues.send_if_modified(|issues| {
            let known = issues.get(&reason);
            if known == found.as_ref() {
                return false;
            }
            match (known, &found) {
                (None, Some(detail)) => {
                    match reason {
                        UnhealthyReason::Starting | UnhealthyReason::Draining | UnhealthyReason::Stopping => {
                            tracing::info!(reason = reason.name(), "{}", reason.info().description);
                        }
                        _ => tracing::warn!(reason = reason.name(), detail, "{}", reason.info().description),
                    }
                    gauge(reason).set(1.0);
                }
                (Some(_), None) => {
                    tracing::info!(reason = reason.name(), "resolved: {}", reason.info().description);
                    gauge(reason).set(0.0);
                }
                _ => {}
            }
            match found {
                Some(detail) => issues.insert(reason, detail),
                None => issues.remove(&reason),
            };
            true
        });
    }

    /// Sets or clears the failure of one task. [`UnhealthyReason::TaskFailed`] lists all failed tasks.
    pub(crate) fn report_task(&self, task: &'static str, failure: Option<String>) {
        let mut failed = self.failed_tasks.lock().unwrap_or_else(PoisonError::into_inner);
        match failure {
            Some(failure) => failed.insert(task, format!("{task}: {failure}")),
            None => failed.remove(task),
        };
        let mut details: Vec<_> = failed.values().map(String::as_str).collect();
        // The detail is truncated, and a long panic message must not hide other tasks.
        details.sort_by_key(|detail| detail.len());
        self.report(
            UnhealthyReason::TaskFailed,
            (!details.is_empty()).then(|| details.join("; ")),
        );
    }

    /// All current issues, most severe first.
    pub fn current(&self) -> Vec<NodeHealthIssue> {
        let issues = self.issues.borrow();
        issues
            .iter()
            .map(|(reason, detail)| NodeHealthIssue::new(*reason, detail))
            .collect()
    }

    pub fn has(&self, reason: UnhealthyReason) -> bool {
        self.issues.borrow().contains_key(&reason)
    }

    pub fn may_lead(&self) -> bool {
        self.issues.borrow().keys().all(|reason| reason.info().may_lead)
    }

    pub fn changes(&self) -> watch::Receiver<BTreeMap<UnhealthyReason, String>> {
        self.issues.subscribe()
    }
}

fn gauge(reason: UnhealthyReason) -> metrics::Gauge {
    metrics::gauge!("holdfast_node_unfit", "reason" => reason.name())
}

/// Filters a node's issues to those that make it unready for devices. `peers` has the issues of each connected peer.
pub fn unready(issues: Vec<NodeHealthIssue>, peers: &[Vec<NodeHealthIssue>]) -> Vec<NodeHealthIssue> {
    let catch_ups = [UnhealthyReason::CatchingUp, UnhealthyReason::Rejoining].map(UnhealthyReason::name);
    let is_catch_up = |issue: &NodeHealthIssue| catch_ups.contains(&issue.reason.as_str());
    let any_peer = |has_only: &dyn Fn(&NodeHealthIssue) -> bool| peers.iter().any(|peer| peer.iter().all(has_only));
    let blocks_devices = |issue: &NodeHealthIssue| match issue.devices {
        DeviceAdmission::Welcome => false,
        // Readiness lets a rolling restart stop the next node, so even a peer under pressure takes precedence.
        DeviceAdmission::Elsewhere if is_catch_up(issue) => {
            any_peer(&|it| it.devices != DeviceAdmission::No && !is_catch_up(it))
        }
        DeviceAdmission::Elsewhere => any_peer(&|it| it.devices == DeviceAdmission::Welcome),
        DeviceAdmission::No => true,
    };
    issues.into_iter().filter(blocks_devices).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(issues: &[NodeHealthIssue]) -> Vec<&str> {
        issues.iter().map(|issue| issue.reason.as_str()).collect()
    }

    #[test]
    fn issue_is_listed_until_cleared() {
        let health = NodeHealth::default();
        assert!(health.may_lead() && health.current().is_empty());
        let mut changes = health.changes();
        health.report(UnhealthyReason::Clock, Some("two hours ahead".into()));
        health.report(UnhealthyReason::Clock, Some("two hours ahead".into()));
        health.report(UnhealthyReason::Draining, Some(String::new()));
        assert_eq!(names(&health.current()), ["draining", "clock"]);
        assert!(!health.may_lead());
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        health.report(UnhealthyReason::Draining, None);
        health.report(UnhealthyReason::Clock, None);
        health.report(UnhealthyReason::Certificate, Some("in five days".into()));
        assert!(health.may_lead(), "an expiring certificate does not prevent leadership");
        assert_eq!(names(&health.current()), ["certificate"]);
    }

    /// If all nodes have the same issue, they must keep accepting devices.
    #[test]
    fn cluster_wide_issue_keeps_node_ready() {
        let health = NodeHealth::default();
        health.report(UnhealthyReason::DiskLow, Some(String::new()));
        assert_eq!(names(&unready(health.current(), &[Vec::new()])), ["disk_low"]);
        assert!(unready(health.current(), &[health.current()]).is_empty());
        health.report(UnhealthyReason::DiskFull, Some(String::new()));
        assert_eq!(names(&unready(health.current(), &[health.current()])), ["disk_full"]);
    }

    #[test]
    fn a_node_that_catches_up_is_ready_only_if_no_other_can_serve() {
        use UnhealthyReason::{CatchingUp, Connections, Draining, Memory, Starting};
        let issues = |reason| vec![NodeHealthIssue::new(reason, "")];
        for (peers, is_ready) in [
            ([Connections, Memory], false),
            ([CatchingUp, Memory], false),
            ([CatchingUp, Starting], true),
            ([Draining, Draining], true),
        ] {
            assert_eq!(
                unready(issues(CatchingUp), &peers.map(issues)).is_empty(),
                is_ready,
                "{peers:?}"
            );
        }
    }

    #[test]
    fn reason_names_are_unique() {
        let names: std::collections::BTreeSet<_> = UnhealthyReason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(names.len(), UnhealthyReason::ALL.len());
    }
}
