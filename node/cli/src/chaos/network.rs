//! A network namespace for one drill: what its kernel faults do concerns nobody else, and is gone
//! with the last process in it, whatever became of everybody.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use crate::failure::{CliError, Exit};

/// Set for a drill that is inside.
const NAMESPACE_ENV: &str = "HOLDFAST_DRILL_NETWORK";
const LOOPBACK_UP: &str = "ip link set lo up && exec \"$0\" \"$@\"";

/// Whether this drill has a network of its own.
pub fn is_isolated() -> bool {
    std::env::var_os(NAMESPACE_ENV).is_some()
}

/// Begins this very command again in a namespace of its own: same process, same terminal. Returns
/// only where that cannot be, and why; the drill goes on without then.
///
/// # Errors
/// The namespace could be made, and the program not be started in it.
pub fn enter() -> Result<String, CliError> {
    let probe = Command::new("unshare")
        .args(["--net", "--", "sh", "-c", "ip link set lo up"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .output();
    match probe {
        Ok(output) if output.status.success() => {}
        Ok(output) => {
            let reason = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
            return Ok(format!("no network of its own, which takes root: {reason}"));
        }
        Err(error) => return Ok(format!("no network of its own: unshare: {error}")),
    }
    let program = super::environment::current_binary()?;
    let error = Command::new("unshare")
        .args(["--net", "--", "sh", "-c", LOOPBACK_UP])
        .arg(program)
        .args(std::env::args_os().skip(1))
        .env(NAMESPACE_ENV, "1")
        .exec();
    Err(CliError::new(Exit::Harness, "the drill cannot begin in its network").because(error))
}
