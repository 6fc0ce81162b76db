//! Restarts this process in place (`exec`): the same program, arguments, environment and pid, nothing else.
//!
//! A node that has met damaged bytes does not trust what it holds in memory either; its start
//! knows from the note beside the data what is to be done.

use std::os::unix::process::CommandExt;
use std::process::Command;

use cluster::fatal::FatalError;
use node_base::program;

use super::ServeError;

/// Does not return, unless the program cannot be started: then that is why the node ends, and whoever
/// starts it again does the same.
///
/// Everything this process holds ends with it: descriptors are closed on exec, and with them locks
/// and sockets.
pub fn exec(reason: &str) -> ServeError {
    tracing::warn!(reason, "restarting this process");
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program::current_binary());
    command.arg0(arguments.next().unwrap_or_else(|| "holdfast".into()));
    let error = command.args(arguments).exec();
    ServeError::Fatal(FatalError::transient(format!(
        "{reason}; and this program cannot be started again: {error}"
    )))
}
