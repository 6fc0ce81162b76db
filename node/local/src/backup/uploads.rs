//! Gives a restored cluster the files that devices have uploaded. A failure is a warning, because the fleet must be
//! restored even if those files are lost.

use std::io;
use std::path::PathBuf;

use node_backup::configured::blob_store_settings;
use node_backup::restore::{RestoredBackupState, RestoredUploads, UPLOAD_RECORDS};
use node_command::progress::{self, ProgressLine};
use node_config::NodeConfig;
use node_objectstore::{BlobStore, BlobStoreError, BlobStoreSettings, StoreDirectory};

use super::ownership::FileOwner;

/// Copies the files to the store in `config`, and returns a warning, which is already printed, if that store lacks them.
/// `renamed` is the new name of the tenant `default`.
pub async fn restore(
    uploads: &RestoredUploads,
    (config, renamed): (Option<&NodeConfig>, Option<&str>),
    progress: &mut ProgressLine,
) -> Option<String> {
    let original = uploads.location.as_deref()?;
    let warning = match (&config.and_then(store_settings), renamed) {
        (None, _) => format!(
            "the files that devices have uploaded stay in {original}; set uploads.url to that store, or to a copy of it"
        ),
        // In the folder `default`, they would belong to the other fleet.
        (Some(target), Some(name)) => format!(
            "the uploaded files in {original} are not copied; {} needs the tenants' folders, with default renamed to \
             {name}",
            target.location
        ),
        (Some(target), None) => match copy(uploads, original, target, progress).await {
            Ok(true) => return None,
            Ok(false) => format!(
                "{original} has no uploaded files; if devices had uploaded any, copy them to {}",
                target.location
            ),
            Err(error) => format!(
                "failed to restore the uploaded files from {original}: {error}; copy them to {}",
                target.location
            ),
        },
    };
    progress::warn(&format!("warning: {warning}"));
    Some(warning)
}

/// Gives `owner` what [`restore`] has created as root in a directory. Returns a warning like that function.
pub fn assign(restored: &RestoredBackupState, config: &NodeConfig, owner: FileOwner) -> Option<String> {
    let (original, target) = (restored.uploads.location.as_deref()?, store_settings(config)?);
    let dir = PathBuf::from(StoreDirectory::of(&target)?.name());
    if original == target.location || !dir.exists() {
        return None;
    }
    let assign = || -> io::Result<()> {
        for tenant in restored.restoration.tenants()?.all() {
            owner.assign_all(&dir.join(&tenant.name))?;
        }
        owner.assign_all(&dir.join(UPLOAD_RECORDS))?;
        owner.assign_if_private(&dir)
    };
    let error = assign().err()?;
    let warning = format!(
        "failed to change the owner of the files in {}: {error}; assign them to the node's user",
        dir.display()
    );
    progress::warn(&format!("warning: {warning}"));
    Some(warning)
}

fn store_settings(config: &NodeConfig) -> Option<BlobStoreSettings> {
    let url = config.uploads.url.as_ref()?;
    Some(blob_store_settings(url, &config.uploads.store, config.security.mode))
}

/// Reads the original store with the credentials of the new one. Returns whether either has files.
async fn copy(
    uploads: &RestoredUploads,
    original: &str,
    target: &BlobStoreSettings,
    progress: &mut ProgressLine,
) -> Result<bool, BlobStoreError> {
    let source = BlobStore::open(&BlobStoreSettings {
        location: original.to_owned(),
        ..target.clone()
    })?;
    if original == target.location {
        return uploads.are_in(&source).await;
    }
    let target = BlobStore::create(target)?;
    let mut report = |files| progress.set_status(&format!("{files} uploaded files are copied"));
    uploads.copy((&source, &target), &mut report).await?;
    uploads.are_in(&target).await
}
