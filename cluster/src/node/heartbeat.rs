//! The node heartbeat task: confirms this node's leaderships to its peers, and runs the timeouts of its replicas.

use std::sync::Arc;
use std::time::Duration;

use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};

use super::peers::PeerRegistry;
use crate::aligned_tick;
use crate::raft::heartbeat;
use crate::transport::Transport;

pub struct Heartbeat {
    pub peers: Arc<PeerRegistry>,
    pub transport: Transport,
    pub interval: Duration,
}

impl Heartbeat {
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
            group.tick(is_overloaded);
        }
        if peers.router.level.get() >= Level::HEARTBEAT {
            heartbeat::beat(&self.transport, &groups, peers.lag.running());
        }
    }
}
