//! The process group of a running module: its user, memory limit, heartbeat and log.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::{kill, killpg, Signal};
use nix::unistd::Pid;
use node_base::observe::log_tail::without_tokens;
use rustix::process::{prlimit, Resource, Rlimit};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

use crate::logs::ModuleLog;
use crate::spec::ModuleSpec;
use crate::store::ModuleStore;
use crate::AgentSettings;

/// The pause after each read of the output, which limits a module to about 3 MiB of it per second.
const LOG_PAUSE: Duration = Duration::from_millis(20);
const STOP_GRACE: Duration = Duration::from_secs(5);
/// Runtimes map much more than they use, so the kernel's limit is only a backstop between two samples.
const MAPPED_EXTRA_BYTES: u64 = 1 << 30;

/// Identifies a process across restarts of the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIdentity {
    pid: i32,
    /// The boot id and the start time.
    started: String,
}

impl ProcessIdentity {
    fn of(pid: i32) -> Option<Self> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        Some(Self {
            pid,
            started: boot + &stat_field(Path::new(&format!("/proc/{pid}")), 22)?,
        })
    }

    /// Ends a module that a killed agent has left behind.
    pub fn kill_if_running(&self) {
        if Self::of(self.pid).as_ref() == Some(self) {
            let _ = killpg(Pid::from_raw(self.pid), Signal::SIGKILL);
        }
    }
}

pub struct ModuleProcess {
    pub started: Instant,
    child: Child,
    group: Pid,
    uid: Option<u32>,
    /// Ends with the last line of the output.
    log: JoinHandle<String>,
    heartbeat: PathBuf,
    /// The modification time of the heartbeat file, and when it last changed.
    last_beat: (Option<SystemTime>, Instant),
}

impl ModuleProcess {
    pub fn start(
        settings: &AgentSettings,
        store: &ModuleStore,
        spec: &ModuleSpec,
        token: Option<String>,
    ) -> io::Result<Self> {
        let ((output, writer), heartbeat) = (io::pipe()?, store.data().join("heartbeat"));
        let output = Receiver::from_owned_fd(output.into())?;
        let mut command = Command::new(store.program(spec.artifact));
        command.env_clear().envs([
            ("PATH", "/usr/local/bin:/usr/bin:/bin"),
            ("LANG", "C.UTF-8"),
            ("PYTHONUNBUFFERED", "1"),
        ]);
        command.envs([("HOME", store.data()), ("HOLDFAST_HEARTBEAT_FILE", heartbeat.clone())]);
        command.envs([
            ("HOLDFAST_EDGE", &settings.edge),
            ("HOLDFAST_MODULE", &store.name),
            ("HOLDFAST_MODULE_CONFIG", &spec.config),
        ]);
        command.envs([
            ("HOLDFAST_URL", format!("http://{}", settings.http)),
            ("HOLDFAST_MQTT", settings.mqtt.to_string()),
        ]);
        command.envs(token.map(|token| ("HOLDFAST_TOKEN", token)));
        command
            .current_dir(store.data())
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        if let Some((uid, gid)) = store.user {
            kill_all_of(uid);
            command.uid(uid).gid(gid);
        }
        store
            .log()
            .note(&format!("starting version {:.12}", spec.artifact.digits()));
        let child = command.spawn()?;
        let pid = child.id().expect("the child was not awaited yet").cast_signed();
        // Both fail if the process has exited already, and sampling enforces the limit in any case.
        let mapped = Some(spec.memory_bytes.saturating_add(MAPPED_EXTRA_BYTES));
        let _ = prlimit(
            rustix::process::Pid::from_raw(pid),
            Resource::Data,
            Rlimit {
                current: mapped,
                maximum: mapped,
            },
        );
        let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), "1000");
        let (started, log) = (Instant::now(), tokio::spawn(copy_output(output, store.log())));
        Ok(Self {
            started,
            child,
            group: Pid::from_raw(pid),
            uid: store.user.map(|(uid, _)| uid),
            log,
            last_beat: (modified(&heartbeat), started),
            heartbeat,
        })
    }

    pub fn identity(&self) -> Option<ProcessIdentity> {
        ProcessIdentity::of(self.group.as_raw())
    }

    /// Why the process must be replaced, if it must. It is killed then.
    pub fn check(&mut self, spec: &ModuleSpec) -> Option<String> {
        let beat = modified(&self.heartbeat);
        if beat != self.last_beat.0 {
            self.last_beat = (beat, Instant::now());
        }
        let failure = if let Ok(Some(status)) = self.child.try_wait() {
            format!("it ended with {status}")
        } else if exceeds_memory(self.group, spec.memory_bytes) {
            format!("it exceeded its memory limit of {} MiB", spec.memory_bytes >> 20)
        } else {
            let limit = spec.watchdog.filter(|limit| self.last_beat.1.elapsed() > *limit)?;
            format!("it sent no heartbeat for {} s", limit.as_secs())
        };
        let _ = killpg(self.group, Signal::SIGKILL);
        Some(failure)
    }

    /// Returns the last line of its output.
    pub async fn stop(mut self) -> String {
        let _ = killpg(self.group, Signal::SIGTERM);
        let _ = tokio::time::timeout(STOP_GRACE, self.child.wait()).await;
        let _ = killpg(self.group, Signal::SIGKILL);
        self.uid.into_iter().for_each(kill_all_of);
        let line = tokio::time::timeout(Duration::from_secs(1), &mut self.log).await;
        self.log.abort();
        line.ok().and_then(Result::ok).unwrap_or_default()
    }
}

async fn copy_output(mut output: Receiver, log: ModuleLog) -> String {
    let mut is_line_open = false;
    let (mut buffer, mut last_line) = (vec![0; 64 * 1024], String::new());
    while let Ok(length @ 1..) = output.read(&mut buffer).await {
        log.append(&buffer[..length]);
        is_line_open = buffer[length - 1] != b'\n';
        if let Some(line) = String::from_utf8_lossy(&buffer[..length])
            .lines()
            .rfind(|line| !line.trim().is_empty())
        {
            // It becomes part of the status, which needs no more than `devices:read`.
            last_line = without_tokens(line);
        }
        tokio::time::sleep(LOG_PAUSE).await;
    }
    if is_line_open {
        log.append(b"\n");
    }
    last_line
}

fn modified(file: &Path) -> Option<SystemTime> {
    fs::symlink_metadata(file).ok()?.modified().ok()
}

fn all_pids() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Ends the processes that have left a module's process group. They would share the user with the next module.
fn kill_all_of(uid: u32) {
    let line = format!("\nUid:\t{uid}\t");
    for pid in all_pids()
        .filter(|pid| fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|status| status.contains(&line)))
    {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

/// Compares the anonymous, shared and swapped memory of all processes in a group with `limit`.
fn exceeds_memory(group: Pid, limit: u64) -> bool {
    let members: Vec<i32> = all_pids()
        .filter(|pid| nix::unistd::getpgid(Some(Pid::from_raw(*pid))) == Ok(group))
        .collect();
    let resident = |pid: &i32| sum_sizes(*pid, "status", ["RssAnon:", "RssShmem:", "VmSwap:"]);
    // This counts pages that forked workers share only once, but is expensive to read.
    let proportional =
        |pid: &i32| sum_sizes(*pid, "smaps_rollup", ["Pss_Anon:", "Pss_Shmem:", "SwapPss:"]).or_else(|| resident(pid));
    members.iter().filter_map(resident).sum::<u64>() > limit
        && members.iter().filter_map(proportional).sum::<u64>() > limit
}

/// In bytes. `None` if the file lacks one of the fields.
fn sum_sizes(pid: i32, file: &str, fields: [&str; 3]) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    let size = |field: &str| {
        Some(
            text.lines()
                .find_map(|line| line.strip_prefix(field))?
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()?
                * 1024,
        )
    };
    fields.into_iter().map(size).sum()
}

/// A field of `stat`, numbered as in proc(5).
fn stat_field(process: &Path, number: usize) -> Option<String> {
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    Some(stat.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.to_owned())
}
