//! Finds the root keys that decrypt a backup.

use std::path::Path;
use std::sync::Arc;

use actors::device::RootId;
use node_auth::keys::Keyring;
use node_backup::restore::BackupRestoreRequest;
use node_backup::roots::{read_key_files, RootKeyFileInfo};
use node_command::failure::{CliError, Exit};
use node_config::NodeConfig;

use super::source::restore_failure;
use super::store::store_failure;
use crate::root_key::{read_keyring, unlock};

/// Returns the keys of `named`, or else of the configuration. Without either, it searches the environment and the
/// files that the cluster's nodes used for `needed`.
pub async fn find(
    needed: RootId,
    (named, node): (Option<&Path>, Option<&NodeConfig>),
    recorded: &[RootKeyFileInfo],
) -> Result<Arc<Keyring>, CliError> {
    let search = || {
        let variable = std::env::var("HOLDFAST_SECURITY_ROOT_KEY")
            .ok()
            .and_then(|text| Keyring::parse(&text).ok());
        let files = recorded.iter().filter_map(|it| read_keyring(Path::new(&it.file)).ok());
        variable
            .into_iter()
            .chain(files)
            .find(|keyring| keyring.has(needed))
            .map(Arc::new)
    };
    let keyring = match named {
        Some(file) => Some(Arc::new(read_keyring(file)?)),
        None => node.and_then(|config| config.security.keyring.clone()).or_else(search),
    };
    let keyring = keyring.filter(|keyring| keyring.has(needed)).ok_or_else(|| {
        let locations = recorded
            .iter()
            .map(|it| format!("; node {} stored its keys in {}", it.node, it.file));
        CliError::new(Exit::BadInput, format!("root key {needed} is missing"))
            .because(format!(
                "the backup is encrypted with it{}",
                locations.collect::<String>()
            ))
            .advise(ADVICE)
    })?;
    unlock(&keyring, node).await?;
    Ok(keyring)
}

pub const ADVICE: &str = "pass --root-key-file FILE with every needed key, one per line, or add the key to \
    security.root_key_file of --config; an encrypted backup cannot be read without it";

/// Adds the keys to a restore. If the backup is encrypted, the restored data is encrypted too.
pub async fn prepare(
    mut request: BackupRestoreRequest,
    sources: (Option<&Path>, Option<&NodeConfig>),
) -> Result<BackupRestoreRequest, CliError> {
    let keyring = match request.encrypted_with().await.map_err(restore_failure)? {
        Some(root) => {
            let recorded = read_key_files(&request.store, &request.history)
                .await
                .map_err(store_failure)?;
            let keyring = find(root, sources, &recorded).await?;
            request.encryption = keyring.clone().leak();
            Some(keyring)
        }
        // Encryption may have been on for a while between the full backups and the restore point.
        None => match sources {
            (Some(file), _) => read_keyring(file).ok().map(Arc::new),
            (None, node) => node.and_then(|config| config.security.keyring.clone()),
        },
    };
    if let Some(keyring) = &keyring {
        unlock(keyring, sources.1).await?;
    }
    request.store = request.store.with_root_keys(keyring);
    Ok(request)
}
