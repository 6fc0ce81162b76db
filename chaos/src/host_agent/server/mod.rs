//! The agent's service: accepts controllers, with one thread per session, and supervises the leases.

mod leases;
mod load;
mod policy;
mod request_log;
mod session;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::json;
use simulator::run::directory::GeneratorMachine;

use super::config::HostAgentConfig;
use super::lock;
use super::protocol::{HostStatus, HostedNodeId};
use leases::HostLeaseTable;
use policy::HostFaultPolicy;
use request_log::AgentRequestLog;

const SESSIONS_MAX: usize = 256;
/// Leaves capacity for the controller while another host opens connections without authenticating.
const SESSIONS_PER_ADDRESS_MAX: usize = 128;
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(100);

/// Reads the cluster and node ID from a data directory, whose format this crate does not know.
pub type IdentityReader = fn(&Path) -> Result<HostedNodeId, String>;

#[derive(Debug, thiserror::Error)]
pub enum HostAgentError {
    #[error("failed to listen on {0}: {1}")]
    Listen(SocketAddr, io::Error),
    #[error("another agent is using the state directory {0}")]
    StateLocked(PathBuf),
    #[error("failed to prepare the state directory {0}: {1}")]
    State(PathBuf, io::Error),
}

/// An agent that has bound its port.
pub struct HostAgent {
    listener: TcpListener,
    address: SocketAddr,
    state: Arc<HostAgentState>,
    _state_lock: File,
}

/// The state that all sessions share.
struct HostAgentState {
    config: HostAgentConfig,
    tls: Arc<rustls::ServerConfig>,
    policy: HostFaultPolicy,
    leases: HostLeaseTable,
    log: Arc<AgentRequestLog>,
    /// A separate file, so that unauthenticated clients cannot rotate requests out of the log.
    handshake_log: AgentRequestLog,
    /// Registered drills by ID, and whether each is exclusive.
    controllers: Mutex<BTreeMap<u64, (String, bool)>>,
    is_generating: AtomicBool,
    is_stopping: AtomicBool,
}

impl HostAgent {
    /// Heals the faults of an earlier agent process, then binds the port. `program` is the `holdfast` binary.
    pub fn start(config: HostAgentConfig, program: PathBuf, identify: IdentityReader) -> Result<Self, HostAgentError> {
        let dir = config.state_dir.clone();
        let unusable = |error| HostAgentError::State(dir.clone(), error);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .map_err(unusable)?;
        let state_lock = File::open(&dir).map_err(unusable)?;
        state_lock
            .try_lock()
            .map_err(|_| HostAgentError::StateLocked(dir.clone()))?;
        let _ = fs::remove_dir_all(dir.join(load::SPOOL_DIR));
        let log = Arc::new(AgentRequestLog::new(dir.join("requests.jsonl")));
        let leases = HostLeaseTable::new(program, &dir, log.clone());
        leases.recover();
        let unavailable = |error| HostAgentError::Listen(config.listen, error);
        let listener = TcpListener::bind(config.listen).map_err(unavailable)?;
        let address = listener.local_addr().map_err(unavailable)?;
        let state = Arc::new(HostAgentState {
            tls: config.tls.server().map_err(unavailable)?,
            policy: HostFaultPolicy::new(config.clone(), identify),
            leases,
            log,
            handshake_log: AgentRequestLog::new(dir.join("rejected.jsonl")),
            controllers: Mutex::default(),
            is_generating: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            config,
        });
        Ok(Self {
            listener,
            address,
            state,
            _state_lock: state_lock,
        })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `should_stop` returns true, then heals all faults. Returns the leases that it failed to heal.
    pub fn serve(self, should_stop: impl Fn() -> bool) -> Vec<String> {
        let (listener, state) = (self.listener, self.state.clone());
        std::thread::spawn(move || accept(&listener, &state));
        while !should_stop() {
            self.state.leases.supervise();
            std::thread::sleep(SUPERVISION_INTERVAL);
        }
        self.state.is_stopping.store(true, Ordering::SeqCst);
        // Wake the listener so that it closes.
        let _ = TcpStream::connect_timeout(&self.address, SUPERVISION_INTERVAL);
        self.state.leases.heal(None);
        loop {
            self.state.leases.supervise();
            let status = self.state.leases.status();
            if status.active.is_empty() {
                return status.unhealed;
            }
            std::thread::sleep(SUPERVISION_INTERVAL);
        }
    }
}

fn accept(listener: &TcpListener, state: &Arc<HostAgentState>) {
    let mut sessions: Vec<(SocketAddr, JoinHandle<()>)> = Vec::new();
    for number in 1.. {
        let accepted = listener.accept();
        if state.is_stopping.load(Ordering::SeqCst) {
            return;
        }
        let Ok((socket, peer)) = accepted else {
            std::thread::sleep(SUPERVISION_INTERVAL);
            continue;
        };
        sessions.retain(|(_, thread)| !thread.is_finished());
        let from_peer = sessions.iter().filter(|(other, _)| other.ip() == peer.ip()).count();
        if sessions.len() >= SESSIONS_MAX || from_peer >= SESSIONS_PER_ADDRESS_MAX {
            let _ = state
                .handshake_log
                .append(json!({ "peer": peer, "error": "too many connections" }));
            continue;
        }
        let state = state.clone();
        let thread = std::thread::Builder::new().name("session".into());
        if let Ok(thread) = thread.spawn(move || session::serve(&state, socket, peer, number)) {
            sessions.push((peer, thread));
        }
    }
}

impl HostAgentState {
    fn status(&self) -> HostStatus {
        let node = self.config.node.as_ref().map(|_| self.policy.node_id());
        let controllers = lock(&self.controllers)
            .values()
            .map(|(owner, _)| owner.clone())
            .collect();
        HostStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            machine: GeneratorMachine::detect(),
            load_allowed: self.config.load,
            load_running: self.is_generating.load(Ordering::SeqCst),
            faults_allowed: self.config.allowed_faults().into_iter().map(str::to_owned).collect(),
            fault_duration_ms_max: self.config.fault_duration_max.micros() / 1_000,
            node: node.clone().and_then(Result::ok),
            node_error: node.and_then(Result::err),
            controllers,
            ..self.leases.status()
        }
    }
}
