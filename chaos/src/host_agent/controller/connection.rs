//! A controller's connection to one agent.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::mpsc::{channel, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use simulator::run::distributed::{AnchoredClock, ClockEstimate};

use crate::host_agent::config::AgentEndpoint;
use crate::host_agent::frame;
use crate::host_agent::protocol::{
    ControllerRequest, HostResponse, HostStatus, POLL_INTERVAL, SESSION_TIMEOUT, VERSION,
};
use crate::host_agent::tls::{describe, DeadlineSocket};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Round trips per clock estimate. The shortest one is used.
const CLOCK_SAMPLES: usize = 8;

#[derive(Clone, Debug, thiserror::Error)]
pub enum AgentCallError {
    /// No request was sent.
    #[error("failed to connect to agent {agent} at {address}: {reason}")]
    Unreachable {
        agent: String,
        address: String,
        reason: String,
    },
    #[error("agent {agent}: {reason}")]
    Rejected { agent: String, reason: String },
    /// The request may have taken effect.
    #[error("agent {agent} was lost: {reason}")]
    Lost { agent: String, reason: String },
}

pub struct AgentConnection {
    agent: String,
    stream: StreamOwned<ClientConnection, DeadlineSocket>,
}

impl AgentConnection {
    pub fn open(endpoint: &AgentEndpoint) -> Result<Self, AgentCallError> {
        let unreachable = |reason| AgentCallError::Unreachable {
            agent: endpoint.name.clone(),
            address: endpoint.address.clone(),
            reason,
        };
        let stream = connect(endpoint).map_err(|error| unreachable(error.to_string()))?;
        let mut connection = Self {
            agent: endpoint.name.clone(),
            stream,
        };
        match connection.call(&ControllerRequest::Hello { protocol: VERSION }) {
            Err(AgentCallError::Lost { reason, .. }) => Err(unreachable(reason)),
            result => result.map(|_| connection),
        }
    }

    /// # Errors
    /// See [`AgentCallError`]. The connection cannot be used afterwards.
    pub fn call(&mut self, request: &ControllerRequest) -> Result<HostResponse, AgentCallError> {
        Ok(self.exchange(request, &[])?.0)
    }

    /// Like [`Self::call`], with attachments.
    pub(in crate::host_agent) fn exchange(
        &mut self,
        request: &impl serde::Serialize,
        attachment: &[u8],
    ) -> Result<(HostResponse, Vec<u8>), AgentCallError> {
        self.stream.sock.restart();
        match frame::write(&mut self.stream, request, attachment).and_then(|()| frame::read(&mut self.stream)) {
            Ok((HostResponse::Rejected(reason), _)) => Err(self.rejected(reason)),
            Ok(response) => Ok(response),
            Err(error) => Err(self.lost(describe(&error))),
        }
    }

    /// Repeats a request while the agent reports that the operation is in progress.
    pub(super) fn poll(
        &mut self,
        request: &ControllerRequest,
        timeout: Duration,
    ) -> Result<HostResponse, AgentCallError> {
        let started = std::time::Instant::now();
        while started.elapsed() < timeout {
            match self.call(request)? {
                HostResponse::Pending => std::thread::sleep(POLL_INTERVAL / 4),
                response => return Ok(response),
            }
        }
        Err(self.lost(format!("timed out after {} s", timeout.as_secs())))
    }

    pub(super) fn status(&mut self) -> Result<HostStatus, AgentCallError> {
        match self.call(&ControllerRequest::Status)? {
            HostResponse::Status(status) => Ok(*status),
            _ => Err(self.unexpected()),
        }
    }

    pub(super) fn estimate_clock(&mut self, clock: &AnchoredClock) -> Result<ClockEstimate, AgentCallError> {
        let first = self.sample_clock(clock)?;
        (1..CLOCK_SAMPLES).try_fold(first, |best, _| Ok(best.most_precise(self.sample_clock(clock)?)))
    }

    pub(super) fn sample_clock(&mut self, clock: &AnchoredClock) -> Result<ClockEstimate, AgentCallError> {
        let sent_us = clock.now_us();
        match self.call(&ControllerRequest::Heartbeat)? {
            HostResponse::Clock { unix_us } => Ok(ClockEstimate::of(sent_us..clock.now_us(), unix_us)),
            _ => Err(self.unexpected()),
        }
    }

    pub(super) fn unexpected(&self) -> AgentCallError {
        self.lost("it sent an unexpected response".into())
    }

    pub(super) fn rejected(&self, reason: String) -> AgentCallError {
        AgentCallError::Rejected {
            agent: self.agent.clone(),
            reason,
        }
    }

    fn lost(&self, reason: String) -> AgentCallError {
        AgentCallError::Lost {
            agent: self.agent.clone(),
            reason,
        }
    }

    /// Sends heartbeats in the background, and `last` when the result is dropped.
    pub(super) fn keep_alive(mut self, last: Option<ControllerRequest>) -> SessionKeepAlive {
        let (stop, stopped) = channel();
        let failure = Arc::new(OnceLock::new());
        let session = SessionKeepAlive {
            _stop: stop,
            failure: failure.clone(),
        };
        std::thread::spawn(move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = self.call(&ControllerRequest::Heartbeat) {
                    let _ = failure.set(error);
                    return;
                }
            }
            if let Some(request) = last {
                let _ = self.call(&request);
            }
        });
        session
    }
}

/// Keeps a session open until it is dropped.
pub struct SessionKeepAlive {
    _stop: Sender<()>,
    failure: Arc<OnceLock<AgentCallError>>,
}

impl SessionKeepAlive {
    /// Why the session has ended, if it has.
    pub fn failure(&self) -> Option<&AgentCallError> {
        self.failure.get()
    }
}

fn connect(endpoint: &AgentEndpoint) -> io::Result<StreamOwned<ClientConnection, DeadlineSocket>> {
    let name = ServerName::try_from(endpoint.name.clone()).map_err(io::Error::other)?;
    let connection = ClientConnection::new(endpoint.tls.client()?, name).map_err(io::Error::other)?;
    let mut socket = Err(io::Error::other("the name has no address"));
    for address in endpoint.address.to_socket_addrs()? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
    }
    Ok(StreamOwned::new(
        connection,
        DeadlineSocket::new(socket?, SESSION_TIMEOUT)?,
    ))
}
