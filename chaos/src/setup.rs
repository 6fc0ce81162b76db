//! Sets up the environment of a drill: a cluster and a fault agent. A temporary cluster is owned by the fault agent
//! from the start, so it is removed even if the drill crashes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use node_command::failure::{CliError, Exit};
use node_command::progress;

use crate::agent::{
    cluster_conflict, finish, pending_cleanups, remote, state_dir, AgentError, AgentHandle, FaultOwner,
    InjectionRequest,
};
use crate::drill::model::DrillClusterSpec;
use crate::fault_step::{FaultStep, InjectionOutcome};
use crate::host_agent::controller::DrillAgents;
use crate::launcher::NewCluster;
use crate::ports::PortReservation;
use crate::preload::PreloadError;
use crate::run::{observe_each, DrillEnvironment};
use crate::target_cluster::{NodeHttpClient, TargetCluster, TargetClusterError};

/// TTL of resources that last for the entire drill; they are cleaned up when it ends.
const DRILL_RESOURCE_TTL: Duration = crate::soak::DURATION_MAX.saturating_mul(2);
/// Time after a fault agent's death until its leases have expired.
const LEASE_EXPIRY: Duration = Duration::from_secs(12);
/// Time allowed for the cluster to become healthy, for example after a recent start.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(10);

pub fn http(site: &TargetCluster) -> Result<NodeHttpClient, CliError> {
    NodeHttpClient::new(site)
        .map_err(|error| CliError::new(Exit::Internal, "failed to create the HTTP client").because(error))
}

pub fn start_agent(site: &TargetCluster, log: &Path, owner: &FaultOwner) -> Result<AgentHandle, CliError> {
    heal_leftovers(site)?;
    let started = AgentHandle::start(&site.program, &["chaos", "warden"], site, &state_dir(), log, owner);
    started.map_err(|error| match error {
        AgentError::Busy(other) => conflict(owner, &other),
        error => CliError::new(Exit::Harness, "failed to start the fault agent; no fault was injected")
            .because(error)
            .advise(format!(
                "check {} and that {} is writable",
                log.display(),
                state_dir().display()
            )),
    })
}

fn conflict(owner: &FaultOwner, other: &str) -> CliError {
    CliError::new(Exit::Harness, format!("{} cannot start", owner.what))
        .because(other)
        .advise("wait for it to finish; the effects of concurrent drills are indistinguishable")
}

/// Checks that no other drill on this machine is using the cluster, since it could be the cause of an unhealthy
/// cluster.
pub fn ensure_no_local_drill(site: &TargetCluster, owner: &FaultOwner) -> Result<(), CliError> {
    match cluster_conflict(&state_dir(), site, owner) {
        Some(other) => Err(conflict(owner, &other)),
        None => Ok(()),
    }
}

/// Cleans up the faults that a killed fault agent left on this cluster, before any new fault is injected.
pub fn heal_leftovers(site: &TargetCluster) -> Result<(), CliError> {
    let leftover = pending_cleanups(&state_dir()).unwrap_or_default();
    for leftover in leftover
        .iter()
        .filter(|leftover| leftover.agent.is_none() && leftover.site.is_same(site))
    {
        progress::warn(&format!("{} was killed; cleaning up its faults first", leftover.owner));
        let healed = finish(&leftover.journal, true);
        let healed =
            healed.map_err(|error| CliError::disk(format!("cannot read {}", leftover.journal.display()), &error))?;
        for healed in healed {
            if let Some(reason) = healed.problem {
                return Err(CliError::new(
                    Exit::Harness,
                    format!("failed to clean up {}; no new fault was injected", healed.fault),
                )
                .because(reason)
                .advise("fix the problem, then run `holdfast chaos heal`"));
            }
            progress::warn(&format!("{}: healed", healed.fault));
        }
    }
    Ok(())
}

/// Starts a fault agent for a running cluster.
pub fn existing(site: TargetCluster, log: &Path, owner: &FaultOwner) -> Result<DrillEnvironment, CliError> {
    let marker = remote::marker(owner);
    let mut agent = start_agent(&site, log, owner)?;
    ensure_no_remote_drill(&site, &marker, owner.alone)?;
    mark_in_use(&site, &marker, &mut agent)?;
    Ok(DrillEnvironment {
        site,
        agent,
        is_temporary: false,
        ports: None,
        notes: Vec::new(),
        receiver: None,
        hosts: None,
    })
}

/// Checks that no drill on another machine is using this cluster, waiting for the leases of a dead one to expire.
pub fn ensure_no_remote_drill(site: &TargetCluster, marker: &str, is_alone: bool) -> Result<(), CliError> {
    let end = Instant::now() + LEASE_EXPIRY;
    loop {
        let others = remote::other_users(site, marker, is_alone);
        if others.is_empty() {
            return Ok(());
        }
        if Instant::now() >= end {
            return Err(CliError::new(Exit::Harness, "another drill is active on this cluster")
                .because(others.join("\n"))
                .advise("wait for it to finish, or remove its leases with `holdfast chaos heal` and --dir or --url"));
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Marks the cluster as in use, for drills on other machines. If two drills start simultaneously, both abort.
fn mark_in_use(site: &TargetCluster, marker: &str, agent: &mut AgentHandle) -> Result<(), CliError> {
    let agent_exited = |error| CliError::new(Exit::Harness, "the fault agent exited").because(error);
    let requests = remote::marker_requests(site, marker);
    requests
        .iter()
        .try_for_each(|request| agent.inject(request))
        .map_err(agent_exited)?;
    for request in &requests {
        agent.await_outcome(&request.fault).map_err(agent_exited)?;
    }
    match remote::other_users(site, marker, false).first() {
        None => Ok(()),
        Some(other) => Err(CliError::new(Exit::Harness, "two drills started simultaneously")
            .because(other)
            .advise("try again")),
    }
}

pub struct DrillClusterOptions {
    pub program: PathBuf,
    pub base_port: Option<u16>,
    /// The nodes start with this binary instead of `program`.
    pub old_binary: Option<PathBuf>,
    /// Bytes of history per node.
    pub aged: Option<u64>,
}

/// Starts a temporary cluster for this drill.
///
/// # Errors
/// The cluster cannot be started (75); nothing is left behind.
pub fn temporary(
    spec: &DrillClusterSpec,
    options: DrillClusterOptions,
    log: &Path,
    owner: &FaultOwner,
) -> Result<DrillEnvironment, CliError> {
    let harness = |summary: &str, reason: &dyn std::fmt::Display| {
        CliError::new(Exit::Harness, summary.to_owned()).because(reason)
    };
    let ports = PortReservation::for_cluster(options.base_port, spec.nodes)
        .map_err(|error| harness("failed to start the temporary cluster", &error))?;
    let root = tempfile::Builder::new().prefix("holdfast-drill-").tempdir();
    let root = root
        .map_err(|error| CliError::disk("failed to create the directory of the temporary cluster", &error))?
        .keep();
    let root = root.canonicalize().unwrap_or(root);
    let mut site = TargetCluster {
        program: options.program,
        dir: Some(root.join("cluster")),
        env: env(spec),
        has_network: spec.network && crate::network::is_isolated(),
        ..TargetCluster::default()
    };
    let mut agent = start_agent(&site, log, owner)?;
    let mut notes = Vec::new();
    let hold_for_drill = |name: &str, step: FaultStep, agent: &mut AgentHandle| -> Result<InjectionOutcome, CliError> {
        let request = InjectionRequest {
            fault: name.to_owned(),
            deeds: vec![step],
            ttl_ms: DRILL_RESOURCE_TTL.as_millis() as u64,
            stays: true,
        };
        agent
            .inject(&request)
            .and_then(|()| agent.await_outcome(name))
            .map_err(|error| harness("the fault agent exited", &error))
    };
    match hold_for_drill("own-cluster", FaultStep::Own { dir: root.clone() }, &mut agent)? {
        InjectionOutcome::Installed(_) => {}
        other => {
            let _ = std::fs::remove_dir(&root);
            return Err(harness(
                "failed to register the cleanup of the temporary cluster",
                &other.detail(),
            ));
        }
    }
    if let Some(mib) = spec.disk_mib {
        let path = root.join("disk");
        std::fs::create_dir(&path)
            .map_err(|error| CliError::disk("failed to create the directory for the small disk", &error))?;
        let mount = FaultStep::Mount {
            path: path.clone(),
            bytes: mib << 20,
        };
        match hold_for_drill("small-disk", mount, &mut agent)? {
            InjectionOutcome::Installed(_) => {
                site.dir = Some(path.join("cluster"));
                site.disk = Some(path);
            }
            other => notes.push(format!("the small disk is unavailable: {}", other.detail())),
        }
    }
    if spec.power {
        let path = root.join("power");
        std::fs::create_dir(&path)
            .map_err(|error| CliError::disk("failed to create the directory for the preloaded library", &error))?;
        match crate::powercut::prepare(&path) {
            Ok(env) => {
                crate::preload::add(&mut site.env, env);
                site.mirror = Some(path);
            }
            Err(error) => notes.push(format!("power cuts are unavailable: {error}")),
        }
    }
    if let Some(offsets) = &spec.clocks {
        match clocks(&root, offsets) {
            Ok(env) => {
                crate::preload::add(&mut site.env, env);
                site.clocks = Some(root.join("clock"));
            }
            Err(error) => notes.push(format!("clock faults are unavailable: {error}")),
        }
    }
    if spec.backup {
        let path = root.join("depot");
        std::fs::create_dir(&path).map_err(|error| CliError::disk("failed to create the backup directory", &error))?;
        site.env
            .push(("HOLDFAST_BACKUP_DEPOT".into(), path.display().to_string()));
        site.backup_dir = Some(path);
    }
    site.old_binary = options.old_binary;
    if let Some((name, value)) = options.aged.and(crate::target_cluster::aged_retention()) {
        site.env.insert(0, (name.to_owned(), value));
    }
    start(&mut site, spec, ports.base)?;
    if let Some(bytes) = options.aged {
        site.command(&["cluster", "age", &bytes.to_string()])
            .map_err(|error| harness("failed to age the temporary cluster", &error))?;
        restart_sync_tracking(&site).map_err(|error| harness("failed to restart the aged cluster", &error))?;
    }
    if spec.backup {
        // A cluster cannot be restored before its first backup.
        site.command(&["backup", "create"])
            .map_err(|error| harness("failed to back up the temporary cluster", &error))?;
    }
    agent
        .site(&site)
        .map_err(|error| harness("the fault agent exited", &error))?;
    Ok(DrillEnvironment {
        site,
        agent,
        is_temporary: true,
        ports: Some(ports),
        notes,
        receiver: None,
        hosts: None,
    })
}

/// Gives each node its own clock, with the given offsets applied from the first start.
fn clocks(root: &Path, offsets: &BTreeMap<String, i64>) -> Result<Vec<(String, String)>, PreloadError> {
    let dir = root.join("clock");
    std::fs::create_dir(&dir)?;
    let env = crate::clocks::prepare(&dir)?;
    for (node, ms) in offsets {
        let node: u64 = node.parse().map_err(std::io::Error::other)?;
        crate::clocks::set(&crate::clocks::file(&dir, node), *ms)?;
    }
    Ok(env)
}

/// Environment of a temporary cluster, which always allows drills.
fn env(spec: &DrillClusterSpec) -> Vec<(String, String)> {
    let mut env = vec![("HOLDFAST_CHAOS_ALLOW_DRILLS".to_owned(), "true".to_owned())];
    env.extend(spec.env.iter().map(|(name, value)| (name.clone(), value.clone())));
    env
}

fn start(site: &mut TargetCluster, spec: &DrillClusterSpec, base_port: u16) -> Result<(), CliError> {
    let failed = |error| CliError::new(Exit::Harness, "failed to start the temporary cluster").because(error);
    let dir = site.dir.clone().unwrap_or_default();
    let zones = spec.zones.map(|zones| zones.to_string());
    let mut options: Vec<&str> = zones.iter().flat_map(|zones| ["--zones", zones]).collect();
    options.extend(site.has_network.then_some("--own-addresses"));
    // An archive would grow for the duration of a soak test. Older binaries reject the option.
    options.extend(site.old_binary.is_none().then_some("--no-archive"));
    let cluster = NewCluster {
        nodes: spec.nodes,
        shards: Some(spec.shards),
        base_port,
        options: &options,
    };
    let launcher = site.launcher(site.old_binary.as_ref().unwrap_or(&site.program), &dir);
    launcher
        .create(&cluster, None)
        .map_err(|error| failed(error.to_string()))?;
    let known =
        TargetCluster::local(&site.program, &dir, site.env.clone()).map_err(|error| failed(error.to_string()))?;
    site.token = known.token;
    site.cluster = known.cluster;
    site.nodes = known.nodes;
    Ok(())
}

/// The power-cut library sees only the syncs of nodes, so it would discard the history that `cluster age` wrote. A node
/// that starts without a mirror counts its existing files as durable.
fn restart_sync_tracking(site: &TargetCluster) -> Result<(), TargetClusterError> {
    let Some(shim) = &site.mirror else { return Ok(()) };
    site.command(&["cluster", "down"])?;
    for node in &site.nodes {
        let mirror = crate::powercut::mirror(shim, node.id);
        std::fs::remove_dir_all(&mirror).map_err(|error| TargetClusterError::file(&mirror, error))?;
    }
    let program = site.old_binary.as_ref().unwrap_or(&site.program);
    Ok(site.launcher(program, site.directory()?).start_all()?)
}

/// Stops the fault agent, which removes the drill's temporary resources.
pub fn tear_down(environment: DrillEnvironment) {
    if let Err(error) = environment.agent.shutdown() {
        progress::warn(&format!("{error}; run `holdfast chaos heal` to finish the cleanup"));
    }
}

pub fn register(agents: Option<&mut DrillAgents>, owner: &FaultOwner) -> Result<(), CliError> {
    agents
        .map_or(Ok(()), |agents| agents.register(owner))
        .map_err(|reason| {
            CliError::new(Exit::Harness, format!("{} cannot start", owner.what))
                .because(reason)
                .advise("wait for the other drill, or stop it with `holdfast chaos heal`")
        })
}

/// Waits for a healthy cluster, because an existing outage would be attributed to the faults or to the product.
pub fn wait_until_healthy(site: &TargetCluster, owner: &FaultOwner) -> Result<(), CliError> {
    let http = http(site)?;
    let end = Instant::now() + HEALTHY_TIMEOUT;
    loop {
        let view = observe_each(&http, &site.nodes).unwrap_or_default();
        if view.is_healthy() {
            return Ok(());
        }
        if Instant::now() >= end {
            return Err(CliError::new(
                Exit::Harness,
                "the cluster is unhealthy, so the drill could not reach a verdict",
            )
            .because(
                [
                    view.health_issues(),
                    remote::other_users(site, &remote::marker(owner), true),
                ]
                .concat()
                .join("\n"),
            )
            .advise("fix the cluster first; `--dry-run` shows the predicted impact on its current state"));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}
