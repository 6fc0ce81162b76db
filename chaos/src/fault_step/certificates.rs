//! Certificate faults in a local cluster: rotation under load, and an untrusted node certificate.

use std::fs;
use std::path::{Path, PathBuf};

use super::{to_outcome, InjectionOutcome};
use crate::target_cluster::{cluster_file, NodeEntry, TargetCluster, TargetClusterError};

/// Extension of the saved original files.
const SAVED_EXTENSION: &str = "aside";

/// Paths of the node's certificate and key, as named by `cluster up`.
fn files(entry: &NodeEntry) -> [PathBuf; 2] {
    ["pem", "key"].map(|extension| entry.dir.join(format!("node-{}.{extension}", entry.id)))
}

fn saved_path(file: &Path) -> PathBuf {
    file.with_added_extension(SAVED_EXTENSION)
}

/// Issues a certificate for the node from the CA in `ca`.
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

/// Follows the documented rotation procedure: add a new root CA, issue certificates from it, then remove the old root.
/// All nodes trust each other's certificates at every step.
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
            "{} nodes have certificates from a new root CA and trust only that root",
            file.nodes.len()
        ))
    };
    to_outcome(inject())
}

/// The node's certificate files that have a saved original.
fn saved_originals(entry: &NodeEntry) -> Vec<PathBuf> {
    files(entry)
        .into_iter()
        .filter(|file| saved_path(file).exists())
        .collect()
}

/// Gives the node a certificate from an unknown root CA and restarts it, so that all peers see the new certificate.
pub fn install_untrusted(site: &TargetCluster, node: u64) -> InjectionOutcome {
    // A second injection would overwrite the saved original with the untrusted certificate.
    if site.entry(node).is_ok_and(|entry| !saved_originals(&entry).is_empty()) {
        return InjectionOutcome::Skipped(format!("node {node} already has an untrusted certificate"));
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
        // The command may fail because the node runs but no peer accepts it, which is expected.
        let _ = site.command(&["cluster", "start", &id]);
        Ok(format!("node {node} presents an untrusted certificate"))
    };
    to_outcome(inject())
}

/// Issues a new certificate, because the root CA may have been rotated since the original was saved. Restores the
/// original only if issuing fails.
fn reissue_or_restore(site: &TargetCluster, entry: &NodeEntry) -> Result<(), TargetClusterError> {
    let originals = saved_originals(entry);
    if originals.is_empty() {
        return Ok(());
    }
    let is_new = issue(site, &site.directory()?.join("ca"), entry).is_ok();
    for file in originals {
        let result = if is_new {
            fs::remove_file(saved_path(&file))
        } else {
            fs::rename(saved_path(&file), &file)
        };
        result.map_err(|error| TargetClusterError::file(&file, error))?;
    }
    Ok(())
}

/// Gives the node a trusted certificate and reloads it without a restart.
pub fn restore_trusted(site: &TargetCluster, node: u64) -> Result<(), TargetClusterError> {
    let Ok(entry) = site.entry(node) else {
        return Ok(());
    };
    let _ = fs::remove_dir_all(entry.dir.join("strange-ca"));
    reissue_or_restore(site, &entry)?;
    let id = node.to_string();
    // A stopped node loads the certificate on startup.
    site.command(&["cluster", "start", &id])?;
    site.command(&["cluster", "reload", "--node", &id]).map(drop)
}
