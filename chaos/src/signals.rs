//! Signal handling for commands that run without an async runtime.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::Arc;

use node_command::failure::{CliError, Exit};
use tokio::signal::unix::{signal, SignalKind};

/// Counts stop signals: the first stops the run, the second aborts it.
#[derive(Clone)]
pub struct Signals(Arc<AtomicU8>);

impl Signals {
    /// Starts a thread that counts SIGINT and SIGTERM. SIGHUP only counts as the first signal, because a closing
    /// terminal can send it twice.
    pub fn install() -> Result<Self, CliError> {
        let received = Arc::new(AtomicU8::new(0));
        let count = received.clone();
        watch(&stop_signals(), move |kind| {
            if kind == SignalKind::hangup() {
                count.fetch_max(1, Ordering::Relaxed);
            } else {
                count.fetch_add(1, Ordering::Relaxed);
            }
        })?;
        Ok(Self(received))
    }

    /// Number of signals received.
    pub fn received(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn ignore() -> Result<(), CliError> {
        watch(&stop_signals(), |_| {})
    }
}

/// Omits SIGHUP if the process was started with it ignored, as by `nohup`.
fn stop_signals() -> Vec<SignalKind> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    let mut kinds = vec![SignalKind::interrupt(), SignalKind::terminate()];
    // The lowest bit is SIGHUP.
    kinds.extend((ignored.unwrap_or(0) & 1 == 0).then(SignalKind::hangup));
    kinds
}

/// Replaces the default action of `kinds`, and starts a thread that calls `each` for every signal.
pub(crate) fn watch(kinds: &[SignalKind], each: impl Fn(SignalKind) + Clone + Send + 'static) -> Result<(), CliError> {
    let failed = |error| CliError::new(Exit::Internal, "failed to install signal handlers").because(error);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed)?;
    let entered = runtime.enter();
    for &kind in kinds {
        let mut signals = signal(kind).map_err(failed)?;
        let each = each.clone();
        runtime.spawn(async move {
            while signals.recv().await.is_some() {
                each(kind);
            }
        });
    }
    drop(entered);
    let named = std::thread::Builder::new().name("signals".into());
    let spawned = named.spawn(move || runtime.block_on(std::future::pending::<()>()));
    spawned.map(drop).map_err(failed)
}
