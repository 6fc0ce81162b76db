//! The handle through which the rest of the node creates, reads and verifies erasures.

use std::collections::BTreeSet;
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle};
use actors::id::{ShardId, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use cluster::api::{ErasureQuery, ErasureRecord, ErasureStep, ErasureSubject, ErasureTargets};
use cluster::Cluster;
use node_api::archive::ArchiveStatus;
use node_api::erasures::{ErasureList, ErasureState, ErasureVerification, ErasureView};
use node_archive::{Archive, ArchiveError, SearchPurpose};
use node_backup::service::BackupService;
use node_edge::EdgeHub;
use node_regions::StampService;
use node_uploads::UploadStore;
use tokio::sync::Notify;

use crate::coordinator;
use crate::creation::{for_each, UNFINISHED_MAX};
use crate::edges::{self, PendingErasure};
use crate::error::{ErasureError, Result};
use crate::progress::{ErasureProgress, StorageTier, TierStatus};
use crate::report::id_text;
use crate::request::needed_decoders;

pub(crate) const DEADLINE: Duration = Duration::from_secs(10);
/// From this level on, an erasure can have several devices, and its progress has times.
pub(crate) const DEVICE_LISTS: Level = Level::ARCHIVE_DELETIONS;
/// The devices that a list shows of each erasure.
const LISTED_DEVICES_MAX: usize = 10;
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct ErasureService {
    pub(crate) cluster: Cluster,
    pub(crate) archive: Archive,
    pub(crate) backups: Option<Arc<BackupService>>,
    pub(crate) uploads: Option<Arc<UploadStore>>,
    pub(crate) stamps: Arc<StampService>,
    pub(crate) edges: Arc<EdgeHub>,
    /// What the task for the edges has not scheduled yet.
    pub(crate) pending_edges: Arc<Mutex<BTreeSet<PendingErasure>>>,
    /// Held while the confirmation of an edge is stored.
    pub(crate) confirming: Arc<tokio::sync::Mutex<()>>,
    /// Wakes this node's coordinator.
    pub(crate) created: Arc<Notify>,
    thread: ArbiterHandle,
}

impl fmt::Debug for ErasureService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ErasureService")
    }
}

impl ErasureService {
    /// Starts the coordinator on its own thread. Must be called inside an actix `System`.
    pub fn start(
        cluster: Cluster,
        archive: Archive,
        backups: Option<Arc<BackupService>>,
        uploads: Option<Arc<UploadStore>>,
        stamps: Arc<StampService>,
        edges: Arc<EdgeHub>,
    ) -> Self {
        let service = Self {
            cluster,
            archive,
            backups,
            uploads,
            stamps,
            edges,
            pending_edges: Arc::default(),
            confirming: Arc::default(),
            created: Arc::default(),
            thread: Arbiter::new().handle(),
        };
        service.supervise("the erasure record expiry", coordinator::expire_records);
        if service.backups.is_some() {
            service.supervise("the erasure backup check", coordinator::complete_backup_records);
        }
        service.supervise("the erasure coordinator", coordinator::run);
        service.supervise("the erasure of the edges' copies", edges::run);
        service
    }

    fn supervise<F: Future<Output = ()> + 'static>(&self, name: &'static str, run: fn(Self) -> F) {
        let service = self.clone();
        self.cluster.supervise(&self.thread, name, move || run(service.clone()));
    }

    /// The next catalog leader resumes the unfinished erasures.
    pub fn stop(&self) {
        self.thread.stop();
    }

    pub fn is_supported(&self) -> bool {
        self.cluster.level() >= Level::DATA_ERASURE
    }

    /// Lists the erasure in the archive, so that queries hide its rows and one rewrite serves all pending erasures. The
    /// archive tier reports a failure later.
    pub(crate) async fn announce(&self, record: &ErasureRecord) -> bool {
        let (erasure, targets) = (id_text(record.id), record.targets());
        let added = tokio::time::timeout(ANNOUNCEMENT_TIMEOUT, self.archive.add_deletion(&erasure, &targets)).await;
        matches!(added, Ok(Ok(())))
    }

    /// Like [`Archive::adopt`], and runs the erasures again that an older copy of the archive lacks.
    pub async fn adopt_archive(
        &self,
        tenant: TenantId,
        is_confirmed: bool,
        confirms_expiry: bool,
    ) -> Result<ArchiveStatus, ArchiveError> {
        let service = self.clone();
        let repeat = async move |from| service.repeat_in_archive(tenant, from).await;
        self.archive.adopt(tenant, is_confirmed, confirms_expiry, repeat).await
    }

    async fn repeat_in_archive(&self, tenant: TenantId, from: Timestamp) -> Result<(), ArchiveError> {
        let is_missing = |record: &ErasureRecord| record.finished_at.is_none_or(|at| at >= from);
        let reopened = self.reopen(tenant, &[StorageTier::Archive, StorageTier::Rollups], is_missing);
        reopened.await.map_err(|error| {
            ArchiveError::Unavailable(format!(
                "failed to repeat the erasures in the archive: {error}; adopt it again"
            ))
        })
    }

    /// Makes the coordinator repeat `tiers` for the erasures that `selects`, including finished ones.
    pub(crate) async fn reopen(
        &self,
        tenant: TenantId,
        tiers: &[StorageTier],
        selects: impl Fn(&ErasureRecord) -> bool,
    ) -> Result<()> {
        for mut record in self.read(newest(tenant, u32::MAX)).await? {
            if !selects(&record) || ErasureProgress::of(&record).is_filter_only {
                continue;
            }
            let mut progress = ErasureProgress::of(&record);
            progress.set(tiers, &TierStatus::NotStarted);
            self.note_change(&mut progress);
            (record.progress, record.finished_at) = (progress.to_json(), None);
            record.revision += 1;
            let step = ErasureStep::PutRecord(Box::new(record));
            if !self.cluster.apply_erasure_step(ShardId::CATALOG, step).await? {
                return Err(ErasureError::Conflict("an erasure was changed concurrently".to_owned()));
            }
            self.created.notify_one();
        }
        Ok(())
    }

    pub async fn get(&self, tenant: TenantId, id: &str) -> Result<ErasureView> {
        Ok(self.view(&self.record(tenant, id).await?))
    }

    pub async fn list(&self, tenant: TenantId, cursor: Option<&str>, limit: u32) -> Result<ErasureList> {
        let invalid = |_| ErasureError::Invalid("invalid cursor; use the `next` value of the previous page".to_owned());
        let id_max = cursor
            .map_or(Ok(u64::MAX), |text| u64::from_str_radix(text, 16))
            .map_err(invalid)?;
        let records = self
            .read(ErasureQuery {
                id_max,
                ..newest(tenant, limit.saturating_add(1))
            })
            .await?;
        let unfinished = ErasureQuery {
            only_unfinished: true,
            ..newest(tenant, UNFINISHED_MAX)
        };
        let unfinished = self.read(unfinished).await?;
        let item = |record| {
            let mut view = self.view(record);
            view.devices.truncate(LISTED_DEVICES_MAX);
            view
        };
        Ok(ErasureList {
            items: records.iter().take(limit as usize).map(item).collect(),
            stuck: unfinished.iter().filter_map(|record| self.stuck_reason(record)).count() as u64,
            next: records.get(limit as usize).map(|record| id_text(record.id)),
        })
    }

    /// Searches every replica, the archive and the uploads again, and reads the erasure's records in the backup store.
    pub async fn verify(&self, tenant: TenantId, id: &str) -> Result<ErasureVerification> {
        let record = self.record(tenant, id).await?;
        let (recorded, mut targets) = (record.targets(), record.targets());
        if let Some(selection) = &mut targets.messages {
            // A decoder that was created or corrected since reads payloads that the erasure could not.
            let mut decoders = needed_decoders(selection, &self.cluster, tenant);
            selection
                .decoders
                .retain(|(old, _)| decoders.iter().all(|(name, _)| name != old));
            decoders.append(&mut selection.decoders);
            selection.decoders = decoders;
        }
        let mut found = self.search(&targets, SearchPurpose::Verify).await?;
        if let Some(reason) = self.missing_upload_store(&ErasureProgress::of(&record)) {
            found.fail(&[StorageTier::Uploads], &reason);
        }
        let definitions = self.cluster.definitions().borrow().clone();
        let is_applied = match &self.backups {
            Some(backups) => match backups.check_mount(&definitions).await {
                Ok(()) => backups.applies_erasure(&recorded).await,
                Err(error) => Err(error),
            },
            None => Ok(true),
        };
        let tier = StorageTier::Backups;
        match is_applied {
            Ok(true) => found.tier(tier).found = 0,
            Ok(false) => found.fail(&[tier], &"the backup store has no record of this erasure; repeat it"),
            Err(error) => found.fail(&[tier], &error),
        }
        let (view, tiers) = (self.view(&record), self.search_views(found, &targets));
        Ok(ErasureVerification {
            id: id_text(record.id),
            clean: view.state == ErasureState::Done && tiers.iter().all(|tier| tier.state == "clean"),
            state: view.state,
            tiers,
            out_of_reach: view.out_of_reach,
        })
    }

    /// A restore applies the record of a device to its modules too.
    pub(crate) async fn record_in_backups(&self, targets: &ErasureTargets) -> Result<()> {
        let Some(backups) = &self.backups else {
            return Ok(());
        };
        let record = |subject: ErasureSubject| async move {
            if subject.messages.is_some() {
                let written = backups.erase_messages(&subject).await;
                written.map_err(|error| ErasureError::Unavailable(error.to_string()))
            } else {
                Ok(backups.erase(subject.device, subject.until).await?)
            }
        };
        for_each(targets.subjects(), record).await?;
        let definitions = self.cluster.definitions().borrow().clone();
        let mounted = backups.check_mount(&definitions).await;
        mounted.map_err(|error| ErasureError::Unavailable(error.to_string()))
    }

    /// Records the time of progress, so that an erasure without any can be reported.
    pub(crate) fn note_change(&self, progress: &mut ErasureProgress) {
        if self.cluster.level() >= DEVICE_LISTS {
            progress.note_change(self.cluster.clock().now());
        }
    }

    pub(crate) fn stuck_reason(&self, record: &ErasureRecord) -> Option<String> {
        let (progress, now) = (ErasureProgress::of(record), self.cluster.clock().now());
        let reason = progress.stuck_reason(record.subject.until, now);
        reason.filter(|_| record.finished_at.is_none())
    }

    /// Reads pages up to the query's limit.
    pub(crate) async fn read(&self, mut query: ErasureQuery) -> Result<Vec<ErasureRecord>> {
        let mut records = Vec::new();
        while query.limit > 0 && self.is_supported() {
            let page = self.cluster.read_erasures(query).await?;
            let Some(last) = page.last() else { break };
            (query.id_max, query.limit) = (last.id.saturating_sub(1), query.limit - page.len() as u32);
            records.extend(page);
        }
        Ok(records)
    }

    pub(crate) async fn record(&self, tenant: TenantId, id: &str) -> Result<ErasureRecord> {
        let missing = || ErasureError::NotFound(format!("there is no erasure {id:?}; see `holdfast erase list`"));
        let id_max = u64::from_str_radix(id.trim(), 16).map_err(|_| missing())?;
        let record = self
            .read(ErasureQuery {
                id_max,
                ..newest(tenant, 1)
            })
            .await?
            .pop();
        record.filter(|record| record.id == id_max).ok_or_else(missing)
    }
}

pub(crate) fn newest(tenant: TenantId, limit: u32) -> ErasureQuery {
    ErasureQuery {
        tenant,
        id_max: u64::MAX,
        only_unfinished: false,
        limit,
    }
}
