//! A tenant's files in the store, and the records of their copies.
//!
//! ```text
//! TENANT/DEVICE/NAME
//! _replication/TENANT/queue/DEVICE/NAME            empty; the other stamp has not confirmed the file
//! _replication/TENANT/received/STORE/DEVICE/NAME   a receipt: the version that came from the store with this id
//! _replication/TENANT/restored/DEVICE/NAME         the time of a file before a restore copied it
//! _replication/TENANT/STAMP.json                   the id of this store, and the progress of the comparison
//! _replication/TENANT/STAMP.compared.json          the other stamp's last complete comparison with this store
//! ```

use actors::time::Timestamp;
use bytes::Bytes;
use node_backup::restore::{upload_queue_entry, UploadOrigin, UPLOAD_RECORDS};
use node_base::clock::now;
use node_objectstore::{BlobStore, BlobStoreError, BlobVersion};
use serde::{Deserialize, Serialize};

use super::protocol::{ComparisonBasis, ListingPage, StoreId, CHUNK_BYTES, LISTING_PAGE};

type Result<T> = std::result::Result<T, BlobStoreError>;

const ENTRY_ATTEMPTS_MAX: usize = 3;

/// The folders that contain a folder for each of the tenant's devices.
pub async fn device_folders(store: &BlobStore, tenant: &str) -> Result<Vec<String>> {
    let (records, mut folders) = (format!("{UPLOAD_RECORDS}/{tenant}"), vec![tenant.to_owned()]);
    if store.has_objects(&records).await? {
        let stores = store.folders(&format!("{records}/received")).await?;
        folders.extend(stores.iter().map(|id| format!("{records}/received/{id}")));
        folders.extend([format!("{records}/queue"), UploadOrigin::folder(tenant)]);
    }
    Ok(folders)
}

/// Retries, because a directory store removes the folders that a concurrent deletion leaves empty.
pub async fn put_entry(store: &BlobStore, stored_name: &str, content: Bytes) -> Result<()> {
    let mut attempts = 1;
    loop {
        let mut upload = store.upload_stored(stored_name)?;
        upload.write(content.clone()).await?;
        match upload.finish().await {
            Err(_) if store.is_directory() && attempts < ENTRY_ATTEMPTS_MAX => attempts += 1,
            result => return result,
        }
    }
}

/// Only the catalog's leader writes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorState {
    pub store: StoreId,
    pub saved_at: Timestamp,
    /// That of this stamp's record. It changes with each new standby.
    pub timeline: u64,
    /// When this stamp became a new standby, and the other stamp's store at that time. Earlier files and receipts come
    /// from a restore or an earlier replication, so they may be outdated.
    pub joined: Option<(Timestamp, StoreId)>,
    /// Whether this stamp accepted writes when it last had contact with the other one.
    #[serde(default)]
    pub is_active: bool,
    /// Whether it was active before it `joined`, so that its last registrations were never recovered.
    #[serde(default)]
    pub has_lost_writes: bool,
    pub compared: Option<FinishedComparison>,
    pub comparing: Option<RunningComparison>,
    pub failure: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedComparison {
    pub basis: ComparisonBasis,
    pub first_at: Timestamp,
    pub last_at: Timestamp,
    pub deleted: u64,
    pub withheld: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningComparison {
    pub basis: ComparisonBasis,
    pub after: String,
    pub deleted: u64,
    pub withheld: u64,
}

pub struct TenantFolder {
    pub store: BlobStore,
    pub tenant: String,
    pub stamp: String,
}

impl TenantFolder {
    pub fn file(&self, name: &str) -> String {
        format!("{}/{name}", self.tenant)
    }

    pub async fn version(&self, name: &str) -> Result<Option<BlobVersion>> {
        self.store.version_stored(&self.file(name)).await
    }

    /// `None` unless a restore has copied the current version of the file.
    pub async fn origin(&self, name: &str) -> Result<Option<UploadOrigin>> {
        let Some(version) = self.version(name).await? else {
            return Ok(None);
        };
        UploadOrigin::read(&self.store, (&self.tenant, name), &version).await
    }

    pub async fn delete_origin(&self, name: &str) -> Result<()> {
        let name = format!("{}/{name}", UploadOrigin::folder(&self.tenant));
        self.store.delete_one_stored(&name).await
    }

    pub fn queue(&self) -> String {
        format!("{UPLOAD_RECORDS}/{}/queue", self.tenant)
    }

    pub async fn is_queued(&self, name: &str) -> Result<bool> {
        let entry = self
            .store
            .version_stored(&upload_queue_entry(&self.tenant, name))
            .await?;
        Ok(entry.is_some())
    }

    pub async fn enqueue(&self, name: &str) -> Result<()> {
        put_entry(&self.store, &upload_queue_entry(&self.tenant, name), Bytes::new()).await
    }

    pub async fn dequeue(&self, name: &str) -> Result<()> {
        self.store
            .delete_one_stored(&upload_queue_entry(&self.tenant, name))
            .await
    }

    fn receipts(&self, peer: &str) -> String {
        format!("{UPLOAD_RECORDS}/{}/received/{peer}", self.tenant)
    }

    /// The version that was received, and when. `None` also if the receipt is corrupt.
    pub async fn receipt(&self, peer: &str, name: &str) -> Result<Option<(BlobVersion, Timestamp)>> {
        let name = format!("{}/{name}", self.receipts(peer));
        let Some(version) = self.store.version_stored(&name).await? else {
            return Ok(None);
        };
        let content = self.store.read_stored(&name, &version, (0, CHUNK_BYTES)).await?;
        Ok(content.and_then(|content| Some((serde_json::from_slice(&content).ok()?, version.modified))))
    }

    pub async fn put_receipt(&self, peer: &str, name: &str, version: &BlobVersion) -> Result<()> {
        let content = serde_json::json!(version).to_string().into();
        put_entry(&self.store, &format!("{}/{name}", self.receipts(peer)), content).await
    }

    pub async fn delete_receipt(&self, peer: &str, name: &str) -> Result<()> {
        self.store
            .delete_one_stored(&format!("{}/{name}", self.receipts(peer)))
            .await
    }

    /// Deletes a page of the receipts from other stores than `peer`, and returns whether there were any.
    pub async fn delete_stale_receipts(&self, peer: &str) -> Result<bool> {
        let stores = self
            .store
            .folders(&format!("{UPLOAD_RECORDS}/{}/received", self.tenant))
            .await?;
        for stale in stores.iter().filter(|id| *id != peer) {
            let page = self.store.list_page(&self.receipts(stale), "", LISTING_PAGE).await?;
            for receipt in &page {
                self.delete_receipt(stale, &receipt.name).await?;
            }
            if !page.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The files, the receipts from the store `peer`, and the queue, from the name after `after` on.
    pub async fn list(&self, peer: &str, after: &str) -> Result<ListingPage> {
        // A file is written before its receipt or queue entry.
        let files = self.store.list_page(&self.tenant, after, LISTING_PAGE).await?;
        let queued = self.store.list_page(&self.queue(), after, LISTING_PAGE).await?;
        let receipts = self.store.list_page(&self.receipts(peer), after, LISTING_PAGE).await?;
        let ends = [
            files.get(LISTING_PAGE - 1),
            queued.get(LISTING_PAGE - 1),
            receipts.get(LISTING_PAGE - 1),
        ];
        let mut page = ListingPage {
            end: ends.into_iter().flatten().map(|last| &last.name).min().cloned(),
            ..ListingPage::default()
        };
        for file in files {
            page.files.entry(file.name).or_default().file = Some((file.bytes, file.modified));
        }
        for entry in queued {
            page.files.entry(entry.name).or_default().is_queued = true;
        }
        for receipt in receipts {
            page.files.entry(receipt.name).or_default().received = Some(receipt.modified);
        }
        Ok(page)
    }

    fn record_name(&self, stamp: &str, extension: &str) -> String {
        format!("{UPLOAD_RECORDS}/{}/{stamp}.{extension}", self.tenant)
    }

    fn state_name(&self) -> String {
        self.record_name(&self.stamp, "json")
    }

    pub async fn state(&self) -> Result<Option<MirrorState>> {
        self.store.get_json_if_valid(&self.state_name()).await
    }

    /// Whether the stamp `peer` uses this store, too.
    pub async fn is_shared(&self, peer: &str, peer_store: &str) -> Result<bool> {
        let state: Option<MirrorState> = self.store.get_json_if_valid(&self.record_name(peer, "json")).await?;
        Ok(state.is_some_and(|it| it.store == peer_store))
    }

    pub async fn peer_comparison(&self) -> Result<Option<ComparisonBasis>> {
        self.store
            .get_json_if_valid(&self.record_name(&self.stamp, "compared.json"))
            .await
    }

    pub async fn save_peer_comparison(&self, basis: &ComparisonBasis) -> Result<()> {
        self.store
            .put_json(&self.record_name(&self.stamp, "compared.json"), basis)
            .await
    }

    pub async fn save(&self, state: &mut MirrorState) -> Result<()> {
        state.saved_at = now();
        self.store.put_json(&self.state_name(), state).await
    }
}
