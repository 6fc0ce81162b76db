//! `holdfast backup verify`: reads all data in a backup store and reports corrupt or missing objects, missing root
//! keys, and the data that backups never include.

use std::path::Path;
use std::sync::Arc;

use node_auth::keys::Keyring;
use node_backup::inventory::{histories, verify, BackupVerification};
use node_backup::BackupHistory;
use node_base::rfc3339;
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;

use super::mib;
use super::store::{store_failure, OpenedBackupStore};
use crate::root_key::{read_keyring, unlock};

/// Verification result of one backup.
pub struct BackupVerifyResult {
    pub name: String,
    pub checked: BackupVerification,
    pub problems: Vec<String>,
}

/// Verifies the backup `name`, or all backups in the store.
pub async fn verify_backups(
    opened: &OpenedBackupStore,
    name: Option<&str>,
    root_key_file: Option<&Path>,
) -> Result<Vec<BackupVerifyResult>, CliError> {
    let keyring = match root_key_file {
        Some(file) => Some(Arc::new(read_keyring(file)?)),
        None => opened.keyring.clone(),
    };
    if let Some(keyring) = &keyring {
        unlock(keyring, opened.node.as_ref()).await?;
    }
    let store = opened.store.clone().with_root_keys(keyring.clone());
    let all = histories(&opened.store, None).await.map_err(store_failure)?;
    let chosen: Vec<BackupHistory> = all
        .into_iter()
        .filter(|history| name.is_none_or(|name| name == history.folder))
        .collect();
    if chosen.is_empty() {
        let summary = match name {
            Some(name) => format!("{} contains no backup {name}", opened.store.location()),
            None => format!("{} contains no backup", opened.store.location()),
        };
        return Err(
            CliError::new(Exit::Violation, summary).advise("check the location, and see `holdfast backup list`")
        );
    }
    let mut progress = ProgressLine::new();
    let mut verified = Vec::new();
    for history in chosen {
        let mut on_progress = |read: node_backup::inventory::BackupVerifyProgress| {
            // Steps of 10 % limit the number of lines when the output is logged.
            let percent = read.bytes * 10 / read.bytes_total.max(1) * 10;
            progress.set_status(&format!("{}: {percent} % of {}", history.folder, mib(read.bytes_total)));
        };
        let checked = verify(&store, &history, &mut on_progress)
            .await
            .map_err(store_failure)?;
        let mut problems = problems(&checked, keyring.as_deref());
        problems.extend(checked.undecrypted.iter().map(|(root, objects)| format!("{objects} objects are encrypted with the root key {root}, which is missing: pass it with --root-key-file")));
        verified.push(BackupVerifyResult {
            name: history.folder,
            checked,
            problems,
        });
    }
    Ok(verified)
}

fn problems(checked: &BackupVerification, keyring: Option<&Keyring>) -> Vec<String> {
    let mut problems: Vec<String> = checked.damaged.iter().map(ToString::to_string).collect();
    problems.extend(checked.holes.iter().map(|hole| {
        let first = hole.first;
        let last = hole.last;
        format!(
            "shard {}: entries {first} to {last} are missing (found in no object)",
            hole.shard
        )
    }));
    let without = checked.without_base.iter();
    problems.extend(without.map(|shard| format!("shard {shard} has no intact full backup and cannot be restored")));
    let newest = checked.windows.last().map(|window| window.to);
    match (newest, checked.reported) {
        (None, _) => problems.push("there is no restore point".to_owned()),
        (Some(newest), Some(reported)) if newest < reported => problems.push(format!(
            "the backup was written until {}, but changes after {} cannot be restored",
            rfc3339::text(reported),
            rfc3339::text(newest)
        )),
        _ => {}
    }
    if let Some(keyring) = keyring {
        let missing = checked.roots.iter().filter(|root| !keyring.has(**root));
        problems.extend(missing.map(|root| {
            format!(
                "the root key {root} is missing: after a restore to a time when it was in use, devices whose keys it \
                 wraps could not connect"
            )
        }));
    }
    problems
}
