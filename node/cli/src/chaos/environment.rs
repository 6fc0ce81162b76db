//! Resolves the target options of a drill to a running cluster.

use chaos::run::observe;
use chaos::setup::http;
use chaos::target_cluster::{TargetCluster, TargetNode};
use node_base::program::current_binary;

use super::DrillTargetArgs;
use crate::failure::{CliError, Exit};
use crate::remote_cluster::RemoteCluster;

/// Resolves the running cluster that the arguments select, if any.
pub fn site(target: &DrillTargetArgs) -> Result<Option<TargetCluster>, CliError> {
    if let Some(dir) = target.local_dir().or(target.dev_node.as_deref()) {
        node_local::listener_check::verify_cluster(dir)?;
        let site = TargetCluster::local(&current_binary(), dir, Vec::new());
        let site = site.map_err(|error| {
            CliError::new(Exit::Unavailable, "there is no cluster to run the drill on").because(error)
        })?;
        if observe(&http(&site)?, &site.nodes).is_none() {
            return Err(
                CliError::new(Exit::Unavailable, "no node of the cluster is reachable").advise(format!(
                    "start it: holdfast cluster up --dir {} --detach",
                    crate::shell::quote(dir.display())
                )),
            );
        }
        return Ok(Some(site));
    }
    let (token, ca) = (
        target.token.as_deref().filter(|token| !token.is_empty()),
        target.ca.as_deref(),
    );
    let remote = match (&target.dir, &target.url) {
        (Some(dir), _) => RemoteCluster::from_dir(dir, token, ca)?,
        (None, Some(url)) => RemoteCluster::from_url(url, token, ca)?,
        (None, None) => return Ok(None),
    };
    let scheme = if remote.ca.is_some() { "https://" } else { "" };
    let nodes = remote.cluster.nodes.into_iter().map(|node| TargetNode {
        id: actors::id::host_of(node.id),
        http: format!("{scheme}{}", node.http),
        mqtt: node.mqtt,
        ws: node.ws,
        zone: node.zone,
    });
    Ok(Some(TargetCluster {
        program: current_binary(),
        token: remote.token,
        ca: remote.ca,
        nodes: nodes.collect(),
        cluster: remote.cluster.id,
        ..TargetCluster::default()
    }))
}
