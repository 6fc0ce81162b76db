//! Runs this binary as `holdfast chaos` or `holdfast sim`, and stops it.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use node_api::drills::{DrillRun, RunKind, ShippedDrill};
use node_base::program;
use serde::Deserialize;

use super::folder::{RunDirectory, RunMetadata};

/// The scenario of a load test, in the run's directory.
pub const SCENARIO_FILE: &str = "scenario.toml";
/// A drill normally finishes within minutes. It is stopped after this timeout.
const RUN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time allowed for cleanup after a stop. The drill is then killed, and its fault agent cleans up.
const STOP_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The only environment variables passed to a drill with its own cluster. Others could point to this node's data and
/// backup store.
const INHERITED_ENV_VARS: [&str; 5] = ["PATH", "HOME", "TMPDIR", "XDG_STATE_HOME", "HOLDFAST_WARDEN_STATE"];

/// Lists the built-in drills in their recommended order.
pub fn builtin_drills() -> io::Result<&'static [ShippedDrill]> {
    #[derive(Deserialize)]
    struct DrillListOutput {
        drills: Vec<ShippedDrill>,
    }
    static KNOWN: OnceLock<Vec<ShippedDrill>> = OnceLock::new();
    if let Some(known) = KNOWN.get() {
        return Ok(known.as_slice());
    }
    let mut command = Command::new(program::current_binary());
    let stdout_capture = command.args(["chaos", "list", "drills", "--output", "json"]).output()?;
    let listed: DrillListOutput = serde_json::from_slice(&stdout_capture.stdout)?;
    Ok(KNOWN.get_or_init(|| listed.drills).as_slice())
}

/// Spawns the drill. `cluster` is the directory of the target cluster; if `None`, the drill starts its own.
pub fn start(
    folder: &RunDirectory,
    (running, log_file): (File, File),
    mut metadata: RunMetadata,
    cluster: Option<&Path>,
) -> io::Result<DrillRun> {
    let mut command = Command::new(program::current_binary());
    command.args(match metadata.kind {
        RunKind::Drill => ["chaos", "run", &metadata.wish.drill],
        RunKind::LoadTest => ["sim", "run", SCENARIO_FILE],
    });
    command.arg("--out").arg(std::path::absolute(folder.out(&metadata))?);
    if metadata.wish.brief {
        command.arg("--brief");
    }
    if let Some(dir) = cluster {
        command.arg("--dir").arg(dir);
    } else {
        let passed = INHERITED_ENV_VARS
            .iter()
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        command.env_clear().envs(passed);
    }
    // Run in the drill's directory, where no file can shadow the built-in drill of the same name.
    command.current_dir(&folder.path).process_group(0);
    let mut child = command.stdin(running).stdout(Stdio::null()).stderr(log_file).spawn()?;
    metadata.pid = child.id();
    if let Err(error) = folder.write_metadata(&metadata) {
        // Without metadata, the process could not be stopped later.
        let _ = child.kill();
        let _ = child.wait();
        return Err(error);
    }
    let watched = folder.clone();
    let watcher = std::thread::Builder::new().name("drill".into());
    watcher.spawn(move || watch(child, &watched))?;
    folder
        .run()
        .ok_or_else(|| io::Error::other("the run directory no longer exists"))
}

/// Sends SIGTERM to the drill. Does nothing if the run has finished or was started on the command line.
pub fn stop(folder: &RunDirectory) -> io::Result<()> {
    // While the lock is held, the PID still belongs to the drill.
    let Some(metadata) = folder
        .run_metadata()
        .filter(|metadata| metadata.external_out.is_none() && folder.is_running())
    else {
        return Ok(());
    };
    let pid = i32::try_from(metadata.pid).map_err(io::Error::other)?;
    match kill(Pid::from_raw(pid), Signal::SIGTERM) {
        Ok(()) | Err(Errno::ESRCH) => folder.mark_stopped(),
        Err(error) => Err(error.into()),
    }
}

fn watch(mut child: Child, folder: &RunDirectory) {
    if wait_for_exit(&mut child, RUN_TIMEOUT) {
        return;
    }
    tracing::warn!(run = folder.id, "drill timed out; stopping it");
    if stop(folder).is_err() || !wait_for_exit(&mut child, STOP_TIMEOUT) {
        let _ = child.kill();
        let _ = child.wait();
    }
}

fn wait_for_exit(child: &mut Child, timeout: Duration) -> bool {
    let end = Instant::now() + timeout;
    while matches!(child.try_wait(), Ok(None)) {
        if Instant::now() >= end {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}
