//! `cluster install`: installs, configures and starts the nodes of a production cluster on their hosts, over SSH.
//!
//! Every host is inspected before the first one changes. A configured host keeps its files and its binary: the files
//! may be newer than the workstation's, and a new package would restart the node without a drain.

mod node_files;
mod ssh;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use node_command::failure::{CliError, Exit};
use node_command::progress;

use self::node_files::{ConfiguredHost, NodeFiles};
use self::ssh::HostStep;
use crate::access::ClusterAccess;
use crate::directory::{is_production, write_private};
use crate::host_credentials::HostCredentials;
use crate::production::HOST_FILE;

pub struct InstallPlan<'a> {
    /// Its directory is the one that `cluster init --production` wrote.
    pub target: &'a ClusterAccess,
    /// Empty selects every host in the directory.
    pub hosts: &'a [String],
    /// The `.deb` for new hosts.
    pub package: Option<&'a Path>,
    pub ssh_user: Option<&'a str>,
    pub start: bool,
    /// Time for the started nodes to become ready.
    pub wait: Duration,
}

pub struct InstalledHost {
    pub host: String,
    pub dir: PathBuf,
    /// False if the host was already configured.
    pub copied: bool,
}

/// What a host has before the installation.
struct HostInventory {
    has_binary: bool,
    config: Option<ConfiguredHost>,
}

/// # Errors
/// Completed steps are not undone, and a second call continues after them.
pub async fn install(plan: &InstallPlan<'_>) -> Result<Vec<InstalledHost>, CliError> {
    let dir = &plan.target.dir;
    if !is_production(dir) {
        let message = format!("{} does not contain a production cluster", dir.display());
        return Err(CliError::new(Exit::BadInput, message)
            .advise("pass the directory that `holdfast cluster init --production` wrote with --dir"));
    }
    let read =
        |file: &Path| std::fs::read(file).map_err(|e| CliError::disk(format!("cannot read {}", file.display()), &e));
    let package = plan.package.map(read).transpose()?;
    let mut nodes = Vec::new();
    for node in NodeFiles::select(dir, plan.hosts)? {
        let found = inspect(plan, &node).await?;
        nodes.push((node, found));
    }
    check_credentials(plan, &nodes).await?;
    for (node, found) in &nodes {
        let host = &node.location.host;
        if let Some(package) = package.as_ref().filter(|_| !found.has_binary || found.config.is_none()) {
            progress::warn(&format!("{host}: installing the package"));
            ssh::run(host, plan.ssh_user, HostStep::Package(package)).await?;
        }
        if found.config.is_none() {
            progress::warn(&format!("{host}: copying {}", node.dir.display()));
            ssh::run(host, plan.ssh_user, HostStep::Configure(&node.archive()?)).await?;
        }
    }
    if plan.start {
        let is_reinstalled =
            |(node, found): &(NodeFiles, HostInventory)| found.config.is_none() && node.dir.join(HOST_FILE).exists();
        if plan.hosts.is_empty() && nodes.iter().all(is_reinstalled) {
            progress::warn(&format!(
                "note: the cluster of {} has run before, so hosts without data wait for a restore; \
                 see docs/operate/repair.md#host-file",
                dir.display()
            ));
        }
        start(plan, &nodes).await?;
    }
    let installed = nodes.into_iter().map(|(node, found)| InstalledHost {
        host: node.location.host,
        dir: node.dir,
        copied: found.config.is_none(),
    });
    Ok(installed.collect())
}

async fn inspect(plan: &InstallPlan<'_>, node: &NodeFiles) -> Result<HostInventory, CliError> {
    let host = &node.location.host;
    let report = ssh::run(host, plan.ssh_user, HostStep::Inspect).await?;
    let has_binary = report.contains("\nholdfast:installed\n");
    if !has_binary && plan.package.is_none() {
        return Err(
            CliError::new(Exit::BadInput, format!("Holdfast is not installed on {host}"))
                .advise("pass the .deb with --package, or install the tarball on the host"),
        );
    }
    let Some((_, text)) = report.split_once("\nholdfast:config\n") else {
        return Ok(HostInventory {
            has_binary,
            config: None,
        });
    };
    let config = ConfiguredHost::parse(text).filter(|it| it.cluster == node.location.cluster && node.is_for(&it.host));
    if config.is_none() {
        return Err(CliError::new(Exit::BadInput, format!("{host} is already configured"))
            .because("its /etc/holdfast/node.toml is invalid, or belongs to another node or cluster")
            .advise("check --dir; to reuse the host, stop its node and move /etc/holdfast and its data away"));
    }
    if text.trim() != node.config {
        progress::warn(&format!(
            "note: {host} keeps its node.toml, which differs from the one in {}",
            node.dir.display()
        ));
    }
    Ok(HostInventory { has_binary, config })
}

/// Covers the hosts that will get files.
async fn check_credentials(plan: &InstallPlan<'_>, nodes: &[(NodeFiles, HostInventory)]) -> Result<(), CliError> {
    let may_be_running = !plan.hosts.is_empty() || nodes.iter().any(|(_, found)| found.config.is_some());
    for (node, _) in nodes.iter().filter(|(_, found)| found.config.is_none()) {
        let credentials = HostCredentials::read(&node.dir)?;
        if may_be_running {
            credentials.check_secrets(plan.target).await?;
        }
        credentials.renew_certificates(&plan.target.dir.join("ca"))?;
    }
    Ok(())
}

async fn start(plan: &InstallPlan<'_>, nodes: &[(NodeFiles, HostInventory)]) -> Result<(), CliError> {
    for (node, _) in nodes {
        ssh::run(&node.location.host, plan.ssh_user, HostStep::Start).await?;
    }
    let started = Instant::now();
    for (node, found) in nodes {
        let host = &node.location.host;
        progress::warn(&format!("{host}: waiting until the node is ready"));
        let url = &found.config.as_ref().unwrap_or(&node.location).local_url;
        let wait = plan.wait.saturating_sub(started.elapsed());
        ssh::run(host, plan.ssh_user, HostStep::Await { url, wait }).await?;
    }
    mark_formed(&plan.target.dir)
}

/// Gives the files of every host an empty host file, so that machines that are installed later never bootstrap.
fn mark_formed(dir: &Path) -> Result<(), CliError> {
    let nodes = NodeFiles::select(dir, &[])?;
    let files = nodes.iter().map(|node| node.dir.join(HOST_FILE));
    files
        .filter(|file| nodes.len() > 1 && !file.exists())
        .try_for_each(|file| write_private(&file, b""))
}
