//! The day on which a cluster is lost as a whole, and comes back from its backup.
//!
//! ```text
//! cluster/  ── lost ──▶  lost/            died: when
//!                        cluster/         restored from the depot, by `holdfast backup restore`
//! restored.jsonl         what each restore returned to, for whoever judges
//! ```
//!
//! Each step finds what former ones have done, so that an interrupted restore is simply run again.

use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use simulator::drive::clock::unix_us;
use simulator::run::directory::{read_lines, Lines};
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::{outcome, Outcome};
use crate::process::{with_argument_below, ProcessError};
use crate::site::{cluster_file, Site, SiteError};

const DIED: &str = "died";
/// What the restore said, once it was done.
const SAID: &str = "restored.json";
const NOTES: &str = "restored.jsonl";

/// A cluster that took the place of a lost one. µs since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Return {
    pub cluster: String,
    /// The moment it returned to.
    pub moment_unix_us: u64,
    pub died_unix_us: u64,
    /// When it was started.
    pub began_unix_us: u64,
}

/// All returns of a drill's own cluster, in order.
pub fn returns(site: &Site) -> Vec<Return> {
    let notes = site.dir.as_deref().map(|dir| dir.with_file_name(NOTES));
    notes.and_then(|notes| read_lines(&notes).ok()).unwrap_or_default()
}

/// Where the cluster backs up to.
///
/// # Errors
/// Whoever lost such a cluster would have lost it for good.
pub fn depot(site: &Site) -> Result<&Path, SiteError> {
    site.depot.as_deref().ok_or_else(|| {
        let why = "only a cluster of the drill's own is lost on purpose: it starts one with cluster.backup = true";
        SiteError::Unknown(why.into())
    })
}

/// # Errors
/// Some node may live on.
pub fn kill_all(site: &Site) -> Result<(), SiteError> {
    let nodes = site.current();
    let processes: Vec<_> = nodes
        .iter()
        .filter_map(|node| Some((node.id, site.process(node.id).ok()?)))
        .collect();
    // All signals before any wait: they go at once.
    for (node, process) in &processes {
        let killed = process.signal(Signal::SIGKILL);
        killed.map_err(|source| SiteError::Process { node: *node, source })?;
    }
    for (node, process) in &processes {
        match process.kill() {
            Ok(()) | Err(ProcessError::Gone { .. }) => {}
            Err(source) => return Err(SiteError::Process { node: *node, source }),
        }
    }
    Ok(())
}

fn lost(dir: &Path) -> PathBuf {
    dir.with_file_name("lost")
}

pub fn lose(site: &Site) -> Outcome {
    let begin = || -> Result<String, SiteError> {
        let (dir, depot) = (site.directory()?, depot(site)?);
        let (nodes, died) = (site.current().len(), unix_us());
        kill_all(site)?;
        write(&dir.join(DIED), died.to_string().as_bytes())?;
        fs::rename(dir, lost(dir)).map_err(|error| SiteError::file(dir, error))?;
        Ok(format!(
            "{nodes} nodes and their data are gone; {} is left",
            depot.display()
        ))
    };
    outcome(begin())
}

/// A new cluster in place of the lost one, with its ports and its operator's token.
///
/// # Errors
/// It could not be restored or started now.
pub fn restore(site: &Site) -> Result<(), SiteError> {
    let (dir, depot) = (site.directory()?, depot(site)?);
    let lost = lost(dir);
    if lost.join(DIED).exists() {
        give_up(dir)?;
        let said = lost.join(SAID);
        if !said.exists() {
            let report = from_depot(site, (dir, &lost), depot)?;
            write(&said, report.as_bytes())?;
        }
        keep(dir, &lost)?;
        note(dir, &lost)?;
        fs::remove_file(lost.join(DIED)).map_err(|error| SiteError::file(&lost, error))?;
    }
    site.command_at(dir, &["cluster", "up", "--detach"])?;
    site.command_at(dir, &["backup", "resume"])?;
    match fs::remove_dir_all(&lost) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(SiteError::file(&lost, error)),
        _ => Ok(()),
    }
}

/// Ends a restore whose warden was killed.
///
/// # Errors
/// It goes on.
pub fn give_up(dir: &Path) -> Result<(), SiteError> {
    let Some((root, name)) = dir.parent().zip(dir.file_name().and_then(|name| name.to_str())) else {
        return Ok(());
    };
    let restoring = with_argument_below(root, name).into_iter();
    for process in restoring.filter(|process| process.has_argument(Path::new("restore"))) {
        match process.kill() {
            Ok(()) | Err(ProcessError::Gone { .. }) => {}
            Err(source) => return Err(SiteError::Process { node: 0, source }),
        }
    }
    Ok(())
}

/// Returns what the command reported.
fn from_depot(site: &Site, (dir, lost): (&Path, &Path), depot: &Path) -> Result<String, SiteError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(SiteError::file(dir, error)),
        _ => {}
    }
    let former = cluster_file(lost)?;
    let first = former.nodes.first().map_or(0, |node| node.mqtt.port());
    let (nodes, port) = (former.nodes.len().to_string(), first.to_string());
    let (from, key) = (depot.display().to_string(), lost.join("root_key").display().to_string());
    let name = history(depot, &former.cluster_id)?;
    let said = site.command_at(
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
    let report = said.find("{\n").map(|at| said[at..].to_owned());
    report.ok_or_else(|| SiteError::Unknown(format!("holdfast backup restore reported nothing: {said}")))
}

/// A depot holds the backups of all clusters that took one another's place.
fn history(depot: &Path, cluster: &str) -> Result<String, SiteError> {
    let entries = fs::read_dir(depot).map_err(|error| SiteError::file(depot, error))?;
    let names = entries
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok());
    let found = names.into_iter().find(|name| name.starts_with(cluster));
    found.ok_or_else(|| SiteError::Unknown(format!("{} has no backup of {cluster}", depot.display())))
}

/// What people go on with: the operator's token, and the nodes' logs with both lives.
fn keep(dir: &Path, lost: &Path) -> Result<(), SiteError> {
    let copy = |from: &Path, to: &Path| match fs::copy(from, to) {
        Ok(_) => Ok(()),
        Err(error) => Err(SiteError::file(from, error)),
    };
    copy(&lost.join("token"), &dir.join("token"))?;
    for node in cluster_file(dir)?.nodes {
        let Ok(inside) = node.log.strip_prefix(dir) else {
            continue;
        };
        let former = lost.join(inside);
        if former.exists() && !node.log.exists() {
            copy(&former, &node.log)?;
        }
    }
    Ok(())
}

fn note(dir: &Path, lost: &Path) -> Result<(), SiteError> {
    let odd = |what: &str| SiteError::Unknown(format!("holdfast backup restore reported no {what}"));
    let said = read(&lost.join(SAID))?;
    let mut reports = serde_json::Deserializer::from_str(&said).into_iter::<serde_json::Value>();
    let report = reports.next().and_then(Result::ok).ok_or_else(|| odd("document"))?;
    let moment = report["restored_to"].as_str().ok_or_else(|| odd("moment"))?;
    let moment = OffsetDateTime::parse(moment, &Rfc3339).map_err(|_| odd("time"))?;
    let made = Return {
        cluster: cluster_file(dir)?.cluster_id,
        moment_unix_us: u64::try_from(moment.unix_timestamp_nanos() / 1_000).unwrap_or(0),
        died_unix_us: read(&lost.join(DIED))?.trim().parse().unwrap_or(0),
        began_unix_us: unix_us(),
    };
    let notes = dir.with_file_name(NOTES);
    let written = Lines::append(&notes).and_then(|mut lines| lines.put(&made));
    written.map_err(|error| SiteError::file(&notes, error))
}

fn read(path: &Path) -> Result<String, SiteError> {
    fs::read_to_string(path).map_err(|error| SiteError::file(path, error))
}

/// There as a whole or not at all.
fn write(path: &Path, bytes: &[u8]) -> Result<(), SiteError> {
    let next = path.with_extension("new");
    let written = fs::write(&next, bytes).and_then(|()| fs::rename(&next, path));
    written.map_err(|error| SiteError::file(path, error))
}
