//! Decisions for the steps of a QoS 2 exchange.

use super::{decide, DecisionContext};
use crate::device::{Event, ExactlyOnceCommand, ExactlyOnceStep, PacketIdChanged, Refusal, UnreleasedPacket};
use crate::id::DeviceId;

impl DecisionContext<'_> {
    pub(super) fn decide_exactly_once(&self, request: &ExactlyOnceCommand) -> Result<Vec<Event>, Refusal> {
        let ExactlyOnceCommand { fence, packet_id, step } = request;
        let changed = |packet| {
            let packet_id = *packet_id;
            Event::PacketIdChanged(Box::new(PacketIdChanged { packet_id, packet }))
        };
        if let ExactlyOnceStep::ReleaseInChild { gateway, .. } = step {
            return Ok(Vec::from_iter(self.has_packet_ids_of(gateway).then(|| changed(None))));
        }
        let Some(mut events) = self.admit(fence)? else {
            return Ok(Vec::new());
        };
        events.push(Event::OrdinalAdvanced { ordinal: fence.ordinal });
        let known = self.state.unreleased(*packet_id);
        #[cfg(feature = "planted")]
        let known = known.filter(|_| !crate::planted::is(crate::planted::Planted::NoDeduplication));
        let packet = match step {
            ExactlyOnceStep::Publish {
                digest,
                may_be_stored,
                command,
            } => {
                // A client that has lost its state reuses the ID for another message, which must not be dropped.
                let stored = UnreleasedPacket::Stored { digest: *digest };
                if *may_be_stored && known == Some(&stored) {
                    return Ok(events);
                }
                events = decide(self.key, self.state, command, self.policy, self.now)?;
                let is_refusal = |event: &Event| matches!(event, Event::SessionCommandRefused { .. });
                if events.iter().any(is_refusal) {
                    return Ok(events);
                }
                Some(stored)
            }
            ExactlyOnceStep::Delegate(child) => Some(UnreleasedPacket::Delegated(child.clone())),
            ExactlyOnceStep::Release if matches!(known, Some(UnreleasedPacket::Delegated(_))) => return Ok(events),
            ExactlyOnceStep::Release | ExactlyOnceStep::EndDelegation | ExactlyOnceStep::ReleaseInChild { .. } => None,
        };
        events.push(changed(packet));
        Ok(events)
    }

    /// A direct connection has packet IDs of its own.
    fn has_packet_ids_of(&self, gateway: &DeviceId) -> bool {
        match self.state.session.as_deref() {
            Some(session) => session.via.as_ref() == Some(gateway),
            None => self.registered().is_ok_and(|it| it.gateway.as_ref() == Some(gateway)),
        }
    }
}
