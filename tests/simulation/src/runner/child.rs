//! Runs one schedule in a process of its own. Libraries keep counters in statics, so only a fresh process repeats a run
//! exactly. It also contains a run that hangs or aborts.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{mpsc, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tracing::level_filters::LevelFilter;

use crate::coverage::{self, CoverageRecorder};
use crate::machine::network::CLIENT_HOST;
use crate::machine::{system_calls, time};
use crate::schedule::Schedule;
use crate::seeds::Seeds;
use crate::trace::{self, TraceSubscriber};
use crate::world::Violation;

/// The flag that makes the executable run the schedule on its standard input.
pub const FLAG: &str = "run-stdin";
/// Real time after which a run counts as hung. A run takes about a second.
const TIMEOUT: Duration = Duration::from_secs(300);
const STACK_BYTES: usize = 64 << 20;
/// Preferred for the nodes' small files, because syncing them there costs nothing.
const MEMORY_FILE_SYSTEM: &str = "/dev/shm";

#[derive(Clone, Serialize, Deserialize)]
pub struct RunOptions {
    /// The planted bug to enable.
    pub plant: Option<String>,
    /// The level at which to print the trace.
    pub trace: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct RunOutcome {
    pub trace_hash: u64,
    pub simulated_ms: u64,
    pub violation: Option<Violation>,
    pub coverage: BTreeSet<String>,
}

impl RunOutcome {
    fn failed(invariant: &str, detail: impl std::fmt::Display) -> Self {
        Self {
            violation: Some(Violation::new(invariant, detail)),
            ..Self::default()
        }
    }
}

/// Runs a schedule in a child process.
pub fn spawn(schedule: &Schedule, options: &RunOptions) -> io::Result<RunOutcome> {
    let dir = tempfile::tempdir_in(Path::new(MEMORY_FILE_SYSTEM)).or_else(|_| tempfile::tempdir())?;
    // Unlike `current_exe`, this still refers to the running executable after a rebuild.
    let mut command = Command::new("/proc/self/exe");
    command.arg(format!("--{FLAG}")).current_dir(dir.path());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut input = child.stdin.take().expect("stdin is piped");
    input.write_all(&serde_json::to_vec(&(schedule, options))?)?;
    drop(input);
    let output = child.wait_with_output()?;
    let aborted = |_| RunOutcome::failed("no_panic", format!("the run aborted ({})", output.status));
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_else(aborted))
}

/// The main function of the child process.
pub fn main() -> io::Result<()> {
    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input)?;
    let (schedule, options): (Schedule, RunOptions) = serde_json::from_slice(&input)?;
    select_planted_bug(options.plant.as_deref()).map_err(io::Error::other)?;
    let printed = options.trace.as_deref().map_or(Ok(LevelFilter::OFF), str::parse);
    let printed = printed.map_err(io::Error::other)?;
    tracing::subscriber::set_global_default(TraceSubscriber { printed }).map_err(io::Error::other)?;
    metrics::set_global_recorder(CoverageRecorder).map_err(|error| io::Error::other(error.to_string()))?;
    static FIRST_PANIC: OnceLock<String> = OnceLock::new();
    std::panic::set_hook(Box::new(|panic| drop(FIRST_PANIC.set(panic.to_string()))));
    let (sender, finished) = mpsc::channel();
    std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn::<_, ()>(move || {
            system_calls::simulate_on_this_thread(Seeds(schedule.seed).derive("entropy").0);
            let result = crate::scheduler::run(schedule, || FIRST_PANIC.get().cloned());
            if let Err(Violation { invariant, detail }) = &result {
                trace::set_host(CLIENT_HOST);
                tracing::error!("VIOLATION {invariant}: {detail}");
            }
            let _ = sender.send(RunOutcome {
                trace_hash: trace::current_hash(),
                simulated_ms: time::now_ms(),
                violation: result.err(),
                coverage: coverage::reached(),
            });
            // Ending the thread would run the destructors of the nodes' thread-local state.
            loop {
                std::thread::park();
            }
        })?;
    let outcome = finished
        .recv_timeout(TIMEOUT)
        .unwrap_or_else(|_| match FIRST_PANIC.get() {
            Some(message) => RunOutcome::failed("no_panic", message),
            None => RunOutcome::failed("no_hang", "a task blocks the thread, or runs without ever waiting"),
        });
    io::stdout().write_all(&serde_json::to_vec(&outcome)?)?;
    io::stdout().flush()
}

pub fn select_planted_bug(name: Option<&str>) -> Result<(), String> {
    match name {
        None => Ok(()),
        #[cfg(feature = "planted")]
        Some(name) => actors::planted::choose(Some(name)).map(drop).map_err(|_| {
            let names: Vec<&str> = actors::planted::Planted::ALL.iter().map(|(_, name)| *name).collect();
            format!("there is no planted bug {name:?}; valid names: {}", names.join(", "))
        }),
        #[cfg(not(feature = "planted"))]
        Some(_) => Err("this build has no planted bugs; use `make simulate PLANT=NAME`".into()),
    }
}
