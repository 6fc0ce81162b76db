//! Faults of a process: killed, or stopped in its tracks. Each comes with its undoing.
//!
//! A process is named by its pid *and* its start time, because a pid alone may by now be somebody
//! else's. How to start it again is the caller's knowledge, handed in as a closure.

use std::fs;
use std::io;
use std::time::{Duration, Instant};

use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;

/// How long a killed process may take to disappear. SIGKILL cannot be refused, only delayed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// It ended before, or its pid now belongs to another process: nothing was done.
    #[error("process {pid} is gone or is not the one that was meant")]
    Gone { pid: u32 },
    #[error("process {pid} is still there {waited:?} after SIGKILL")]
    StillRunning { pid: u32, waited: Duration },
    #[error("failed to {what} process {pid}: {source}")]
    System {
        what: &'static str,
        pid: u32,
        source: io::Error,
    },
    #[error("failed to start the process again: {0}")]
    Start(String),
}

/// One particular process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessHandle {
    pub pid: u32,
    /// Clock ticks since boot; together with the pid it is unique.
    started_ticks: u64,
}

impl ProcessHandle {
    /// # Errors
    /// `Gone`: no such process.
    pub fn from_pid(pid: u32) -> Result<Self, ProcessError> {
        let stat = ProcStat::read(pid).ok_or(ProcessError::Gone { pid })?;
        Ok(Self {
            pid,
            started_ticks: stat.started_ticks,
        })
    }

    /// Clock ticks since boot when it started.
    pub fn started_ticks(&self) -> u64 {
        self.started_ticks
    }

    /// The process that had this pid at that time, whether it still lives or not.
    pub fn from_parts(pid: u32, started_ticks: u64) -> Self {
        Self { pid, started_ticks }
    }

    /// Whether this very process is there and has not ended (a zombie has).
    ///
    /// The first thread of a process that is killed may be a zombie while others have not got to
    /// their end yet: until the last of them has, its files are open and its ports taken.
    pub fn is_alive(&self) -> bool {
        ProcStat::read(self.pid).is_some_and(|stat| stat.started_ticks == self.started_ticks && !stat.has_exited())
    }

    /// Whether it was killed and has not got to its end yet: soon it is gone.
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

    /// Resident memory in bytes.
    pub fn resident_bytes(&self) -> Option<u64> {
        if !self.is_alive() {
            return None;
        }
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        line.trim()
            .strip_suffix("kB")?
            .trim()
            .parse::<u64>()
            .ok()
            .map(|kib| kib * 1024)
    }

    /// # Errors
    /// `Gone`: nothing was sent. `System`: the signal was refused.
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

    /// Whether its command line names this file.
    pub fn has_argument(&self, file: &std::path::Path) -> bool {
        let line = fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        line.split(|byte| *byte == 0)
            .any(|word| word == file.as_os_str().as_encoded_bytes())
    }

    /// `kill -9`, and returns when the process has ended.
    ///
    /// # Errors
    /// As [`ProcessHandle::signal`]; `StillRunning` when the kernel does not let it end.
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

/// Names this start of the machine: pids and their start times mean nothing in another one. Empty where
/// the kernel does not tell.
pub fn boot_id() -> String {
    let contents = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    contents.trim().to_owned()
}

/// Processes whose command line names a file called `name` below `dir`.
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

/// What one line of /proc says.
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
        // The name is in parentheses and may hold anything; the fields start after the last one.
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

/// Something that breaks and can be mended. Healing twice, or before injecting, does nothing.
pub trait ProcessFault {
    /// # Errors
    /// Nothing is broken, or it is not known to be: the drill says nothing about the product.
    fn inject(&mut self) -> Result<(), ProcessError>;
    /// # Errors
    /// The fault could not be undone; the drill says nothing about the product.
    fn heal(&mut self) -> Result<(), ProcessError>;
}

/// `kill -9` of a process; healed by starting it again. Dropping it heals it.
pub struct ProcessKill<S: FnMut() -> Result<u32, String>> {
    victim: ProcessHandle,
    start: S,
    injected: bool,
}

impl<S: FnMut() -> Result<u32, String>> ProcessKill<S> {
    /// `start` starts the process again and returns its pid once it runs.
    pub fn new(victim: ProcessHandle, start: S) -> Self {
        Self {
            victim,
            start,
            injected: false,
        }
    }

    /// The process of the moment: after healing, the new one.
    pub fn process(&self) -> ProcessHandle {
        self.victim
    }
}

impl<S: FnMut() -> Result<u32, String>> ProcessFault for ProcessKill<S> {
    fn inject(&mut self) -> Result<(), ProcessError> {
        self.victim.kill()?;
        self.injected = true;
        Ok(())
    }

    fn heal(&mut self) -> Result<(), ProcessError> {
        if !self.injected {
            return Ok(());
        }
        self.injected = false;
        let pid = (self.start)().map_err(ProcessError::Start)?;
        self.victim = ProcessHandle::from_pid(pid)?;
        Ok(())
    }
}

impl<S: FnMut() -> Result<u32, String>> Drop for ProcessKill<S> {
    fn drop(&mut self) {
        if let Err(error) = self.heal() {
            tracing::error!(%error, "a killed process was not started again");
        }
    }
}

/// SIGSTOP of a process: it holds its sockets and answers nothing. Dropping it heals it.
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
}

impl ProcessFault for ProcessPause {
    fn inject(&mut self) -> Result<(), ProcessError> {
        self.victim.signal(Signal::SIGSTOP)?;
        self.injected = true;
        Ok(())
    }

    fn heal(&mut self) -> Result<(), ProcessError> {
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
            tracing::error!(%error, "a stopped process was not continued");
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

    /// The name in the parentheses may hold anything.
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

    /// A pid that was given to another process is left alone.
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

    /// A killed process is dead before `inject` returns, and is started again even if forgotten.
    #[test]
    fn kill_is_always_healed() {
        let mut first = sleeper();
        let mut second = None;
        let victim = ProcessHandle::from_pid(first.id()).unwrap();
        {
            let start = || {
                let child = sleeper();
                let pid = child.id();
                second = Some(child);
                Ok(pid)
            };
            let mut fault = ProcessKill::new(victim, start);
            fault.inject().unwrap();
            assert!(!victim.is_alive());
        }
        let mut second = second.expect("dropping the fault heals it");
        assert!(ProcessHandle::from_pid(second.id()).unwrap().is_alive());
        second.kill().unwrap();
        first.wait().unwrap();
        second.wait().unwrap();
    }

    /// A stopped process runs again when the fault is dropped.
    #[test]
    fn pause_is_always_healed() {
        let mut child = sleeper();
        let process = ProcessHandle::from_pid(child.id()).unwrap();
        {
            let mut fault = ProcessPause::new(process);
            fault.inject().unwrap();
            let deadline = Instant::now() + Duration::from_secs(5);
            while ProcStat::read(child.id()).unwrap().state != 'T' {
                assert!(Instant::now() < deadline);
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        assert_ne!(ProcStat::read(child.id()).unwrap().state, 'T');
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
