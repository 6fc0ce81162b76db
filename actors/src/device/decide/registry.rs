//! Decisions for creating, updating and deleting a device's registration, with preconditions.

use super::working_state::WorkingState;
use super::DecisionContext;
use crate::device::jobs::ExecutionReason;
use crate::device::{
    CloseCause, DeviceCredentials, Event, NewDevice, Precondition, Refusal, RegistrationStatus, VerifiedCredential,
    WriteOrigin,
};
use crate::edge::EdgeEvent;
use crate::id::DeviceId;

impl DecisionContext<'_> {
    pub(super) fn put_device(
        &self,
        status: RegistrationStatus,
        gateway: &Option<DeviceId>,
        credentials: &Option<Box<DeviceCredentials>>,
        condition: Precondition,
    ) -> Result<Vec<Event>, Refusal> {
        self.check_precondition(condition)?;
        if self.state.registration.is_some() {
            return self.patch_device(Some(status), Some(gateway), credentials, condition);
        }
        self.check_id_not_reserved()?;
        let mut events = vec![Event::DeviceRegistered {
            status,
            automatic: false,
        }];
        self.assign_gateway(None, gateway, &mut events)?;
        if credentials.is_some() {
            events.extend(self.change_credentials(credentials)?);
        }
        Ok(events)
    }

    pub(super) fn put_with_twin(&self, new: &NewDevice, condition: Precondition) -> Result<Vec<Event>, Refusal> {
        let mut events = self.put_device(new.status, &new.gateway, &new.credentials, condition)?;
        if events.is_empty() {
            // Changes the etag, which also covers the twin.
            events.push(Event::StatusChanged { status: new.status });
        }
        if !new.writes.is_empty() {
            let mut working = WorkingState::after(self, &events).ok_or(Refusal::NotRegistered)?;
            working.write(&WriteOrigin::Operator, &new.writes)?;
            events.append(&mut working.events);
        }
        Ok(events)
    }

    pub(super) fn patch_device(
        &self,
        status: Option<RegistrationStatus>,
        gateway: Option<&Option<DeviceId>>,
        credentials: &Option<Box<DeviceCredentials>>,
        condition: Precondition,
    ) -> Result<Vec<Event>, Refusal> {
        let registration = self.registered()?;
        self.check_precondition(condition)?;
        let change = status.filter(|status| *status != registration.status);
        let mut events = Vec::from_iter(change.map(|status| Event::StatusChanged { status }));
        if change == Some(RegistrationStatus::Disabled) && self.policy.edge_of(self.key, self.state).is_some() {
            events.push(EdgeEvent::Disabled(self.now).into());
        }
        if let Some(gateway) = gateway {
            self.assign_gateway(registration.gateway.as_ref(), gateway, &mut events)?;
        }
        if credentials.is_some() {
            events.extend(self.change_credentials(credentials)?);
        }
        Ok(events)
    }

    /// Closes a session that runs through the previous gateway device, which may no longer act for this device.
    fn assign_gateway(
        &self,
        old: Option<&DeviceId>,
        new: &Option<DeviceId>,
        events: &mut Vec<Event>,
    ) -> Result<(), Refusal> {
        if self.key.device.is_login() {
            return self.point_alias(new, events);
        }
        if new.as_ref() == Some(&self.key.device) {
            let reason = "a device cannot be its own gateway; omit the gateway".to_owned();
            return Err(Refusal::GatewayInvalid { reason });
        }
        if new
            .as_ref()
            .is_some_and(|gateway| !(gateway.is_device() && self.key.device.is_device()))
        {
            let reason = "a module cannot be or have a gateway".to_owned();
            return Err(Refusal::GatewayInvalid { reason });
        }
        if old == new.as_ref() {
            return Ok(());
        }
        self.check_not_an_edge("it cannot have a gateway, because edges do not nest")?;
        let session = self.state.session.as_deref();
        let must_move = self.is_exclusive_edge(self.edge_with_gateway(new.as_ref()).as_ref());
        let orphan = session.filter(|s| (s.connected || s.lost) && (s.via.is_some() || must_move) && s.via != *new);
        events.extend(orphan.map(|session| Event::SessionClosed {
            generation: session.generation,
            cause: CloseCause::Abrupt,
        }));
        let gateway = new.clone();
        events.push(Event::GatewayAssigned { gateway });
        events.extend(self.follow_gateway(new.as_ref()));
        Ok(())
    }

    /// An alias has its device as its gateway. With an edge there, it would be mirrored like a device.
    fn point_alias(&self, device: &Option<DeviceId>, events: &mut Vec<Event>) -> Result<(), Refusal> {
        if let Some(edge) = self.edge_with_gateway(device.as_ref()) {
            return Err(Refusal::edge(format!("{edge} is an edge; it cannot have a login")));
        }
        let gateway = device.clone();
        events.push(Event::GatewayAssigned { gateway });
        Ok(())
    }

    pub(super) fn set_credentials(
        &self,
        credentials: &Option<Box<DeviceCredentials>>,
        condition: Precondition,
    ) -> Result<Vec<Event>, Refusal> {
        self.registered()?;
        self.check_precondition(condition)?;
        self.change_credentials(credentials)
    }

    /// Changes the credentials, and closes the session if the credential it was opened with is no longer valid.
    fn change_credentials(&self, credentials: &Option<Box<DeviceCredentials>>) -> Result<Vec<Event>, Refusal> {
        let known = self
            .state
            .registration
            .as_ref()
            .and_then(|known| known.credentials.as_ref());
        if let Some(credentials) = credentials {
            credentials.check()?;
        }
        let is_unchanged = match (known, credentials) {
            (Some(known), Some(new)) => known.is_stored_as(new),
            (known, new) => known.is_none() && new.is_none(),
        };
        if is_unchanged {
            return Ok(Vec::new());
        }
        let has_other_keys = !DeviceCredentials::are_same_keys(known.map(Box::as_ref), credentials.as_deref());
        if has_other_keys {
            self.check_not_an_edge(
                "to replace its key, run `holdfast edge create NAME --replace` and enroll it again",
            )?;
        }
        let is_still_valid = |proven: &VerifiedCredential| match credentials {
            Some(credentials) => credentials.covers(proven),
            None => {
                self.policy.open_devices
                    || matches!(proven, VerifiedCredential::Gateway | VerifiedCredential::LoginToken)
            }
        };
        let session = self.state.session.as_deref();
        let ended = session.filter(|s| (s.connected || s.lost) && !is_still_valid(&s.proven));
        let mut events = Vec::from_iter(ended.map(|session| Event::SessionClosed {
            generation: session.generation,
            // A session whose credential was revoked must not write anything, including its will.
            cause: CloseCause::Graceful { expiry_secs: None },
        }));
        events.push(Event::CredentialsChanged {
            credentials: credentials.clone(),
        });
        events.extend(self.leave_test_run().filter(|_| has_other_keys));
        Ok(events)
    }

    pub(super) fn delete_device(&self, condition: Precondition) -> Result<Vec<Event>, Refusal> {
        self.registered()?;
        self.check_precondition(condition)?;
        if self.state.edge_identity().is_some_and(|edge| edge.revoked_at.is_none()) {
            self.check_not_an_edge("run `holdfast edge revoke NAME`, then `holdfast edge delete NAME`")?;
        }
        let mut events = self.end_executions(ExecutionReason::Deleted);
        events.push(Event::DeviceDeleted);
        Ok(events)
    }

    fn check_precondition(&self, condition: Precondition) -> Result<(), Refusal> {
        match condition {
            Precondition::None => Ok(()),
            Precondition::Exists => self.registered().map(drop),
            Precondition::Absent => match self.state.registration {
                None => Ok(()),
                Some(_) => Err(Refusal::AlreadyRegistered),
            },
            Precondition::Etag(expected) => {
                let current = self.registered()?.etag;
                if current == expected {
                    Ok(())
                } else {
                    Err(Refusal::StaleVersion { expected, current })
                }
            }
        }
    }
}
