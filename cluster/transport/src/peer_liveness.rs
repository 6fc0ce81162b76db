//! State machine for the liveness of a peer's process, which produces the events for the handler.
//!
//! It is pure: connection evidence in, events out.

use super::PeerEvent;

/// Number of interrupted handshakes tolerated before a broken connection counts as lost. A process that is being killed
/// may still accept a connection and then drop it.
const INTERRUPTED_HANDSHAKES_MAX: u32 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerLiveness {
    /// Never connected, or known to have exited.
    #[default]
    Unknown,
    Connected {
        boot: u64,
    },
    /// The connection just ended, and it is not yet known whether the process is alive.
    Broken {
        boot: u64,
        unclear: u32,
    },
    /// `Lost` has been reported to the handler.
    Lost {
        boot: u64,
    },
}

impl PeerLiveness {
    pub fn connected(&mut self, now: u64) -> Vec<PeerEvent> {
        let connected = PeerEvent::Connected { boot: now };
        let events = match *self {
            Self::Unknown => vec![connected],
            Self::Connected { boot } | Self::Broken { boot, .. } | Self::Lost { boot } if boot != now => {
                vec![PeerEvent::ProcessGone, connected]
            }
            Self::Connected { .. } | Self::Broken { .. } => vec![PeerEvent::Lost, connected],
            Self::Lost { .. } => vec![connected],
        };
        *self = Self::Connected { boot: now };
        events
    }

    /// The connection ended unexpectedly, and the cause must be determined.
    pub fn disconnected(&mut self) {
        if let Self::Connected { boot } = *self {
            *self = Self::Broken { boot, unclear: 0 };
        }
    }

    /// The connection timed out, or the peer cannot be reached.
    pub fn unreachable(&mut self) -> Option<PeerEvent> {
        match *self {
            Self::Connected { boot } | Self::Broken { boot, .. } => {
                *self = Self::Lost { boot };
                Some(PeerEvent::Lost)
            }
            Self::Unknown | Self::Lost { .. } => None,
        }
    }

    /// The connection was refused at the peer's address.
    pub fn refused(&mut self) -> Option<PeerEvent> {
        (std::mem::take(self) != Self::Unknown).then_some(PeerEvent::ProcessGone)
    }

    /// A stream was opened but broke before the handshake completed.
    pub fn unclear(&mut self) -> Option<PeerEvent> {
        match self {
            Self::Broken { unclear, .. } if *unclear < INTERRUPTED_HANDSHAKES_MAX => {
                *unclear += 1;
                None
            }
            _ => self.unreachable(),
        }
    }

    /// Whether the next attempt determines the peer's state and should not be delayed.
    pub fn is_urgent(&self) -> bool {
        matches!(self, Self::Broken { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_boot_means_that_the_old_process_is_gone() {
        let mut liveness = PeerLiveness::default();
        assert_eq!(liveness.connected(1), [PeerEvent::Connected { boot: 1 }]);
        liveness.disconnected();
        assert_eq!(
            liveness.connected(2),
            [PeerEvent::ProcessGone, PeerEvent::Connected { boot: 2 }]
        );
    }

    #[test]
    fn refused_connection_reports_exit_once() {
        let mut liveness = PeerLiveness::default();
        assert_eq!(liveness.refused(), None, "a peer that never connected has not exited");
        liveness.connected(1);
        liveness.disconnected();
        assert_eq!(liveness.refused(), Some(PeerEvent::ProcessGone));
        assert_eq!(liveness.refused(), None);
        assert_eq!(liveness.connected(2), [PeerEvent::Connected { boot: 2 }]);
    }

    #[test]
    fn a_silent_peer_is_lost_and_may_turn_out_to_be_gone() {
        let mut liveness = PeerLiveness::default();
        liveness.connected(1);
        assert_eq!(liveness.unreachable(), Some(PeerEvent::Lost));
        assert_eq!(liveness.unreachable(), None);
        assert_eq!(liveness.refused(), Some(PeerEvent::ProcessGone));
    }

    #[test]
    fn interrupted_handshakes_are_retried_a_few_times() {
        let mut liveness = PeerLiveness::default();
        liveness.connected(1);
        liveness.disconnected();
        for _ in 0..INTERRUPTED_HANDSHAKES_MAX {
            assert_eq!(liveness.unclear(), None);
            assert!(liveness.is_urgent());
        }
        assert_eq!(liveness.unclear(), Some(PeerEvent::Lost));
        assert!(!liveness.is_urgent());
        assert_eq!(liveness.connected(1), [PeerEvent::Connected { boot: 1 }]);
    }
}
