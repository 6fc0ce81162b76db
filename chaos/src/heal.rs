//! `chaos heal`: completes the cleanup of fault agents, deletes the fault leases of the selected cluster, and ends its
//! drills, faults and lost load tests.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use node_api::leases::LeasesView;
use node_api::test_runs::{TestRunKind, TestRunState, TestRunView};
use node_command::failure::CliError;
use node_command::progress;
use simulator::target::test_run::{TestRunClient, TestRunError};

use crate::agent::{finish, pending_cleanups, state_dir, PendingCleanup};
use crate::host_agent::config::AgentEndpoint;
use crate::host_agent::controller;
use crate::process::ProcessHandle;
use crate::target_cluster::{HttpError, NodeHttpClient, TargetCluster};
use crate::test_runs::{self, ControllerState, ObservedRun};
use crate::{permissions, setup};

/// Time allowed for a running fault agent to clean up.
const AGENT_TIMEOUT: Duration = Duration::from_secs(600);

/// Time allowed for a controller on another machine to heal its faults.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for deleting a node's leases; they also expire on their own.
const LEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops the selected fault agents, and completes the cleanup of every agent that is no longer running.
pub fn heal_journals(
    is_selected: impl Fn(&PendingCleanup) -> bool,
    healed: &mut Vec<String>,
    problems: &mut HealProblems,
) -> Result<(), CliError> {
    for leftover in journals()? {
        if let Some(agent) = leftover.agent.filter(|_| is_selected(&leftover)) {
            stop_agent(agent);
        }
        if leftover.agent.is_none() || is_selected(&leftover) {
            healed.extend(leftover.open.keys().cloned());
        }
    }
    // Reread the journals: faults that the agents have cleaned up are no longer in them.
    for leftover in journals()? {
        match leftover.agent {
            Some(_) if !is_selected(&leftover) => {}
            // Do not clean up concurrently with a running agent; the two would interfere.
            Some(agent) => problems.extend(leftover.open.keys().map(|fault| {
                let reason = format!("its fault agent (pid {}) is still cleaning up", agent.pid);
                (fault.clone(), reason)
            })),
            None => match finish(&leftover.journal, true) {
                Ok(all) => problems.extend(all.into_iter().filter_map(|one| Some((one.fault, one.problem?)))),
                Err(error) => problems.push((leftover.journal.display().to_string(), error.to_string())),
            },
        }
    }
    healed.retain(|fault| !problems.iter().any(|(name, _)| name == fault));
    Ok(())
}

pub type HealProblems = Vec<(String, String)>;

/// Returns the IDs of the clusters that the agents' nodes belong to.
pub fn heal_agents(agents: &[AgentEndpoint], healed: &mut Vec<String>, problems: &mut HealProblems) -> Vec<String> {
    // Healing one agent ends the drill, which then heals the others itself. So list the faults first.
    let before = controller::query(agents);
    let results = controller::concurrently(agents, |agent| (&agent.name, controller::heal(agent, None)));
    for ((name, result), before) in results.into_iter().zip(before) {
        match result {
            Ok(leases) => {
                let active = before.map(|agent| agent.status.active).unwrap_or_default();
                let leases: BTreeSet<_> = active.into_iter().chain(leases).collect();
                healed.extend(leases.iter().map(|lease| format!("{lease} on agent {name}")));
            }
            Err(error) => problems.push((format!("the faults on agent {name}"), error.to_string())),
        }
    }
    let nodes = controller::query(agents)
        .into_iter()
        .filter_map(|agent| agent.ok()?.status.node);
    nodes.map(|node| node.cluster).collect()
}

pub fn heal_leases(
    site: &TargetCluster,
    healed: &mut Vec<String>,
    problems: &mut HealProblems,
) -> Result<(), CliError> {
    permissions::check(site, &[permissions::LEASES].into())?;
    let http = setup::http(site)?;
    for node in site.current_nodes() {
        let name = || format!("leases on node {}", node.id);
        match delete_leases(&http, &node.http) {
            Ok(true) => healed.push(name()),
            Ok(false) => {}
            Err(reason) => problems.push((name(), reason)),
        }
    }
    Ok(())
}

/// Ends the test runs, except load tests that are still running, and waits for the cluster's cleanup. Call it last: a
/// drill whose faults were healed stops, and needs its devices for its audit.
pub fn heal_test_runs(site: &TargetCluster, healed: &mut Vec<String>, problems: &mut HealProblems) {
    let is_drill_stopping = !healed.is_empty();
    let mut heal = || -> Result<(), TestRunError> {
        let client = test_runs::client(site, test_runs::DEADLINE)?;
        let mut ended = Vec::new();
        for ObservedRun { run, controller } in test_runs::observe(site, &client, |_| true)? {
            let (title, is_alive) = (test_runs::title(&run), controller == ControllerState::Renewing);
            let ends_itself = run.kind == TestRunKind::LoadTest || (is_drill_stopping && run.drains.is_empty());
            if is_alive && ends_itself {
                progress::warn(&format!("{title} is still running, and is cleaned up when it ends"));
            } else if controller == ControllerState::Unknown && run.kind == TestRunKind::LoadTest {
                let reason = format!(
                    "it has stopped renewing its lease, but may still reach a node that is down; wait until it expires, \
                     or remove it with `holdfast chaos heal --run {}`",
                    run.id
                );
                problems.push((title, reason));
            } else if run.state == TestRunState::Running {
                ended.push((title, is_alive, client.end(&run.id, None)));
            } else {
                ended.push((title, is_alive, Ok(run)));
            }
        }
        for (title, is_alive, run) in ended {
            let run = run.and_then(|run| client.await_cleanup(run, &|| false));
            let run = run.and_then(|run| if is_alive { await_healing(&client, run) } else { Ok(run) });
            match run.map(|run| test_runs::unhealed_faults(&run)) {
                Ok(None) => healed.push(title),
                Ok(Some(faults)) => problems.push((title, faults)),
                Err(error) => problems.push((title, error.to_string())),
            }
        }
        Ok(())
    };
    if let Err(error) = heal() {
        problems.push(("the test runs".into(), error.to_string()));
    }
}

/// A controller heals its faults when it notices that its run has ended.
fn await_healing(client: &TestRunClient, mut run: TestRunView) -> Result<TestRunView, TestRunError> {
    let deadline = Instant::now() + CONTROLLER_TIMEOUT;
    while !run.faults.is_empty() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(400));
        run = client.get(&run.id)?.unwrap_or(run);
    }
    Ok(run)
}

/// Ends one test run in any state, removes even the devices that it has kept, and forgets its faults.
pub fn remove_test_run(site: &TargetCluster, id: &str) -> Result<String, TestRunError> {
    let client = test_runs::client(site, test_runs::DEADLINE)?;
    let run = client.end(&simulator::drive::ingest::escape(id), Some(false))?;
    if !run.faults.is_empty() {
        let faults = run.faults.join(" and ");
        progress::warn(&format!("warning: forgetting {faults}; this command has not healed it"));
        client.set_faults(&run.id, Vec::new())?;
    }
    Ok(test_runs::title(&client.await_cleanup(run, &|| false)?))
}

/// Deletes a node's leases and returns whether it had any. A node that is down, disallows drills or does not support
/// leases has none.
fn delete_leases(http: &NodeHttpClient, node: &str) -> Result<bool, String> {
    const LEASES: &str = "/api/v1/chaos/leases";
    let has_no_leases = |error: &HttpError| matches!(error, HttpError::Closed(_) | HttpError::Status(403 | 404, _));
    let before = match http.call("GET", node, LEASES, None, LEASE_TIMEOUT) {
        // The leases are deleted even if the list cannot be parsed.
        Ok(response) => serde_json::from_value(response).map_or(0, |view: LeasesView| view.leases.len()),
        Err(error) if has_no_leases(&error) => return Ok(false),
        Err(error) => return Err(error.to_string()),
    };
    match http.call("DELETE", node, LEASES, None, LEASE_TIMEOUT) {
        Ok(_) => Ok(before > 0),
        Err(error) if has_no_leases(&error) => Ok(false),
        Err(error) => Err(error.to_string()),
    }
}

fn journals() -> Result<Vec<PendingCleanup>, CliError> {
    let dir = state_dir();
    pending_cleanups(&dir).map_err(|error| CliError::disk(format!("cannot read {}", dir.display()), &error))
}

/// Signals a fault agent to clean up and waits for it to exit.
fn stop_agent(agent: ProcessHandle) {
    progress::warn(&format!(
        "a drill is running; stopping its fault agent (pid {}), which heals all faults",
        agent.pid
    ));
    let _ = agent.signal(Signal::SIGTERM);
    let end = Instant::now() + AGENT_TIMEOUT;
    while agent.is_alive() && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(50));
    }
}
