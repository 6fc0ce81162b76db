//! Entry point of the fault agent process. It runs in its own session, so closing the terminal does not kill it, and it
//! heals all faults on SIGTERM.

use std::io::BufReader;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use node_command::failure::{CliError, Exit};
use tokio::signal::unix::{signal, SignalKind};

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
    let failed = |error| CliError::new(Exit::Internal, "failed to install signal handlers").because(error);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed)?;
    let entered = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(failed)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    drop(entered);
    let spawned = std::thread::Builder::new().name("signals".into()).spawn(move || {
        runtime.block_on(async {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = hangup.recv() => {}
                    _ = terminate.recv() => terminated.store(true, Ordering::Relaxed),
                }
            }
        });
    });
    spawned.map(drop).map_err(failed)
}
