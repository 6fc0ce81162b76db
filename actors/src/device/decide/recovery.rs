//! Decisions for the writes that are recovered from the previously active stamp after a failover.

use super::working_state::WorkingState;
use super::DecisionContext;
use crate::device::document::CanonicalJson;
use crate::device::twin::apply_patch;
use crate::device::{
    AssignmentChange, DeviceRegistration, Event, Precondition, RecoveredChanges, RecoveredState, RecoveryCommand,
    Refusal, RegistrationStatus, SectionHistory, TwinFork, TwinForked, TwinSection,
};
use crate::edge::{EdgeEvent, EdgeIdentity};
use crate::rules;

impl DecisionContext<'_> {
    pub(super) fn recover(&self, command: &RecoveryCommand) -> Result<Vec<Event>, Refusal> {
        match command {
            RecoveryCommand::Telemetry { key, messages } => {
                self.registered()?;
                self.recover_telemetry(messages, key)
            }
            RecoveryCommand::Changes(changes) => {
                let mut working = WorkingState::new(self);
                working.recover(changes)?;
                Ok(working.events)
            }
            RecoveryCommand::State(recovered) => {
                self.registered()?;
                if self.policy.rules.definitions_version < recovered.definitions_version {
                    return Err(Refusal::TenantInactive);
                }
                let mut working = WorkingState::new(self);
                working.recover_state(recovered);
                Ok(working.events)
            }
        }
    }
}

impl WorkingState<'_> {
    fn recover(&mut self, changes: &RecoveredChanges) -> Result<(), Refusal> {
        // A device that was created again is not deleted, because it may have stored data here since the failover.
        let Some(theirs) = &changes.registration else {
            let is_former = |own: &DeviceRegistration| own.created_at < changes.since;
            if changes.was_deleted && self.state.registration.as_ref().is_some_and(is_former) {
                self.run_decision(|context| context.delete_device(Precondition::None))?;
            }
            return Ok(());
        };
        let own = self.state.registration.clone();
        let is_unchanged = own.as_ref().is_none_or(|own| own.updated_at < changes.since);
        match own {
            Some(own) => self.recover_registration(changes, &own, theirs)?,
            None if changes.was_created => self.run_decision(|context| {
                context.put_device(
                    theirs.status,
                    &theirs.gateway,
                    &theirs.credentials,
                    Precondition::Absent,
                )
            })?,
            None => return Ok(()),
        }
        if is_unchanged {
            let change = AssignmentChange::replace_with(theirs.assignment.as_deref());
            self.run_decision(|context| context.change_assignment(&change))?;
        }
        for (section, json) in &changes.sections {
            let own = self.state.twin.section(*section);
            if own.updated_at < Some(changes.since) && own.json.as_deref().unwrap_or("{}") != json {
                self.push(self.current().section_event(*section, json.clone()));
            }
        }
        for (message, expires_at) in &changes.messages {
            let ttl_secs = u32::try_from(expires_at.0.saturating_sub(self.now().0) / 1000).unwrap_or(u32::MAX);
            // The caller lists a message that was not queued as a conflict.
            let _ = self.run_decision(|context| context.enqueue_message(message, Some(ttl_secs)));
        }
        Ok(())
    }

    /// The caller lists what is left out as conflicts.
    fn recover_state(&mut self, recovered: &RecoveredState) {
        let own = self.state.edge_identity();
        if let Some(theirs) = recovered.edge.as_ref().filter(|theirs| adopts_identity(own, theirs)) {
            self.push(EdgeEvent::IdentityChanged(theirs.clone()).into());
        }
        let mut fork = TwinFork::of(&self.state, recovered.since);
        for history in &recovered.sections {
            self.merge_section(&mut fork, history);
        }
        if !recovered.sections.is_empty() && (self.state.fork.as_deref() != Some(&fork) || !self.events.is_empty()) {
            self.push(Event::TwinForked(Box::new(TwinForked { fork, is_merge: true })));
        }
        for alarm in &recovered.alarms {
            let (key, policy) = (self.context.key, self.context.policy);
            for event in rules::recover_alarm(alarm, (key, &self.state), policy, self.now()) {
                self.push(event);
            }
        }
    }

    fn merge_section(&mut self, fork: &mut TwinFork, history: &SectionHistory) {
        let section = history.section;
        let forked = fork.section_mut(section, &self.state.twin);
        forked.follow(history);
        if !history.is_complete {
            return;
        }
        let held = self.state.executions().held.iter();
        let managed = held.filter(|it| section == TwinSection::Desired && !it.overridden);
        let own = self.document(section);
        let outcome = forked.merge(&own, managed.map(|it| it.path.clone()).collect());
        let Some(patch) = outcome.map(|it| it.accepted).filter(|patch| !patch.is_empty()) else {
            return;
        };
        // The result may exceed the size limit.
        if let Ok(json) = apply_patch(section, own, patch.clone(), self.context.policy) {
            self.push(self.current().section_event(section, json));
            if section == TwinSection::Desired {
                self.protect(&CanonicalJson::JsonObject(patch).to_string());
            }
        }
    }

    fn recover_registration(
        &mut self,
        changes: &RecoveredChanges,
        own: &DeviceRegistration,
        theirs: &DeviceRegistration,
    ) -> Result<(), Refusal> {
        let is_unchanged = own.updated_at < changes.since;
        let is_disabled = theirs.status == RegistrationStatus::Disabled;
        let status = (changes.has_new_status && (is_unchanged || is_disabled)).then_some(theirs.status);
        let is_detached = theirs.gateway.is_none() && !changes.was_deleted;
        let gateway = (changes.has_new_gateway && (is_unchanged || is_detached)).then_some(&theirs.gateway);
        self.run_decision(|context| context.patch_device(status, gateway, &None, Precondition::None))?;
        let is_revoked = theirs.credentials.as_ref().is_none_or(|it| it.is_revoked()) && !changes.was_deleted;
        if changes.has_new_credentials && (is_unchanged || is_revoked) {
            self.run_decision(|context| context.set_credentials(&theirs.credentials, Precondition::None))?;
        }
        Ok(())
    }
}

/// An edge that has enrolled here or was revoked here keeps its identity. Of two unused tokens, the newer one counts.
fn adopts_identity(own: Option<&EdgeIdentity>, theirs: &EdgeIdentity) -> bool {
    let expiry = |it: &EdgeIdentity| it.token.map(|(_, expires_at)| expires_at);
    own.is_none_or(|own| {
        let is_newer = !theirs.public_key.is_empty() || expiry(theirs) > expiry(own);
        own.public_key.is_empty() && own.revoked_at.is_none() && is_newer
    })
}
