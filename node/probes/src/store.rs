//! Probes an object store, and checks that a directory is the one in which the cluster has stored its data.

use std::io;
use std::time::Duration;

use cluster::Cluster;
use node_api::dependencies::DependencyState;
use node_objectstore::{BlobStoreProbe, BlobStoreSettings, StoreDirectory};
use tokio::time::{sleep, timeout};

use crate::monitor::{DependencyOutcome, DependencyProbe, INTERVAL};

const MARKER_ID_BYTES: usize = 6;
const MARKING_INTERVAL: Duration = Duration::from_secs(1);

pub struct StoreProbe {
    store: BlobStoreProbe,
    directory: Option<StoreDirectory>,
    cluster: Cluster,
    /// A marker that this node has created, and that the catalog does not name yet.
    proposed: Option<String>,
    /// The directory works, but has not been compared with a record.
    is_unverified: bool,
}

impl StoreProbe {
    pub fn new(settings: BlobStoreSettings, cluster: Cluster) -> Self {
        Self {
            directory: StoreDirectory::of(&settings),
            store: BlobStoreProbe::new(settings),
            cluster,
            proposed: None,
            is_unverified: false,
        }
    }

    fn recorded_marker(&self, directory: &StoreDirectory) -> Option<String> {
        self.cluster.definitions().borrow().store_marker(&directory.name())
    }

    /// Returns whether the catalog names a marker.
    async fn check_marker(&mut self, directory: &StoreDirectory) -> io::Result<bool> {
        let Some(recorded) = self.recorded_marker(directory) else {
            return Ok(false);
        };
        if let Some(lost) = self.proposed.take().filter(|id| *id != recorded) {
            // A leftover marker has no effect.
            let _ = directory.remove_marker(&lost).await;
        }
        directory.check_marker(&recorded).await.map(|()| true)
    }

    /// Nodes that start together propose different markers, so they notice if they do not share the directory. A
    /// restored cluster keeps the marker that it finds.
    async fn mark(&mut self, directory: &StoreDirectory) -> io::Result<()> {
        let inherited = self.cluster.definitions().borrow().last_store_marker(&directory.name());
        if let Some(id) = inherited {
            if directory.check_marker(&id).await.is_ok() {
                self.cluster.record_store_marker(&directory.name(), id).await;
                return Ok(());
            }
        }
        let new = || node_base::random::hex(MARKER_ID_BYTES).map_err(|_| io::Error::other("no random numbers"));
        let id = self.proposed.clone().map_or_else(new, Ok)?;
        directory.create_marker(&id).await?;
        self.proposed = Some(id.clone());
        self.cluster.record_store_marker(&directory.name(), id).await;
        Ok(())
    }

    async fn probe_directory(&mut self, directory: &StoreDirectory) -> io::Result<DependencyOutcome> {
        // First, so that the probe does not create the directory below an empty mount point.
        let is_marked = self.check_marker(directory).await?;
        let outcome = self.probe_access().await;
        if !is_marked && outcome.state == DependencyState::Ok {
            if self.cluster.can_record_store_marker() {
                self.mark(directory).await?;
            }
            self.is_unverified = !self.check_marker(directory).await?;
        }
        Ok(outcome)
    }

    async fn probe_access(&mut self) -> DependencyOutcome {
        match self.store.run().await {
            Ok(report) if report.is_abort_denied => DependencyOutcome::new(
                DependencyState::Warning,
                "writes are not probed, because the store denies s3:AbortMultipartUpload",
            ),
            Ok(report) => DependencyOutcome {
                encryption: report.encryption,
                ..DependencyOutcome::new(DependencyState::Ok, "it can be listed, read and written")
            },
            Err(error) => DependencyOutcome::new(DependencyState::Failed, error),
        }
    }
}

impl DependencyProbe for StoreProbe {
    async fn probe(&mut self) -> DependencyOutcome {
        self.is_unverified = false;
        let Some(directory) = self.directory.clone() else {
            return self.probe_access().await;
        };
        let probed = self.probe_directory(&directory).await;
        probed.unwrap_or_else(|error| DependencyOutcome {
            is_marker_missing: error.kind() == io::ErrorKind::NotFound,
            ..DependencyOutcome::new(DependencyState::Failed, error)
        })
    }

    async fn wait(&self) {
        if !self.is_unverified {
            return sleep(INTERVAL).await;
        }
        let can_verify = async {
            sleep(MARKING_INTERVAL).await;
            while !self.cluster.can_record_store_marker() {
                sleep(MARKING_INTERVAL).await;
            }
        };
        // Either outcome starts a probe.
        let _ = timeout(INTERVAL, can_verify).await;
    }
}
