//! Fault injection for traffic with one peer. The transport consults it for every frame.
//!
//! This module only decides; the transport applies the drop, delay, corruption or close. A TCP stream cannot lose or
//! reorder frames, so these faults are modelled by their effect on TCP; see `docs/reference/chaos-leases.md`.

use std::sync::Arc;
use std::time::Duration;

use actor_types::id::NodeId;
use tokio::sync::watch;

use super::kind::{FaultArea, LinkDirection, NodeFault};
use super::table::Faults;

/// The faults on all connections between this node and `peer`.
#[derive(Clone)]
pub struct PeerLinkFaults {
    faults: Arc<Faults>,
    peer: NodeId,
}

/// The faults to apply to an outgoing frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrameEffects {
    /// Delay before writing. Later frames on the same connection do not overtake it.
    pub delay: Duration,
    /// Simulated transmission time.
    pub transmit_time: Duration,
    /// Index of the bit to flip in the frame.
    pub flipped_bit: Option<usize>,
    pub duplicate: bool,
    /// Write only this many bytes, then close the connection.
    pub cut_after: Option<usize>,
}

/// How an injected fault closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectKind {
    /// Both sides see the connection close.
    Cut,
    /// Only this side closes; the peer's side stays open and receives nothing.
    HalfOpen,
}

/// The outcome of a connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectOutcome {
    Open,
    /// Refused, as if the port were closed.
    Refused,
    /// All traffic is silently discarded.
    Blackholed,
}

impl PeerLinkFaults {
    pub(super) fn new(faults: Arc<Faults>, peer: NodeId) -> Self {
        Self { faults, peer }
    }

    /// Cheap check for whether any link of this node has a fault.
    pub fn has_faults(&self) -> bool {
        self.faults.has_faults(FaultArea::Link)
    }

    /// Whether to drop the messages of a frame in the given direction.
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

    /// The outcome for a new inbound or outbound connection.
    pub fn connect_outcome(&self) -> ConnectOutcome {
        if !self.has_faults() {
            return ConnectOutcome::Open;
        }
        match self.disconnect_kind() {
            Some(DisconnectKind::Cut) => return ConnectOutcome::Refused,
            Some(DisconnectKind::HalfOpen) => return ConnectOutcome::Blackholed,
            None => {}
        }
        // A drop in either direction prevents the handshake.
        if self.loses(|_| true) {
            ConnectOutcome::Blackholed
        } else {
            ConnectOutcome::Open
        }
    }

    /// The faults to apply to the next frame, which is `bytes` long.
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

    /// Whether a fault currently delays frames.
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

    /// Waits until no fault delays frames.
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

    /// Waits until a fault requires closing the connections to this peer.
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

    /// Waits until no half-open fault is active.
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
