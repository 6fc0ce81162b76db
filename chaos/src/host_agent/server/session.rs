//! One controller connection. However the session ends, its load stops and its fault is healed.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::Ordering;

use rustls::{ServerConnection, StreamOwned};
use serde_json::{json, Value};
use simulator::drive::clock::unix_us;
use simulator::drive::DriveMode;
use simulator::run::distributed::AnchoredClock;

use super::leases::OutcomeSlot;
use super::load::SessionLoad;
use super::HostAgentState;
use crate::host_agent::protocol::{ControllerRequest, HostLease, HostResponse, SESSION_TIMEOUT, VERSION};
use crate::host_agent::tls::{describe, DeadlineSocket};
use crate::host_agent::{frame, lock};

const OWNER_CHARS_MAX: usize = 200;

type ServerStream = StreamOwned<ServerConnection, DeadlineSocket>;

struct ControllerSession<'a> {
    state: &'a HostAgentState,
    peer: SocketAddr,
    number: u64,
    clock: AnchoredClock,
    has_version: bool,
    polls: u64,
    /// The drill that the session registered, and the lease table's epoch at that time.
    registration: Option<(u64, u64)>,
    lease: Option<(HostLease, OutcomeSlot)>,
    load: Option<SessionLoad<'a>>,
}

pub fn serve(state: &HostAgentState, socket: TcpStream, peer: SocketAddr, number: u64) {
    let mut stream = match handshake(state, socket) {
        Ok(stream) => stream,
        Err(error) => {
            let _ = state
                .handshake_log
                .append(json!({ "peer": peer, "error": describe(&error) }));
            return;
        }
    };
    let mut session = ControllerSession {
        state,
        peer,
        number,
        clock: AnchoredClock::start(),
        has_version: false,
        polls: 0,
        registration: None,
        lease: None,
        load: None,
    };
    let reason = loop {
        if let Err(reason) = session.exchange(&mut stream) {
            break reason;
        }
    };
    let _ = session.log(json!({ "closed": reason, "polls": session.polls }));
    drop(session);
    let _ = frame::write(&mut stream, &HostResponse::Rejected(reason), &[]);
}

fn handshake(state: &HostAgentState, socket: TcpStream) -> io::Result<ServerStream> {
    let mut socket = DeadlineSocket::new(socket, SESSION_TIMEOUT)?;
    let mut connection = ServerConnection::new(state.tls.clone()).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    Ok(StreamOwned::new(connection, socket))
}

impl<'a> ControllerSession<'a> {
    fn exchange(&mut self, stream: &mut ServerStream) -> Result<(), String> {
        let (request, upload) = frame::read::<ControllerRequest>(stream).map_err(|error| describe(&error))?;
        stream.sock.restart();
        if request.is_poll() {
            self.polls += 1;
        } else if let Err(error) = self.log(json!({ "request": request })) {
            // A full disk prevents new load and faults, but never a cleanup.
            if matches!(request, ControllerRequest::Inject(_) | ControllerRequest::PrepareLoad) {
                return Err(format!("failed to write the request log: {error}"));
            }
        }
        if self.state.is_stopping.load(Ordering::SeqCst) {
            return Err("the agent is shutting down".into());
        }
        if self
            .registration
            .is_some_and(|(_, epoch)| epoch != self.state.leases.epoch())
        {
            return Err("`chaos heal` ran or its fault agent exited, so faults were healed early".into());
        }
        if let Some((lease, _)) = &self.lease {
            self.require_drill(lease)?;
        }
        if self
            .registration
            .is_some_and(|(drill, _)| !lock(&self.state.controllers).contains_key(&drill))
        {
            return Err("a fault was healed early, because its connection was lost".into());
        }
        let mut download = Vec::new();
        let response = self.handle(request, &upload, &mut download)?;
        frame::write(stream, &response, &download).map_err(|error| describe(&error))
    }

    fn handle(
        &mut self,
        request: ControllerRequest,
        upload: &[u8],
        download: &mut Vec<u8>,
    ) -> Result<HostResponse, String> {
        match request {
            ControllerRequest::Hello { protocol: VERSION } => self.has_version = true,
            ControllerRequest::Hello { protocol } => {
                return Err(format!(
                    "the controller uses protocol version {protocol}, but the agent uses {VERSION}; install the same \
                     release on both"
                ));
            }
            _ if !self.has_version => return Err("the first request must be `hello`".into()),
            ControllerRequest::Heartbeat => {
                return Ok(HostResponse::Clock {
                    unix_us: self.clock.now_us(),
                })
            }
            ControllerRequest::Status => return Ok(HostResponse::Status(Box::new(self.state.status()))),
            ControllerRequest::Register {
                drill,
                owner,
                exclusive,
            } => self.register(drill, &owner, exclusive)?,
            ControllerRequest::Inject(lease) => self.inject(lease)?,
            ControllerRequest::PollFault => {
                let (_, outcome) = self.lease.as_ref().ok_or("the session has no lease")?;
                return Ok(outcome
                    .get()
                    .cloned()
                    .map_or(HostResponse::Pending, HostResponse::Outcome));
            }
            ControllerRequest::Heal { lease } => {
                self.lease.take_if(|(own, _)| lease.as_ref() == Some(&own.id));
                self.state.leases.heal(lease.as_deref());
            }
            ControllerRequest::Upload => self.load()?.append(upload)?,
            ControllerRequest::PrepareLoad => self.load()?.prepare()?,
            ControllerRequest::PollPreparation => return self.load()?.poll_preparation(),
            ControllerRequest::StartLoad(mut start) => {
                // The start time refers to the session's clock, and the system clock may have been stepped since.
                start.begin_unix_us = start
                    .begin_unix_us
                    .saturating_add(unix_us())
                    .saturating_sub(self.clock.now_us());
                self.load()?.worker()?.start(start)?;
            }
            ControllerRequest::SetLoadMode { mode } => self.load()?.worker()?.set_mode(DriveMode::from_u8(mode)),
            ControllerRequest::SetFleetFaults(state) => self.load()?.worker()?.set_fleet_faults(state),
            ControllerRequest::PollLoad => {
                let progress = self.load()?.worker()?.poll(download)?;
                if progress.is_finished {
                    self.load = None;
                }
                return Ok(HostResponse::Progress(Box::new(progress)));
            }
        }
        Ok(HostResponse::Done)
    }

    fn register(&mut self, drill: u64, owner: &str, exclusive: bool) -> Result<(), String> {
        let mut controllers = lock(&self.state.controllers);
        if self.registration.is_some() || controllers.contains_key(&drill) {
            return Err("the drill is already registered".into());
        }
        if let Some((other, _)) = controllers
            .values()
            .find(|(_, is_exclusive)| exclusive || *is_exclusive)
        {
            return Err(format!("{other} is already running"));
        }
        let owner: String = owner
            .chars()
            .filter(|c| !c.is_control())
            .take(OWNER_CHARS_MAX)
            .collect();
        controllers.insert(drill, (format!("{owner} from {}", self.peer.ip()), exclusive));
        self.registration = Some((drill, self.state.leases.epoch()));
        Ok(())
    }

    fn require_drill(&self, lease: &HostLease) -> Result<(), &'static str> {
        if lock(&self.state.controllers).contains_key(&lease.drill) {
            Ok(())
        } else {
            Err("the drill is not registered, or its session has ended")
        }
    }

    fn inject(&mut self, lease: HostLease) -> Result<(), String> {
        if self.lease.is_some() {
            return Err("the session already has a lease".into());
        }
        let request = self.state.policy.authorize(&lease)?;
        self.require_drill(&lease)?;
        let outcome = self.state.leases.inject(self.state.config.node.clone(), &request)?;
        self.lease = Some((lease, outcome));
        Ok(())
    }

    fn load(&mut self) -> Result<&mut SessionLoad<'a>, String> {
        let load = self.load.take().map_or_else(|| SessionLoad::reserve(self.state), Ok)?;
        Ok(self.load.insert(load))
    }

    fn log(&self, mut entry: Value) -> io::Result<()> {
        entry["peer"] = json!(self.peer);
        entry["session"] = json!(self.number);
        self.state.log.append(entry)
    }
}

impl Drop for ControllerSession<'_> {
    fn drop(&mut self) {
        if let Some((lease, _)) = &self.lease {
            // The controller did not release the lease, so its drill must not assume that the fault continues.
            if self.state.leases.status().active.contains(&lease.id) {
                lock(&self.state.controllers).remove(&lease.drill);
            }
            self.state.leases.heal(Some(&lease.id));
        }
        if let Some((drill, _)) = self.registration {
            lock(&self.state.controllers).remove(&drill);
        }
    }
}
