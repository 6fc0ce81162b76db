//! Decisions for sessions whose topics a profile translates.

use super::DecisionContext;
use crate::device::twin::apply_write;
use crate::device::{
    CloseCause, Event, OpenSession, ProfileSessionCommand, ProfileSessionEvent, ProfileSessionState, Refusal,
    SectionWrite, TwinSection,
};
use crate::id::DeviceId;

impl DecisionContext<'_> {
    pub(super) fn decide_profile_session(&self, command: &ProfileSessionCommand) -> Result<Vec<Event>, Refusal> {
        match command {
            ProfileSessionCommand::Open {
                open,
                name,
                variables,
                will_patch,
            } if self.state.profile_name() == Some(&**name) => self.open_translated(open, |state, generation| {
                state.variables.clone_from(variables);
                state.will_patch = will_patch.clone().map(|patch| (generation, patch));
            }),
            ProfileSessionCommand::Identify(open) | ProfileSessionCommand::Open { open, .. } => {
                self.open_session(open).map(|_| Vec::new())
            }
            ProfileSessionCommand::OpenChild { open, is_heard } => self.open_child(open, *is_heard),
            ProfileSessionCommand::Bind { generation, variables } => {
                self.registered()?;
                let changed = self.change_profile_session(|state| state.variables.clone_from(variables));
                let is_current = self.state.last_generation == *generation && self.state.profile_name().is_some();
                Ok(Vec::from_iter(changed.filter(|_| is_current)))
            }
            ProfileSessionCommand::Report { patch } => {
                self.enabled()?;
                Ok(self.report_events(patch)?.collect())
            }
            ProfileSessionCommand::MarkAbsent { gateway } => self.mark_absent(gateway),
            ProfileSessionCommand::ReturnMessage { generation, number } => {
                let queued = self.state.messages().queued(*number);
                let is_counted = queued.is_some_and(|it| it.generation == *generation && it.deliveries > 0);
                let returned = ProfileSessionEvent::MessageReturned { number: *number };
                Ok(Vec::from_iter(is_counted.then(|| Event::from(returned))))
            }
        }
    }

    /// Decides a plain `OpenSession`. A device with a profile is only authenticated.
    pub(super) fn open_untranslated(&self, open: &OpenSession) -> Result<Vec<Event>, Refusal> {
        let mut events = self.open_session(open)?;
        if self.state.requires_profile(open) {
            events.clear();
        }
        Ok(events)
    }

    /// The events that patch the twin when the will of the stored session is published.
    pub(super) fn will_patch_events(&self) -> Option<impl Iterator<Item = Event>> {
        let (generation, patch) = self.state.profile_session()?.will_patch.as_ref()?;
        self.state
            .session
            .as_deref()
            .filter(|it| it.generation == *generation)?;
        self.report_events(patch).ok()
    }

    fn report_events(&self, patch: &str) -> Result<impl Iterator<Item = Event>, Refusal> {
        let write = SectionWrite::merge(TwinSection::Reported, patch.to_owned());
        let stored = self.state.twin.section(write.section).json.as_deref();
        let json = apply_write(stored, &write, self.policy)?;
        let changed = self.section_event(write.section, json);
        Ok([changed].into_iter().chain(self.buffer_twin_write(&write)))
    }

    /// `change` gets the generation of the new session. It is not called for a retry.
    fn open_translated(
        &self,
        open: &OpenSession,
        change: impl FnOnce(&mut ProfileSessionState, u64),
    ) -> Result<Vec<Event>, Refusal> {
        let mut events = self.open_session(open)?;
        if events.iter().any(|event| matches!(event, Event::SessionOpened(_))) {
            let generation = self.state.last_generation.saturating_add(1);
            events.extend(self.change_profile_session(|state| change(state, generation)));
        }
        Ok(events)
    }

    fn open_child(&self, open: &OpenSession, is_heard: bool) -> Result<Vec<Event>, Refusal> {
        let events = self.open_translated(open, |state, generation| {
            (state.child_generation, state.is_absent) = (generation, false);
        })?;
        let direct = self.session().filter(|it| it.connected && it.via.is_none());
        let is_absent = self.state.profile_session().is_some_and(|it| it.is_absent);
        if !is_heard && (is_absent || direct.is_some()) {
            let live = direct.map(|session| session.generation);
            return Err(Refusal::StaleSession { given: 0, live });
        }
        Ok(events)
    }

    fn mark_absent(&self, gateway: &DeviceId) -> Result<Vec<Event>, Refusal> {
        self.check_gateway(gateway)?;
        let session = self.session().filter(|it| it.via.as_ref() == Some(gateway));
        let mut events = session.map_or_else(Vec::new, |it| self.close_session(it.generation, CloseCause::Abrupt));
        events.extend(self.change_profile_session(|state| state.is_absent = true));
        Ok(events)
    }

    fn change_profile_session(&self, change: impl FnOnce(&mut ProfileSessionState)) -> Option<Event> {
        let old = self.state.profile_session().cloned().unwrap_or_default();
        let mut new = old.clone();
        change(&mut new);
        (new != old).then(|| ProfileSessionEvent::Changed(new).into())
    }
}
