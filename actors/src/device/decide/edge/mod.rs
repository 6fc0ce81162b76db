//! Decisions for edges: their enrollment and uplink, and the restrictions that they put on other commands. [`upload`]
//! validates what an edge sends, and [`mirror`] runs on the edge.

mod certificates;
mod children;
mod local_values;
mod mirror;
mod modules;
mod sender;
mod upload;
mod whole_device;

use super::working_state::WorkingState;
use super::DecisionContext;
use crate::device::{
    CloseCause, DeviceCredentials, DeviceSession, Event, Precondition, Refusal, RegistrationStatus, SessionOpened,
    VerifiedCredential, EXPIRY_NEVER_SECS,
};
use crate::edge::{AlarmRequest, EdgeCommand, EdgeEvent, EdgeIdentity, EdgeInstances, Presence, StateRecord};
use crate::id::{DeviceId, GatewayId};
use crate::rules::RuleRequest;
use crate::time::Timestamp;

/// How often the time of the last contact is stored while the edge's status does not change.
const CONTACT_INTERVAL_MS: u64 = 300_000;

impl DecisionContext<'_> {
    pub(super) fn decide_edge(&self, command: &EdgeCommand) -> Result<Vec<Event>, Refusal> {
        match command {
            EdgeCommand::Read | EdgeCommand::ReadForWrite => self.registered().map(|_| Vec::new()),
            EdgeCommand::Invite {
                credentials,
                token,
                may_replace,
            } => self.invite(credentials, *token, *may_replace),
            EdgeCommand::Enroll { token_hash, public_key } => self.enroll(token_hash, public_key),
            EdgeCommand::Revoke => {
                self.change_identity(|it| (it.token, it.revoked_at) = (None, it.revoked_at.or(Some(self.now))))
            }
            EdgeCommand::Report(report) => self.report(report),
            EdgeCommand::Adopt => {
                let is_new = self.identity()?.report.is_empty() && self.state.edge_adopted_at().is_none();
                Ok(Vec::from_iter(is_new.then(|| EdgeEvent::Adopted(self.now).into())))
            }
            EdgeCommand::Claim(claim) => {
                self.identity()?;
                Ok(Vec::from_iter(self.change_instances(|it| it.claim(*claim, self.now))))
            }
            EdgeCommand::LinkLost { last_contact } => Ok(self.lose_link(*last_contact)),
            EdgeCommand::Upload(upload) => self.upload(upload, &self.sender(upload, None)?),
            EdgeCommand::Offer(offer) => {
                let mut events = self.upload(&offer.upload, &self.sender(&offer.upload, Some(offer))?)?;
                // The numbers of a former edge say nothing about those of the current one.
                let is_current = self.state.is_in_scope(&self.key.device, &offer.upload.edge);
                let edge = self.state.edge.as_ref().filter(|_| is_current && !events.is_empty());
                let released = edge.and_then(|it| it.release_below(offer.upload.queue, offer.retained_from));
                events.extend(released.map(Event::from));
                Ok(events)
            }
            EdgeCommand::SendRules(rules) => self.change_sent(|sent| sent.send_rules(rules, self.now)),
            EdgeCommand::SendTags { edge, is_mirrored } => {
                let selectors = self.state.rule_selectors();
                self.change_sent(|sent| sent.send_tags((edge, *is_mirrored), selectors, self.now))
            }
            EdgeCommand::Drain => self.change_sent(|sent| sent.drain(self.now)),
            EdgeCommand::Sync(sync) => {
                let mut working = WorkingState::new(self);
                working.sync(sync, None)?;
                Ok(working.events)
            }
            EdgeCommand::SyncWhole(whole) => {
                let mut working = WorkingState::new(self);
                working.sync_whole(whole)?;
                Ok(working.events)
            }
            EdgeCommand::Inherit { parent, edge } => self.inherit(parent, edge.as_ref()),
            EdgeCommand::ReportRejections => Ok(self.report_rejections()),
            EdgeCommand::ReportOpenAlarms => self.enabled().map(|()| Vec::from_iter(self.report_open_alarms())),
            EdgeCommand::AnnouncePresence => {
                self.registered()?;
                Ok(Vec::from_iter(
                    self.policy
                        .local_edge
                        .as_ref()
                        .map(|edge| edge.buffer(StateRecord::presence(self.state))),
                ))
            }
            EdgeCommand::Evaluate(_) => self.enabled().map(|()| Vec::new()),
            EdgeCommand::Remove => {
                let deletion = self.delete_device(Precondition::None)?;
                Ok(self.report_removed_alarms().into_iter().chain(deletion).collect())
            }
            EdgeCommand::ReplaceReported(json) => self.replace_reported(json),
        }
    }

    fn identity(&self) -> Result<&EdgeIdentity, Refusal> {
        self.state.edge_identity().ok_or(Refusal::NotRegistered)
    }

    fn change_identity(&self, change: impl FnOnce(&mut EdgeIdentity)) -> Result<Vec<Event>, Refusal> {
        let (old, mut new) = (self.identity()?, self.identity()?.clone());
        change(&mut new);
        Ok(Vec::from_iter(
            (new != *old).then(|| EdgeEvent::IdentityChanged(new).into()),
        ))
    }

    fn change_instances(&self, change: impl FnOnce(&mut EdgeInstances)) -> Option<Event> {
        let old = &self.state.edge.as_ref()?.extension.instances;
        let mut instances = old.clone();
        change(&mut instances);
        // A displaced process must stop, and the active one must pick up the problem for the metrics.
        let ends_polls = old.active().is_some() && instances.active() != old.active()
            || instances.has_copy(self.now) != old.has_copy(self.now);
        (instances != *old).then(|| EdgeEvent::InstancesChanged { instances, ends_polls }.into())
    }

    fn invite(
        &self,
        credentials: &DeviceCredentials,
        token: ([u8; 32], Timestamp),
        may_replace: bool,
    ) -> Result<Vec<Event>, Refusal> {
        let name = &self.key.device;
        match self.state.edge_identity() {
            Some(known) if !known.public_key.is_empty() && known.revoked_at.is_none() && !may_replace => Err(Refusal::edge(format!(
                "the edge {name} is already enrolled; to enroll other hardware in its place, run `holdfast edge create {name} --replace`"
            ))),
            Some(_) => self.change_identity(|it| it.token = Some(token)),
            None if self.state.registration.is_some() => Err(Refusal::edge(format!("a device is already called {name}; choose another name for the edge"))),
            None => {
                let credentials = Some(Box::new(credentials.clone()));
                let mut events = self.put_device(RegistrationStatus::Enabled, &None, &credentials, Precondition::Absent)?;
                events.push(EdgeEvent::IdentityChanged(EdgeIdentity { token: Some(token), ..EdgeIdentity::default() }).into());
                Ok(events)
            }
        }
    }

    fn enroll(&self, token_hash: &[u8; 32], public_key: &[u8]) -> Result<Vec<Event>, Refusal> {
        let identity = self.identity()?;
        match identity.token.filter(|(hash, _)| hash == token_hash) {
            Some((_, expires_at)) if expires_at <= self.now => {
                Err(Refusal::edge(format!("the token expired at {expires_at}")))
            }
            Some(_) => {
                let mut events = self.change_identity(|it| {
                    (it.token, it.revoked_at, it.public_key) = (None, None, public_key.to_vec())
                })?;
                // No copy has the new key.
                events.extend(self.change_instances(|it| *it = EdgeInstances::default()));
                Ok(events)
            }
            // A retry after a lost response.
            None if identity.public_key == public_key && identity.revoked_at.is_none() => Ok(Vec::new()),
            None => Err(Refusal::edge(
                "the token was already used, was revoked, or was replaced by a newer one",
            )),
        }
    }

    fn report(&self, report: &str) -> Result<Vec<Event>, Refusal> {
        let presence = Presence {
            id: 1,
            protocol: 0,
            keep_alive_secs: 0,
            model: None,
        };
        let (identity, mut events) = (self.identity()?, self.open_edge_session(None, &presence));
        let is_recent = identity.last_contact > Some(self.now.minus_millis(CONTACT_INTERVAL_MS));
        if identity.report != report || !is_recent || !events.is_empty() {
            events
                .extend(self.change_identity(|it| (it.report, it.last_contact) = (report.to_owned(), Some(self.now)))?);
        }
        Ok(events)
    }

    /// The session stays resumable, so that jobs do not take an outage of the uplink for a restart of the device.
    fn lose_link(&self, last_contact: Option<Timestamp>) -> Vec<Event> {
        let Some(session) = self.edge_session().filter(|session| session.connected) else {
            return Vec::new();
        };
        let cause = if self.state.edge_identity().is_some_and(|it| it.revoked_at.is_some()) {
            CloseCause::Graceful { expiry_secs: None }
        } else {
            CloseCause::GatewayLost
        };
        let mut events = self
            .change_identity(|it| it.last_contact = it.last_contact.max(last_contact))
            .unwrap_or_default();
        events.push(Event::SessionClosed {
            generation: session.generation,
            cause,
        });
        events
    }

    /// The session, if it represents a connection to an edge that may still exist.
    fn edge_session(&self) -> Option<&DeviceSession> {
        self.state
            .session
            .as_deref()
            .filter(|it| it.gateway == GatewayId::EDGE && (it.connected || it.lost))
    }

    fn open_edge_session(&self, via: Option<DeviceId>, presence: &Presence) -> Vec<Event> {
        if let Some(session) = self.edge_session().filter(|session| session.connect_id == presence.id) {
            return super::session::resumed(session);
        }
        let opened = Event::SessionOpened(Box::new(SessionOpened {
            generation: self.state.last_generation.saturating_add(1),
            gateway: GatewayId::EDGE,
            clean: true,
            expiry_secs: EXPIRY_NEVER_SECS,
            keep_alive_secs: presence.keep_alive_secs,
            protocol: presence.protocol,
            will: None,
            via,
            proven: VerifiedCredential::Gateway,
            connect_id: presence.id,
        }));
        [opened]
            .into_iter()
            .chain(presence.model.as_deref().and_then(|model| self.record_model(model)))
            .collect()
    }

    /// Whether `gateway` is an edge whose devices must not connect upstream. A stolen edge has their keys.
    pub(super) fn is_exclusive_edge(&self, gateway: Option<&DeviceId>) -> bool {
        gateway
            .and_then(|name| self.policy.edge_options(self.key, name))
            .is_some_and(|it| !it.allow_direct)
    }

    pub(super) fn check_may_connect(&self) -> Result<(), Refusal> {
        let is_local_edge = self
            .policy
            .local_edge
            .as_ref()
            .is_some_and(|edge| edge.name == self.key.device);
        if is_local_edge || self.state.edge_identity().is_some() {
            return Err(Refusal::edge("the device represents an edge, and cannot connect"));
        }
        // A module identity has no gateway, and may connect on either side.
        let gateway = self.state.registration.as_ref().and_then(|it| it.gateway.as_ref());
        let gateway = gateway.map(|gateway| self.state.inherited_edge().unwrap_or(gateway));
        match gateway.filter(|_| self.is_exclusive_edge(gateway)) {
            Some(edge) => Err(Refusal::edge(format!(
                "the device is assigned to the edge {edge}, and must connect there"
            ))),
            None => Ok(()),
        }
    }

    /// Rejects a change that would strand an edge; `consequence` completes the message.
    pub(super) fn check_not_an_edge(&self, consequence: &str) -> Result<(), Refusal> {
        match self.state.edge_identity() {
            Some(_) => Err(Refusal::edge(format!("{} is an edge; {consequence}", self.key.device))),
            None => Ok(()),
        }
    }

    /// The event that passes an operator's request for an alarm on to the edge that raised it.
    pub(super) fn forward_alarm_request(&self, request: &RuleRequest) -> Option<Event> {
        let rule = request.alarm_rule()?;
        let (_, alarm) = self
            .state
            .edge
            .as_ref()?
            .alarms
            .iter()
            .find(|(known, _)| known == rule)?;
        Some(
            EdgeEvent::AlarmRequested(AlarmRequest {
                number: self.state.version,
                alarm: *alarm,
                request: request.clone(),
            })
            .into(),
        )
    }
}
