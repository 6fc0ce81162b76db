//! The node heartbeat task: confirms this node's leaderships to its peers, and controls which local replicas may start
//! an election.

use std::sync::Arc;
use std::time::Duration;

use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};

use super::peers::PeerRegistry;
use crate::aligned_tick;
use crate::raft::heartbeat;
use crate::transport::Transport;

/// How long an overloaded node waits for a connected leader before it starts an election.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(3);

pub struct Heartbeat {
    pub peers: Arc<PeerRegistry>,
    pub transport: Transport,
    pub interval: Duration,
}

impl Heartbeat {
    /// # Errors
    /// Never; the signature is that of a supervised task.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = tokio::time::sleep_until(aligned_tick::next(self.interval)) => self.beat(),
            }
        }
    }

    fn beat(&self) {
        let (peers, groups) = (&self.peers, self.peers.groups());
        let is_overloaded = peers.lag.is_overloaded();
        for group in &groups {
            let leader = || group.role().leader.filter(|leader| *leader != peers.me.node);
            // A connection is not enough: the leader may have restarted, or the group's thread there may be blocked.
            let is_leader_alive = || {
                leader().is_some_and(|leader| peers.is_connected(leader))
                    && group.has_leader_contact_within(LEADER_SILENCE_MAX)
            };
            group.allow_election(!(is_overloaded && is_leader_alive()));
        }
        if peers.router.level.get() >= Level::HEARTBEAT {
            heartbeat::beat(&self.transport, &groups, peers.lag.running());
        }
    }
}
