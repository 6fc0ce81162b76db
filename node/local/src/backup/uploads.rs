//! Gives a restored cluster the files that devices have uploaded. A failure is a warning, because the fleet must be
//! restored even if those files are lost.

use node_backup::configured::blob_store_settings;
use node_backup::restore::RestoredUploads;
use node_command::progress::{self, ProgressLine};
use node_config::NodeConfig;
use node_objectstore::{BlobStore, BlobStoreError, BlobStoreSettings};

/// Copies the files to the store in `config`, and returns a warning, which is already printed, if that store lacks them.
pub async fn restore(
    uploads: &RestoredUploads,
    config: Option<&NodeConfig>,
    progress: &mut ProgressLine,
) -> Option<String> {
    let original = uploads.location.as_deref()?;
    let target = config.and_then(|it| {
        let url = it.uploads.url.as_ref()?;
        Some(blob_store_settings(url, &it.uploads.store, it.security.mode))
    });
    let warning = match &target {
        None => format!(
            "the files that devices have uploaded stay in {original}; set uploads.url to that store, or to a copy of it"
        ),
        Some(target) => match copy(uploads, original, target, progress).await {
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
