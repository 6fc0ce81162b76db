//! A working copy of a device's state, on which jobs and configurations derive follow-up events within one command.

use std::convert::Infallible;

use super::DecisionContext;
use crate::device::document::{parse_object, CanonicalObject};
use crate::device::{
    apply, device_view, DeviceSession, DeviceState, Event, Qos, Refusal, SectionWrite, TwinSection, WriteOrigin,
};
use crate::expr::Expr;
use crate::payload::TenantSchemas;
use crate::time::Timestamp;

/// A working copy of the device state with the events decided so far applied, used to derive follow-up events.
pub(super) struct WorkingState<'a> {
    pub(super) context: &'a DecisionContext<'a>,
    pub(super) state: DeviceState,
    pub(super) events: Vec<Event>,
    /// The reason a configuration's settings could not be written to the twin.
    pub(super) settings_error: Option<Refusal>,
}

impl<'a> WorkingState<'a> {
    pub(super) fn new(context: &'a DecisionContext<'a>) -> Self {
        Self {
            context,
            state: context.state.clone(),
            events: Vec::new(),
            settings_error: None,
        }
    }

    /// Returns `None` if the device is not registered afterwards or the events cannot be applied.
    pub(super) fn after(context: &'a DecisionContext<'a>, events: &[Event]) -> Option<Self> {
        let mut state = context.state.clone();
        for event in events {
            apply(&mut state, event, context.now).ok()?;
        }
        state.registration.as_ref()?;
        Some(Self {
            context,
            state,
            events: Vec::new(),
            settings_error: None,
        })
    }

    pub(super) fn now(&self) -> Timestamp {
        self.context.now
    }

    pub(super) fn schemas(&self) -> &TenantSchemas {
        self.context.policy.rules.schemas(self.context.key.tenant)
    }

    pub(super) fn push(&mut self, event: Event) {
        // The event was decided on this state, so applying it should succeed.
        if apply(&mut self.state, &event, self.context.now).is_ok() {
            self.events.push(event);
        }
    }

    /// The context for a decision on the working state.
    pub(super) fn current(&self) -> DecisionContext<'_> {
        DecisionContext {
            state: &self.state,
            ..*self.context
        }
    }

    /// Runs another decision on the working state and applies its events.
    pub(super) fn run_decision(
        &mut self,
        act: impl FnOnce(&DecisionContext<'_>) -> Result<Vec<Event>, Refusal>,
    ) -> Result<(), Refusal> {
        let events = act(&self.current())?;
        events.into_iter().for_each(|event| self.push(event));
        Ok(())
    }

    pub(super) fn write(&mut self, origin: &WriteOrigin, writes: &[SectionWrite]) -> Result<(), Refusal> {
        self.run_decision(|context| {
            let mut events = Vec::new();
            context.update_twin(origin, writes, None, &mut events)?;
            Ok(events)
        })
    }

    pub(super) fn document(&self, section: TwinSection) -> CanonicalObject {
        let json = self.state.twin.section(section).json.as_deref();
        json.and_then(|json| parse_object(json).ok()).unwrap_or_default()
    }

    pub(super) fn matches(&self, condition: &Expr) -> bool {
        let Some(view) = device_view(&self.context.key.device, &self.state) else {
            return false;
        };
        let mut read = |section| -> Result<serde_json::Value, Infallible> {
            let json = self.state.twin.section(section).json.as_deref();
            Ok(json
                .and_then(|json| serde_json::from_str(json).ok())
                .unwrap_or_default())
        };
        match crate::expr::DeviceFacts::new(&view)
            .at(self.now())
            .evaluate_lazily(&mut read, |facts| condition.matches(facts))
        {
            Ok(is) => is,
            Err(never) => match never {},
        }
    }

    pub(super) fn session(&self) -> Option<&DeviceSession> {
        self.state.session.as_deref().filter(|session| session.connected)
    }

    pub(super) fn subscribes_only_with_qos_0(&self) -> bool {
        let subscriptions = self.session().map_or(&[][..], |session| &session.subscriptions);
        !subscriptions.is_empty() && subscriptions.iter().all(|it| it.qos == Qos::AtMostOnce)
    }

    /// Whether the command connected or disconnected the device.
    pub(super) fn session_changed(&self) -> bool {
        let before = self
            .context
            .state
            .session
            .as_deref()
            .filter(|session| session.connected);
        before.map(|session| session.generation) != self.session().map(|session| session.generation)
    }
}
