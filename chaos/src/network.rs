//! Runs a drill in its own network namespace, so that its kernel-level faults affect no other process and disappear
//! when the last process exits.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use node_command::failure::{CliError, Exit};

/// Environment variable that is set inside the namespace.
const NAMESPACE_ENV: &str = "HOLDFAST_DRILL_NETWORK";
const LOOPBACK_UP: &str = "ip link set lo up && exec \"$0\" \"$@\"";

/// Whether this drill runs in its own network namespace.
pub fn is_isolated() -> bool {
    std::env::var_os(NAMESPACE_ENV).is_some()
}

/// Re-executes this command in a new network namespace, in the same process and terminal. Returns only if namespaces
/// are unavailable, with the reason; the drill then continues without one.
///
/// # Errors
/// Namespaces are available, but the exec failed.
pub fn enter(program: &std::path::Path) -> Result<String, CliError> {
    let probe = Command::new("unshare")
        .args(["--net", "--", "sh", "-c", "ip link set lo up"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .output();
    match probe {
        Ok(output) if output.status.success() => {}
        Ok(output) => {
            let reason = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
            return Ok(format!(
                "failed to create a network namespace, which requires root: {reason}"
            ));
        }
        Err(error) => return Ok(format!("failed to create a network namespace: unshare: {error}")),
    }
    let error = Command::new("unshare")
        .args(["--net", "--", "sh", "-c", LOOPBACK_UP])
        .arg(program)
        .args(std::env::args_os().skip(1))
        .env(NAMESPACE_ENV, "1")
        .exec();
    Err(CliError::new(Exit::Harness, "failed to start the drill in its network namespace").because(error))
}
