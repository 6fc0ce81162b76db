//! Selects the cluster of a command whose options name none: from the environment, the default directory, or the
//! running `holdfast dev` of this user.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use clap::parser::ValueSource;
use clap::ArgMatches;
use node_command::shell::quote;
use node_local::directory::{is_production, ClusterDirectory, FILE};
use node_local::{dev_nodes, process};

use crate::failure::{CliError, Exit};
use crate::output;

pub const DEFAULT_DIR: &str = "./holdfast-cluster";

/// Commands that create the cluster in `--dir`, or stop, replace or add its processes. They never default to a
/// development node, which deletes its data when it stops.
const MANAGING_COMMANDS: [&str; 17] = [
    "backup restore",
    "cluster add",
    "cluster age",
    "cluster down",
    "cluster init",
    "cluster install",
    "cluster invite",
    "cluster remove",
    "cluster repair",
    "cluster replace",
    "cluster start",
    "cluster stop",
    "cluster up",
    "cluster upgrade",
    "edge agent",
    "edge init",
    "logout",
];

/// The default directory was selected where a development node would otherwise have been.
static USES_DEFAULT_DIR: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Debug)]
pub enum DefaultTarget {
    Url(String),
    Dir(PathBuf),
}

/// The cluster that the environment selects, or else the default directory if it has one, or else the development node.
///
/// # Errors
/// Several development nodes are running, or the only one cannot be trusted (64).
pub fn find() -> Result<Option<DefaultTarget>, CliError> {
    match configured() {
        Some(target) => Ok(Some(target)),
        None => Ok(running_dev_node()?.map(DefaultTarget::Dir)),
    }
}

/// Like [`find`], for commands that take no other cluster from the environment.
pub fn find_dev_node() -> Result<Option<PathBuf>, CliError> {
    match configured() {
        Some(_) => Ok(None),
        None => running_dev_node(),
    }
}

/// The development node for the command `name`, if its `--dir` would otherwise have its default value.
pub fn dev_node_for(name: &str, arguments: &ArgMatches) -> Option<PathBuf> {
    let source = |id: &str| {
        let exists = arguments.ids().any(|known| known == id);
        exists.then(|| arguments.value_source(id)).flatten()
    };
    let has_default_dir = source("dir") == Some(ValueSource::DefaultValue)
        && arguments
            .try_get_one::<PathBuf>("dir")
            .ok()
            .flatten()
            .map(PathBuf::as_path)
            == Some(Path::new(DEFAULT_DIR));
    let is_given = |id: &str| source(id) == Some(ValueSource::CommandLine);
    let reads_files = match name {
        "backup list" | "backup verify" => is_given("from") || is_given("config"),
        "audit verify" => is_given("file"),
        _ => false,
    };
    if !has_default_dir || is_given("url") || reads_files || MANAGING_COMMANDS.contains(&name) {
        return None;
    }
    // Some commands need no cluster. The others list the nodes when they fail to open the default directory.
    find_dev_node().ok().flatten()
}

/// Every `--dir` of a cluster reads `HOLDFAST_DIR`. A token in the environment may be that of any cluster, so it is not
/// sent to a node that the user did not name.
pub fn select_in_environment(dev_node: &Path) {
    std::env::set_var("HOLDFAST_DIR", dev_node);
    std::env::remove_var("HOLDFAST_TOKEN");
}

/// Points to the running development nodes if the command has failed because the default cluster is stopped. They do
/// not replace that cluster, because a command that was meant for it would then change another one.
pub fn mention_dev_nodes(failure: CliError) -> CliError {
    if failure.exit != Exit::Unavailable || !USES_DEFAULT_DIR.load(Ordering::Relaxed) {
        return failure;
    }
    let is_stopped = |it: ClusterDirectory| it.file.nodes.iter().all(|node| process::running(node).is_none());
    let running = dev_nodes::running();
    if running.is_empty() || !ClusterDirectory::open(Path::new(DEFAULT_DIR)).is_ok_and(is_stopped) {
        return failure;
    }
    failure.advise(format!(
        "the cluster in {DEFAULT_DIR} is stopped; start it with `holdfast cluster up`, or {}",
        dev_nodes::advice(&running)
    ))
}

fn configured() -> Option<DefaultTarget> {
    let variable = |name| Some(std::env::var(name).ok()?.trim().to_owned()).filter(|text| !text.is_empty());
    if let Some(url) = variable("HOLDFAST_URL") {
        return Some(DefaultTarget::Url(url));
    }
    let default = Path::new(DEFAULT_DIR);
    let default = (default.join(FILE).exists() || is_production(default)).then(|| default.to_owned());
    let named = variable("HOLDFAST_DIR").map(PathBuf::from);
    USES_DEFAULT_DIR.store(named.is_none() && default.is_some(), Ordering::Relaxed);
    named.or(default).map(DefaultTarget::Dir)
}

fn running_dev_node() -> Result<Option<PathBuf>, CliError> {
    match dev_nodes::running().as_slice() {
        [] => Ok(None),
        [dir] if dev_nodes::is_trusted(dir) => {
            let token = std::env::var("HOLDFAST_TOKEN").unwrap_or_default();
            let is_other = |it: ClusterDirectory| !["", it.file.token.as_str()].contains(&token.trim());
            let note = if ClusterDirectory::open(dir).is_ok_and(is_other) {
                ", with its own token instead of HOLDFAST_TOKEN"
            } else {
                ""
            };
            output::warn(&format!("using the development node in {}{note}", quote(dir.display())));
            Ok(Some(dir.clone()))
        }
        dirs => Err(CliError::new(Exit::Usage, "no cluster was specified").advise(dev_nodes::advice(dirs))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managing_commands_exist() {
        let root = crate::command();
        for name in MANAGING_COMMANDS {
            let found = name
                .split(' ')
                .try_fold(&root, |parent, word| parent.find_subcommand(word));
            assert!(found.is_some(), "{name}");
        }
    }
}
