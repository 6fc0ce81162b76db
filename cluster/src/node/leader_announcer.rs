//! Announces to every peer which shards this node leads and what makes it unfit: at once after a change, and
//! periodically, because nodes without a replica of a shard have no other source.

use std::sync::Arc;
use std::time::Duration;

use actors::shell::supervisor::{StopSignal, TaskError};
use actors::wire::codec;
use bytes::Bytes;

use super::peers::Peers;
use crate::router::protocol::{Leads, KIND_LEADS, KIND_UNFIT};
use crate::transport::{Class, Transport};

/// Time between two announcements of unchanged facts.
const REPEAT_EVERY: Duration = Duration::from_millis(500);

pub struct LeaderAnnouncer {
    pub peers: Arc<Peers>,
    pub transport: Transport,
}

impl LeaderAnnouncer {
    /// # Errors
    /// Never; the signature is that of a supervised task.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut changes = self.peers.router.leadership_changes();
        let mut unfit = self.peers.fitness.changes();
        loop {
            self.announce_leads();
            self.announce_unfit(unfit.has_changed().unwrap_or(false));
            unfit.mark_unchanged();
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                changed = changes.changed() => changed?,
                changed = unfit.changed() => {
                    changed?;
                    unfit.mark_changed();
                }
                () = crate::grid::sleep(REPEAT_EVERY) => {}
            }
        }
    }

    fn announce_leads(&self) {
        let leads = self.peers.router.led_here();
        if leads.is_empty() {
            return;
        }
        for peer in self.transport.peers() {
            let leads = Leads {
                boot: self.peers.me.boot,
                downlinks_sent: self.peers.downlink_counters.sent(peer),
                leads: leads.clone(),
            };
            let body = Bytes::from(codec::encode(&leads));
            // A peer that is not connected gets this when it connects.
            let _ = self.transport.notify(peer, Class::Device, KIND_LEADS, body);
        }
    }

    /// An empty list is sent once; after that, silence means the same.
    fn announce_unfit(&self, has_changed: bool) {
        let unfit = self.peers.fitness.now();
        if unfit.is_empty() && !has_changed {
            return;
        }
        let body = Bytes::from(codec::encode(&unfit));
        for peer in self.transport.peers() {
            let _ = self.transport.notify(peer, Class::Device, KIND_UNFIT, body.clone());
        }
    }
}
