//! Process handles, and a pause fault that heals when dropped.
//!
//! A process is identified by its PID *and* its start time, because PIDs are reused.

use std::time::{Duration, Instant};
use std::{fs, io};

use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;

/// Time allowed for a killed process to exit. SIGKILL cannot be ignored, but the exit can be delayed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// The process had already exited, or its PID was reused. No signal was sent.
    #[error("process {pid} has exited, or its PID was reused")]
    Gone { pid: u32 },
    #[error("process {pid} is still running {waited:?} after SIGKILL")]
    StillRunning { pid: u32, waited: Duration },
    #[error("failed to {what} process {pid}: {source}")]
    System {
        what: &'static str,
        pid: u32,
        source: io::Error,
    },
}

/// A handle to one process that is safe against PID reuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessHandle {
    pub pid: u32,
    /// Start time in clock ticks since boot. Unique in combination with the PID.
    started_ticks: u64,
}

impl ProcessHandle {
    pub fn from_pid(pid: u32) -> Result<Self, ProcessError> {
        let stat = ProcStat::read(pid).ok_or(ProcessError::Gone { pid })?;
        Ok(Self {
            pid,
            started_ticks: stat.started_ticks,
        })
    }

    /// Start time in clock ticks since boot.
    pub fn started_ticks(&self) -> u64 {
        self.started_ticks
    }

    /// A handle to the process with this PID and start time, which may have exited.
    pub fn from_parts(pid: u32, started_ticks: u64) -> Self {
        Self { pid, started_ticks }
    }

    /// Whether the process exists and has not exited. A zombie counts as exited.
    ///
    /// The main thread of a killed process can be a zombie while other threads are still exiting. Its files and ports
    /// stay open until the last thread has exited.
    pub fn is_alive(&self) -> bool {
        ProcStat::read(self.pid).is_some_and(|stat| stat.started_ticks == self.started_ticks && !stat.has_exited())
    }

    /// Whether the process is exiting: its main thread has exited, but other threads have not yet.
    pub fn is_exiting(&self) -> bool {
        ProcStat::read(self.pid).is_some_and(|stat| {
            stat.started_ticks == self.started_ticks && matches!(stat.state, 'Z' | 'X') && !stat.has_exited()
        })
    }

    /// CPU time used so far, all threads, user and system.
    pub fn cpu_time(&self) -> Option<Duration> {
        let stat = ProcStat::read(self.pid).filter(|stat| stat.started_ticks == self.started_ticks)?;
        // Linux reports these in units of 1/100 s on every architecture (USER_HZ).
        Some(Duration::from_millis(stat.cpu_ticks * 10))
    }

    /// The bytes that the process has caused to be written to storage.
    pub fn written_bytes(&self) -> Option<u64> {
        let io = fs::read_to_string(format!("/proc/{}/io", self.pid)).ok()?;
        io.lines()
            .find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok())
    }

    /// Resident memory in bytes.
    pub fn resident_bytes(&self) -> Option<u64> {
        self.status_bytes("VmRSS:")
    }

    /// Resident bytes without mapped files. Use it to measure growth, because a node maps and unmaps its code.
    pub fn anonymous_bytes(&self) -> Option<u64> {
        self.status_bytes("RssAnon:")
    }

    fn status_bytes(&self, field: &str) -> Option<u64> {
        if !self.is_alive() {
            return None;
        }
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix(field))?;
        line.trim()
            .strip_suffix("kB")?
            .trim()
            .parse::<u64>()
            .ok()
            .map(|kib| kib * 1024)
    }

    /// # Errors
    /// `Gone` if the process has exited and no signal was sent; `System` if sending the signal failed.
    pub fn signal(&self, signal: Signal) -> Result<(), ProcessError> {
        if !self.is_alive() {
            return Err(ProcessError::Gone { pid: self.pid });
        }
        let pid = Pid::from_raw(i32::try_from(self.pid).map_err(|_| ProcessError::Gone { pid: self.pid })?);
        kill(pid, signal).map_err(|errno| ProcessError::System {
            what: signal.as_str(),
            pid: self.pid,
            source: errno.into(),
        })
    }

    /// Whether it was stopped (SIGSTOP) and not continued.
    pub fn is_stopped(&self) -> bool {
        ProcStat::read(self.pid).is_some_and(|stat| stat.started_ticks == self.started_ticks && stat.state == 'T')
    }

    /// Whether `file` is one of its command-line arguments.
    pub fn has_argument(&self, file: &std::path::Path) -> bool {
        let line = fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        line.split(|byte| *byte == 0)
            .any(|word| word == file.as_os_str().as_encoded_bytes())
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// Same as [`ProcessHandle::signal`], or `StillRunning` if it does not exit in time.
    pub fn kill(&self) -> Result<(), ProcessError> {
        self.signal(Signal::SIGKILL)?;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while self.is_alive() {
            if Instant::now() >= deadline {
                return Err(ProcessError::StillRunning {
                    pid: self.pid,
                    waited: EXIT_TIMEOUT,
                });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

/// A child process that is killed and reaped when it is dropped.
pub struct ChildGuard(pub std::process::Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The kernel's boot ID, or an empty string if unavailable. PIDs and start times are meaningful only within one boot.
pub fn boot_id() -> String {
    let contents = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    contents.trim().to_owned()
}

/// Processes with a command-line argument that is a file called `name` under `dir`.
pub fn with_argument_below(dir: &std::path::Path, name: &str) -> Vec<ProcessHandle> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let below = |pid: u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split(|byte| *byte == 0)
            .filter_map(|word| std::str::from_utf8(word).ok())
            .map(std::path::Path::new)
            .any(|path| path.starts_with(dir) && path.file_name().is_some_and(|file| file == name))
    };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter_map(|pid| ProcessHandle::from_pid(pid).ok().filter(|_| below(pid)))
        .collect()
}

/// Fields of `/proc/PID/stat`.
struct ProcStat {
    state: char,
    cpu_ticks: u64,
    threads: u64,
    started_ticks: u64,
}

impl ProcStat {
    fn read(pid: u32) -> Option<ProcStat> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    fn parse(text: &str) -> Option<ProcStat> {
        // The name is in parentheses and may contain any character; the fields start after the last `)`.
        let fields: Vec<&str> = text[text.rfind(')')? + 1..].split_whitespace().collect();
        let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
        Some(ProcStat {
            state: fields.first()?.chars().next()?,
            cpu_ticks: number(11)? + number(12)?,
            threads: number(17)?,
            started_ticks: number(19)?,
        })
    }

    fn has_exited(&self) -> bool {
        matches!(self.state, 'Z' | 'X') && self.threads <= 1
    }
}

/// Pauses a process with SIGSTOP, so that it keeps its sockets open but does not respond. Heals when dropped.
pub struct ProcessPause {
    victim: ProcessHandle,
    injected: bool,
}

impl ProcessPause {
    pub fn new(victim: ProcessHandle) -> Self {
        Self {
            victim,
            injected: false,
        }
    }

    pub fn inject(&mut self) -> Result<(), ProcessError> {
        self.victim.signal(Signal::SIGSTOP)?;
        self.injected = true;
        Ok(())
    }

    /// Has no effect unless the fault is injected.
    pub fn heal(&mut self) -> Result<(), ProcessError> {
        if !self.injected {
            return Ok(());
        }
        self.injected = false;
        self.victim.signal(Signal::SIGCONT)
    }
}

impl Drop for ProcessPause {
    fn drop(&mut self) {
        if let Err(error) = self.heal() {
            tracing::error!(%error, "failed to resume a paused process");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    fn sleeper() -> Child {
        Command::new("sleep").arg("600").spawn().unwrap()
    }

    /// Also checks that the name in parentheses may contain any character.
    #[test]
    fn process_has_exited_only_after_last_thread() {
        let ended = |threads: u32| {
            let stat = format!("42 (a) S 9 (b)) Z 1 42 42 0 -1 0 1 0 0 0 3 4 0 0 20 0 {threads} 0 98765 1 1");
            let stat = ProcStat::parse(&stat).unwrap();
            assert_eq!((stat.cpu_ticks, stat.started_ticks), (7, 98765));
            stat.has_exited()
        };
        assert!(ended(1) && !ended(2));
        for cut in ["", "1 (x", "1 (x) S", "1 (x) S 1 2 3"] {
            assert!(ProcStat::parse(cut).is_none(), "{cut}");
        }
    }

    /// A process that reuses the PID is not signaled.
    #[test]
    fn reused_pid_is_not_killed() {
        let mut child = sleeper();
        let mut process = ProcessHandle::from_pid(child.id()).unwrap();
        process.started_ticks += 1;
        assert!(matches!(process.kill(), Err(ProcessError::Gone { .. })));
        assert!(ProcessHandle::from_pid(child.id()).unwrap().is_alive());
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// A paused process resumes when the fault is dropped.
    #[test]
    fn pause_is_always_healed() {
        let mut child = sleeper();
        let process = ProcessHandle::from_pid(child.id()).unwrap();
        {
            let mut fault = ProcessPause::new(process);
            fault.inject().unwrap();
            test_wait::until("the process stops", Duration::from_secs(5), || {
                ProcStat::read(child.id()).unwrap().state == 'T'
            });
        }
        assert_ne!(ProcStat::read(child.id()).unwrap().state, 'T');
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
