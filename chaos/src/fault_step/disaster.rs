//! Disaster recovery fault: loses the entire cluster and restores it from its backup.
//!
//! ```text
//! cluster/  ── lost ──▶  lost/            died: time of the loss
//!                        cluster/         restored by `holdfast backup restore`
//! restored.jsonl                          the restore point of each restore, for the checkers
//! ```
//!
//! Each step detects the work of earlier steps, so an interrupted restore can be run again.

use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use simulator::drive::clock::unix_us;
use simulator::run::directory::{read_lines, JsonLinesWriter};
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::{to_outcome, InjectionOutcome};
use crate::process::{with_argument_below, ProcessError};
use crate::target_cluster::{cluster_file, TargetCluster, TargetClusterError};

const LOSS_TIME_FILE: &str = "died";
/// Output of the restore command, written once it has succeeded.
const RESTORE_REPORT: &str = "restored.json";
const RESTORE_LOG: &str = "restored.jsonl";

/// A restore that replaced a lost cluster. Times are in microseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    pub cluster: String,
    /// The restore point.
    #[serde(rename = "moment_unix_us")]
    pub restore_point_unix_us: u64,
    pub died_unix_us: u64,
    /// When the restored cluster was started.
    pub began_unix_us: u64,
}

/// All restores of the drill's own cluster, in order.
pub fn restores(site: &TargetCluster) -> Vec<RestoreRecord> {
    let log_path = site.dir.as_deref().map(|dir| dir.with_file_name(RESTORE_LOG));
    log_path
        .and_then(|log_path| read_lines(&log_path).ok())
        .unwrap_or_default()
}

/// The directory of the cluster's backup store.
///
/// # Errors
/// Fails if the drill did not start the cluster with backups, because the loss would be permanent.
pub fn store_dir(site: &TargetCluster) -> Result<&Path, TargetClusterError> {
    site.backup_dir.as_deref().ok_or_else(|| {
        let reason = "this fault requires a cluster started by the drill with cluster.backup = true";
        TargetClusterError::Unknown(reason.into())
    })
}

/// Kills all nodes.
pub fn kill_all(site: &TargetCluster) -> Result<(), TargetClusterError> {
    let nodes = site.current_nodes();
    let processes: Vec<_> = nodes
        .iter()
        .filter_map(|node| Some((node.id, site.process(node.id).ok()?)))
        .collect();
    // Send all signals before waiting, so that the nodes die simultaneously.
    for (node, process) in &processes {
        let killed = process.signal(Signal::SIGKILL);
        killed.map_err(|source| TargetClusterError::Process { node: *node, source })?;
    }
    for (node, process) in &processes {
        match process.kill() {
            Ok(()) | Err(ProcessError::Gone { .. }) => {}
            Err(source) => return Err(TargetClusterError::Process { node: *node, source }),
        }
    }
    Ok(())
}

fn lost(dir: &Path) -> PathBuf {
    dir.with_file_name("lost")
}

pub fn lose_cluster(site: &TargetCluster) -> InjectionOutcome {
    let inject = || -> Result<String, TargetClusterError> {
        let (dir, store) = (site.directory()?, store_dir(site)?);
        let (nodes, died) = (site.current_nodes().len(), unix_us());
        kill_all(site)?;
        write(&dir.join(LOSS_TIME_FILE), died.to_string().as_bytes())?;
        fs::rename(dir, lost(dir)).map_err(|error| TargetClusterError::file(dir, error))?;
        Ok(format!(
            "{nodes} nodes and their data were lost; only the backup in {} remains",
            store.display()
        ))
    };
    to_outcome(inject())
}

/// Replaces the lost cluster with one restored from backup, with the same ports and operator token.
pub fn restore(site: &TargetCluster) -> Result<(), TargetClusterError> {
    let (dir, store) = (site.directory()?, store_dir(site)?);
    let lost = lost(dir);
    if lost.join(LOSS_TIME_FILE).exists() {
        kill_pending_restore(dir)?;
        let report_path = lost.join(RESTORE_REPORT);
        if !report_path.exists() {
            let report = run_restore(site, (dir, &lost), store)?;
            write(&report_path, report.as_bytes())?;
        }
        copy_token_and_logs(dir, &lost)?;
        record_restore(dir, &lost)?;
        fs::remove_file(lost.join(LOSS_TIME_FILE)).map_err(|error| TargetClusterError::file(&lost, error))?;
    }
    site.command_at(dir, &["cluster", "up", "--detach"])?;
    site.command_at(dir, &["backup", "resume"])?;
    match fs::remove_dir_all(&lost) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(TargetClusterError::file(&lost, error)),
        _ => Ok(()),
    }
}

/// Kills a restore process left behind by a killed fault agent.
pub fn kill_pending_restore(dir: &Path) -> Result<(), TargetClusterError> {
    let Some((root, name)) = dir.parent().zip(dir.file_name().and_then(|name| name.to_str())) else {
        return Ok(());
    };
    let restoring = with_argument_below(root, name).into_iter();
    for process in restoring.filter(|process| process.has_argument(Path::new("restore"))) {
        match process.kill() {
            Ok(()) | Err(ProcessError::Gone { .. }) => {}
            Err(source) => return Err(TargetClusterError::Process { node: 0, source }),
        }
    }
    Ok(())
}

/// Runs `holdfast backup restore` and returns its JSON report.
fn run_restore(
    site: &TargetCluster,
    (dir, lost): (&Path, &Path),
    store_dir: &Path,
) -> Result<String, TargetClusterError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(TargetClusterError::file(dir, error)),
        _ => {}
    }
    let previous = cluster_file(lost)?;
    let first = previous.nodes.first().map_or(0, |node| node.mqtt.port());
    let (nodes, port) = (previous.nodes.len().to_string(), first.to_string());
    let (from, key) = (
        store_dir.display().to_string(),
        lost.join("root_key").display().to_string(),
    );
    let name = find_history(store_dir, &previous.cluster_id)?;
    let output = site.command_at(
        dir,
        &[
            "backup",
            "restore",
            "--from",
            &from,
            "--name",
            &name,
            "--nodes",
            &nodes,
            "--base-port",
            &port,
            "--root-key-file",
            &key,
            "--output",
            "json",
        ],
    )?;
    let report = output.find("{\n").map(|at| output[at..].to_owned());
    report.ok_or_else(|| TargetClusterError::Unknown(format!("holdfast backup restore printed no report: {output}")))
}

/// Finds the backup history of `cluster`. The store also holds the histories of the clusters that it replaced.
fn find_history(store_dir: &Path, cluster: &str) -> Result<String, TargetClusterError> {
    let entries = fs::read_dir(store_dir).map_err(|error| TargetClusterError::file(store_dir, error))?;
    let names = entries
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok());
    let found = names.into_iter().find(|name| name.starts_with(cluster));
    found.ok_or_else(|| TargetClusterError::Unknown(format!("{} has no backup of {cluster}", store_dir.display())))
}

/// Copies the operator token and the node logs from the lost cluster, so that the logs cover both clusters.
fn copy_token_and_logs(dir: &Path, lost: &Path) -> Result<(), TargetClusterError> {
    let copy = |from: &Path, to: &Path| match fs::copy(from, to) {
        Ok(_) => Ok(()),
        Err(error) => Err(TargetClusterError::file(from, error)),
    };
    copy(&lost.join("token"), &dir.join("token"))?;
    for node in cluster_file(dir)?.nodes {
        let Ok(inside) = node.log.strip_prefix(dir) else {
            continue;
        };
        let previous = lost.join(inside);
        if previous.exists() && !node.log.exists() {
            copy(&previous, &node.log)?;
        }
    }
    Ok(())
}

fn record_restore(dir: &Path, lost: &Path) -> Result<(), TargetClusterError> {
    let missing = |what: &str| TargetClusterError::Unknown(format!("holdfast backup restore reported no {what}"));
    let output = read(&lost.join(RESTORE_REPORT))?;
    let mut reports = serde_json::Deserializer::from_str(&output).into_iter::<serde_json::Value>();
    let report = reports.next().and_then(Result::ok).ok_or_else(|| missing("document"))?;
    let restore_point = report["restored_to"].as_str().ok_or_else(|| missing("moment"))?;
    let restore_point = OffsetDateTime::parse(restore_point, &Rfc3339).map_err(|_| missing("time"))?;
    let record = RestoreRecord {
        cluster: cluster_file(dir)?.cluster_id,
        restore_point_unix_us: u64::try_from(restore_point.unix_timestamp_nanos() / 1_000).unwrap_or(0),
        died_unix_us: read(&lost.join(LOSS_TIME_FILE))?.trim().parse().unwrap_or(0),
        began_unix_us: unix_us(),
    };
    let log_path = dir.with_file_name(RESTORE_LOG);
    let written = JsonLinesWriter::append(&log_path).and_then(|mut lines| lines.write_line(&record));
    written.map_err(|error| TargetClusterError::file(&log_path, error))
}

fn read(path: &Path) -> Result<String, TargetClusterError> {
    fs::read_to_string(path).map_err(|error| TargetClusterError::file(path, error))
}

/// Writes the file atomically.
fn write(path: &Path, bytes: &[u8]) -> Result<(), TargetClusterError> {
    let next = path.with_extension("new");
    let written = fs::write(&next, bytes).and_then(|()| fs::rename(&next, path));
    written.map_err(|error| TargetClusterError::file(path, error))
}
