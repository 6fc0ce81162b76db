//! Reads the CPU time and memory of the nodes' worker processes from `/proc`.

use std::fs;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use chaos::process::ProcessHandle;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const TICK_MS: u64 = 10;

/// The CPU time of the nodes and of their running and finished workers.
pub fn total_cpu_time(nodes: &[ProcessHandle]) -> Duration {
    let pids = nodes.iter().map(|node| node.pid).chain(worker_pids(nodes));
    let ticks: u64 = pids.filter_map(parent_and_ticks).map(|(_, ticks)| ticks).sum();
    Duration::from_millis(ticks * TICK_MS)
}

/// The bytes that the nodes and their running and finished workers have caused to be written to storage.
pub fn total_bytes_written(nodes: &[ProcessHandle]) -> u64 {
    let written = |pid| ProcessHandle::from_pid(pid).ok()?.written_bytes();
    nodes
        .iter()
        .map(|node| node.pid)
        .chain(worker_pids(nodes))
        .filter_map(written)
        .sum()
}

/// Also returns the highest peak of resident memory, in MiB, of any worker that was seen during `work`.
pub fn with_peak_memory<T>(nodes: &[ProcessHandle], work: impl FnOnce() -> T) -> (T, f64) {
    let sample = || worker_pids(nodes).filter_map(peak_kib).max().unwrap_or(0);
    std::thread::scope(|scope| {
        let (running, finished) = mpsc::channel::<()>();
        let sampler = scope.spawn(move || {
            let mut peak = 0;
            while finished.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                peak = sample().max(peak);
            }
            sample().max(peak)
        });
        let result = work();
        drop(running);
        (result, sampler.join().map_or(f64::NAN, |kib| kib as f64 / 1024.0))
    })
}

fn worker_pids(nodes: &[ProcessHandle]) -> impl Iterator<Item = u32> + '_ {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| parent_and_ticks(*pid).is_some_and(|(parent, _)| nodes.iter().any(|node| node.pid == parent)))
}

/// The ticks are the sum of `utime`, `stime`, `cutime` and `cstime`; see proc_pid_stat(5).
fn parent_and_ticks(pid: u32) -> Option<(u32, u64)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = fields.get(11..15)?.iter().map(|ticks| ticks.parse::<u64>().ok());
    fields[1].parse().ok().zip(ticks.sum())
}

fn peak_kib(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    // Until a new process has executed the worker, it reports the memory of the node.
    let status = status.strip_prefix("Name:\tholdfast-worker")?;
    status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()
}
