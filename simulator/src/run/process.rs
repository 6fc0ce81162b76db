//! Runs a worker in a child process, using JSON lines over its standard input and output.
//!
//! The first line contains the scenario text, the worker's index and the start time. After that the worker receives
//! mode changes and sends statistics windows. The history directory is shared. For workers on other
//! machines, see `distributed`.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{channel, Receiver, TryRecvError};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::window::StatsWindow;
use crate::drive::stats::{DeviceStateCounts, GeneratorSnapshot, LoadStats};
use crate::drive::worker::{FleetWorker, WorkerSpec};
use crate::drive::DriveMode;
use crate::plan::LoadPlan;
use crate::scenario;

/// Protocol version; must be equal on both sides.
const PROTOCOL: u32 = 1;
/// Interval at which a worker sends its statistics.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Serialize, Deserialize)]
enum ToWorker {
    Begin {
        protocol: u32,
        scenario: String,
        /// Path of the scenario file, for resolving its traces.
        path: PathBuf,
        spec: Box<WorkerSpec>,
    },
    Mode(u8),
}

#[derive(Debug, Serialize, Deserialize)]
enum FromWorker {
    Window {
        window: Box<StatsWindow>,
        records: u64,
        failure: Option<String>,
    },
    Done {
        records: u64,
        cpu_us: u64,
    },
    Failed(String),
}

/// The coordinator's handle to a worker process.
pub struct WorkerProcess {
    child: Child,
    input: ChildStdin,
    lines: Receiver<FromWorker>,
    until_us: u64,
    states: DeviceStateCounts,
    records: u64,
    failure: Option<String>,
    done: bool,
    cpu_us: u64,
}

impl WorkerProcess {
    pub fn start(command: &[OsString], text: &str, path: &Path, spec: &WorkerSpec) -> io::Result<Self> {
        let (binary, arguments) = command
            .split_first()
            .ok_or_else(|| io::Error::other("the worker command is empty"))?;
        let mut child = Command::new(binary)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (input, output) = (child.stdin.take(), child.stdout.take());
        let (Some(input), Some(output)) = (input, output) else {
            return Err(io::Error::other("the worker has no pipes"));
        };
        let (sender, lines) = channel();
        std::thread::Builder::new().name("worker-lines".into()).spawn(move || {
            for line in BufReader::new(output).lines() {
                let Ok(line) = line else { return };
                let parsed = serde_json::from_str(&line);
                let message =
                    parsed.unwrap_or_else(|_| FromWorker::Failed(format!("unexpected output from a worker: {line:?}")));
                if sender.send(message).is_err() {
                    return;
                }
            }
        })?;
        let mut process = Self {
            child,
            input,
            lines,
            until_us: 0,
            states: DeviceStateCounts::default(),
            records: 0,
            failure: None,
            done: false,
            cpu_us: 0,
        };
        process.send_message(&ToWorker::Begin {
            protocol: PROTOCOL,
            scenario: text.to_owned(),
            path: path.to_owned(),
            spec: Box::new(spec.clone()),
        })?;
        Ok(process)
    }

    fn send_message(&mut self, message: &ToWorker) -> io::Result<()> {
        let mut line = serde_json::to_vec(message).map_err(io::Error::other)?;
        line.push(b'\n');
        self.input.write_all(&line)?;
        self.input.flush()
    }

    pub fn set_mode(&mut self, mode: DriveMode) {
        if self.send_message(&ToWorker::Mode(mode as u8)).is_err() && !self.done {
            self.failure
                .get_or_insert_with(|| "failed to send a mode change to a worker".into());
        }
    }

    /// Same as [`FleetWorker::take`].
    pub fn take(&mut self, into: &mut LoadStats) -> GeneratorSnapshot {
        loop {
            match self.lines.try_recv() {
                Ok(FromWorker::Window {
                    window,
                    records,
                    failure,
                }) => {
                    window.add_to(into);
                    (self.until_us, self.states, self.records) = (window.to_us, window.states, records);
                    self.failure = self.failure.take().or(failure);
                }
                Ok(FromWorker::Done { records, cpu_us }) => {
                    (self.done, self.records, self.cpu_us) = (true, records, cpu_us);
                }
                Ok(FromWorker::Failed(reason)) => {
                    self.failure.get_or_insert(reason);
                }
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    if !self.done {
                        self.failure
                            .get_or_insert_with(|| "a worker process exited early".into());
                    }
                    self.done = true;
                    break;
                }
            }
        }
        GeneratorSnapshot {
            until_us: self.until_us,
            states: self.states,
            records: self.records,
            failure: self.failure.clone(),
            is_finished: self.done,
        }
    }

    pub fn cpu_us(&self) -> u64 {
        self.cpu_us
    }
}

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        if !self.done {
            let _ = self.child.kill();
        }
        let _ = self.child.wait();
    }
}

/// The worker side, run by `holdfast sim worker`. Reads from `input` and writes to `output` until the run ends or the
/// coordinator exits.
///
/// # Errors
/// Fails if the input is invalid or the run fails. The error is also sent to the coordinator, if possible.
pub fn serve(input: impl BufRead + Send + 'static, mut output: impl Write) -> io::Result<()> {
    let result = serve_run(input, &mut output);
    if let Err(error) = &result {
        let _ = send_message(&mut output, &FromWorker::Failed(error.to_string()));
    }
    result
}

fn send_message(output: &mut impl Write, message: &FromWorker) -> io::Result<()> {
    let mut line = serde_json::to_vec(message).map_err(io::Error::other)?;
    line.push(b'\n');
    output.write_all(&line)?;
    output.flush()
}

fn serve_run(mut input: impl BufRead + Send + 'static, output: &mut impl Write) -> io::Result<()> {
    let mut first = String::new();
    input.read_line(&mut first)?;
    let message: ToWorker = serde_json::from_str(&first).map_err(io::Error::other)?;
    let ToWorker::Begin {
        protocol,
        scenario,
        path,
        spec,
    } = message
    else {
        return Err(io::Error::other("the first line is not a start message"));
    };
    if protocol != PROTOCOL {
        return Err(io::Error::other(format!(
            "the coordinator uses protocol version {protocol}, but this worker uses {PROTOCOL}"
        )));
    }
    let loaded = scenario::parse(&path, scenario).map_err(io::Error::other)?;
    let plan = LoadPlan::new(Arc::new(loaded));
    let worker = FleetWorker::start(&plan, &spec)?;
    let modes = read_modes(input);
    let mut tally = LoadStats::default();
    loop {
        let started = Instant::now();
        let snapshot = worker.take(&mut tally);
        let window = StatsWindow::of(&tally, snapshot.states, 0, snapshot.until_us);
        tally.reset();
        let message = FromWorker::Window {
            window: Box::new(window),
            records: snapshot.records,
            failure: snapshot.failure,
        };
        if send_message(output, &message).is_err() {
            // The coordinator is gone.
            worker.set_mode(DriveMode::Abort);
        }
        if snapshot.is_finished {
            break;
        }
        match modes.recv_timeout(REPORT_INTERVAL.saturating_sub(started.elapsed())) {
            Ok(mode) => worker.set_mode(DriveMode::from_u8(mode)),
            Err(std::sync::mpsc::RecvTimeoutError::Timeout) => {}
            Err(std::sync::mpsc::RecvTimeoutError::Disconnected) => {
                worker.set_mode(DriveMode::Abort);
                std::thread::sleep(REPORT_INTERVAL);
            }
        }
    }
    let records = worker.join()?;
    let cpu_us = cpu_us();
    send_message(output, &FromWorker::Done { records, cpu_us })
}

/// Forwards the coordinator's mode changes. The channel closes when the input ends.
fn read_modes(input: impl BufRead + Send + 'static) -> Receiver<u8> {
    let (sender, modes) = channel();
    std::thread::spawn(move || {
        for line in input.lines() {
            let Ok(line) = line else { return };
            if let Ok(ToWorker::Mode(mode)) = serde_json::from_str(&line) {
                if sender.send(mode).is_err() {
                    return;
                }
            }
        }
    });
    modes
}

/// CPU time of this process so far, in µs.
pub fn cpu_us() -> u64 {
    use nix::sys::resource::{getrusage, UsageWho};
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else {
        return 0;
    };
    let micros = |time: nix::sys::time::TimeVal| time.tv_sec() as u64 * 1_000_000 + time.tv_usec() as u64;
    micros(usage.user_time()) + micros(usage.system_time())
}
