//! Decisions for a device's profile and login.

use super::working_state::WorkingState;
use super::DecisionContext;
use crate::device::{
    AssignmentChange, CloseCause, Command, Event, Login, LoginProof, ProfileEvent, Refusal, VerifiedCredential,
};

#[cfg(test)]
mod tests;

impl DecisionContext<'_> {
    pub(super) fn decide_with_assignment(
        &self,
        change: &AssignmentChange,
        command: &Command,
    ) -> Result<Vec<Event>, Refusal> {
        let is_registration = matches!(
            command,
            Command::PutDevice { .. }
                | Command::PatchDevice { .. }
                | Command::CreateDevice(_)
                | Command::CreateTestDevice(..)
        );
        if !is_registration {
            let reason = "only a change of the registration can set a profile or a login".to_owned();
            return Err(Refusal::ProfileInvalid { reason });
        }
        let events = self.decide(command)?;
        let working = WorkingState::after(self, &events).ok_or(Refusal::NotRegistered)?;
        let assigned = working.current().change_assignment(change)?;
        Ok([events, assigned].concat())
    }

    /// Ends the connection without its will. Another profile also ends the session, whose subscriptions are topics of
    /// the previous one.
    pub(super) fn change_assignment(&self, change: &AssignmentChange) -> Result<Vec<Event>, Refusal> {
        let old = self.registered()?.assignment.as_deref();
        let new = change.applied_to(old);
        if new.as_deref() == old {
            return Ok(Vec::new());
        }
        if !self.key.device.is_device() {
            let reason = "a module cannot have a profile or a login".to_owned();
            return Err(Refusal::ProfileInvalid { reason });
        }
        self.check_not_an_edge("it cannot have a profile or a login")?;
        let profile = new.as_ref().and_then(|it| it.profile.as_deref());
        let has_other_profile = profile != self.state.profile_name();
        let ended = self.state.session.as_deref().and_then(|session| {
            let generation = session.generation;
            if session.connected || session.lost {
                let expiry_secs = has_other_profile.then_some(0);
                let cause = CloseCause::Graceful { expiry_secs };
                Some(Event::SessionClosed { generation, cause })
            } else {
                has_other_profile.then_some(Event::SessionExpired { generation })
            }
        });
        let is_cleared = has_other_profile && self.state.profile.is_some();
        let cleared = is_cleared.then(|| ProfileEvent::Cleared.into());
        let login = new.as_ref().and_then(|it| it.login.as_ref());
        let revoked = self.state.login().filter(|old| old.is_token() && Some(*old) != login);
        let revoked = revoked.map(|old| ProfileEvent::TokenRevoked(old.digest()).into());
        let changed = Event::AssignmentChanged(new);
        Ok([ended, cleared, revoked, Some(changed)].into_iter().flatten().collect())
    }

    /// Checks that the alias through which the client came is not stale. Returns the credential if the login is a
    /// token; otherwise the client must still authenticate.
    pub(super) fn confirm_login(&self, given: &LoginProof) -> Result<Option<VerifiedCredential>, Refusal> {
        let registration = self.registered()?;
        let is_revoked = registration.credentials.as_ref().is_some_and(|it| it.is_revoked());
        match registration.login().filter(|login| login.digest() == given.digest) {
            Some(Login::Name(_)) => Ok(None),
            Some(Login::Token(_)) if given.is_protected && !is_revoked => Ok(Some(VerifiedCredential::LoginToken)),
            _ => Err(Refusal::NotProven),
        }
    }
}
