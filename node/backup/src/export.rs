//! Backup export for clusters without a configured backup store. A node serves its shards' data, and the CLI decodes it
//! and writes the backup itself.

use std::sync::Arc;
use std::{fmt, io};

use actors::id::{ImageId, ShardId};
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::services::backup::{BackupRow, FullBackupHeader, PlainLogEntry, RaftPosition};
use node_objectstore::{BlobStore, BlobStoreError};
use tokio::sync::{mpsc, Semaphore};

use crate::format::base::{FullBackupReader, FullBackupWriter};
use crate::format::image::{decode_chunk, encode_chunk};
use crate::format::log::{decode_span, encode_entries, LogEntrySpan};
use crate::format::FrameKeys;
use crate::images::CatalogImage;
use crate::roots::RootKeyFileInfo;
use crate::writer::{BackupShardSource, ShardRowSnapshot};

/// Maximum concurrent shard snapshots. Each uses disk space and memory while it is open.
const CONCURRENT_SNAPSHOTS_MAX: usize = 2;
/// Target bytes of rows per frame.
const FRAME_BYTES: usize = 1 << 20;
/// Frames buffered between the reader and the connection.
const FRAMES_MAX: usize = 2;
/// Target bytes of entries per response. At least one entry is always sent.
const ENTRIES_BYTES: usize = 1 << 20;

/// Exports the shards that a node leads.
#[derive(Clone)]
pub struct BackupExporter {
    groups: Arc<dyn BackupShardSource>,
    key_file: Option<RootKeyFileInfo>,
    /// The backups that this node's state was restored from.
    pub ancestors: Vec<String>,
    bases: Arc<Semaphore>,
}

impl fmt::Debug for BackupExporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupExporter")
    }
}

/// The cluster metadata needed to write a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupExportInfo {
    /// The cluster's backup folder.
    pub history: String,
    pub shards: u16,
    /// Current cluster time.
    pub now: Timestamp,
    /// The node's root key file.
    pub key_file: Option<RootKeyFileInfo>,
    /// The root key that encrypts the exported data.
    pub encrypted_with: Option<actors::device::RootId>,
    /// `None` if the node does not export firmware images.
    pub images: Option<Vec<CatalogImage>>,
    /// The node's `uploads.url`.
    pub upload_store: Option<String>,
}

impl BackupExporter {
    pub fn new(groups: Arc<dyn BackupShardSource>, key_file: Option<RootKeyFileInfo>, ancestors: Vec<String>) -> Self {
        Self {
            groups,
            key_file,
            ancestors,
            bases: Arc::new(Semaphore::new(CONCURRENT_SNAPSHOTS_MAX)),
        }
    }

    /// `None` until the cluster's identity is known.
    pub fn info(&self) -> Option<BackupExportInfo> {
        Some(BackupExportInfo {
            history: self.groups.history()?.folder,
            shards: self.groups.shard_count(),
            now: self.groups.now(),
            key_file: self.key_file.clone(),
            encrypted_with: self.groups.encryption_keys().map(|keys| keys.ids()[0]),
            images: self.groups.images(),
            upload_store: self.groups.upload_store(),
        })
    }

    pub fn leads(&self, shard: ShardId) -> bool {
        self.groups.led_shards().contains(&shard)
    }

    /// See [`BackupShardSource::reached`].
    pub async fn reached(&self, shard: ShardId) -> Option<RaftPosition> {
        self.groups.committed_position(shard).await
    }

    /// Encodes the entries after index `after`, for [`entries`] to decode. Empty if there are none. Blocks.
    pub fn entries(&self, shard: ShardId, after: u64) -> io::Result<Bytes> {
        let entries = self.groups.entries(shard, after, ENTRIES_BYTES)?;
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            return Ok(Bytes::new());
        };
        let ends = [first.index.to_le_bytes(), last.index.to_le_bytes()].concat();
        let frame = encode_entries(shard, &entries, self.groups.encryption_keys())
            .map_err(|corruption| io::Error::other(corruption.to_string()))?;
        Ok([&ends[..], &frame].concat().into())
    }

    /// Encodes the next part of a firmware image, for [`image_chunk`] to decode.
    pub async fn image_chunk(&self, id: ImageId, offset: u64) -> io::Result<Bytes> {
        let chunk = self.groups.image_chunk(id, offset).await?;
        encode_chunk(&chunk, self.groups.encryption_keys()).map_err(io::Error::other)
    }

    /// Streams a shard's full backup frame by frame, until the end or an error. `None` if too many are in progress.
    pub fn base(&self, shard: ShardId) -> Option<mpsc::Receiver<io::Result<Bytes>>> {
        let permit = self.bases.clone().try_acquire_owned().ok()?;
        let (sender, frames) = mpsc::channel(FRAMES_MAX);
        let groups = self.groups.clone();
        tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let sent = groups
                .base(shard)
                .and_then(|snapshot| send(snapshot, &sender, groups.encryption_keys()));
            if let Err(error) = sent {
                // The receiver may be gone.
                let _ = sender.blocking_send(Err(error));
            }
        });
        Some(frames)
    }
}

/// Blocks. Stops early if the receiver is dropped.
fn send(
    mut snapshot: Box<dyn ShardRowSnapshot>,
    sender: &mpsc::Sender<io::Result<Bytes>>,
    keys: FrameKeys<'_>,
) -> io::Result<()> {
    let frame = |frame: Result<Bytes, _>| {
        let frame =
            frame.map_err(|corruption: crate::format::BackupFormatError| io::Error::other(corruption.to_string()))?;
        sender
            .blocking_send(Ok(frame))
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    };
    let mut writer = FullBackupWriter::default();
    frame(writer.head(snapshot.head()))?;
    loop {
        let rows = snapshot.rows(FRAME_BYTES)?;
        if rows.is_empty() {
            break;
        }
        frame(writer.rows(&rows, keys))?;
    }
    let end = writer.end(snapshot.digest()?);
    let (last, _) = end.map_err(|corruption| io::Error::other(corruption.to_string()))?;
    last.into_iter().try_for_each(|part| frame(Ok(part)))
}

/// Decodes the output of [`BackupExporter::entries`].
pub fn entries(shard: ShardId, response: &Bytes, keys: FrameKeys<'_>) -> io::Result<Vec<PlainLogEntry>> {
    if response.is_empty() {
        return Ok(Vec::new());
    }
    let number = |at: usize| {
        let bytes = response.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
        bytes.map(u64::from_le_bytes).ok_or(io::ErrorKind::UnexpectedEof)
    };
    let (first, last) = (number(0)?, number(8)?);
    let frame = response.slice(16..);
    let span = LogEntrySpan {
        shard,
        first,
        last,
        offset: 0,
        bytes: frame.len() as u64,
    };
    decode_span(&span, &frame, keys)
        .map_err(|corruption| io::Error::new(io::ErrorKind::InvalidData, corruption.to_string()))
}

/// Decodes the output of [`BackupExporter::image_chunk`].
pub fn image_chunk(response: &Bytes, keys: FrameKeys<'_>) -> io::Result<Bytes> {
    decode_chunk(response, keys).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// A downloaded full backup, read synchronously through [`ShardRowSnapshot`].
pub struct DownloadedFullBackup {
    reader: Option<FullBackupReader>,
    head: FullBackupHeader,
    runtime: tokio::runtime::Handle,
    /// Keeps the underlying storage alive while it is read.
    _guard: Box<dyn Send>,
}

impl DownloadedFullBackup {
    /// `guard` owns the store's resources, such as a temporary directory.
    pub async fn open(store: &BlobStore, object: &str, guard: Box<dyn Send>) -> Result<Self, BlobStoreError> {
        let reader = FullBackupReader::open(store, object).await?;
        Ok(Self {
            head: reader.head.clone(),
            reader: Some(reader),
            runtime: tokio::runtime::Handle::current(),
            _guard: guard,
        })
    }
}

impl ShardRowSnapshot for DownloadedFullBackup {
    fn head(&self) -> &FullBackupHeader {
        &self.head
    }

    fn rows(&mut self, _: usize) -> io::Result<Vec<BackupRow>> {
        let mut reader = self.reader.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let (reply, read) = std::sync::mpsc::sync_channel(1);
        self.runtime.spawn(async move {
            let rows = reader.rows().await;
            // The caller is blocked on the receiver.
            let _ = reply.send((reader, rows));
        });
        let (reader, rows) = read.recv().map_err(io::Error::other)?;
        self.reader = Some(reader);
        Ok(rows?)
    }

    fn digest(&self) -> io::Result<String> {
        let end = self.reader.as_ref().and_then(FullBackupReader::end);
        end.map(|end| end.digest.clone())
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}
