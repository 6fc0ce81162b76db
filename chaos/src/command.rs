//! Runs the commands of a drill file (probes, and the inject and heal commands of a fault) on the controller's machine,
//! with a timeout and bounded output.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sys::signal::{killpg, Signal};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use simulator::scenario::secrets::REDACTED;
use simulator::scenario::HumanDuration;

/// Passes the operator token to the drill's load generator. Commands do not inherit it.
pub const TOKEN_ENV: &str = "HOLDFAST_DRILL_TOKEN";
const SHELL: &str = "/bin/sh";
/// Only the end of a longer output is retained.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum wait for the end of the output, which a background process can keep open.
const OUTPUT_GRACE: Duration = Duration::from_millis(500);

/// A command as written in a drill file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "must be a shell command in quotes, or a list of a program and its arguments"
)]
pub enum CommandLine {
    Shell(String),
    Arguments(Vec<String>),
}

impl CommandLine {
    /// Returns the reason if the command cannot be valid on any machine.
    pub fn syntax_error(&self) -> Option<String> {
        let words = match self {
            Self::Shell(line) => std::slice::from_ref(line),
            Self::Arguments(words) => words,
        };
        if words.first().is_none_or(|first| first.trim().is_empty()) {
            return Some("the command is empty".into());
        }
        let has_nul = words.iter().any(|word| word.contains('\0'));
        has_nul.then(|| "the command contains a NUL character".into())
    }

    /// The command for results, with a placeholder for everything but its program.
    pub fn without_arguments(&self) -> Self {
        let (program, arguments) = self.split();
        let words = program.into_iter().chain((!arguments.is_empty()).then_some(REDACTED));
        match self {
            Self::Shell(_) => Self::Shell(Vec::from_iter(words).join(" ")),
            Self::Arguments(_) => Self::Arguments(words.map(str::to_owned).collect()),
        }
    }

    /// The program, unless the line starts with shell syntax, and the rest of the command.
    fn split(&self) -> (Option<&str>, String) {
        let words: Vec<&str> = match self {
            Self::Shell(line) => line.split_whitespace().collect(),
            Self::Arguments(words) => words.iter().map(String::as_str).collect(),
        };
        let program = words.first().copied().filter(|word| is_plain_word(word));
        (program, words[usize::from(program.is_some())..].join(" "))
    }

    /// Returns the reason if the program cannot be started from `dir`.
    pub fn program_error(&self, dir: &Path) -> Option<String> {
        let program = match self {
            // The shell resolves anything other than a plain path.
            Self::Shell(line) => line
                .split_whitespace()
                .next()
                .filter(|word| is_plain_path(word))
                .unwrap_or(SHELL),
            Self::Arguments(words) => words.first()?,
        };
        if !program.contains('/') {
            let search_path = std::env::var_os("PATH")?;
            let is_found =
                std::env::split_paths(&search_path).any(|entry| is_executable(&dir.join(entry).join(program)));
            return (!is_found).then(|| format!("{program:?} was not found in PATH"));
        }
        let path: PathBuf = dir.join(program).components().collect();
        if !is_executable(&path) {
            return Some(format!("{} does not exist or is not executable", path.display()));
        }
        let mut head = Vec::new();
        std::fs::File::open(&path).ok()?.take(256).read_to_end(&mut head).ok()?;
        let first_line = head.split(|byte| *byte == b'\n').next()?;
        (first_line.starts_with(b"#!") && first_line.ends_with(b"\r"))
            .then(|| format!("{} has Windows line endings; save it with LF", path.display()))
    }
}

/// A command with everything that another process needs to run it from the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserCommand {
    pub line: CommandLine,
    /// The absolute working directory.
    pub dir: PathBuf,
    pub env: Vec<(String, String)>,
    pub timeout_ms: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum UserCommandError {
    /// The command had no effect.
    #[error("failed to start: {0}")]
    NotStarted(#[from] std::io::Error),
    /// The command may have had an effect.
    #[error("{0}")]
    Failed(String),
}

impl UserCommand {
    /// Runs the command and returns its combined standard output and error.
    ///
    /// # Errors
    /// Fails unless it exits with `exit_code`. On a timeout or cancellation, its process group is killed.
    pub fn run(&self, exit_code: u8, is_cancelled: &dyn Fn() -> bool) -> Result<String, UserCommandError> {
        let watchdog = GroupWatchdog::start();
        let (reader, writer) = std::io::pipe()?;
        let output = OutputTail::start(reader)?;
        let mut child = self
            .command()
            .process_group(watchdog.group().unwrap_or(0))
            .stdin(Stdio::null())
            .stderr(writer.try_clone()?)
            .stdout(writer)
            .spawn()?;
        let status = self.wait(&mut child, is_cancelled).map_err(|reason| {
            let group = watchdog.group().unwrap_or(child.id() as i32);
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
            // A program such as `timeout` moves to a group of its own.
            let _ = killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL);
            if child.kill().is_ok() {
                let _ = child.wait();
            }
            UserCommandError::Failed(reason)
        })?;
        let output = output.finish();
        if status.code() == Some(i32::from(exit_code)) {
            return Ok(output);
        }
        let last_line = output.trim().lines().last();
        let detail = last_line.map_or(String::new(), |line| {
            let text = |it: std::ffi::OsString| it.to_string_lossy().into_owned();
            let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
            let line = crate::command_output::redact(line, &self.line.split().1, variables);
            format!(": {}", excerpt(&line))
        });
        Err(UserCommandError::Failed(format!("failed ({status}){detail}")))
    }

    fn command(&self) -> Command {
        let words = match &self.line {
            CommandLine::Shell(line) => vec![SHELL.to_owned(), "-c".to_owned(), line.replace("\r\n", "\n")],
            CommandLine::Arguments(words) => words.clone(),
        };
        let program = words.first().map_or("", String::as_str);
        let mut command = if program.contains('/') {
            Command::new(self.dir.join(program))
        } else {
            Command::new(program)
        };
        command.args(words.iter().skip(1)).current_dir(&self.dir);
        command.env_remove(TOKEN_ENV).envs(self.env.iter().cloned());
        command
    }

    fn wait(&self, child: &mut Child, is_cancelled: &dyn Fn() -> bool) -> Result<ExitStatus, String> {
        let (started, timeout) = (Instant::now(), HumanDuration::millis(self.timeout_ms));
        loop {
            match child.try_wait().map_err(|error| format!("failed: {error}"))? {
                Some(status) => return Ok(status),
                None if is_cancelled() => return Err("was cancelled".into()),
                None if started.elapsed() >= timeout.0 => return Err(format!("timed out after {timeout}")),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

/// Shortens text from another program to one printable line.
pub fn excerpt(text: &str) -> String {
    let is_printable = |c: &char| !c.is_control() && !matches!(c, '\u{fffe}' | '\u{ffff}');
    text.chars().filter(is_printable).take(200).collect()
}

fn is_plain_path(word: &str) -> bool {
    word.contains('/') && is_plain_word(word)
}

fn is_plain_word(word: &str) -> bool {
    word.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c))
}

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Leads a command's process group, and kills the group if this process dies. Otherwise an orphaned inject command
/// could take effect after its heal command has run. A machine without a shell has no watchdog.
struct GroupWatchdog(Option<Child>);

impl GroupWatchdog {
    fn start() -> Self {
        let mut shell = Command::new(SHELL);
        shell.args(["-c", "read -r line || kill -s KILL 0"]).process_group(0);
        Self(
            shell
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .ok(),
        )
    }

    fn group(&self) -> Option<i32> {
        self.0.as_ref().map(|shell| shell.id() as i32)
    }
}

impl Drop for GroupWatchdog {
    fn drop(&mut self) {
        // Only the shell ends. Background processes of a command that has finished keep running.
        if let Some(shell) = &mut self.0 {
            let _ = shell.kill();
            let _ = shell.wait();
        }
    }
}

/// Drains a pipe on a thread and retains the last bytes.
struct OutputTail {
    bytes: Arc<Mutex<Vec<u8>>>,
    thread: JoinHandle<()>,
    spare_reader: std::io::PipeReader,
}

impl OutputTail {
    fn start(mut pipe: std::io::PipeReader) -> std::io::Result<Self> {
        let bytes: Arc<Mutex<Vec<u8>>> = Arc::default();
        let shared = bytes.clone();
        let spare_reader = pipe.try_clone()?;
        let thread = std::thread::Builder::new()
            .name("command-output".into())
            .spawn(move || {
                let mut chunk = [0; 8 << 10];
                while let Ok(length @ 1..) = pipe.read(&mut chunk) {
                    let mut bytes = shared.lock().unwrap_or_else(PoisonError::into_inner);
                    bytes.extend_from_slice(&chunk[..length]);
                    let excess = bytes.len().saturating_sub(OUTPUT_BYTES_MAX);
                    bytes.drain(..excess);
                }
            })?;
        Ok(Self {
            bytes,
            thread,
            spare_reader,
        })
    }

    fn finish(self) -> String {
        let started = Instant::now();
        while !self.thread.is_finished() && started.elapsed() < OUTPUT_GRACE {
            std::thread::sleep(POLL_INTERVAL);
        }
        if !self.thread.is_finished() {
            // A background process still has the pipe. Without a reader that outlives the drill, it would get SIGPIPE.
            let mut cat = Command::new("cat");
            cat.stdin(self.spare_reader).stdout(Stdio::null()).stderr(Stdio::null());
            if let Ok(mut reader) = cat.process_group(0).spawn() {
                std::thread::spawn(move || reader.wait());
            }
        }
        let bytes = self.bytes.lock().unwrap_or_else(PoisonError::into_inner);
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: CommandLine, timeout_ms: u64) -> UserCommand {
        UserCommand {
            line,
            dir: "/".into(),
            env: Vec::new(),
            timeout_ms,
        }
    }

    #[test]
    fn arguments_are_not_interpreted() {
        let line = CommandLine::Arguments(vec!["echo".into(), "$HOME; `id`".into()]);
        assert_eq!(command(line, 60_000).run(0, &|| false).unwrap(), "$HOME; `id`\n");
    }

    #[test]
    fn failures_name_their_cause() {
        for (line, timeout_ms, is_cancelled, expected) in [
            (
                "echo a; echo no volume >&2; exit 3",
                60_000,
                false,
                "failed (exit status: 3): no volume",
            ),
            ("sleep 600", 100, false, "timed out after 100ms"),
            ("sleep 600", 600_000, true, "was cancelled"),
        ] {
            let result = command(CommandLine::Shell(line.into()), timeout_ms).run(0, &|| is_cancelled);
            assert_eq!(result.unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn output_is_bounded() {
        let flood = command(CommandLine::Shell("head -c 1000000 /dev/zero".into()), 60_000);
        assert_eq!(flood.run(0, &|| false).unwrap().len(), OUTPUT_BYTES_MAX);
    }

    #[test]
    fn unusable_programs_are_detected() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("heal.sh");
        let error = || CommandLine::Shell("./heal.sh now".into()).program_error(dir.path());
        std::fs::write(&script, "#!/bin/sh\r\n").unwrap();
        assert!(error().unwrap().contains("not executable"));
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o700)).unwrap();
        assert!(error().unwrap().contains("Windows line endings"));
        std::fs::write(&script, "#!/bin/sh\n").unwrap();
        assert_eq!(error(), None);
    }
}
