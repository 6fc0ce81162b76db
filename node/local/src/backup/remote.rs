//! One-off backups to a location other than the cluster's own. The command reads each shard from its leader over HTTP
//! and runs a node's backup writer in-process.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use actors::id::{ImageId, NodeId, ShardId};
use actors::time::Timestamp;
use cluster::services::backup::{PlainLogEntry, RaftPosition};
use futures::future::BoxFuture;
use node_api::backups::{OriginImageView, RootKeyFileView};
use node_api::client::{ApiClient, ClientError};
use node_api::cluster::ClusterNodeView;
use node_auth::keys::Keyring;
use node_backup::export::{self, BackupExportInfo, DownloadedFullBackup};
use node_backup::images::CatalogImage;
use node_backup::writer::{BackupShardSource, BackupWriter, ShardRowSnapshot};
use node_backup::{progress_file, roots, BackupHistory, BackupWriterSettings};
use node_command::failure::{CliError, Exit};
use node_command::progress::{self, ProgressLine};
use node_objectstore::{BlobStore, BlobStoreSettings};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::runtime::Handle;

use super::store::store_failure;
use crate::access::{client, ClusterAccess};

const INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Effectively unlimited retention, so that this command deletes nothing from the store.
const RETENTION: Duration = Duration::from_secs(3650 * 24 * 3600);
const OBJECT: &str = "base.rows";

/// Reads the Raft groups of a cluster from their leaders.
struct RemoteGroups {
    client: Arc<ApiClient>,
    origin_info: BackupExportInfo,
    keyring: Option<Arc<Keyring>>,
    fetched_at: Instant,
    runtime: Handle,
    /// Index of the node that responded last; it is tried first.
    last: Arc<AtomicUsize>,
    /// The images that were deleted during the backup, each with a time after its deletion.
    deleted_images: Mutex<BTreeMap<ImageId, Timestamp>>,
}

/// Returns a client for all nodes, because each shard is read from its leader.
pub async fn nodes(target: &ClusterAccess) -> Result<ApiClient, CliError> {
    let client = client(target)?;
    let urls = target.urls();
    let url = urls.iter().max_by_key(|url| crate::http_client::is_https(url));
    let (Some(url), Some(token)) = (url, &target.token) else {
        return Ok(client);
    };
    let view = client.cluster().await?.body;
    let parsed_url = reqwest::Url::parse(url).ok();
    let other = |node: &ClusterNodeView| {
        let http = &node.http;
        match parsed_url.as_ref().filter(|url| url.scheme() == "https") {
            None => Some(format!("http://{http}")),
            // Assume that the other nodes use the same HTTPS port.
            Some(url) => {
                let (host, _) = http.rsplit_once(':')?;
                Some(format!("https://{host}:{}", url.port_or_known_default()?))
            }
        }
    };
    let others = view.nodes.iter().filter_map(other);
    let all: Vec<String> = urls
        .iter()
        .cloned()
        .chain(others.filter(|url| !urls.contains(url)))
        .collect();
    crate::http_client::api_client(all, token, target.ca.as_deref())
}

/// Writes a backup and returns its name and latest restore point, which is not before this call.
pub async fn write(
    client: ApiClient,
    store: BlobStore,
    key_sources: (Option<&std::path::Path>, Option<&node_config::NodeConfig>),
) -> Result<(String, Timestamp), CliError> {
    let origin_info = fetch_origin(&client).await?;
    match origin_info
        .images
        .as_ref()
        .map(|images| images.iter().filter(|image| !image.is_available).count())
    {
        None => progress::warn("warning: the backup has no firmware images, because not all nodes are upgraded"),
        Some(0) => {}
        Some(count) => progress::warn(&format!(
            "warning: the backup lacks {count} firmware images that no node has"
        )),
    }
    let keyring = match origin_info.encrypted_with {
        Some(root) => Some(super::keys::find(root, key_sources, origin_info.key_file.as_slice()).await?),
        None => None,
    };
    let store = store.with_root_keys(keyring.clone());
    let history = BackupHistory::named(&origin_info.history);
    let spool =
        tempfile::tempdir().map_err(|error| CliError::disk("failed to create a temporary directory", &error))?;
    let remote = Arc::new(RemoteGroups {
        client: Arc::new(client),
        keyring,
        origin_info: origin_info.clone(),
        fetched_at: Instant::now(),
        runtime: Handle::current(),
        last: Arc::default(),
        deleted_images: Mutex::default(),
    });
    let settings = BackupWriterSettings {
        interval: INTERVAL,
        retention: RETENTION,
        ..BackupWriterSettings::new(spool.path().to_owned())
    };
    let writer = BackupWriter::start(remote.clone(), store.clone(), settings);
    let writer = Arc::new(writer.map_err(|error| CliError::disk("failed to start the backup", &error))?);
    let written = wait_until_restorable(&writer, &store, &history, &remote).await;
    // Stop on another thread: the writer needs this one to fetch the last entries.
    let _ = tokio::task::spawn_blocking(move || writer.stop()).await;
    let newest = written?;
    if let Some(file) = &origin_info.key_file {
        roots::write_key_file(&store, &history, file)
            .await
            .map_err(store_failure)?;
    }
    Ok((origin_info.history, newest))
}

async fn fetch_origin(client: &ApiClient) -> Result<BackupExportInfo, CliError> {
    let response = client.backup_origin().await.map_err(|error| match error {
        ClientError::UnexpectedBody { reason } => {
            CliError::new(Exit::Unavailable, "this version of the CLI cannot back up that node").because(reason)
        }
        error => error.into(),
    });
    let origin = response?.body;
    let key_file = |RootKeyFileView { node, file, roots }| roots::RootKeyFileInfo { node, file, roots };
    let image = |view: OriginImageView| {
        Some(CatalogImage {
            id: ImageId::parse(&view.id)?,
            bytes: view.bytes,
            is_available: view.available,
        })
    };
    Ok(BackupExportInfo {
        images: origin
            .images
            .map(|images| images.into_iter().filter_map(image).collect()),
        upload_store: origin.upload_store,
        history: origin.history,
        shards: origin.shards,
        now: Timestamp(origin.now),
        encrypted_with: origin.encrypted_with.as_deref().and_then(actors::device::RootId::parse),
        key_file: origin.key_file.map(key_file),
    })
}

async fn wait_until_restorable(
    writer: &BackupWriter,
    store: &BlobStore,
    history: &BackupHistory,
    remote: &RemoteGroups,
) -> Result<Timestamp, CliError> {
    let shards = remote.origin_info.shards;
    let mut progress = ProgressLine::new();
    let mut last = (0, 0);
    let mut last_progress = Instant::now();
    loop {
        let state = writer.state();
        // The restore point must not list an image that the backup lacks.
        let since = remote
            .deleted_images()
            .values()
            .copied()
            .fold(remote.origin_info.now, Timestamp::max);
        // Strictly after: writes acknowledged in the restore point's last millisecond may be missing.
        if let Some(newest) = state
            .restorable
            .filter(|newest| *newest > since && state.pending_images == 0)
        {
            return Ok(newest);
        }
        let known = progress_file::read_all(store, history).await.map_err(store_failure)?;
        let with_full_backup = progress_file::all_shards(shards)
            .filter(|shard| progress_file::newest(&known, *shard).is_some_and(|s| s.base.is_some()));
        let now = (with_full_backup.count(), state.bytes);
        // The writer reports an upload that makes no progress.
        let is_uploading = now.0 > usize::from(shards)
            && state.pending_images > 0
            && state.problems.is_empty()
            && state.failure.is_none();
        if now != last || is_uploading {
            (last, last_progress) = (now, Instant::now());
        }
        let total = usize::from(shards) + 1;
        progress.set_status(&format!(
            "{} of {total} shards (including the catalog) are written, {}",
            now.0,
            super::mib(now.1)
        ));
        if last_progress.elapsed() > STALL_TIMEOUT {
            let problem = state.problems.into_iter().next().map(|problem| problem.message);
            let reason = state.failure.map(|trouble| trouble.error).or(problem);
            let reason = reason.unwrap_or_else(|| {
                "a shard leader is not responding; with --url every node must be reachable".to_owned()
            });
            let summary = format!("the backup made no progress for {} s", STALL_TIMEOUT.as_secs());
            return Err(CliError::new(Exit::Unavailable, summary)
                .because(reason)
                .advise("run the command again; the data already written is retained"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl RemoteGroups {
    fn deleted_images(&self) -> MutexGuard<'_, BTreeMap<ImageId, Timestamp>> {
        self.deleted_images.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the cluster whether the image has been deleted, and records the deletions.
    async fn is_deleted(&self, id: ImageId) -> bool {
        let client = self.client.clone();
        let current = self.runtime.spawn(async move { fetch_origin(&client).await.ok() });
        let current = current.await.ok().flatten();
        let Some((images, now)) = current.and_then(|it| Some((it.images?, it.now))) else {
            return false;
        };
        let mut deleted = self.deleted_images();
        for image in self.origin_info.images.iter().flatten() {
            if images.iter().all(|it| it.id != image.id) {
                deleted.entry(image.id).or_insert(now);
            }
        }
        deleted.contains_key(&id)
    }

    /// Tries the nodes in order, starting with the one that responded last.
    async fn open_any(client: Arc<ApiClient>, last: Arc<AtomicUsize>, path: String) -> io::Result<reqwest::Response> {
        let nodes = client.endpoints().len();
        let first = last.load(Ordering::Relaxed);
        let mut reason = "no nodes are configured".to_owned();
        for node in (0..nodes).map(|step| (first + step) % nodes) {
            match client.open(node, &path, None).await.map_err(CliError::from) {
                Ok(response) => {
                    last.store(node, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(failure) => reason = format!("{}: {}", failure.message, failure.cause),
            }
        }
        Err(io::Error::new(io::ErrorKind::NotConnected, reason))
    }

    /// Blocks on a future; used by the backup writer's thread, which is not async.
    fn block_on<T: Send + 'static>(
        &self,
        request: impl std::future::Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, response) = std::sync::mpsc::sync_channel(1);
        self.runtime.spawn(async move {
            // The caller is blocked on the receiver.
            let _ = sender.send(request.await);
        });
        response.recv().map_err(io::Error::other)
    }

    fn fetched_at(
        &self,
        path: String,
    ) -> impl std::future::Future<Output = io::Result<reqwest::Response>> + Send + 'static {
        Self::open_any(self.client.clone(), self.last.clone(), path)
    }
}

impl BackupShardSource for RemoteGroups {
    /// An id that no real node has.
    fn node(&self) -> NodeId {
        0
    }

    fn boot(&self) -> u64 {
        self.origin_info.now.0
    }

    fn now(&self) -> Timestamp {
        let elapsed = u64::try_from(self.fetched_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.origin_info.now.plus_millis(elapsed)
    }

    fn history(&self) -> Option<BackupHistory> {
        Some(BackupHistory::named(&self.origin_info.history))
    }

    /// This command backs up all shards by itself.
    fn nodes(&self) -> Vec<NodeId> {
        vec![self.node()]
    }

    fn shard_count(&self) -> u16 {
        self.origin_info.shards
    }

    fn led_shards(&self) -> BTreeSet<ShardId> {
        progress_file::all_shards(self.origin_info.shards).collect()
    }

    fn committed_position(&self, shard: ShardId) -> BoxFuture<'_, Option<RaftPosition>> {
        let request = self.fetched_at(format!("/api/v1/backups/shards/{shard}/reached"));
        let response = self
            .runtime
            .spawn(async move { request.await.ok()?.bytes().await.ok() });
        Box::pin(async move { serde_json::from_slice(&response.await.ok()??).ok() })
    }

    fn entries(&self, shard: ShardId, after: u64, _: usize) -> io::Result<Vec<PlainLogEntry>> {
        let request = self.fetched_at(format!("/api/v1/backups/shards/{shard}/entries?after={after}"));
        let response = self.block_on(async move { request.await?.bytes().await.map_err(io::Error::other) })?;
        export::entries(shard, &response?, self.keyring.as_ref())
    }

    /// Downloads to a local file first, so that an interrupted transfer leaves nothing in the store.
    fn base(&self, shard: ShardId) -> io::Result<Box<dyn ShardRowSnapshot>> {
        let request = self.fetched_at(format!("/api/v1/backups/shards/{shard}/base"));
        let keyring = self.keyring.clone();
        let copied = self.block_on(async move { copy(request.await?, keyring).await })?;
        Ok(Box::new(copied?))
    }

    fn images(&self) -> Option<Vec<CatalogImage>> {
        let (mut images, deleted) = (self.origin_info.images.clone()?, self.deleted_images());
        images.retain(|image| !deleted.contains_key(&image.id));
        Some(images)
    }

    fn upload_store(&self) -> Option<String> {
        self.origin_info.upload_store.clone()
    }

    fn image_chunk(&self, id: ImageId, offset: u64) -> BoxFuture<'_, io::Result<bytes::Bytes>> {
        let request = self.fetched_at(format!("/api/v1/backups/images/{}?offset={offset}", id.digits()));
        let response = self
            .runtime
            .spawn(async move { request.await?.bytes().await.map_err(io::Error::other) });
        Box::pin(async move {
            let chunk = response.await?;
            if chunk.is_err() && self.is_deleted(id).await {
                return Err(io::ErrorKind::NotFound.into());
            }
            export::image_chunk(&chunk?, self.keyring.as_ref())
        })
    }

    fn encryption_keys(&self) -> Option<&Arc<Keyring>> {
        self.keyring.as_ref()
    }

    fn has_disk_space(&self) -> bool {
        true
    }
}

async fn copy(response: reqwest::Response, keyring: Option<Arc<Keyring>>) -> io::Result<DownloadedFullBackup> {
    let dir: TempDir = tempfile::tempdir()?;
    let mut file = tokio::fs::File::create(dir.path().join(OBJECT)).await?;
    let mut response = response;
    while let Some(frame) = response.chunk().await.map_err(io::Error::other)? {
        file.write_all(&frame).await?;
    }
    file.flush().await?;
    let location = dir.path().display().to_string();
    let store = BlobStore::open(&BlobStoreSettings {
        location,
        ..BlobStoreSettings::default()
    })?;
    Ok(DownloadedFullBackup::open(&store.with_root_keys(keyring), OBJECT, Box::new(dir)).await?)
}
