//! Entry point of the fault agent process. It runs in its own session, so closing the terminal does not kill it, and it
//! heals all faults on SIGTERM.

use std::io::BufReader;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use node_command::failure::{CliError, Exit};
use tokio::signal::unix::SignalKind;

/// With `after`, waits until the agent of that journal exits, and then cleans up its faults.
pub fn run_fault_agent(after: Option<&Path>) -> Result<(), CliError> {
    // Fails only for a process group leader, which has its own terminal anyway.
    let _ = nix::unistd::setsid();
    let terminated = Arc::new(AtomicBool::new(false));
    watch_signals(terminated.clone())?;
    if let Some(journal) = after {
        let result = super::stand_by(std::io::stdin().lock(), journal);
        result.map_err(|error| {
            CliError::new(Exit::Harness, "failed to clean up the faults in the journal").because(error)
        })?;
        return Ok(());
    }
    let served = super::serve(BufReader::new(std::io::stdin()), &terminated);
    served.map_err(|error| CliError::new(Exit::Harness, "failed to start the fault agent").because(error))?;
    Ok(())
}

fn watch_signals(terminated: Arc<AtomicBool>) -> Result<(), CliError> {
    let kinds = [SignalKind::interrupt(), SignalKind::hangup(), SignalKind::terminate()];
    crate::signals::watch(&kinds, move |kind| {
        if kind == SignalKind::terminate() {
            terminated.store(true, Ordering::Relaxed);
        }
    })
}
