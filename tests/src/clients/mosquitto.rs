//! Debian's Mosquitto, as a third-party broker for the load generators.

use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use chaos::process::ChildGuard;

/// Dropping it kills the broker.
pub struct TestMosquitto {
    pub address: SocketAddr,
    _child: ChildGuard,
}

impl TestMosquitto {
    pub fn start() -> Self {
        Self::start_on(super::dev::free_ports(1))
    }

    pub fn start_on(port: u16) -> Self {
        Self::start_with(port, "allow_anonymous true\nmax_inflight_messages 1000")
    }

    /// Returns when the broker listens. `settings` are lines of its configuration file.
    pub fn start_with(port: u16, settings: &str) -> Self {
        let config = tempfile::NamedTempFile::new().expect("a temporary file");
        let text = format!("listener {port} 127.0.0.1\n{settings}\n");
        std::fs::write(config.path(), text).expect("written");
        let mut command = Command::new("/usr/sbin/mosquitto");
        command.arg("-c").arg(config.path()).stderr(Stdio::null());
        let child = ChildGuard(command.spawn().expect("failed to start Debian's mosquitto"));
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        super::wait_until("mosquitto listens", || TcpStream::connect(address).is_ok());
        Self { address, _child: child }
    }
}
