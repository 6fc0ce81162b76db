//! Decides which `HOLDFAST_*` variables apply to a configuration.
//!
//! The systemd unit, the container image and the pod describe one deployed node in the environment. A node that a
//! command generates must not inherit that description: it would work on the deployed node's data or backup.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use actors::id::is_or_replaces;
use cluster::storage::identity::DirIdentity;
use node_command::failure::{CliError, Exit};
use node_config::{ConfigError, NodeConfig, OTHER_VARIABLES};

use crate::directory::ALLOW_DRILLS;

pub const DATA_DIR: &str = "HOLDFAST_NODE_DATA_DIR";
const PREFIX: &str = "HOLDFAST_";

/// Variables that identify one node.
const NODE_IDENTITY: [&str; 8] = [
    DATA_DIR,
    "HOLDFAST_REJOIN_HOST_FILE",
    "HOLDFAST_NODE_ID",
    "HOLDFAST_CLUSTER_ID",
    "HOLDFAST_CLUSTER_ADVERTISED_HOST",
    "HOLDFAST_CLUSTER_ANNOUNCE",
    "HOLDFAST_TLS_PEER_CERT_FILE",
    "HOLDFAST_TLS_PEER_KEY_FILE",
];

/// Sections that describe a deployment. The others tune a node, which is useful in benchmarks and chaos drills.
const DEPLOYMENT_SECTIONS: [&str; 8] = [
    "OIDC_",
    "UPLOADS_",
    "BACKUP_",
    "CLUSTER_",
    "DESTINATIONS_",
    "LISTEN_",
    "SECURITY_",
    "TLS_",
];

/// The other keys of `[archive]` describe its store.
const ARCHIVE_TUNING: [&str; 3] = ["FLUSH_INTERVAL", "MAX_LATENESS", "DELETE_AFTER"];

/// Reads a configuration that this binary generated, ignoring the environment.
pub fn load_generated(file: &Path) -> Result<NodeConfig, ConfigError> {
    load(file, BTreeMap::new())
}

/// Reads the configuration of a local cluster's node as that node does when it is started, with `overrides` on top.
pub fn load_local(file: &Path, overrides: &[(&str, &str)]) -> Result<NodeConfig, ConfigError> {
    let mut variables = process_variables();
    for name in ignored_by_local_node(file) {
        variables.remove(name);
    }
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    variables.extend(overrides.iter().map(owned));
    load(file, variables)
}

/// Reads a configuration with this process's variables, except the one that overrides the data directory.
pub fn load_without_data_dir_override(file: &Path) -> Result<NodeConfig, ConfigError> {
    let mut variables = process_variables();
    variables.remove(DATA_DIR);
    load(file, variables)
}

/// The variables of this process that the local cluster's node with this configuration must not inherit.
///
/// A local cluster that already keeps its data where the variable points continues to use it.
pub fn ignored_by_local_node(file: &Path) -> Vec<&'static str> {
    let mut names = NODE_IDENTITY.to_vec();
    names.retain(|name| std::env::var_os(name).is_some());
    if !names.is_empty() && owns_overridden_data(file) {
        names.clear();
    }
    names
}

/// The variables of this process that a temporary cluster (demo, benchmark, chaos drill) must not inherit.
pub fn ignored_by_temporary_cluster() -> Vec<String> {
    let names = process_variables().into_keys();
    names.filter(|name| describes_deployment(name)).collect()
}

/// The variables that configure the running node `pid`, and that this process lacks.
pub fn lost_by_restart(pid: u32) -> BTreeMap<String, String> {
    let variables = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let variables = String::from_utf8_lossy(&variables);
    let is_key = |name: &str| is_holdfast_variable(name) && !OTHER_VARIABLES.contains(&name) && name != ALLOW_DRILLS.0;
    let variables = variables.split('\0').filter_map(|it| it.split_once('='));
    let lost = variables.filter(|&(name, _)| is_key(name) && std::env::var_os(name).is_none());
    lost.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// All variables of this process that a node reads, and the one through which it reports to systemd.
pub fn ignored_by_scratch_node() -> Vec<OsString> {
    let names = std::env::vars_os().map(|(name, _)| name);
    names
        .filter(|name| name == "NOTIFY_SOCKET" || is_holdfast_variable(&name.to_string_lossy()))
        .collect()
}

fn load(file: &Path, variables: BTreeMap<String, String>) -> Result<NodeConfig, ConfigError> {
    node_config::parse(file, &node_config::read_text(file)?, variables).map(|(config, _)| config)
}

pub fn is_holdfast_variable(name: &str) -> bool {
    name.to_ascii_uppercase().starts_with(PREFIX)
}

fn process_variables() -> BTreeMap<String, String> {
    let text = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
    let all = std::env::vars_os().filter_map(text);
    all.filter(|(name, _)| is_holdfast_variable(name)).collect()
}

fn describes_deployment(name: &str) -> bool {
    let key = name.strip_prefix(PREFIX).unwrap_or_default();
    if key == "BACKUP_ENCRYPTION" {
        return false;
    }
    NODE_IDENTITY.contains(&name)
        || key == "NODE_ZONE"
        || key
            .strip_prefix("ARCHIVE_")
            .is_some_and(|key| !ARCHIVE_TUNING.contains(&key))
        || DEPLOYMENT_SECTIONS.iter().any(|section| key.starts_with(section))
}

fn owns_overridden_data(file: &Path) -> bool {
    let (Ok(own), Ok(overridden)) = (load_generated(file), node_config::load(file)) else {
        return false;
    };
    let identity = DirIdentity::read(&overridden.node.data_dir).ok().flatten();
    overridden.node.data_dir != own.node.data_dir
        && identity.is_some_and(|found| {
            found.cluster_id == own.cluster.id && own.node.id.is_some_and(|id| is_or_replaces(found.node_id, id))
        })
}

/// Converts a configuration error into a command failure.
pub fn bad_config(error: ConfigError) -> CliError {
    let advice = match &error {
        ConfigError::Unreadable { .. } => "pass a file that this user can read",
        ConfigError::Invalid { .. } => "fix the problems above; every key is documented in deploy/config/node.toml",
    };
    CliError::new(Exit::BadInput, "the configuration is invalid")
        .because(error)
        .advise(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_cluster_inherits_tuning_but_no_deployment() {
        for (name, ignored) in [
            ("HOLDFAST_NODE_DATA_DIR", true),
            ("HOLDFAST_NODE_ZONE", true),
            ("HOLDFAST_BACKUP_DEPOT", true),
            ("HOLDFAST_SECURITY_ROOT_KEY", true),
            ("HOLDFAST_LISTEN_HTTP", true),
            ("HOLDFAST_ARCHIVE_URL", true),
            ("HOLDFAST_ARCHIVE_FLUSH_INTERVAL", false),
            ("HOLDFAST_NODE_WORKERS", false),
            ("HOLDFAST_RAFT_HEARTBEAT_MS", false),
            ("HOLDFAST_PLANTED", false),
        ] {
            assert_eq!(describes_deployment(name), ignored, "{name}");
        }
    }

    /// A variable that is added to a deployment file must be added here, too.
    #[test]
    fn no_variable_of_a_shipped_deployment_reaches_a_temporary_cluster() {
        let files = [
            include_str!("../../../deploy/systemd/holdfast.service"),
            include_str!("../../../deploy/docker/Dockerfile"),
            include_str!("../../../deploy/kubernetes/holdfast.yaml"),
        ];
        let words = files
            .iter()
            .flat_map(|text| text.split(|c: char| !c.is_ascii_uppercase() && c != '_'));
        let harmless = ["HOLDFAST_LOG_FORMAT", "HOLDFAST_URL", "HOLDFAST_TOKEN"];
        for name in words.filter(|word| word.starts_with(PREFIX) && !harmless.contains(word)) {
            assert!(describes_deployment(name), "{name}");
        }
    }
}
