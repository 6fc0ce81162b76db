//! Why this node should not lead, or should not be sent devices: one list for all who speak of it.
//!
//! Code that finds such a reason reports it with [`NodeHealth::report`], and again when the reason has gone. Everything else
//! follows from the list: the leader balancer (`node/leader_balancer.rs`) gives leaderships to nodes that may have them,
//! peers choose successors by it, and `/readyz`, the cluster status, `holdfast_node_unfit` and its alert repeat it.
//!
//! To add a reason: append a variant to [`UnhealthyReason`] with its row in [`UnhealthyReason::info`], call `note` as often as you like
//! from whatever watches it, and say in `docs/operations.md` under "HoldfastNodeUnfit" what to do about it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// Characters of a detail that are kept; more would not fit a line.
const DETAIL_MAX: usize = 300;

/// Whether devices should be sent to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeviceAdmission {
    Welcome,
    /// Better to others, as long as there is another one that is well.
    Elsewhere,
    /// It could not serve them.
    No,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UnhealthyReason {
    Quarantined,
    Removed,
    Stopping,
    Draining,
    Starting,
    Isolated,
    Leaderless,
    CatalogBehind,
    CatalogUnconfirmed,
    ShardUnreachable,
    SlowLinks,
    DiskStalled,
    WorkerStalled,
    DiskFull,
    DiskLow,
    Files,
    Memory,
    Clock,
    Connections,
    Link,
    Certificate,
    PeerCertificate,
}

/// What a reason means.
struct ReasonInfo {
    /// In metrics and documents.
    name: &'static str,
    /// For everybody, as it stands in `/readyz`.
    description: &'static str,
    may_lead: bool,
    devices: DeviceAdmission,
}

impl UnhealthyReason {
    pub const ALL: [Self; 22] = [
        Self::Quarantined,
        Self::Removed,
        Self::Stopping,
        Self::Draining,
        Self::Starting,
        Self::Isolated,
        Self::Leaderless,
        Self::CatalogBehind,
        Self::CatalogUnconfirmed,
        Self::ShardUnreachable,
        Self::SlowLinks,
        Self::DiskStalled,
        Self::WorkerStalled,
        Self::DiskFull,
        Self::DiskLow,
        Self::Files,
        Self::Memory,
        Self::Clock,
        Self::Connections,
        Self::Link,
        Self::Certificate,
        Self::PeerCertificate,
    ];

    fn info(self) -> ReasonInfo {
        use DeviceAdmission::{Elsewhere, No, Welcome};
        let (name, description, may_lead, devices) = match self {
            Self::Quarantined => ("quarantined", "the node is quarantined", false, No),
            Self::Removed => ("removed", "the node was removed from the cluster", false, No),
            Self::Stopping => ("stopping", "the node is stopping", false, No),
            Self::Draining => ("draining", "the node is draining", false, No),
            Self::Starting => ("starting", "the node has just started and catches up", true, No),
            Self::Isolated => ("isolated", "the node does not hear most of the others", false, No),
            Self::Leaderless => ("leaderless", "the node reaches no leader of any shard", true, No),
            Self::CatalogBehind => ("catalog_behind", "the node's catalog is behind", false, No),
            Self::CatalogUnconfirmed => (
                "catalog_unconfirmed",
                "the node reaches no leader of the catalog",
                true,
                Elsewhere,
            ),
            Self::ShardUnreachable => (
                "shard_unreachable",
                "the node cannot reach the leader of some shards",
                true,
                Elsewhere,
            ),
            Self::SlowLinks => ("slow_links", "round trips to most other nodes take too long", false, No),
            Self::DiskStalled => (
                "disk_stalled",
                "the disk of the node does not complete writes",
                false,
                No,
            ),
            Self::WorkerStalled => ("worker_stalled", "a worker thread of the node is blocked", false, No),
            Self::DiskFull => ("disk_full", "the disk of the node is full", false, No),
            Self::DiskLow => ("disk_low", "the disk of the node is nearly full", false, Elsewhere),
            Self::Files => ("files", "the node may not open enough files", false, Elsewhere),
            Self::Memory => ("memory", "the node uses all the memory that it may", false, Elsewhere),
            Self::Clock => ("clock", "the clock of the node is wrong", false, Elsewhere),
            Self::Connections => (
                "connections",
                "the node has as many connections as it may",
                true,
                Elsewhere,
            ),
            Self::Link => ("link", "the link to another node is down", true, Welcome),
            Self::Certificate => ("certificate", "the certificate for clients ends soon", true, Welcome),
            Self::PeerCertificate => (
                "peer_certificate",
                "the certificate for other nodes ends soon",
                true,
                Welcome,
            ),
        };
        ReasonInfo {
            name,
            description,
            may_lead,
            devices,
        }
    }

    /// As metrics and documents call it.
    pub fn name(self) -> &'static str {
        self.info().name
    }
}

/// A reason as it is told to others; they may be older, and not know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHealthIssue {
    /// [`UnhealthyReason::name`]
    pub reason: String,
    /// For everybody.
    pub says: String,
    /// What was found, for those who run the cluster: it may name files and peers. May be empty.
    pub detail: String,
    pub may_lead: bool,
    pub devices: DeviceAdmission,
}

impl NodeHealthIssue {
    fn new(reason: UnhealthyReason, detail: &str) -> Self {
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

/// What holds this node back at present.
pub struct NodeHealth {
    issues: watch::Sender<BTreeMap<UnhealthyReason, String>>,
}

impl Default for NodeHealth {
    fn default() -> Self {
        // From the start on, so that an alert sees them change.
        for reason in UnhealthyReason::ALL {
            gauge(reason).set(0.0);
        }
        Self {
            issues: watch::channel(BTreeMap::new()).0,
        }
    }
}

impl NodeHealth {
    /// `found`: what there is to say of it (may be empty); `None`: it is not so, or no longer. Cheap when nothing has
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
                    tracing::info!(reason = reason.name(), "no longer: {}", reason.info().description);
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

    /// All that is noted, the gravest first.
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

/// Why no devices should be sent to a node, of all that holds it back. `elsewhere`: another one is well.
pub fn unready(unfit: Vec<NodeHealthIssue>, elsewhere: bool) -> Vec<NodeHealthIssue> {
    let blocks_devices = |unfit: &NodeHealthIssue| match unfit.devices {
        DeviceAdmission::Welcome => false,
        DeviceAdmission::Elsewhere => elsewhere,
        DeviceAdmission::No => true,
    };
    unfit.into_iter().filter(blocks_devices).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(unfit: &[NodeHealthIssue]) -> Vec<&str> {
        unfit.iter().map(|unfit| unfit.reason.as_str()).collect()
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
        assert!(health.may_lead(), "a worry is no reason to give way");
        assert_eq!(names(&health.current()), ["certificate"]);
    }

    /// When all nodes have the same trouble, devices are still better off with one of them.
    #[test]
    fn cluster_wide_issue_keeps_node_ready() {
        let health = NodeHealth::default();
        health.report(UnhealthyReason::DiskLow, Some(String::new()));
        assert_eq!(names(&unready(health.current(), true)), ["disk_low"]);
        assert!(unready(health.current(), false).is_empty());
        health.report(UnhealthyReason::DiskFull, Some(String::new()));
        assert_eq!(names(&unready(health.current(), false)), ["disk_full"]);
    }

    #[test]
    fn reason_names_are_unique() {
        let names: std::collections::BTreeSet<_> = UnhealthyReason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(names.len(), UnhealthyReason::ALL.len());
    }
}
