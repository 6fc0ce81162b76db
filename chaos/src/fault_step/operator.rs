//! Fault steps that perform administrative operations through the public CLI and API.

use super::{http, to_outcome, InjectionOutcome};
use crate::target_cluster::{HttpError, TargetCluster, TargetClusterError};

/// Posts to each node in turn until one accepts the connection. Retrying is safe, because a refused connection has no
/// effect.
pub(super) fn post(site: &TargetCluster, path: &str) -> Result<serde_json::Value, HttpError> {
    let client = http(site).map_err(|error| HttpError::Unknown(error.to_string()))?;
    let mut last = HttpError::Unknown("no node is available".into());
    for node in site.current_nodes() {
        match client.post(&node.http, path) {
            Err(error @ HttpError::Closed(_)) => last = error,
            other => return other,
        }
    }
    Err(last)
}

/// Maps an HTTP error to an outcome. After a 504 the operation may have been applied, so its cleanup must run.
pub(super) fn error_outcome(error: &HttpError) -> InjectionOutcome {
    match error {
        HttpError::Unknown(_) | HttpError::Status(504, _) => InjectionOutcome::Indeterminate(error.to_string()),
        HttpError::Closed(_) | HttpError::Status(..) => InjectionOutcome::Skipped(error.to_string()),
    }
}

pub fn add(site: &TargetCluster) -> InjectionOutcome {
    to_outcome(site.command(&["cluster", "add"]).map(|output| first_line(&output)))
}

pub fn remove_readd(site: &TargetCluster, node: u64) -> InjectionOutcome {
    if site.current_nodes().len() < 4 {
        return InjectionOutcome::Skipped(
            "removing a node requires at least four nodes, to keep three replicas".into(),
        );
    }
    let replace = || -> Result<String, TargetClusterError> {
        let removed = site.command(&["cluster", "remove", &node.to_string()])?;
        let added = site.command(&["cluster", "add"])?;
        Ok(format!("{}; {}", first_line(&removed), first_line(&added)))
    };
    match replace() {
        // A drill must not force the removal, which would delete the cluster's history.
        Err(error) if error.to_string().contains("accept the loss with") => InjectionOutcome::Skipped(
            "without the node, retention.telemetry_bytes would delete stored telemetry".into(),
        ),
        result => to_outcome(result),
    }
}

pub fn replace(site: &TargetCluster, node: u64) -> InjectionOutcome {
    match super::process::kill(site, node) {
        InjectionOutcome::Installed(_) => {
            let output = site.command(&["cluster", "repair", &node.to_string(), "--replace"]);
            to_outcome(output.map(|output| output.lines().last().unwrap_or_default().to_owned()))
        }
        other => other,
    }
}

pub fn two_changes(site: &TargetCluster) -> InjectionOutcome {
    let second_site = site.clone();
    let second = std::thread::spawn(move || second_site.command_concurrent(&["cluster", "rebalance", "--no-wait"]));
    let added = site.command(&["cluster", "add"]);
    let other = match second.join() {
        Ok(Ok(_)) => "the concurrent rebalance was accepted".to_owned(),
        Ok(Err(error)) => format!(
            "the concurrent rebalance was rejected: {}",
            first_line(&error.to_string())
        ),
        Err(_) => "the concurrent rebalance panicked".to_owned(),
    };
    to_outcome(added.map(|output| format!("{}; {other}", first_line(&output))))
}

pub fn upgrade(site: &TargetCluster, node: u64, back: bool) -> InjectionOutcome {
    let binary = match (&site.old_binary, back) {
        (Some(old_binary), true) => old_binary,
        _ => &site.program,
    };
    let (id, binary) = (node.to_string(), binary.display().to_string());
    let inject = || -> Result<String, TargetClusterError> {
        let process = site.process(node).ok();
        let output = site.command(&["cluster", "upgrade", "--node", &id, "--program", &binary])?;
        if !process.is_some_and(|process| process.is_alive()) {
            return Ok(format!("node {node} runs {binary}: {}", first_line(&output)));
        }
        // The upgrade leaves out a node that already runs the binary, and the drill would pass without a fault.
        for step in ["drain", "stop", "start", "undrain"] {
            site.command(&["cluster", step, &id])?;
        }
        Ok(format!(
            "node {node} was restarted with the same binary; use --old-binary to test two versions"
        ))
    };
    to_outcome(inject())
}

pub fn scrub(site: &TargetCluster) -> InjectionOutcome {
    let mut node_ids = Vec::new();
    for node in site.current_nodes() {
        match post(site, &format!("/api/v1/cluster/nodes/{}/scrub", node.id)) {
            Ok(_) => node_ids.push(node.id.to_string()),
            Err(error) => return error_outcome(&error),
        }
    }
    InjectionOutcome::Installed(format!("nodes {} are scrubbing their data", node_ids.join(", ")))
}

pub fn flush(site: &TargetCluster, node: u64) -> InjectionOutcome {
    match post(site, &format!("/api/v1/cluster/nodes/{node}/flush")) {
        Ok(_) => InjectionOutcome::Installed(format!("node {node} repeatedly flushes its state and purges its log")),
        Err(error) => error_outcome(&error),
    }
}

pub(super) fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().trim().to_owned()
}
