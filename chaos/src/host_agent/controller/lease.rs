//! Injects and heals leases on an agent.

use std::time::{Duration, Instant};

use super::{AgentCallError, AgentConnection, SessionKeepAlive};
use crate::fault_step::InjectionOutcome;
use crate::host_agent::config::AgentEndpoint;
use crate::host_agent::protocol::{ControllerRequest, HostLease, HostResponse, POLL_INTERVAL};

/// Longer than the time that an agent allows its node to stop or start.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(150);

/// Injects a fault. The agent heals it when the returned session is dropped.
pub fn inject(agent: &AgentEndpoint, lease: HostLease) -> (InjectionOutcome, Option<SessionKeepAlive>) {
    let release = ControllerRequest::Heal {
        lease: Some(lease.id.clone()),
    };
    let accepted = AgentConnection::open(agent)
        .and_then(|mut connection| connection.call(&ControllerRequest::Inject(lease)).map(|_| connection));
    let unknown = |error: AgentCallError| (InjectionOutcome::Indeterminate(error.to_string()), None);
    let mut connection = match accepted {
        Ok(connection) => connection,
        Err(error @ AgentCallError::Lost { .. }) => return unknown(error),
        Err(error) => return (InjectionOutcome::Skipped(error.to_string()), None),
    };
    match connection.poll(&ControllerRequest::PollFault, OPERATION_TIMEOUT) {
        Ok(HostResponse::Outcome(mut outcome)) => {
            let (InjectionOutcome::Installed(detail)
            | InjectionOutcome::Skipped(detail)
            | InjectionOutcome::Indeterminate(detail)) = &mut outcome;
            *detail += &format!(" (agent {})", agent.name);
            (outcome, Some(connection.keep_alive(Some(release))))
        }
        Ok(_) => unknown(connection.unexpected()),
        Err(error) => unknown(error),
    }
}

/// How often a healed lease was triggered; `None` if it is unknown.
pub fn hits(agent: &AgentEndpoint, lease: &str) -> Option<u64> {
    let status = AgentConnection::open(agent).ok()?.status().ok()?;
    status
        .recent_hits
        .into_iter()
        .find(|(id, _)| id == lease)
        .map(|(_, hits)| hits)
}

/// Heals one lease, or all, and waits for the cleanup. Returns the leases that needed it.
pub fn heal(agent: &AgentEndpoint, lease: Option<&str>) -> Result<Vec<String>, AgentCallError> {
    let mut connection = AgentConnection::open(agent)?;
    let before = connection.status()?;
    let mut leases = [before.active, before.unhealed].concat();
    leases.retain(|id| lease.is_none_or(|lease| lease == id));
    connection.call(&ControllerRequest::Heal {
        lease: lease.map(str::to_owned),
    })?;
    let is_listed = |ids: &[String]| ids.iter().any(|id| leases.contains(id));
    let started = Instant::now();
    while started.elapsed() < OPERATION_TIMEOUT {
        let status = connection.status()?;
        match (
            is_listed(&status.active),
            is_listed(&status.unhealed),
            status.cleanup_error,
        ) {
            (false, false, _) => return Ok(leases),
            (false, true, Some(reason)) if !status.recovering => {
                return Err(connection.rejected(format!("the cleanup failed: {reason}")));
            }
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Err(connection.rejected(format!("the cleanup did not finish within {OPERATION_TIMEOUT:?}")))
}
