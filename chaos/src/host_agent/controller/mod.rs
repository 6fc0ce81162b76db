//! The controller's side of the agent protocol: status queries, distributed load, and the faults of a drill.

mod connection;
mod drill;
mod lease;
mod load;

use simulator::run::distributed::{AnchoredClock, ClockEstimate};

use super::config::AgentEndpoint;
use super::protocol::HostStatus;

pub use connection::{AgentCallError, AgentConnection, SessionKeepAlive};
pub use drill::DrillAgents;
pub use lease::{heal, hits, inject};
pub use load::load_agents;

/// An agent that responded.
#[derive(Clone, Debug)]
pub struct ReachableAgent {
    pub endpoint: AgentEndpoint,
    pub status: HostStatus,
    pub clock: ClockEstimate,
}

/// Queries all agents concurrently. The results are in the order of `agents`.
pub fn query(agents: &[AgentEndpoint]) -> Vec<Result<ReachableAgent, AgentCallError>> {
    concurrently(agents, |endpoint| {
        let mut connection = AgentConnection::open(endpoint)?;
        Ok(ReachableAgent {
            endpoint: endpoint.clone(),
            status: connection.status()?,
            clock: connection.estimate_clock(&AnchoredClock::start())?,
        })
    })
}

/// Applies `each` on one thread per item, so that the timeouts of unreachable agents do not add up.
pub fn concurrently<I: Send, T: Send>(items: impl IntoIterator<Item = I>, each: impl Fn(I) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| each(item))).collect();
        let results = threads.into_iter().map(|thread| thread.join());
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// # Errors
/// Returns every error, one per line.
pub fn require_all<T, E: ToString>(results: Vec<Result<T, E>>) -> Result<Vec<T>, String> {
    let errors: Vec<String> = results
        .iter()
        .filter_map(|result| result.as_ref().err().map(E::to_string))
        .collect();
    if errors.is_empty() {
        Ok(results.into_iter().flatten().collect())
    } else {
        Err(errors.join("\n"))
    }
}
