//! One tenant's archive on this node: a cached copy of the manifest, and optimistic commits to it.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::AtomicBool;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::level::Level;
use cluster::api::{manifest_shard, FeedExtent, ManifestCommit, ManifestPage, ManifestQuery, ManifestRecords};
use cluster::Cluster;
use futures::{stream, StreamExt as _, TryStreamExt as _};
use tokio::sync::{watch, Mutex};

use crate::deletions::DeletionWork;
use crate::error::{ArchiveError, Result};
use crate::health::ArchiveHealth;
use crate::manifest::{record, FileCommit, Manifest, ManifestHeader, HEADER};
use crate::policy::PolicySet;
use crate::service::ArchiveContext;
use crate::upkeep::ArchiveUpkeep;

const ATTEMPTS_MAX: u64 = 30;
const CONCURRENT_SHARDS_MAX: usize = 16;

pub(crate) struct TenantArchive {
    pub context: Arc<ArchiveContext>,
    pub id: TenantId,
    pub name: String,
    cached: watch::Sender<Arc<Manifest>>,
    /// The locks only avoid wasted work on this node. Correctness depends on the commits.
    pub flush_lock: Mutex<()>,
    pub maintenance_lock: Mutex<()>,
    pub health: watch::Sender<ArchiveHealth>,
    pub deletion_work: DeletionWork,
    pub is_flushing_for_peer: AtomicBool,
    upkeep: std::sync::Mutex<ArchiveUpkeep>,
}

impl TenantArchive {
    pub fn new(context: Arc<ArchiveContext>, id: TenantId, name: String) -> Self {
        Self {
            context,
            id,
            name,
            cached: watch::Sender::default(),
            flush_lock: Mutex::default(),
            maintenance_lock: Mutex::default(),
            health: watch::Sender::default(),
            deletion_work: DeletionWork::default(),
            is_flushing_for_peer: AtomicBool::new(false),
            upkeep: Default::default(),
        }
    }

    pub fn cluster(&self) -> &Cluster {
        &self.context.cluster
    }

    pub fn upkeep(&self) -> std::sync::MutexGuard<'_, ArchiveUpkeep> {
        self.upkeep.lock().expect("lock is not poisoned")
    }

    /// Whether the formats of `docs/internals/adr/0131` may be written.
    pub fn has_large_archives(&self) -> bool {
        self.cluster().level() >= Level::LARGE_ARCHIVES
    }

    pub fn now_ms(&self) -> u64 {
        self.cluster().clock().now().0
    }

    pub fn manifest_shard(&self) -> ShardId {
        manifest_shard(self.id, self.cluster().shard_map())
    }

    pub fn policies(&self) -> Result<PolicySet> {
        if !self.cluster().caught_up() {
            return Err(ArchiveError::Unavailable("this node's catalog is not current".into()));
        }
        let definitions = self.cluster().definitions().borrow().clone();
        let mut policies = PolicySet::load(&definitions, self.id, self.context.settings.max_lateness)
            .map_err(ArchiveError::Invalid)?;
        policies.hold(
            self.cached_manifest()
                .header
                .iter()
                .flat_map(ManifestHeader::held_policies),
        );
        policies.decoders = self.cluster().policy().get().rules.schemas(self.id).decoders.clone();
        if self.cluster().level() >= Level::STABLE_FIELDS {
            let manifest = self.cached_manifest();
            let paths = manifest.schema.columns.iter().map(|column| &column.field.path);
            policies.alias_columns = Some(paths.filter(|path| path.len() == 1).flatten().cloned().collect());
        }
        Ok(policies)
    }

    /// The manifest as this node last read it.
    pub fn cached_manifest(&self) -> Arc<Manifest> {
        self.cached.borrow().clone()
    }

    pub fn require_level(&self) -> Result<()> {
        let reason = "the archive and SQL need a finished upgrade; run `holdfast cluster upgrade --finish`";
        if self.cluster().level() >= Level::ARCHIVE {
            Ok(())
        } else {
            Err(ArchiveError::Invalid(reason.into()))
        }
    }

    /// The current manifest. Reads only the changes, if the shard still knows them.
    pub async fn manifest(&self) -> Result<Arc<Manifest>> {
        self.require_level()?;
        let manifest = refresh_manifest(self.cached_manifest(), |query| self.read(query)).await?;
        self.cached.send_replace(manifest.clone());
        Ok(manifest)
    }

    /// Like [`Self::manifest`], but fails if an adoption has replaced only some of its records.
    pub async fn complete_manifest(&self) -> Result<Arc<Manifest>> {
        let manifest = self.manifest().await?;
        if manifest.header.as_ref().is_some_and(|header| header.is_loading) {
            Err(ArchiveError::Paused(
                "`holdfast archive adopt` has not finished; run it again".into(),
            ))
        } else {
            Ok(manifest)
        }
    }

    pub async fn read(&self, query: ManifestQuery) -> Result<ManifestPage> {
        let page = self.cluster().read_manifest(self.id, query).await;
        page.map_err(ArchiveError::shard(self.manifest_shard()))
    }

    /// Commits the records that `change` derives from the current manifest, and returns the result. `change` runs again
    /// after a concurrent commit, and may then see its own earlier effect.
    pub async fn update(&self, mut change: impl FnMut(&Manifest) -> Result<ManifestRecords>) -> Result<Arc<Manifest>> {
        for attempt in 0..ATTEMPTS_MAX {
            let mut manifest = self.manifest().await?;
            let records = change(&manifest)?;
            if records.is_empty() {
                return Ok(manifest);
            }
            let next = Arc::make_mut(&mut manifest);
            next.load(&records)?;
            next.head.revision += 1;
            let confirmed = next.header.iter().flat_map(|header| &header.confirmed);
            let positions = confirmed.flat_map(|checkpoint| &checkpoint.positions);
            next.head.retain_from = positions.map(|(shard, position)| (*shard, position.offset)).collect();
            let (tenant, head) = (self.id, next.head.clone());
            let committed = self
                .cluster()
                .commit_manifest(ManifestCommit { tenant, head, records })
                .await;
            if committed.map_err(ArchiveError::shard(self.manifest_shard()))? {
                self.cached.send_replace(manifest.clone());
                return Ok(manifest);
            }
            tokio::time::sleep(Duration::from_millis(attempt * 5)).await;
        }
        Err(ArchiveError::Unavailable(
            "failed to commit the manifest: too many concurrent changes".into(),
        ))
    }

    pub async fn update_header(&self, mut change: impl FnMut(&mut ManifestHeader)) -> Result<Arc<Manifest>> {
        self.update(|current| {
            let mut header = current.header.clone().unwrap_or_default();
            change(&mut header);
            let is_changed = current.header.as_ref() != Some(&header);
            Ok(is_changed.then(|| record(HEADER, "", &header)).into_iter().collect())
        })
        .await
    }

    /// Deletes the uploads of a refused commit at once, because they may contain erased rows.
    pub async fn commit(&self, mut commit: FileCommit) -> Result<()> {
        self.index_uploads(&mut commit).await?;
        let mut is_refused = false;
        let change = |current: &Manifest| {
            commit
                .records(current, self.now_ms())
                .inspect_err(|_| is_refused = true)
        };
        let result = self.update(change).await;
        if is_refused {
            self.folder()
                .await?
                .delete(commit.new_objects().map(|file| &file.path))
                .await?;
        }
        let manifest = result?;
        if commit.index.is_some() {
            // Maintenance repeats this, and reports a failure.
            let _ = self.merge_index_runs(&manifest).await;
        }
        Ok(())
    }

    pub async fn extents(&self, shards: Vec<ShardId>) -> Result<BTreeMap<ShardId, FeedExtent>> {
        let reads = stream::iter(shards).map(|shard| async move {
            let extent = self.cluster().telemetry_extent(self.id, shard).await;
            Ok((shard, extent.map_err(ArchiveError::shard(shard))?))
        });
        reads.buffer_unordered(CONCURRENT_SHARDS_MAX).try_collect().await
    }
}

/// Brings a copy of a manifest up to date. Reads only the changes, if `read` still knows them.
pub async fn refresh_manifest<E: From<ArchiveError>, F: Future<Output = std::result::Result<ManifestPage, E>>>(
    mut manifest: Arc<Manifest>,
    read: impl Fn(ManifestQuery) -> F,
) -> std::result::Result<Arc<Manifest>, E> {
    let lineage = |manifest: &Manifest| manifest.header.as_ref().map(|header| header.lineage.clone());
    for _ in 0..ATTEMPTS_MAX {
        let (mut page, known) = (
            read(ManifestQuery::ChangedSince(manifest.head.revision)).await?,
            lineage(&manifest),
        );
        if page.is_complete && page.head.revision != manifest.head.revision {
            let updated = Arc::make_mut(&mut manifest);
            updated.load(&page.records)?;
            updated.head = page.head;
        }
        // The manifest of a removed standby is deleted, and the next one counts its revisions from the start.
        if page.is_complete && (known.is_none() || known == lineage(&manifest)) {
            return Ok(manifest);
        }
        // This has the first page's revision. It is consistent once the changes since then are applied.
        page = read(ManifestQuery::After(String::new())).await?;
        let mut all = Manifest {
            head: page.head.clone(),
            ..Manifest::default()
        };
        all.load(&page.records)?;
        while let Some((name, _)) = page.records.pop_last().filter(|_| !page.is_complete) {
            page = read(ManifestQuery::After(name)).await?;
            all.load(&page.records)?;
        }
        manifest = Arc::new(all);
    }
    Err(ArchiveError::Conflict.into())
}

/// Repeats an operation whose commit lost against another writer.
pub async fn retry_conflicts<T>(mut operation: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    for _ in 1..ATTEMPTS_MAX {
        match operation().await {
            Err(ArchiveError::Conflict) => {}
            result => return result,
        }
    }
    operation().await
}

pub fn random_hex(bytes: usize) -> Result<String> {
    node_base::random::hex(bytes).map_err(|_| ArchiveError::Unavailable("failed to get random bytes".into()))
}
