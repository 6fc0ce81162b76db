//! Restarts this process in place with `exec`, keeping only the binary, arguments, environment and pid.
//!
//! After detecting corruption, a node does not trust its memory either. A marker file next to the data tells the next
//! start what to repair.

use std::os::unix::process::CommandExt;
use std::process::Command;

use cluster::fatal::FatalError;
use node_base::program;

use super::ServeError;

/// Returns only if `exec` fails. The node then exits with that error, and the next start performs the repair.
///
/// All descriptors are closed on exec, which releases locks and sockets.
pub fn exec(reason: &str) -> ServeError {
    tracing::warn!(reason, "restarting this process");
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program::current_binary());
    command.arg0(arguments.next().unwrap_or_else(|| "holdfast".into()));
    let error = command.args(arguments).exec();
    ServeError::Fatal(FatalError::transient(format!(
        "{reason}; failed to restart the process: {error}"
    )))
}
