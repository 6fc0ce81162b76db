//! Writes uploaded files to the object store. Blocks are staged there too, so that they can arrive at different nodes.

mod budget;
mod erasure;
mod grant;
mod mirror;
mod staging;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::{Arc, Mutex};

use actors::device::TelemetryMessage;
use actors::id::{DeviceKey, TenantId};
use actors::level::Level;
use cluster::catalog::stamps::{ReplicationPhase, Stamps};
use cluster::catalog::Definitions;
use cluster::Cluster;
use node_auth::keys::Keyring;
use node_base::rfc3339;
use node_config::uploads::UploadSection;
use node_config::NodeConfig;
use node_objectstore::{BlobStore, BlobStoreError, BlobStoreSettings, StoreDirectory};
use ring::aead::LessSafeKey;
use serde_json::json;
use tokio::sync::{watch, OnceCell};
use tokio::time::Instant;

use self::budget::{UploadBudget, UploadBudgetLimits};
pub use self::erasure::DeviceUploads;
pub use self::grant::{UploadGrant, UploadName};
use self::grant::{NAME_BYTES_MAX, SEGMENT_BYTES_MAX};
pub use self::mirror::UploadMirror;
pub use self::writer::{RegistrationCheck, UploadBody, UploadWriter, REGISTRATION_CHECK_INTERVAL};

/// Every request may buffer this much without a reservation.
pub const SMALL_BODY_BYTES: usize = 256 << 10;
const BLOCKS_MAX: usize = 2_000;
/// Bytes, once for receiving and once for joining.
const MEMORY: UploadBudgetLimits = UploadBudgetLimits {
    node: 256 << 20,
    device: 32 << 20,
};
/// The HTTP server limits the connections of the node and of each tenant.
const REQUESTS: UploadBudgetLimits = UploadBudgetLimits {
    node: usize::MAX,
    device: 64,
};

/// A device may see the text.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error(
        "blobName must be a path of at most {NAME_BYTES_MAX} bytes, with parts of at most {SEGMENT_BYTES_MAX} after \
         percent-encoding, and without `..`, ?, #, %, ; or control characters"
    )]
    InvalidName,
    #[error("too many uploads are in progress; retry later")]
    Busy,
    #[error("the file is larger than {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    #[error("a file has at most {BLOCKS_MAX} blocks; use larger ones")]
    TooManyBlocks,
    #[error("the list names a block that was not uploaded")]
    MissingBlock,
    #[error("the file was not uploaded")]
    MissingFile,
    #[error("the body is incomplete")]
    Incomplete,
    #[error("the body did not arrive in time")]
    TimedOut,
    #[error("the device has been deleted")]
    DeviceDeleted,
    #[error("failed to read the device; retry later")]
    DeviceUnavailable,
    #[error("failed to write to the object store; retry later")]
    Store(#[from] BlobStoreError),
}

pub struct UploadStore {
    pub settings: UploadSection,
    location: BlobStoreSettings,
    /// Opened on first use, so that a missing mount does not keep the node from starting.
    store: OnceCell<BlobStore>,
    directory: Option<StoreDirectory>,
    /// Has the marker of a directory.
    definitions: watch::Receiver<Arc<Definitions>>,
    /// `None` in unit tests.
    cluster: Option<Cluster>,
    root_keys: Option<Arc<Keyring>>,
    requests: UploadBudget,
    buffers: UploadBudget,
    joins: UploadBudget,
    cleaned_at: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for UploadStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("UploadStore").field(&self.location.location).finish()
    }
}

impl UploadStore {
    /// `None` without `uploads.url`.
    pub fn new(config: &NodeConfig, cluster: &Cluster) -> Option<Arc<Self>> {
        let settings = config.uploads.clone();
        let location =
            node_backup::configured::blob_store_settings(settings.url.as_ref()?, &settings.store, config.security.mode);
        Some(Arc::new(Self {
            cluster: Some(cluster.clone()),
            root_keys: config.security.keyring.clone(),
            ..Self::at(location, settings, cluster.definitions())
        }))
    }

    fn at(
        location: BlobStoreSettings,
        settings: UploadSection,
        definitions: watch::Receiver<Arc<Definitions>>,
    ) -> Self {
        Self {
            settings,
            directory: StoreDirectory::of(&location),
            location,
            store: OnceCell::new(),
            definitions,
            cluster: None,
            root_keys: None,
            requests: UploadBudget::new("requests", REQUESTS),
            buffers: UploadBudget::new("buffer_bytes", MEMORY),
            joins: UploadBudget::new("join_bytes", MEMORY),
            cleaned_at: Mutex::default(),
        }
    }

    /// Fails only if the device itself has too many requests in progress.
    pub fn admit<'a>(
        &'a self,
        grant: &'a UploadGrant,
        check_registration: RegistrationCheck<'a>,
    ) -> Result<UploadWriter<'a>, UploadError> {
        let mut request = self.requests.reservation(&grant.device);
        if !request.try_resize(1) {
            return Err(UploadError::Busy);
        }
        Ok(UploadWriter {
            uploads: self,
            grant,
            check_registration,
            _request: request,
        })
    }

    /// The key for the tenant's new grants, if another stamp must be able to open them.
    pub fn sealing_key(&self, tenant: TenantId) -> Option<LessSafeKey> {
        self.shared_keys()
            .into_iter()
            .next()
            .filter(|_| self.is_replicated(tenant))
    }

    /// One for each root key, the current one first. Linked stamps have the same root keys.
    pub fn shared_keys(&self) -> Vec<LessSafeKey> {
        let Some(keyring) = &self.root_keys else {
            return Vec::new();
        };
        let derive = |root| keyring.derive(root, &[], "holdfast: upload grants, version 1");
        keyring.ids().into_iter().filter_map(derive).collect()
    }

    /// Whether a grant that a [shared key](Self::shared_keys) has opened is valid. Another stamp cannot issue one for a
    /// tenant that this stamp has never replicated, or for another folder than the device's.
    pub fn accepts_shared(&self, grant: &UploadGrant) -> bool {
        let DeviceKey { tenant, device } = &grant.device;
        self.cluster.as_ref().is_some_and(|cluster| {
            let tenants = cluster.tenants().borrow().clone();
            let folder = tenants.get(*tenant).map(|it| format!("{}/{device}/", it.name));
            tenants.stamps().tenants.contains_key(tenant) && folder.is_some_and(|it| grant.object.starts_with(&it))
        })
    }

    /// Whether another stamp copies the tenant's files.
    fn is_replicated(&self, tenant: TenantId) -> bool {
        let has_peer = |stamps: &Stamps| {
            let record = stamps.tenants.get(&tenant);
            record.is_some_and(|it| !it.is_detached() && it.phase != ReplicationPhase::Unreplicated)
        };
        let cluster = self.cluster.as_ref();
        cluster.is_some_and(|it| it.level() >= Level::UPLOAD_COPIES && has_peer(it.tenants().borrow().stamps()))
    }

    pub fn requests_in_progress(&self) -> usize {
        self.requests.used()
    }

    /// `None` if the file does not exist.
    pub async fn size(&self, grant: &UploadGrant) -> Result<Option<u64>, UploadError> {
        match self.open().await?.read(&grant.object).await {
            Err(BlobStoreError::Missing(_)) => Ok(None),
            read => Ok(Some(read?.bytes)),
        }
    }

    /// The message that tells applications about an uploaded file. A repetition has the same id and body.
    pub async fn notification(&self, grant: &UploadGrant) -> Result<TelemetryMessage, UploadError> {
        let name = BlobStore::stored_name(&grant.object);
        let file = self.open().await?.version_stored(&name).await?;
        let file = file.ok_or(UploadError::MissingFile)?;
        let body = json!({
            "deviceId": grant.device.device,
            "blobName": grant.blob_name(),
            "blobUri": format!("{}/{name}", self.location.location),
            "blobSizeInBytes": file.bytes,
            "lastUpdatedTime": rfc3339::text(file.modified),
        });
        Ok(TelemetryMessage {
            stream: "file-upload".to_owned(),
            content_type: Some("application/json".to_owned()),
            message_id: Some(format!("upload-{}", grant.id)),
            body: body.to_string().into_bytes(),
            ..TelemetryMessage::default()
        })
    }

    pub fn too_large(&self) -> UploadError {
        UploadError::TooLarge {
            bytes_max: self.settings.file_bytes_max,
        }
    }

    /// Fails while a directory is not mounted: a file would be lost below the mount point, and an erasure would find
    /// nothing.
    async fn open(&self) -> Result<&BlobStore, BlobStoreError> {
        if let Some(directory) = &self.directory {
            let marker = self.definitions.borrow().store_marker(&directory.name());
            if let Some(id) = marker {
                let checked = directory.check_marker(&id).await;
                checked.map_err(|error| BlobStoreError::Unreachable(error.to_string()))?;
            }
        }
        let create = || async { BlobStore::create(&self.location) };
        self.store.get_or_try_init(create).await
    }
}

/// Logs the cause of an [`UploadError::Store`], which is for the operator only.
pub fn log_store_error(error: &BlobStoreError) {
    tracing::warn!(%error, "a request to the upload store failed");
}
