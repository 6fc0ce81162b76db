//! Deletes the rule of a drill that was killed. The fault agent journals the deletion before the rule is created.

use std::fs::{File, TryLockError};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use crate::agent::AgentHandle;
use crate::fault_step::{CleanupError, FaultStep};
use crate::run::DrillError;
use crate::target_cluster::{HttpError, NodeHttpClient, TargetCluster};

/// Time for a killed drill to release its lock.
const EXIT_TIME: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Journals the deletion, and locks the existing file `lock`. The rule is not deleted while the returned file is open.
pub fn register(name: String, lock: &Path, agent: &mut AgentHandle) -> Result<File, DrillError> {
    let failed = |source| DrillError::OutputDir {
        path: lock.to_owned(),
        source,
    };
    let file = File::options().append(true).open(lock).map_err(failed)?;
    file.lock().map_err(failed)?;
    let lock = std::path::absolute(lock).map_err(failed)?;
    agent.register_cleanup("test-rule", FaultStep::TestRule { name, lock })?;
    Ok(file)
}

/// The journaled cleanup. It leaves the rule to a drill that is still running, whose audit needs it.
pub fn delete(site: &TargetCluster, name: &str, lock: &Path) -> Result<(), CleanupError> {
    let is_locked =
        || File::open(lock).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)));
    if is_locked() {
        std::thread::sleep(EXIT_TIME);
        if is_locked() {
            return Ok(());
        }
    }
    let (client, path) = (NodeHttpClient::new(site)?, format!("/api/v1/rules/{name}"));
    let mut last = HttpError::Unknown("no node is available".into());
    for node in site.current_nodes() {
        match client.call("DELETE", &node.http, &path, None, REQUEST_TIMEOUT) {
            Ok(_) | Err(HttpError::Status(404, _)) => return Ok(()),
            // An error would block every later drill, although no retry can succeed.
            Err(error @ HttpError::Status(401 | 403, _)) => {
                let _ = writeln!(std::io::stderr(), "warning: {}", CleanupError::Rule(name.into(), error));
                return Ok(());
            }
            Err(error) => last = error,
        }
    }
    Err(CleanupError::Rule(name.into(), last))
}
