//! Why this node should not lead, or should not be sent devices: one list for all who speak of it.
//!
//! Code that finds such a reason reports it with [`Fitness::note`], and again when the reason has gone. Everything else
//! follows from the list: the leader balancer (`node/leader_balancer.rs`) gives leaderships to nodes that may have them,
//! peers choose successors by it, and `/readyz`, the cluster status, `holdfast_node_unfit` and its alert repeat it.
//!
//! To add a reason: append a variant to [`Reason`] with its row in [`Reason::row`], call `note` as often as you like
//! from whatever watches it, and say in `docs/operations.md` under "HoldfastNodeUnfit" what to do about it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// Characters of a detail that are kept; more would not fit a line.
const DETAIL_MAX: usize = 300;

/// Whether devices should be sent to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Devices {
    Welcome,
    /// Better to others, as long as there is another one that is well.
    Elsewhere,
    /// It could not serve them.
    No,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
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
struct Row {
    /// In metrics and documents.
    name: &'static str,
    /// For everybody, as it stands in `/readyz`.
    says: &'static str,
    may_lead: bool,
    devices: Devices,
}

impl Reason {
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

    fn row(self) -> Row {
        use Devices::{Elsewhere, No, Welcome};
        let (name, says, may_lead, devices) = match self {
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
        Row {
            name,
            says,
            may_lead,
            devices,
        }
    }

    /// As metrics and documents call it.
    pub fn name(self) -> &'static str {
        self.row().name
    }
}

/// A reason as it is told to others; they may be older, and not know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfit {
    /// [`Reason::name`]
    pub reason: String,
    /// For everybody.
    pub says: String,
    /// What was found, for those who run the cluster: it may name files and peers. May be empty.
    pub detail: String,
    pub may_lead: bool,
    pub devices: Devices,
}

impl Unfit {
    fn new(reason: Reason, detail: &str) -> Self {
        let row = reason.row();
        Self {
            reason: row.name.to_owned(),
            says: row.says.to_owned(),
            detail: detail.to_owned(),
            may_lead: row.may_lead,
            devices: row.devices,
        }
    }
}

/// What holds this node back at present.
pub struct Fitness {
    noted: watch::Sender<BTreeMap<Reason, String>>,
}

impl Default for Fitness {
    fn default() -> Self {
        // From the start on, so that an alert sees them change.
        for reason in Reason::ALL {
            gauge(reason).set(0.0);
        }
        Self {
            noted: watch::channel(BTreeMap::new()).0,
        }
    }
}

impl Fitness {
    /// `found`: what there is to say of it (may be empty); `None`: it is not so, or no longer. Cheap when nothing has
    /// changed.
    pub fn note(&self, reason: Reason, found: Option<String>) {
        let found = found.map(|detail| detail.chars().take(DETAIL_MAX).collect::<String>());
        self.noted.send_if_modified(|noted| {
            let known = noted.get(&reason);
            if known == found.as_ref() {
                return false;
            }
            match (known, &found) {
                (None, Some(detail)) => {
                    match reason {
                        Reason::Starting | Reason::Draining | Reason::Stopping => {
                            tracing::info!(reason = reason.name(), "{}", reason.row().says);
                        }
                        _ => tracing::warn!(reason = reason.name(), detail, "{}", reason.row().says),
                    }
                    gauge(reason).set(1.0);
                }
                (Some(_), None) => {
                    tracing::info!(reason = reason.name(), "no longer: {}", reason.row().says);
                    gauge(reason).set(0.0);
                }
                _ => {}
            }
            match found {
                Some(detail) => noted.insert(reason, detail),
                None => noted.remove(&reason),
            };
            true
        });
    }

    /// All that is noted, the gravest first.
    pub fn now(&self) -> Vec<Unfit> {
        let noted = self.noted.borrow();
        noted
            .iter()
            .map(|(reason, detail)| Unfit::new(*reason, detail))
            .collect()
    }

    pub fn has(&self, reason: Reason) -> bool {
        self.noted.borrow().contains_key(&reason)
    }

    pub fn may_lead(&self) -> bool {
        self.noted.borrow().keys().all(|reason| reason.row().may_lead)
    }

    pub fn changes(&self) -> watch::Receiver<BTreeMap<Reason, String>> {
        self.noted.subscribe()
    }
}

fn gauge(reason: Reason) -> metrics::Gauge {
    metrics::gauge!("holdfast_node_unfit", "reason" => reason.name())
}

/// Why no devices should be sent to a node, of all that holds it back. `elsewhere`: another one is well.
pub fn unready(unfit: Vec<Unfit>, elsewhere: bool) -> Vec<Unfit> {
    let keeps_away = |unfit: &Unfit| match unfit.devices {
        Devices::Welcome => false,
        Devices::Elsewhere => elsewhere,
        Devices::No => true,
    };
    unfit.into_iter().filter(keeps_away).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(unfit: &[Unfit]) -> Vec<&str> {
        unfit.iter().map(|unfit| unfit.reason.as_str()).collect()
    }

    #[test]
    fn what_is_noted_stands_there_until_it_is_gone() {
        let fitness = Fitness::default();
        assert!(fitness.may_lead() && fitness.now().is_empty());
        let mut changes = fitness.changes();
        fitness.note(Reason::Clock, Some("two hours ahead".into()));
        fitness.note(Reason::Clock, Some("two hours ahead".into()));
        fitness.note(Reason::Draining, Some(String::new()));
        assert_eq!(names(&fitness.now()), ["draining", "clock"]);
        assert!(!fitness.may_lead());
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        fitness.note(Reason::Draining, None);
        fitness.note(Reason::Clock, None);
        fitness.note(Reason::Certificate, Some("in five days".into()));
        assert!(fitness.may_lead(), "a worry is no reason to give way");
        assert_eq!(names(&fitness.now()), ["certificate"]);
    }

    /// When all nodes have the same trouble, devices are still better off with one of them.
    #[test]
    fn trouble_that_all_have_sends_nobody_away() {
        let fitness = Fitness::default();
        fitness.note(Reason::DiskLow, Some(String::new()));
        assert_eq!(names(&unready(fitness.now(), true)), ["disk_low"]);
        assert!(unready(fitness.now(), false).is_empty());
        fitness.note(Reason::DiskFull, Some(String::new()));
        assert_eq!(names(&unready(fitness.now(), false)), ["disk_full"]);
    }

    #[test]
    fn every_reason_has_a_name_of_its_own() {
        let names: std::collections::BTreeSet<_> = Reason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(names.len(), Reason::ALL.len());
    }
}
