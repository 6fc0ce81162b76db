//! The requests between the upload stores of two stamps. Only append variants. Each response is sent as
//! `Result<_, String>`. A file's name is its stored name below the tenant's folder.

use actors::time::Timestamp;
use node_objectstore::BlobVersion;
use serde::{Deserialize, Serialize};

pub const CHUNK_BYTES: u64 = 1 << 20;
/// Names in a page of the queue.
pub const QUEUE_PAGE: usize = 64;
/// Names in a page of a comparison, and the most that a status counts.
pub const LISTING_PAGE: usize = 1_000;

/// Random. An emptied or replaced store gets a new one.
pub type StoreId = String;

#[derive(Serialize, Deserialize)]
pub enum MirrorRequest {
    /// Returns an `Option<StoreStatus>`; `None` without a store.
    Status,
    /// Returns an `Option<QueuePage>`; `None` until the stamp has prepared its store.
    Queue { after: String },
    /// Returns `Option<Bytes>`; `None` if the file has another version.
    Read {
        name: String,
        version: BlobVersion,
        offset: u64,
    },
    /// Removes the file from the queue, unless it has another version. Returns the `Option<BlobVersion>` that it has.
    Confirm { name: String, version: Option<BlobVersion> },
    /// Returns a [`ListingPage`] with the receipts for files from the store `peer`.
    List { after: String, peer: StoreId },
    /// Returns `()`.
    Enqueue(Vec<String>),
    /// Returns a `Vec<Option<Timestamp>>` with the last erasure of each file's device.
    Erasures(Vec<String>),
    /// The caller has queued every file that it lacks. Returns `()`.
    Compared(ComparisonBasis),
}

impl MirrorRequest {
    pub fn is_bulk(&self) -> bool {
        matches!(
            self,
            Self::Read { .. } | Self::List { .. } | Self::Enqueue(_) | Self::Erasures(_)
        )
    }
}

#[derive(Serialize, Deserialize)]
pub struct QueuePage {
    pub basis: ComparisonBasis,
    /// The tenant has left this stamp in a resharding.
    pub has_moved: bool,
    /// The version is `None` if the file was deleted or erased.
    pub files: Vec<(String, Option<BlobVersion>)>,
}

/// A comparison with a store is outdated once this changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonBasis {
    pub store: StoreId,
    /// Differs in each replication. No files are queued between two replications.
    pub timeline: u64,
    pub verify_from: Timestamp,
}

#[derive(Default, Serialize, Deserialize)]
pub struct ListingPage {
    pub files: std::collections::BTreeMap<String, ListedFile>,
    /// The page is complete up to this name; `None` if it is the last one.
    pub end: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedFile {
    /// Its size and modification time.
    pub file: Option<(u64, Timestamp)>,
    /// When it was last received from the other stamp.
    pub received: Option<Timestamp>,
    pub is_queued: bool,
}

impl ListedFile {
    /// Whether the file came from the other stamp, and has not been written since.
    pub fn is_copy(&self) -> bool {
        self.file.is_some_and(|(_, modified)| self.received >= Some(modified))
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoreStatus {
    /// Whether the stamp's feature level allows copies.
    pub is_supported: bool,
    pub basis: Option<ComparisonBasis>,
    pub has_files: bool,
    /// The first file. Equal versions show that the stamps share the store, which equal directory names do not.
    pub sample: Option<(String, BlobVersion)>,
    /// At most [`LISTING_PAGE`].
    pub queued: usize,
    /// The age of the oldest of those.
    pub queued_ms: u64,
    /// The other store as this stamp has compared it, and the milliseconds since it first did.
    pub compared: Option<(ComparisonBasis, u64)>,
    /// The other store's files that were deleted here.
    pub deleted: u64,
    /// The files here that the other store lacks or has in another version, and that are not copied to it.
    pub withheld: u64,
    /// Why this stamp fails to download files.
    pub failure: Option<String>,
}
