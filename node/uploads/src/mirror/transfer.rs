//! Downloads the files that the other stamp has queued for one tenant.

use std::time::Duration;

use actors::id::TenantId;
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::catalog::stamps::{ReplicationPhase, TenantReplication};
use futures::{stream, StreamExt as _};
use node_base::clock::now;
use node_base::observe::metrics::names;
use node_objectstore::{BlobUpload, BlobVersion};
use node_regions::StampError;

use super::decisions::{decide_transfer, LocalFile, Transfer};
use super::folder::{MirrorState, TenantFolder};
use super::protocol::{MirrorRequest, QueuePage, StoreId, CHUNK_BYTES, QUEUE_PAGE};
use super::{MirrorError, Result, UploadMirror, POLL_INTERVAL};

/// A lifecycle rule for the whole bucket must not expire the state.
const STATE_AGE_MAX_MS: u64 = 6 * 3_600_000;
const STORE_ID_BYTES: usize = 8;
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Of one tenant, so that others get their turn.
const TRANSFERS_MAX: usize = 16;

/// One step in the download of a tenant's files.
pub(super) struct TenantCopy<'a> {
    pub mirror: &'a UploadMirror,
    pub tenant: TenantId,
    pub folder: &'a TenantFolder,
    pub phase: ReplicationPhase,
    pub peer: StoreId,
}

/// The position in the other stamp's queue. A file that fails stays there, and does not delay the others.
#[derive(Default)]
struct QueueCursor {
    after: String,
    failure: Option<String>,
}

impl UploadMirror {
    /// Returns when the record changes, or this node no longer leads the catalog.
    pub(super) async fn follow(&self, tenant: TenantId, record: &TenantReplication) {
        let is_current = || self.duty(tenant).is_some_and(|it| it.revision == record.revision);
        let mut cursor = QueueCursor::default();
        while is_current() {
            let result = self.step(tenant, record, &mut cursor).await;
            let logged = self.failures().remove(&tenant);
            let pause = match result {
                Ok(true) => continue,
                Ok(false) => self.poll_interval(),
                Err(MirrorError::Link(StampError::NotFound(_))) if record.phase == ReplicationPhase::Unreplicated => {
                    Duration::MAX
                }
                // The link's state is reported elsewhere.
                Err(MirrorError::Link(_)) if record.phase == ReplicationPhase::Unreplicated => 10 * RETRY_INTERVAL,
                Err(MirrorError::Link(_)) => self.poll_interval(),
                Err(error) => {
                    let error = error.to_string();
                    self.failures().insert(tenant, error.clone());
                    if logged.as_ref() != Some(&error) {
                        tracing::warn!(tenant = tenant.0, error, "failed to copy uploaded files; retrying");
                    }
                    RETRY_INTERVAL.max(self.poll_interval())
                }
            };
            let changed = async {
                while is_current() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let _elapsed = tokio::time::timeout(pause, changed).await;
        }
        self.failures().remove(&tenant);
    }

    /// Handles a page of the queue and a page of the comparison. Returns whether more work is waiting.
    async fn step(&self, tenant: TenantId, record: &TenantReplication, cursor: &mut QueueCursor) -> Result<bool> {
        let phase = record.phase;
        let request = MirrorRequest::Queue {
            after: cursor.after.clone(),
        };
        let page: Option<QueuePage> = self.call(tenant, request).await?;
        let folder = &self.folder(tenant).await?;
        let stored = folder.state().await?;
        let mut state = stored.clone().map_or_else(new_state, Ok)?;
        if stored.is_none() || now() > state.saved_at.plus_millis(STATE_AGE_MAX_MS) {
            folder.save(&mut state).await?;
        }
        let Some(QueuePage {
            basis,
            has_moved,
            files,
        }) = page
        else {
            return Ok(false);
        };
        if state.timeline != record.timeline {
            self.join((tenant, record), (folder, &basis.store), &mut state).await?;
        }
        let before = state.clone();
        state.is_active = phase.accepts_writes();
        let copy = TenantCopy {
            mirror: self,
            tenant,
            folder,
            phase,
            peer: basis.store.clone(),
        };
        cursor.after = files.get(QUEUE_PAGE - 1).map(|it| it.0.clone()).unwrap_or_default();
        let mut has_advanced = false;
        let mut results = stream::iter(&files)
            .map(|(name, version)| copy.receive(name, version.as_ref()))
            .buffer_unordered(TRANSFERS_MAX);
        while let Some(result) = results.next().await {
            match result {
                Ok(is_confirmed) => has_advanced |= is_confirmed,
                Err(MirrorError::Link(error)) => tracing::debug!(%error, "failed to copy an uploaded file"),
                Err(error) => {
                    copy.count("failed");
                    cursor.failure = Some(error.to_string());
                }
            }
        }
        let mut has_more = has_advanced || !cursor.after.is_empty() && cursor.failure.is_none();
        if phase == ReplicationPhase::Standby || phase == ReplicationPhase::Unreplicated && has_moved {
            match copy.compare(&mut state, basis).await {
                Ok(has_compared) => has_more |= has_compared,
                Err(MirrorError::Link(_)) => {}
                Err(error) => cursor.failure = Some(error.to_string()),
            }
        }
        if cursor.after.is_empty() {
            state.failure = cursor.failure.take();
        } else if cursor.failure.is_some() {
            state.failure.clone_from(&cursor.failure);
        }
        if state != before {
            folder.save(&mut state).await?;
        }
        match state.failure {
            Some(failure) if !has_more => Err(MirrorError::Failed(failure)),
            _ => Ok(has_more),
        }
    }

    /// Records a new timeline. Fails if the folder of a new standby has the files of another fleet.
    async fn join(
        &self,
        (tenant, record): (TenantId, &TenantReplication),
        (folder, peer): (&TenantFolder, &StoreId),
        state: &mut MirrorState,
    ) -> Result<()> {
        let was_active = record.confirmed_revision > 0 || record.failover.is_some();
        if record.phase.is_follower() && !was_active {
            let implicit = self.cluster.tenants().borrow().implicit();
            if tenant == TenantId::DEFAULT
                && implicit != tenant
                && state.timeline == 0
                && folder.store.has_objects(&folder.tenant).await?
                && !folder.is_shared(&record.peer, peer).await?
            {
                let renamed = self.cluster.tenant_name(implicit).unwrap_or_default();
                return Err(MirrorError::Failed(format!(
                    "the folder default in the uploads.url of stamp {} may have files of the renamed tenant {renamed}; \
                     move those to the folder {renamed}, and remove the others",
                    folder.stamp
                )));
            }
            state.joined = Some((now(), peer.clone()));
            state.has_lost_writes |= state.is_active;
        }
        state.timeline = record.timeline;
        Ok(folder.save(state).await?)
    }
}

fn new_state() -> Result<MirrorState> {
    let store = node_base::random::hex(STORE_ID_BYTES);
    Ok(MirrorState {
        store: store.map_err(|_| MirrorError::Failed("no random numbers are available".to_owned()))?,
        ..MirrorState::default()
    })
}

impl TenantCopy<'_> {
    /// Returns whether the file has left the queue.
    async fn receive(&self, name: &str, offered: Option<&BlobVersion>) -> Result<bool> {
        let mut is_written = false;
        if let Some(offered) = offered {
            let local = LocalFile {
                version: self.folder.version(name).await?,
                received: self.folder.receipt(&self.peer, name).await?,
                is_queued: self.folder.is_queued(name).await?,
            };
            match decide_transfer(&local, offered, self.is_active()) {
                Transfer::Wait => return Ok(false),
                Transfer::Skip => {}
                Transfer::Download if self.is_erased(name, offered.modified).await? => {}
                Transfer::Download if self.download(name, offered, local.version.as_ref()).await? => is_written = true,
                Transfer::Download => return Ok(false),
            }
            // An erasure either lists the copy, or is found here.
            if is_written && self.is_erased(name, offered.modified).await? {
                self.delete_copy(name).await?;
            }
        }
        let request = MirrorRequest::Confirm {
            name: name.to_owned(),
            version: offered.cloned(),
        };
        let current: Option<BlobVersion> = self.mirror.call(self.tenant, request).await?;
        if is_written && current.is_none() && !self.is_active() {
            self.delete_copy(name).await?;
        }
        Ok(current.is_none() || current.as_ref() == offered)
    }

    fn is_active(&self) -> bool {
        self.phase.accepts_writes() || self.phase.is_transient()
    }

    pub(super) async fn is_erased(&self, name: &str, modified: Timestamp) -> Result<bool> {
        let UploadMirror { erased, cluster, .. } = self.mirror;
        erased.refresh(cluster, self.tenant).await?;
        erased.covers(cluster, (self.tenant, name), modified).await
    }

    /// Returns `false` if the file has changed meanwhile on either stamp.
    async fn download(&self, name: &str, offered: &BlobVersion, replaced: Option<&BlobVersion>) -> Result<bool> {
        let transfers = if offered.bytes > CHUNK_BYTES {
            &self.mirror.large_transfers
        } else {
            &self.mirror.small_transfers
        };
        let _permit = transfers.acquire().await;
        let mut upload = self.folder.store.upload_stored(&self.folder.file(name))?;
        let written = async {
            Ok(self.write(&mut upload, name, offered).await? && self.folder.version(name).await?.as_ref() == replaced)
        };
        let written: Result<bool> = written.await;
        if !matches!(written, Ok(true)) {
            upload.abort().await;
            return written;
        }
        if replaced.is_some() {
            // Otherwise the copy would be offered as a new upload.
            self.folder.dequeue(name).await?;
        }
        upload.finish().await?;
        self.folder.put_receipt(&self.peer, name, offered).await?;
        self.count("copied");
        Ok(true)
    }

    async fn write(&self, upload: &mut BlobUpload, name: &str, version: &BlobVersion) -> Result<bool> {
        // Several chunks are in flight, because the link may have a long round trip.
        const READS_MAX: usize = 4;
        let read = |offset| {
            let (name, version) = (name.to_owned(), version.clone());
            let request = MirrorRequest::Read { name, version, offset };
            self.mirror.call::<Option<Bytes>>(self.tenant, request)
        };
        let offsets = (0..version.bytes).step_by(CHUNK_BYTES as usize);
        let mut chunks = stream::iter(offsets).map(read).buffered(READS_MAX);
        while let Some(chunk) = chunks.next().await {
            let Some(chunk) = chunk? else { return Ok(false) };
            upload.write(chunk).await?;
        }
        Ok(upload.bytes == version.bytes)
    }

    pub async fn delete_copy(&self, name: &str) -> Result<()> {
        self.folder.store.delete_one_stored(&self.folder.file(name)).await?;
        self.count("deleted");
        self.folder.delete_origin(name).await?;
        Ok(self.folder.delete_receipt(&self.peer, name).await?)
    }

    fn count(&self, outcome: &'static str) {
        let tenant = self.folder.tenant.clone();
        metrics::counter!(names::UPLOAD_COPIES, "tenant" => tenant, "outcome" => outcome).increment(1);
    }
}
