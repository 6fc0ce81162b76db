//! `holdfast backup restore`: restores a backup to a new cluster or node, or restores devices in a running cluster.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use actors::device::RootId;
use actors::time::Timestamp;
use cluster::data_keys::EncryptionMode;
use node_backup::restore::RestoredBackupState;
use node_base::clock;
use node_command::failure::{CliError, Exit};
use node_command::progress::{self, ProgressLine};

use super::generation::RestoreGeneration;
use super::restore_target::{root_key, root_key_file, RestoreTarget};
use super::source::{restore_failure, with_progress, RestoreSelection};
use super::this_node::{self, NodeRestore};

pub struct RestoreOptions {
    /// Applies only to a new local cluster, like `base_port`.
    pub nodes: u16,
    pub base_port: u16,
    /// `None` keeps the number of shards in the backup.
    pub shards: Option<u16>,
    pub without_root_key: bool,
    /// The new name of the tenant `default`.
    pub rename_default: Option<String>,
    pub without_uploads: bool,
}

/// Restores a backup to a new local cluster in `source.dir`.
pub async fn restore_cluster(
    source: &RestoreSelection<'_>,
    options: &RestoreOptions,
) -> Result<RestoreSummary, CliError> {
    let start = Instant::now();
    let (mut request, node) = source.resolve(false, None).await?;
    request.nodes = options.nodes;
    check_shards(options.shards, &request).await?;
    let file = root_key_file(source.root_key_file, node.as_ref());
    let request = super::keys::prepare(request, (source.root_key_file, node.as_ref())).await?;
    if options.without_root_key && request.encryption.root().is_some() {
        return Err(CliError::new(
            Exit::Usage,
            "the backup is encrypted, so the new cluster needs its root key",
        )
        .advise("omit --without-root-key"));
    }
    if !options.without_root_key {
        // Fail before reading the backup if the root key is missing.
        root_key(&request.root().await.map_err(restore_failure)?, file, &request).await?;
    }
    let restore_target = RestoreTarget::prepare(source.dir)?;
    let mut progress = ProgressLine::new();
    let read = Arc::default();
    let restored = with_progress(request.restore(&restore_target.work_dir(), &read), &read, &mut progress).await?;
    let restored = rename_default(restored, options.rename_default.clone(), &mut progress).await?;
    let restored = reshard(restored, options.shards, &mut progress).await?;
    let key = if options.without_root_key {
        None
    } else {
        root_key(&restored.roots, file, &request).await?
    };
    progress.set_status("writing the new nodes' data");
    let mut summary = RestoreSummary::new(&restored, &request.history.folder, start);
    // The nodes of a local cluster have the default configuration.
    let warning = super::size_limit::warn(&restored, usize::from(options.nodes), None);
    summary.warnings.extend(warning);
    let nodes = (options.nodes, options.base_port);
    let kms = node.and_then(|config| config.security.kms);
    let uploads = restored.uploads.clone();
    let directory = blocking(move || restore_target.finish(restored, nodes, (key, kms, clock::now()))).await?;
    if !options.without_uploads {
        let first = directory.file.nodes.first();
        let config = first.and_then(|node| crate::environment::load_local(&node.config, &[]).ok());
        let warning = super::uploads::restore(
            &uploads,
            (config.as_ref(), options.rename_default.as_deref()),
            &mut progress,
        )
        .await;
        summary.warnings.extend(warning);
    }
    summary.dir = directory.path;
    Ok(summary)
}

/// Restores a backup to the data directory of the configured node.
pub async fn restore_this_node(
    source: &RestoreSelection<'_>,
    options: &RestoreOptions,
) -> Result<RestoreSummary, CliError> {
    let start = Instant::now();
    let config = this_node::config(source.store.config.as_deref())?;
    let (request, _) = source.resolve(false, None).await?;
    let mut request = super::keys::prepare(request, (None, Some(&config))).await?;
    let keyring = config.security.keyring.clone();
    let encrypts = match config.storage_encryption() {
        EncryptionMode::On | EncryptionMode::OnIfNew => true,
        EncryptionMode::Off => false,
        EncryptionMode::Unchanged => request.encryption.root().is_some(),
    };
    request.encryption = keyring
        .clone()
        .filter(|_| encrypts)
        .map(node_auth::keys::Keyring::leak)
        .unwrap_or_default();
    let has = |roots: &BTreeSet<RootId>| {
        let has = |root: &RootId| keyring.as_ref().is_some_and(|keyring| keyring.has(*root));
        match roots.iter().find(|root| !has(root)) {
            Some(missing) if !options.without_root_key => Err(CliError::new(
                Exit::BadInput,
                format!("this node does not have the root key {missing}"),
            )
            .because("keys in the backup are wrapped by it")
            .advise("add it to the file in security.root_key_file, or restore with --without-root-key")),
            missing => Ok(missing.is_none()),
        }
    };
    has(&request.root().await.map_err(restore_failure)?)?;
    if let Some(shards) = options.shards.filter(|shards| *shards != config.cluster.shards) {
        let summary = format!("--shards is {shards}, but cluster.shards is {}", config.cluster.shards);
        return Err(CliError::new(Exit::BadInput, summary).advise("use the same number in both, on every node"));
    }
    check_shards(options.shards, &request).await?;
    let node = NodeRestore::prepare(config, &request, source.to.is_some_and(|time| time.is_relative))?;
    let mut progress = ProgressLine::new();
    let read = Arc::default();
    let restored = with_progress(request.restore(&node.work_dir(), &read), &read, &mut progress).await?;
    let restored = rename_default(restored, options.rename_default.clone(), &mut progress).await?;
    let restored = reshard(restored, options.shards, &mut progress).await?;
    let keeps_root = has(&restored.roots)?;
    let generation = RestoreGeneration::determine(node.config(), &request, &restored.groups).await?;
    progress.set_status("writing the node's data");
    let mut summary = RestoreSummary::new(&restored, &request.history.folder, start);
    summary.joins = generation.joins;
    let (nodes, limit) = (
        node.config().cluster.members.len(),
        node.config().retention.telemetry_bytes,
    );
    summary
        .warnings
        .extend(super::size_limit::warn(&restored, nodes, limit));
    // The running nodes have the files, and may have deleted some since. An interrupted copy is repeated with the restore.
    if !options.without_uploads && !generation.joins {
        let target = (Some(node.config()), options.rename_default.as_deref());
        let warning = super::uploads::restore(&restored.uploads, target, &mut progress).await;
        summary.warnings.extend(warning);
        let warning = node
            .owner
            .and_then(|owner| super::uploads::assign(&restored, node.config(), owner));
        summary.warnings.extend(warning);
    }
    summary.dir = blocking(move || node.finish(restored, generation, (keeps_root, clock::now()))).await?;
    Ok(summary)
}

async fn check_shards(
    shards: Option<u16>,
    request: &node_backup::restore::BackupRestoreRequest,
) -> Result<(), CliError> {
    let Some(shards) = shards else { return Ok(()) };
    let stored = request.shard_count().await.map_err(restore_failure)?;
    if shards.is_multiple_of(stored) {
        return Ok(());
    }
    let summary = format!("the backup has {stored} shards, and {shards} is not a multiple of that");
    Err(CliError::new(Exit::BadInput, summary).advise(format!(
        "use a multiple of {stored} with --shards; the number cannot be reduced"
    )))
}

async fn rename_default(
    mut restored: RestoredBackupState,
    name: Option<String>,
    progress: &mut ProgressLine,
) -> Result<RestoredBackupState, CliError> {
    let Some(name) = name else { return Ok(restored) };
    progress.set_status(&format!("renaming the tenant default to {name}"));
    blocking(move || {
        let summary = "failed to rename the tenant default";
        restored.rename_default(&name).map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidInput => CliError::new(Exit::BadInput, summary).because(error),
            _ => CliError::disk(summary, &error),
        })?;
        restored.warnings.extend([
            format!(
                "the tenant default is now {name}. Before the first start, move the folder default to {name} in the \
                 stores of archive.url and uploads.url, and replace default with {name} in the tenants of its \
                 destinations and in oidc.roles (docs/operate/region-failover.md)"
            ),
            "erasures and backup.retention no longer reach the backups from before the rename; use a new backup.url, \
             and delete the old backups when you no longer need them"
                .to_owned(),
        ]);
        Ok(restored)
    })
    .await
}

async fn reshard(
    mut restored: RestoredBackupState,
    shards: Option<u16>,
    progress: &mut ProgressLine,
) -> Result<RestoredBackupState, CliError> {
    let Some(shards) = shards else { return Ok(restored) };
    progress.set_status(&format!("dividing the data between {shards} shards"));
    blocking(move || {
        restored
            .reshard(shards)
            .map_err(|error| CliError::disk("failed to divide the shards", &error))?;
        Ok(restored)
    })
    .await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CliError> + Send + 'static,
) -> Result<T, CliError> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| CliError::new(Exit::Internal, "the restore task failed").because(error))?
}

/// Earlier releases backed up no images, and an image reaches the backup only after its upload to the cluster.
pub(super) fn absent_images_warning(restored: &RestoredBackupState) -> Option<String> {
    let (first, count) = (restored.absent_images.first()?, restored.absent_images.len());
    Some(format!(
        "the backup lacks {count} firmware images, such as {first}; after a restore, `holdfast status` lists them, \
         and you must upload them again"
    ))
}

/// Summary of a completed restore.
pub struct RestoreSummary {
    pub backup: String,
    pub dir: PathBuf,
    /// The restored node joins machines that are already running.
    pub joins: bool,
    pub at: Timestamp,
    pub devices: u64,
    pub rows: u64,
    pub start: Instant,
    pub access: node_backup::restore::AccessReport,
    pub warnings: Vec<String>,
}

impl RestoreSummary {
    fn new(restored: &RestoredBackupState, backup: &str, start: Instant) -> Self {
        let mut warnings = restored.warnings.clone();
        warnings.extend(absent_images_warning(restored));
        if let Some(at) = restored.last_later_erasure {
            warnings.push(format!(
                "data was erased after the restore point, last at {}; it is not restored, but if you adopt an \
                 archive in which those erasures have not finished, such as an older copy, repeat them",
                node_base::rfc3339::text(at)
            ));
        }
        for warning in &warnings {
            progress::warn(&format!("warning: {warning}"));
        }
        Self {
            backup: backup.to_owned(),
            dir: PathBuf::new(),
            joins: false,
            at: restored.at,
            devices: restored.groups.iter().map(|group| group.devices).sum(),
            rows: restored.rows_bytes,
            start,
            access: restored.access.clone(),
            warnings,
        }
    }
}
