//! Decisions for [`ProfileCommand`].

use super::DecisionContext;
use crate::device::{Event, Precondition, ProfileCommand, Refusal, RegistrationStatus};
use crate::edge::{EdgeEvent, MirrorExtension, StateRecord};
use crate::id::DeviceId;

impl DecisionContext<'_> {
    pub(super) fn decide_profile(&self, command: &ProfileCommand) -> Result<Vec<Event>, Refusal> {
        match command {
            ProfileCommand::RegisterChild { gateway } => self.register_child(gateway),
            ProfileCommand::Session(command) => self.decide_profile_session(command),
        }
    }

    /// On an edge, the child is a mirror from the start, so that everything it sends is buffered after its registration.
    fn register_child(&self, gateway: &DeviceId) -> Result<Vec<Event>, Refusal> {
        let (status, gateway) = (RegistrationStatus::Enabled, gateway.clone());
        let mut events = self.put_device(status, &Some(gateway.clone()), &None, Precondition::Absent)?;
        if let Some(Event::DeviceRegistered { automatic, .. }) = events.first_mut() {
            *automatic = true;
        }
        if let Some(edge) = &self.policy.local_edge {
            events.push(EdgeEvent::MirrorExtended(MirrorExtension::default()).into());
            events.push(edge.buffer(StateRecord::ChildRegistered { gateway }));
        }
        Ok(events)
    }
}
