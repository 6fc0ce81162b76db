//! Decisions about a device's model. An announced model takes precedence over an explicit assignment, and that over a
//! standing one (`docs/internals/adr/0149`).

use std::convert::Infallible;

use super::working_state::WorkingState;
use super::DecisionContext;
use crate::device::twin::{has_standing_model, with_assigned_model, with_model, EXPLICIT, STANDING};
use crate::device::{device_view, Command, Event, Refusal, TwinSection};
use crate::payload::standing_model;

impl DecisionContext<'_> {
    /// Records the announced model ID, which is retained until the device announces another.
    pub(super) fn record_model(&self, model: &str) -> Option<Event> {
        self.model_event(with_model(self.stored_reported(), model))
    }

    /// Sets or removes the explicit assignment.
    pub(super) fn assign_model(&self, model: Option<&str>) -> Result<Vec<Event>, Refusal> {
        self.registered()?;
        let reported = self.stored_reported();
        if reported.is_some_and(has_standing_model) {
            // An edge receives both kinds of assignment as explicit ones.
            let is_unchanged = match self.policy.local_edge {
                Some(_) => with_assigned_model(reported, model, STANDING).is_none(),
                None => model.is_none(),
            };
            if is_unchanged {
                return Ok(Vec::new());
            }
        }
        let json = with_assigned_model(reported, model, EXPLICIT);
        Ok(Vec::from_iter(self.model_event(json)))
    }

    /// Returns a command's `events` plus the change of model that the standing assignments then require.
    pub(super) fn with_standing_model(&self, command: &Command, events: Vec<Event>) -> Vec<Event> {
        let is_requested = matches!(command, Command::ApplyStandingModel);
        let is_wrapper = matches!(command, Command::Audited { .. } | Command::ExactlyOnce(_));
        if !is_requested && (!events.iter().any(may_affect_model) || is_wrapper) {
            return events;
        }
        let rules = &self.policy.rules;
        let assignments = &rules.schemas(self.key.tenant).assignments;
        // A stale catalog would undo newer assignments.
        let is_authoritative = !rules.is_behind && self.policy.local_edge.is_none();
        if !is_authoritative || !self.key.device.is_device() || assignments.is_empty() && !is_requested {
            return events;
        }
        let Some(mut working) = WorkingState::after(self, &events) else {
            return events;
        };
        let Some(view) = device_view(&self.key.device, &working.state) else {
            return events;
        };
        let Ok(model) = standing_model::<Infallible>(assignments, &view, |section| {
            let json = working.state.twin.section(section).json.as_deref();
            Ok(json
                .and_then(|json| serde_json::from_str(json).ok())
                .unwrap_or_default())
        });
        let current = working.current();
        if let Some(event) = current.model_event(with_assigned_model(current.stored_reported(), model, STANDING)) {
            working.push(event);
            // Configurations can select by model.
            working.reconcile_settings(false, None);
        }
        [events, working.events].concat()
    }

    fn stored_reported(&self) -> Option<&str> {
        self.state.twin.section(TwinSection::Reported).json.as_deref()
    }

    fn model_event(&self, json: Option<String>) -> Option<Event> {
        Some(self.section_event(TwinSection::Reported, json?))
    }
}

/// Covers the fields that [`crate::payload::StandingAssignment`] allows in a condition.
fn may_affect_model(event: &Event) -> bool {
    match event {
        Event::TwinSectionChanged(change) => change.section != TwinSection::Desired,
        Event::DeviceRegistered { .. } | Event::Enrolled { .. } | Event::GatewayAssigned { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use crate::device::{apply, decide, split_model, DeviceState, Policy, SectionWrite, WriteMode, WriteOrigin};
    use crate::id::{DeviceId, DeviceKey, TenantId};
    use crate::payload::{StandingAssignment, TenantSchemas};
    use crate::rules::RuleSet;
    use crate::time::Timestamp;

    use super::*;

    /// The first assignment is the newest.
    fn policy(assignments: &[(&str, &str)], is_behind: bool) -> Policy {
        let parse = |(model, condition): &(&str, &str)| Arc::new(StandingAssignment::new(model, condition).unwrap());
        let schemas = TenantSchemas {
            assignments: assignments.iter().map(parse).collect(),
            ..TenantSchemas::default()
        };
        let mut rules = RuleSet::new(1, []).with_schemas(BTreeMap::from([(TenantId::DEFAULT, schemas)]));
        rules.is_behind = is_behind;
        Policy {
            rules: Arc::new(rules),
            ..Policy::default()
        }
    }

    fn tag(json: &str) -> Command {
        Command::UpdateTwin {
            origin: WriteOrigin::Operator,
            writes: vec![SectionWrite {
                section: TwinSection::Tags,
                mode: WriteMode::Merge,
                json: json.to_owned(),
            }],
            condition: None,
        }
    }

    fn run(state: &mut DeviceState, command: &Command, policy: &Policy) -> (Option<String>, usize) {
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("p-1").unwrap());
        let events = decide(&key, state, command, policy, Timestamp(1)).unwrap();
        for event in &events {
            apply(state, event, Timestamp(1)).unwrap();
        }
        let reported = state.twin.section(TwinSection::Reported).json.as_deref();
        (reported.and_then(|json| split_model(json).1), events.len())
    }

    #[test]
    fn standing_assignments_follow_the_device_and_yield_to_explicit_ones() {
        let both = policy(&[("new", "tags.kind = 'pump'"), ("old", "id LIKE 'p-%'")], false);
        let (none, stale) = (policy(&[], false), policy(&[], true));
        let mut state = DeviceState::default();
        for (step, (command, policy, model, events)) in [
            (Command::register(), &both, Some("old"), 2),
            (tag(r#"{"kind":"pump"}"#), &both, Some("new"), 2),
            (Command::ApplyStandingModel, &both, Some("new"), 0),
            (Command::AssignModel(None), &both, Some("new"), 0),
            (Command::AssignModel(Some("own".into())), &both, Some("own"), 1),
            (tag(r#"{"kind":null}"#), &both, Some("own"), 1),
            (Command::ApplyStandingModel, &none, Some("own"), 0),
            (Command::AssignModel(None), &both, Some("old"), 2),
            (Command::ApplyStandingModel, &stale, Some("old"), 0),
            (Command::ApplyStandingModel, &none, None, 1),
        ]
        .into_iter()
        .enumerate()
        {
            let expected = (model.map(str::to_owned), events);
            assert_eq!(run(&mut state, &command, policy), expected, "step {step}");
        }
    }

    #[test]
    fn an_announced_model_is_never_replaced() {
        let standing = with_assigned_model(None, Some("a"), STANDING);
        let announced = with_model(standing.as_deref(), "a");
        assert!(announced.is_some());
        for (model, kind) in [(Some("b"), STANDING), (None, STANDING), (Some("b"), EXPLICIT)] {
            assert_eq!(with_assigned_model(announced.as_deref(), model, kind), None);
        }
    }

    #[test]
    fn conditions_use_only_fields_whose_changes_are_followed() {
        for condition in ["model = 'a'", "connected", "desired.a = 1", "usage.messages > 1"] {
            assert!(StandingAssignment::new("m", condition).is_err(), "{condition}");
        }
        let filter = StandingAssignment::replaceable_devices();
        let sent = crate::expr::Expr::parse_from_peer(&filter.to_string(), crate::expr::ExprDialect::Device);
        assert_eq!(sent, Ok(filter));
    }
}
