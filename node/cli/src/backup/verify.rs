//! `holdfast backup verify`: reads all data in a backup store and reports corrupt or missing objects, missing root
//! keys, and the data that backups never include.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use node_auth::keys::Keyring;
use node_backup::inventory::{histories, verify, BackupVerification};
use node_backup::BackupHistory;
use node_base::rfc3339;
use serde_json::{json, Value};

use super::mib;
use super::store::{store_failure, BackupStoreArgs, OpenedBackupStore};
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};
use crate::root_key::{read_keyring, unlock};
use crate::value_parsers;

/// Data that backups do not include.
const NOT_INCLUDED: &[&str] = &[
    "the root key, which is required to decrypt device keys and encrypted backups",
    "configuration files of the nodes, their certificates and the cluster's CA",
    "open connections: devices reconnect and resume their sessions",
    "firmware images: upload them again with `holdfast artifact create`",
    "logs and metrics",
];

#[derive(Args, Clone, Debug)]
pub struct BackupVerifyArgs {
    /// Backup location: a directory or s3://BUCKET/PREFIX [default: from the configuration]
    #[arg(long, value_name = "LOCATION", aliases = ["depot", "to"])]
    from: Option<String>,
    /// Verify only this backup, as named in `backup list`
    #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: Option<String>,
    /// Root key file that a restored cluster would use [default: from the configuration]
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    root_key_file: Option<PathBuf>,
    #[command(flatten)]
    access: BackupStoreArgs,
    #[command(flatten)]
    target: ClusterTarget,
}

/// Verification result of one backup.
pub struct BackupVerifyResult {
    pub name: String,
    pub checked: BackupVerification,
    pub problems: Vec<String>,
}

pub async fn run(args: BackupVerifyArgs, output: OutputMode) -> Result<(), CliError> {
    let opened = args
        .access
        .options()
        .open(args.from.as_deref(), Some(&args.target.dir))?;
    let has_keyring = args.root_key_file.is_some() || opened.keyring.is_some();
    let verified = verify_backups(&opened, args.name.as_deref(), args.root_key_file.as_deref()).await?;
    match output {
        OutputMode::Json => output::json(&json!({
            "depot": opened.store.location(),
            "backups": verified.iter().map(document).collect::<Vec<_>>(),
            "not_in_it": NOT_INCLUDED,
        })),
        OutputMode::Table => verified.iter().for_each(|verified| show(verified, has_keyring)),
    }
    let failing: Vec<&str> = verified
        .iter()
        .filter(|verified| !verified.problems.is_empty())
        .map(|verified| verified.name.as_str())
        .collect();
    if failing.is_empty() {
        return Ok(());
    }
    if verified.iter().all(|it| it.checked.damaged.is_empty())
        && verified.iter().any(|it| !it.checked.undecrypted.is_empty())
    {
        return Err(CliError::new(
            Exit::BadInput,
            "the backup was not verified, because a root key is missing",
        )
        .advise(super::keys::ADVICE));
    }
    Err(CliError::new(
        Exit::Violation,
        format!("verification failed for {}", failing.join(", ")),
    )
    .because("the problems are listed above")
    .advise("create a new backup with `holdfast backup create`, and keep this one until that completes"))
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

fn document(verified: &BackupVerifyResult) -> Value {
    let checked = &verified.checked;
    let ranges = checked.windows.iter();
    let ranges = ranges.map(|window| json!({ "from": rfc3339::text(window.from), "to": rfc3339::text(window.to) }));
    json!({
        "name": verified.name, "whole": verified.problems.is_empty(), "problems": verified.problems,
        "objects": checked.read.objects, "bytes": checked.read.bytes, "rows": checked.rows, "entries": checked.entries,
        "moments": ranges.collect::<Vec<_>>(),
        "root_keys": checked.roots.iter().map(ToString::to_string).collect::<Vec<_>>(),
    })
}

fn show(verified: &BackupVerifyResult, has_keyring: bool) {
    let BackupVerifyResult {
        name,
        checked,
        problems,
    } = verified;
    output::line(&format!(
        "{name}: {} objects, {}, {} rows and {} log entries were read",
        checked.read.objects,
        mib(checked.read.bytes),
        checked.rows,
        checked.entries
    ));
    for window in checked.windows.iter().filter(|_| checked.undecrypted.is_empty()) {
        let from = rfc3339::text(window.from);
        let to = rfc3339::text(window.to);
        output::line(&format!("  any point in time from {from} to {to} can be restored"));
    }
    for problem in problems {
        output::line(&format!("  PROBLEM {problem}"));
    }
    let roots: Vec<String> = checked.roots.iter().map(ToString::to_string).collect();
    match (roots.is_empty(), has_keyring) {
        (true, _) => {}
        (false, true) => output::line(&format!("  needs the root key {}", roots.join(" and "))),
        (false, false) => output::line(&format!(
            "  needs the root key {}: check your copy with --root-key-file",
            roots.join(" and ")
        )),
    }
    output::line("  not included in the backup:");
    NOT_INCLUDED
        .iter()
        .for_each(|item| output::line(&format!("    {item}")));
}
