//! Runs Debian's Mosquitto on a free port as a baseline, without persistence or fsync.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::process::{ChildGuard, ProcessHandle};
use tempfile::TempDir;

const BINARY: &str = "/usr/sbin/mosquitto";
const START_DEADLINE: Duration = Duration::from_secs(10);

pub struct MosquittoBroker {
    pub address: SocketAddr,
    /// The TLS listener, if the broker was started with a certificate.
    pub secure: Option<SocketAddr>,
    pub process: ProcessHandle,
    _child: ChildGuard,
    _dir: TempDir,
}

impl MosquittoBroker {
    pub fn is_installed() -> bool {
        Path::new(BINARY).exists()
    }

    /// Starts the broker.
    pub fn start(interrupt: &Interrupt) -> Result<Self, HarnessError> {
        Self::start_with(None, interrupt)
    }

    /// Starts the broker, with an additional TLS listener if certificate and key files are given.
    pub fn start_with(certificate: Option<(&Path, &Path)>, interrupt: &Interrupt) -> Result<Self, HarnessError> {
        let failed = |e: std::io::Error| HarnessError::new("mosquitto", e);
        let dir = tempfile::Builder::new().prefix("holdfast-").tempdir().map_err(failed)?;
        let free = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed);
        let (first, second) = (free()?, free()?);
        let address = first.local_addr().map_err(failed)?;
        let secure = match certificate {
            Some(_) => Some(second.local_addr().map_err(failed)?),
            None => None,
        };
        drop((first, second));
        let config = dir.path().join("mosquitto.conf");
        let mut text = format!(
            "listener {} 127.0.0.1\nallow_anonymous true\npersistence false\nmax_inflight_messages 1000\n\
             log_type error\n{}",
            address.port(),
            user_line()
        );
        if let (Some((certificate, key)), Some(secure)) = (certificate, secure) {
            text += &format!(
                "listener {} 127.0.0.1\ncertfile {}\nkeyfile {}\n",
                secure.port(),
                certificate.display(),
                key.display()
            );
        }
        std::fs::write(&config, text).map_err(failed)?;
        let mut command = Command::new(BINARY);
        command
            .arg("-c")
            .arg(&config)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let child = ChildGuard(command.spawn().map_err(failed)?);
        wait_listening(secure.unwrap_or(address), interrupt)?;
        Ok(Self {
            address,
            secure,
            process: ProcessHandle::from_pid(child.0.id()).map_err(|e| HarnessError::new("mosquitto", e))?,
            _child: child,
            _dir: dir,
        })
    }
}

/// When started as root, Mosquitto would switch to a user that cannot read the configuration directory.
fn user_line() -> &'static str {
    if nix::unistd::geteuid().is_root() {
        "user root\n"
    } else {
        ""
    }
}

fn wait_listening(address: SocketAddr, interrupt: &Interrupt) -> Result<(), HarnessError> {
    let end = Instant::now() + START_DEADLINE;
    while TcpStream::connect(address).is_err() {
        if Instant::now() >= end {
            return Err(HarnessError::Failed(format!("mosquitto is not listening on {address}")));
        }
        interrupt.sleep(Duration::from_millis(20))?;
    }
    Ok(())
}
