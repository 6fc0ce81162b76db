//! The certificates of a local cluster's nodes: made anew under load, and one that nobody trusts.

use std::fs;
use std::path::{Path, PathBuf};

use super::{to_outcome, InjectionOutcome};
use crate::site::{cluster_file, NodeEntry, TargetCluster, TargetClusterError};

/// What stands for files that were set aside.
const SAVED_EXTENSION: &str = "aside";

/// Certificate and key, as `cluster up` names them.
fn files(entry: &NodeEntry) -> [PathBuf; 2] {
    ["pem", "key"].map(|extension| entry.dir.join(format!("node-{}.{extension}", entry.id)))
}

fn saved_path(file: &Path) -> PathBuf {
    file.with_added_extension(SAVED_EXTENSION)
}

/// Every node gets one by the authority in `ca`.
fn issue(site: &TargetCluster, ca: &Path, entry: &NodeEntry) -> Result<(), TargetClusterError> {
    let (id, ip) = (entry.id.to_string(), entry.http.ip().to_string());
    let out = entry.dir.to_string_lossy();
    let arguments = [
        "cert",
        "issue",
        "--node",
        &id,
        "--name",
        "localhost",
        "--ip",
        &ip,
        "--out",
        &out,
    ];
    site.command_at(ca, &arguments).map(drop)
}

/// As an operator does it: a new root beside the former, certificates by it, then the former goes.
/// At each step every node trusts what the others show.
pub fn rotate(site: &TargetCluster) -> InjectionOutcome {
    let inject = || -> Result<String, TargetClusterError> {
        let ca = site.directory()?.join("ca");
        let file = cluster_file(site.directory()?)?;
        site.command_at(&ca, &["cert", "rotate"])?;
        site.command(&["cluster", "reload"])?;
        file.nodes.iter().try_for_each(|entry| issue(site, &ca, entry))?;
        site.command(&["cluster", "reload"])?;
        site.command_at(&ca, &["cert", "rotate", "--finish"])?;
        site.command(&["cluster", "reload"])?;
        Ok(format!(
            "{} nodes have certificates by a new root, and trust no other",
            file.nodes.len()
        ))
    };
    to_outcome(inject())
}

/// Its own ones that lie aside.
fn saved_originals(entry: &NodeEntry) -> Vec<PathBuf> {
    files(entry)
        .into_iter()
        .filter(|file| saved_path(file).exists())
        .collect()
}

/// The node shows a certificate by a root that nobody knows, and is started anew so that everybody
/// sees it.
pub fn install_untrusted(site: &TargetCluster, node: u64) -> InjectionOutcome {
    // Its own one would be overwritten by the foreign one.
    if site.entry(node).is_ok_and(|entry| !saved_originals(&entry).is_empty()) {
        return InjectionOutcome::Skipped(format!("node {node} shows a foreign certificate already"));
    }
    let inject = || -> Result<String, TargetClusterError> {
        let entry = site.entry(node)?;
        let cluster = cluster_file(site.directory()?)?.cluster_id;
        for file in files(&entry) {
            fs::rename(&file, saved_path(&file)).map_err(|error| TargetClusterError::file(&file, error))?;
        }
        let untrusted_ca = entry.dir.join("strange-ca");
        site.command_at(&untrusted_ca, &["cert", "init", "--cluster", &cluster])?;
        issue(site, &untrusted_ca, &entry)?;
        let _ = fs::remove_dir_all(&untrusted_ca);
        let id = node.to_string();
        site.command(&["cluster", "stop", &id])?;
        // It runs, and no other node talks to it: that is no failure of the command to be told.
        let _ = site.command(&["cluster", "start", &id]);
        Ok(format!("node {node} shows a certificate that nobody trusts"))
    };
    to_outcome(inject())
}

/// Its own certificate is by a root that the others may trust no longer, if roots were changed
/// meanwhile: so it gets a new one, and the former only where none can be made.
fn reissue_or_restore(site: &TargetCluster, entry: &NodeEntry) -> Result<(), TargetClusterError> {
    let originals = saved_originals(entry);
    if originals.is_empty() {
        return Ok(());
    }
    let is_new = issue(site, &site.directory()?.join("ca"), entry).is_ok();
    for file in originals {
        let result = match is_new {
            true => fs::remove_file(saved_path(&file)),
            false => fs::rename(saved_path(&file), &file),
        };
        result.map_err(|error| TargetClusterError::file(&file, error))?;
    }
    Ok(())
}

/// A certificate that the others trust, taken over while it runs.
pub fn restore_trusted(site: &TargetCluster, node: u64) -> Result<(), TargetClusterError> {
    let Ok(entry) = site.entry(node) else {
        return Ok(());
    };
    let _ = fs::remove_dir_all(entry.dir.join("strange-ca"));
    reissue_or_restore(site, &entry)?;
    let id = node.to_string();
    // A node that does not run reads them when it starts.
    site.command(&["cluster", "start", &id])?;
    site.command(&["cluster", "reload", "--node", &id]).map(drop)
}
