//! Announces this node's leaderships and health issues to every peer, immediately after a change and periodically.
//! Nodes without a replica of a shard have no other way to learn its leader.

use std::sync::Arc;
use std::time::Duration;

use actors::shell::supervisor::{StopSignal, TaskError};
use actors::wire::codec;
use bytes::Bytes;

use super::peers::PeerRegistry;
use crate::router::protocol::{LeadershipAnnouncement, KIND_LEADERSHIPS, KIND_UNHEALTHY};
use crate::transport::{TrafficClass, Transport};

/// Interval between announcements when nothing changes.
const REPEAT_EVERY: Duration = Duration::from_millis(500);

pub struct LeaderAnnouncer {
    pub peers: Arc<PeerRegistry>,
    pub transport: Transport,
}

impl LeaderAnnouncer {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut changes = self.peers.router.leadership_changes();
        let mut issues = self.peers.health.changes();
        loop {
            self.announce_leads();
            self.announce_health(issues.has_changed().unwrap_or(false));
            issues.mark_unchanged();
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                changed = changes.changed() => changed?,
                changed = issues.changed() => {
                    changed?;
                    issues.mark_changed();
                }
                () = crate::aligned_tick::sleep(REPEAT_EVERY) => {}
            }
        }
    }

    fn announce_leads(&self) {
        let leads = self.peers.router.local_leaderships();
        if leads.is_empty() {
            return;
        }
        for peer in self.transport.peers() {
            self.peers.downlink_counters.announce(peer, |downlinks_sent| {
                let leads = LeadershipAnnouncement {
                    boot: self.peers.me.boot,
                    downlinks_sent,
                    leads: leads.clone(),
                };
                let body = Bytes::from(codec::encode(&leads));
                // A peer that is not connected gets this when it connects.
                let _ = self
                    .transport
                    .notify(peer, TrafficClass::Device, KIND_LEADERSHIPS, body);
            });
        }
    }

    /// An empty list is sent once; after that, silence means the same.
    fn announce_health(&self, has_changed: bool) {
        let issues = self.peers.health.current();
        if issues.is_empty() && !has_changed {
            return;
        }
        let body = Bytes::from(codec::encode(&issues));
        for peer in self.transport.peers() {
            let _ = self
                .transport
                .notify(peer, TrafficClass::Device, KIND_UNHEALTHY, body.clone());
        }
    }
}
