//! What faults do to the traffic with one peer: asked by the transport for every frame.
//!
//! Decides only; the transport drops, delays, flips and closes. A stream has no lost or swapped
//! frames, so what stands for them here keeps to what a network can do to TCP: see the catalogue.

use std::sync::Arc;
use std::time::Duration;

use actors::id::NodeId;
use tokio::sync::watch;

use super::kind::{FaultArea, LinkDirection, NodeFault};
use super::table::Faults;

/// One node's traffic with `peer`, on every connection between the two.
#[derive(Clone)]
pub struct PeerLinkFaults {
    faults: Arc<Faults>,
    peer: NodeId,
}

/// How an outgoing frame is to be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrameEffects {
    /// Not before so long; nothing behind it on the same connection is earlier.
    pub delay: Duration,
    /// How long the line is busy with it.
    pub transmit_time: Duration,
    /// This bit of the frame is the wrong way round.
    pub flipped_bit: Option<usize>,
    /// Written a second time.
    pub duplicate: bool,
    /// Only so many bytes, and the connection ends.
    pub cut_after: Option<usize>,
}

/// How a connection is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectKind {
    /// Both sides see it.
    Cut,
    /// Only this side; the other one's stays open, and nothing comes over it.
    HalfOpen,
}

/// What becomes of a connection that somebody opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectOutcome {
    Open,
    /// Refused, as where nobody listens.
    Refused,
    /// What is said vanishes.
    Blackholed,
}

impl PeerLinkFaults {
    pub(super) fn new(faults: Arc<Faults>, peer: NodeId) -> Self {
        Self { faults, peer }
    }

    /// Whether any link of this node has a fault; `false` costs nothing.
    pub fn has_faults(&self) -> bool {
        self.faults.has_faults(FaultArea::Link)
    }

    /// Whether the messages of a frame that goes `way` vanish.
    pub fn drops(&self, frame_direction: LinkDirection) -> bool {
        self.has_faults() && self.loses(|direction| direction.covers(frame_direction))
    }

    fn loses(&self, applies_to: impl Fn(LinkDirection) -> bool) -> bool {
        let losing = self.faults.active_leases(|fault| match fault {
            NodeFault::LinkDrop {
                peer,
                direction,
                percent,
            } if peer.include(self.peer) && applies_to(*direction) => Some(*percent),
            _ => None,
        });
        losing.iter().any(|(lease, percent)| lease.triggers(*percent))
    }

    /// What becomes of a connection that is dialed, or that comes in.
    pub fn connect_outcome(&self) -> ConnectOutcome {
        if !self.has_faults() {
            return ConnectOutcome::Open;
        }
        match self.disconnect_kind() {
            Some(DisconnectKind::Cut) => return ConnectOutcome::Refused,
            Some(DisconnectKind::HalfOpen) => return ConnectOutcome::Blackholed,
            None => {}
        }
        // What either side says is lost: nobody gets to know the other.
        match self.loses(|_| true) {
            true => ConnectOutcome::Blackholed,
            false => ConnectOutcome::Open,
        }
    }

    /// How the next frame of `bytes` bytes is written.
    pub fn frame_effects(&self, bytes: usize) -> FrameEffects {
        let mut effects = FrameEffects::default();
        let active_faults = self.faults.active_leases(|fault| match fault {
            NodeFault::LinkLatency { peer, .. }
            | NodeFault::LinkDuplicate { peer, .. }
            | NodeFault::LinkReorder { peer, .. }
            | NodeFault::LinkCorrupt { peer, .. }
            | NodeFault::LinkBandwidth { peer, .. }
            | NodeFault::LinkReset { peer, .. }
                if peer.include(self.peer) =>
            {
                Some(fault.clone())
            }
            _ => None,
        });
        for (lease, fault) in active_faults {
            match fault {
                NodeFault::LinkLatency { ms, jitter_ms, .. } => {
                    lease.hit();
                    effects.delay += Duration::from_millis(ms + lease.random_below(jitter_ms + 1));
                }
                NodeFault::LinkReorder { percent, ms, .. } if lease.triggers(percent) => {
                    effects.delay += Duration::from_millis(ms);
                }
                NodeFault::LinkBandwidth { bytes_per_second, .. } => {
                    lease.hit();
                    effects.transmit_time += Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
                }
                NodeFault::LinkDuplicate { percent, .. } if lease.triggers(percent) => effects.duplicate = true,
                NodeFault::LinkCorrupt { percent, .. } if lease.triggers(percent) => {
                    effects.flipped_bit = Some(lease.random_below(bytes as u64 * 8) as usize);
                }
                NodeFault::LinkReset { percent, .. } if lease.triggers(percent) => {
                    effects.cut_after = Some(lease.random_below(bytes as u64) as usize);
                }
                _ => {}
            }
        }
        effects
    }

    /// Whether frames are held back.
    pub fn delays_frames(&self) -> bool {
        let holding = self.faults.active_leases(|fault| match fault {
            NodeFault::LinkLatency { peer, .. }
            | NodeFault::LinkReorder { peer, .. }
            | NodeFault::LinkBandwidth { peer, .. }
                if peer.include(self.peer) =>
            {
                Some(())
            }
            _ => None,
        });
        !holding.is_empty()
    }

    /// Returns when no frame need be held back any more.
    pub async fn wait_until_undelayed(&self) {
        let mut changes = self.faults.changes();
        loop {
            changes.borrow_and_update();
            if !self.delays_frames() {
                return;
            }
            changed(&mut changes).await;
        }
    }

    fn disconnect_kind(&self) -> Option<DisconnectKind> {
        let disconnect_kind = self.faults.active_leases(|fault| match fault {
            NodeFault::LinkCut { peer } if peer.include(self.peer) => Some(DisconnectKind::Cut),
            NodeFault::LinkHalfOpen { peer } if peer.include(self.peer) => Some(DisconnectKind::HalfOpen),
            _ => None,
        });
        let (lease, kind) = disconnect_kind.into_iter().next()?;
        lease.hit();
        Some(kind)
    }

    /// Returns when a connection with this peer must end, and how.
    pub async fn wait_for_disconnect(&self) -> DisconnectKind {
        let mut changes = self.faults.changes();
        loop {
            changes.borrow_and_update();
            if let Some(kind) = self.has_faults().then(|| self.disconnect_kind()).flatten() {
                return kind;
            }
            changed(&mut changes).await;
        }
    }

    /// Returns when connections that are open on one side only need not be kept any more.
    pub async fn wait_until_healed(&self) {
        let mut changes = self.faults.changes();
        loop {
            changes.borrow_and_update();
            let half_open = self.faults.active_leases(|fault| match fault {
                NodeFault::LinkHalfOpen { peer } if peer.include(self.peer) => Some(()),
                _ => None,
            });
            if half_open.is_empty() {
                return;
            }
            changed(&mut changes).await;
        }
    }
}

async fn changed(changes: &mut watch::Receiver<u64>) {
    if changes.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
