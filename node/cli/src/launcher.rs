//! Starts the temporary clusters of `holdfast demo` and `holdfast bench` with the running binary.

use std::process::Command;

use chaos::harness::ClusterLauncher;
use node_local::environment;

pub struct CurrentBinaryLauncher;

impl ClusterLauncher for CurrentBinaryLauncher {
    fn command(&self) -> Command {
        let mut command = Command::new(node_base::program::current_binary());
        for name in environment::ignored_by_temporary_cluster() {
            command.env_remove(name);
        }
        command
    }
}
