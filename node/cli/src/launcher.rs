//! Starts the temporary clusters of `holdfast demo` and `holdfast bench` with the running binary.

use std::process::Command;

use chaos::free_ports;
use chaos::harness::{ClusterLauncher, HarnessError};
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

    fn free_base_port(&self, nodes: u16) -> Result<u16, HarnessError> {
        free_ports::free_base_port(nodes).map_err(HarnessError::Failed)
    }
}
