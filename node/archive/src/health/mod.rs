//! What is wrong with a tenant's archive: missing or damaged files, and background work that keeps failing.
//!
//! The node that notices a fault commits it to the manifest, so that every node reports it, also after a restart. A
//! node also remembers its own observations, because the manifest may be unavailable, and takes no faults below
//! [`Level::ARCHIVE_DELETIONS`].

mod faults;
mod inventory;

use std::collections::BTreeMap;

use actors::level::Level;
use node_objectstore::BlobStoreError;

use crate::error::{ArchiveError, Result};
use crate::manifest::{record, Manifest};
use crate::ownership::MISSING_CHECKPOINT;
use crate::tenant::TenantArchive;
pub(crate) use faults::{ArchiveFaults, FileDamage, FAULTS};
pub(crate) use inventory::StoreInventory;

/// A failure that is usually transient counts at this lag, or after this long.
const LAG_SECONDS_MAX: u64 = 1_800;
const TRANSIENT_MS_MAX: u64 = 300_000;
/// The activity that checks the worker and the store. The archive's status reports its failures at once.
pub(crate) const ACCESS: &str = "access";
/// The activities of the node that maintains the tenant's files.
const COORDINATOR_ACTIVITIES: [&str; 4] = ["maintenance", "checkpoint", "cleanup", "inventory"];

/// What this node's background work has observed.
#[derive(Default)]
pub(crate) struct ArchiveHealth {
    /// The activities whose last attempt failed.
    pub failures: BTreeMap<&'static str, ArchiveError>,
    failing_since_ms: BTreeMap<&'static str, u64>,
    /// Used instead of the manifest's while the feature level is too low.
    faults: ArchiveFaults,
    pub lag_seconds: u64,
    /// The average in the last flush.
    pub row_bytes: Option<u64>,
}

/// One line for each affected tenant.
#[derive(Debug, Default)]
pub struct ArchiveProblems {
    /// This node does not archive the tenant, possibly on purpose, as after a restore.
    pub not_writing: Vec<String>,
    pub failing: Vec<String>,
    pub damaged: Vec<String>,
}

impl TenantArchive {
    /// As this node last observed.
    pub(crate) fn is_paused(&self) -> bool {
        let health = self.health.borrow();
        let mut errors = health.failures.values();
        errors.any(|error| matches!(error, ArchiveError::Paused(_)))
    }

    pub(crate) fn is_coordinator(&self) -> bool {
        self.cluster().leader(self.manifest_shard()) == Some(self.cluster().gateway().node)
    }

    fn stores_faults(&self) -> bool {
        self.cluster().level() >= Level::ARCHIVE_DELETIONS
    }

    /// Leaves out files that were discarded or have expired, and nodes that were removed.
    pub(crate) fn faults(&self, manifest: &Manifest) -> ArchiveFaults {
        let mut faults = if self.stores_faults() {
            manifest.faults.clone()
        } else {
            self.health.borrow().faults.clone()
        };
        let catalog = self.cluster().catalog();
        faults.files.retain(|path, _| manifest.files.contains_key(path));
        faults
            .flushes
            .retain(|node, _| catalog.present().any(|(id, _)| id == *node));
        faults
    }

    pub(crate) async fn change_faults(&self, change: impl Fn(&mut ArchiveFaults)) -> Result<()> {
        if !self.stores_faults() {
            self.health.send_modify(|health| change(&mut health.faults));
            return Ok(());
        }
        let updated = self.update(|current| {
            let mut faults = self.faults(current);
            change(&mut faults);
            let is_changed = faults != current.faults;
            Ok(is_changed.then(|| record(FAULTS, "", &faults)).into_iter().collect())
        });
        updated.await.map(drop)
    }

    /// Records the file that `error` names, if it is missing or damaged and no compaction has replaced it.
    pub(crate) async fn report_damage(&self, error: &ArchiveError) {
        let Some((path, damage)) = FileDamage::of(error) else {
            return;
        };
        let report = async {
            if self.faults(&self.cached_manifest()).files.contains_key(&path) {
                return Ok(());
            }
            // The file list of a paused archive can be outdated.
            if self.check_ownership().await?.files.contains_key(&path) {
                tracing::error!(tenant = self.name, %error, "failed to read an archive file");
                self.change_faults(|faults| faults.add_file(&path, &damage)).await?;
            }
            Ok::<(), ArchiveError>(())
        };
        if let Err(error) = report.await {
            tracing::warn!(tenant = self.name, %error, "failed to record a damaged archive file");
        }
    }

    /// Whether this node's flushes were failing, possibly before it restarted.
    pub(crate) fn has_failed_to_flush(&self) -> bool {
        let node = self.cluster().gateway().node;
        self.cached_manifest().faults.flushes.contains_key(&node)
    }

    /// Records the outcome of background work. Logs only the first of consecutive failures.
    pub(crate) async fn record_outcome(&self, activity: &'static str, failure: Option<ArchiveError>) {
        let (tenant, now_ms) = (&self.name, self.now_ms());
        let has_failed = failure.iter().any(|error| !matches!(error, ArchiveError::Paused(_)));
        metrics::counter!("holdfast_archive_failures_total", "tenant" => tenant.clone()).increment(has_failed.into());
        // A damaged file is reported on its own, until it is repaired.
        let failure = failure.filter(|error| FileDamage::of(error).is_none());
        self.health.send_modify(|health| {
            match (health.failures.remove(activity), &failure) {
                (Some(_), None) => tracing::info!(tenant, activity, "the archive has recovered"),
                (None, Some(error)) => {
                    tracing::warn!(tenant, activity, %error, "failed to update the archive; will retry");
                    health.failing_since_ms.insert(activity, now_ms);
                }
                _ => {}
            }
            health.failures.extend(failure.clone().map(|error| (activity, error)));
        });
        // Every node notices a pause by itself, and adoption ends it.
        let reason = match failure {
            None | Some(ArchiveError::Paused(_)) => None,
            Some(error) if self.is_lasting(activity, &error) => Some(error.to_string()),
            Some(_) => return,
        };
        if let Err(error) = self.share_outcome(activity, reason).await {
            tracing::debug!(tenant, activity, %error, "failed to record the state of the archive in its manifest");
        }
    }

    async fn share_outcome(&self, activity: &str, reason: Option<String>) -> Result<()> {
        let (node, stored) = (self.cluster().gateway().node, self.cached_manifest());
        let is_shared = self.is_coordinator() && COORDINATOR_ACTIVITIES.contains(&activity);
        // The text of an error can differ in each attempt.
        if !self.stores_faults() {
            Ok(())
        } else if activity == "flush" && stored.faults.flushes.contains_key(&node) != reason.is_some() {
            self.change_faults(|faults| faults::set(&mut faults.flushes, node, reason.clone()))
                .await
        } else if is_shared && stored.faults.activities.contains_key(activity) != reason.is_some() {
            self.change_faults(|faults| faults::set(&mut faults.activities, activity.to_owned(), reason.clone()))
                .await
        } else {
            Ok(())
        }
    }

    /// Whether a failure needs an operator. The store's client has already retried its requests.
    fn is_lasting(&self, activity: &str, error: &ArchiveError) -> bool {
        let health = self.health.borrow();
        let since_ms = health.failing_since_ms.get(activity).copied();
        activity == ACCESS
            || health.lag_seconds >= LAG_SECONDS_MAX
            || match error {
                ArchiveError::Paused(reason) => reason.starts_with(MISSING_CHECKPOINT),
                ArchiveError::Store(BlobStoreError::Changed(_))
                | ArchiveError::Unavailable(_)
                | ArchiveError::Conflict => {
                    since_ms.is_some_and(|since_ms| self.now_ms() >= since_ms + TRANSIENT_MS_MAX)
                }
                _ => true,
            }
    }

    /// The lasting failure for which this node is responsible.
    pub(crate) fn own_failure(&self) -> Option<String> {
        let failures = self.health.borrow().failures.clone();
        let mut lasting = failures
            .iter()
            .filter(|(activity, error)| self.is_lasting(activity, error));
        lasting.next().map(|(_, error)| error.to_string()).or_else(|| {
            let (node, mut faults) = (self.cluster().gateway().node, self.faults(&self.cached_manifest()));
            let of_coordinator = faults.activities.pop_first().filter(|_| self.is_coordinator());
            let of_coordinator = of_coordinator.map(|(_, reason)| reason);
            faults.flushes.remove(&node).or(of_coordinator)
        })
    }

    /// The damage that this node reports. Only the coordinator reports what the manifest has.
    pub(crate) fn own_damage(&self) -> ArchiveFaults {
        if self.is_coordinator() || !self.stores_faults() {
            self.faults(&self.cached_manifest())
        } else {
            ArchiveFaults::default()
        }
    }

    pub(crate) fn add_problems(&self, problems: &mut ArchiveProblems) {
        let line = |problem: String| format!("tenant {}: {problem}", self.name);
        let is_pause = |error: &&ArchiveError| matches!(error, ArchiveError::Paused(_));
        let pause = self
            .health
            .borrow()
            .failures
            .values()
            .find(is_pause)
            .map(ToString::to_string);
        let failure = self.own_failure();
        problems.not_writing.extend(pause.or(failure.clone()).map(line));
        problems.failing.extend(failure.map(line));
        problems.damaged.extend(self.own_damage().describe_damage().map(line));
    }
}
