//! Runs the steps of `host.sh` through the user's `ssh`, whose configuration, agent and known hosts apply.
//!
//! Secrets travel on standard input only, because other users of a host can read command lines.

use std::io::IsTerminal;
use std::process::Stdio;
use std::time::Duration;

use node_command::failure::{CliError, Exit};
use node_command::shell::quote;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

const SCRIPT: &str = include_str!("host.sh");
const AS_ROOT: &str = r#"sudo=; [ "$(id -u)" = 0 ] || sudo="sudo -n"; exec $sudo sh -c "$0" sh "$@""#;
const STEP_TIMEOUT: Duration = Duration::from_secs(900);
const ERROR_LINES_MAX: usize = 20;
/// The exit code of `ssh` for its own errors.
const SSH_FAILED: i32 = 255;

#[derive(Clone, Copy)]
pub(super) enum HostStep<'a> {
    Inspect,
    /// Installs this `.deb`.
    Package(&'a [u8]),
    /// Copies the files of this tar archive to `/etc/holdfast`.
    Configure(&'a [u8]),
    Start,
    Await {
        url: &'a str,
        wait: Duration,
    },
}

/// Runs a step as root and returns its standard output.
pub(super) async fn run(host: &str, user: Option<&str>, step: HostStep<'_>) -> Result<String, CliError> {
    let (name, action, input): (_, _, &[u8]) = match step {
        HostStep::Inspect => ("inspect", "inspect", &[]),
        HostStep::Package(package) => ("package", "install the package on", package),
        HostStep::Configure(files) => ("configure", "configure", files),
        HostStep::Start => ("start", "start the node on", &[]),
        HostStep::Await { .. } => ("await", "get a ready node on", &[]),
    };
    let mut remote = format!("sh -c {} {} {name}", quote(AS_ROOT), quote(SCRIPT));
    let mut timeout = STEP_TIMEOUT;
    if let HostStep::Await { url, wait } = step {
        remote = format!("{remote} {} {}", quote(url), wait.as_secs());
        timeout = timeout.saturating_add(wait);
    }
    let failure = || CliError::new(Exit::Unavailable, format!("failed to {action} {host}"));
    let mut child = ssh_command(host, user).arg(remote).spawn().map_err(|error| {
        failure()
            .because(format!("cannot run ssh: {error}"))
            .advise("install the OpenSSH client")
    })?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    // If the step stops reading, its exit code and output explain why.
    let send = async move { stdin.write_all(input).await };
    let (_, output) = tokio::time::timeout(timeout, futures::future::join(send, child.wait_with_output()))
        .await
        .map_err(|_| failure().because(format!("the step did not finish within {} s", timeout.as_secs())))?;
    let output = output.map_err(|error| failure().because(error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let advice = match step {
        _ if output.status.code() == Some(SSH_FAILED) => {
            "check that ssh can log in to the host; --ssh-user sets the user"
        }
        HostStep::Inspect => "the host needs systemd, and --ssh-user must be root or have sudo without a password",
        HostStep::Await { .. } => {
            "check `journalctl -u holdfast` on the host and the firewall between the nodes, then run this command again"
        }
        _ => "correct the cause, then run this command again",
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = errors.lines().collect();
    let last = &lines[lines.len().saturating_sub(ERROR_LINES_MAX)..];
    Err(failure().because(last.join("\n")).advise(advice))
}

fn ssh_command(host: &str, user: Option<&str>) -> Command {
    let mut command = Command::new("ssh");
    command.args(["-T", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=20"]);
    if !std::io::stdin().is_terminal() {
        command.args(["-o", "BatchMode=yes"]);
    }
    if let Some(user) = user {
        command.args(["-l", user]);
    }
    command.args(["--", host]).kill_on_drop(true);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}
