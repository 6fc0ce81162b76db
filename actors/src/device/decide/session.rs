//! Decisions for sessions and subscriptions. A device has at most one live session, a new connection takes it over, and
//! wills follow MQTT 5.

use super::DecisionContext;
use crate::device::{
    check_telemetry, AuthProof, CloseCause, DeviceCredentials, DeviceSession, Event, KeyOwner, OpenSession, Refusal,
    RegistrationStatus, SessionOpened, VerifiedCredential, EXPIRY_NEVER_SECS, PROFILE_SUBSCRIPTIONS_MAX,
};
use crate::device::{SessionSubscription, Will};
use crate::id::{DeviceId, GatewayId};
use crate::wire::topic::{self, TOPIC_LEN_MAX};

/// Maximum number of markers in a gateway device's session, each for a child that has subscriptions.
const CHILD_MARKERS_MAX: usize = 1024;

impl DecisionContext<'_> {
    pub(super) fn open_session(&self, open: &OpenSession) -> Result<Vec<Event>, Refusal> {
        let mut events = Vec::with_capacity(2);
        match self.enabled() {
            Err(Refusal::NotRegistered)
                if self.policy.auto_register
                    && self.key.device.is_device()
                    && self.policy.local_edge.is_none()
                    && open.via.is_none()
                    && !matches!(open.proof, AuthProof::Login(_)) =>
            {
                self.check_id_not_reserved()?;
                events.push(Event::DeviceRegistered {
                    status: RegistrationStatus::Enabled,
                    automatic: true,
                })
            }
            other => other?,
        }
        if let Some(session) = self.already_opened(open) {
            return Ok(resumed(session));
        }
        let proven = self.authenticate(open)?;
        self.check_may_connect()?;
        #[cfg(feature = "planted")]
        if crate::planted::is(crate::planted::Planted::ReconnectRefused)
            && self.state.telemetry.last_at > Some(self.now.minus_millis(30_000))
        {
            return Err(Refusal::Quarantined);
        }
        if let Some(will) = &open.will {
            check_telemetry(&will.telemetry)?;
        }
        let superseded = self.retire_older_credentials(&proven);
        let present = self.resumes_previous(open);
        if let Some(previous) = self.state.session.as_deref() {
            self.will_at_reconnect(previous, present, &mut events);
        }
        events.push(Event::SessionOpened(Box::new(SessionOpened {
            generation: self.state.last_generation.saturating_add(1),
            gateway: open.gateway,
            clean: !present,
            expiry_secs: match open.expiry_secs {
                EXPIRY_NEVER_SECS => EXPIRY_NEVER_SECS,
                secs => secs.min(self.policy.session_expiry_secs_max),
            },
            keep_alive_secs: open.keep_alive_secs,
            protocol: open.protocol,
            will: open.will.clone(),
            via: open.via.clone(),
            proven,
            connect_id: open.connect_id,
        })));
        events.extend(superseded.into_iter().flatten());
        // Both would be the next version of the reported properties. The device announces its model again.
        let has_will_patch = events.iter().any(|it| matches!(it, Event::TwinSectionChanged(_)));
        let model = open.model.as_deref().filter(|_| !has_will_patch);
        events.extend(model.and_then(|model| self.record_model(model)));
        Ok(events)
    }

    /// The first use of an issued certificate ends the overlap.
    fn retire_older_credentials(&self, used: &VerifiedCredential) -> Option<Vec<Event>> {
        let DeviceCredentials::Issued(issued) = self.state.registration.as_ref()?.credentials.as_deref()? else {
            return None;
        };
        let remaining = issued.after_use_of(used)?;
        let mut events = match &self.policy.local_edge {
            Some(edge) => self.report_certificate_use(edge, remaining.certificates.first()?.sha256)?,
            None => Vec::new(),
        };
        events.push(Event::CredentialsChanged {
            credentials: Some(Box::new(remaining.into())),
        });
        Some(events)
    }

    /// The session that this same CONNECT already opened, if the command is a retry. It must not be treated as a
    /// previous session, which would publish its will and report the session as present.
    fn already_opened(&self, open: &OpenSession) -> Option<&DeviceSession> {
        let same =
            |s: &&DeviceSession| open.connect_id != 0 && s.connect_id == open.connect_id && s.gateway == open.gateway;
        let live = self.session().filter(same);
        live.filter(|session| session.connected || session.lost)
    }

    /// Authenticates the connection. A device that this connection auto-registers has no credentials yet.
    fn authenticate(&self, open: &OpenSession) -> Result<VerifiedCredential, Refusal> {
        if let Some(gateway) = &open.via {
            return self.check_gateway(gateway).map(|()| VerifiedCredential::Gateway);
        }
        let proof = match &open.proof {
            AuthProof::Login(login) => match self.confirm_login(login)? {
                Some(token) => return Ok(token),
                None => &login.proof,
            },
            proof => proof,
        };
        let registration = self.state.registration.as_ref();
        match registration.and_then(|registration| registration.credentials.as_deref()) {
            Some(DeviceCredentials::Password(hash)) if !matches!(proof, AuthProof::VerifiedPassword(_)) => {
                Err(Refusal::PasswordRequired(hash.clone()))
            }
            Some(credentials) => {
                self.unwrap_keys(credentials)?
                    .verify(proof, self.now, self.policy.token_tolerance_secs)
            }
            None if self.policy.open_devices => Ok(VerifiedCredential::Nothing),
            None => Err(Refusal::NotProven),
        }
    }

    fn unwrap_keys(&self, credentials: &DeviceCredentials) -> Result<DeviceCredentials, Refusal> {
        let owner = KeyOwner::Device(self.key);
        credentials.map_keys(|key| self.policy.keys.to_plaintext(key, &owner))
    }

    pub(super) fn check_gateway(&self, gateway: &DeviceId) -> Result<(), Refusal> {
        if self.registered()?.gateway.as_ref() == Some(gateway) {
            return Ok(());
        }
        let gateway = gateway.clone();
        Err(Refusal::NotGateway { gateway })
    }

    /// Whether the new connection resumes the previous session. A session with expiry 0 ends with its connection, even
    /// on takeover. A session opened through a gateway device ends when the device connects directly or through another
    /// gateway.
    fn resumes_previous(&self, open: &OpenSession) -> bool {
        let previous = self.session();
        !open.clean_start && previous.is_some_and(|previous| previous.expiry_secs > 0 && previous.via == open.via)
    }

    /// A will is published when its session ends or its delay has elapsed. Resuming the session in time cancels it.
    fn will_at_reconnect(&self, previous: &DeviceSession, present: bool, events: &mut Vec<Event>) {
        let Some(will) = previous.will.as_deref() else {
            return;
        };
        let overdue = match previous.will_due {
            Some(due) => self.has_elapsed(previous.since, due),
            None => previous.connected && will.delay_secs == 0,
        };
        if overdue || !present {
            self.record_will(will, events);
        }
    }

    /// Idempotent: has no effect on a session that is not current or is already closed.
    pub(super) fn close_session(&self, generation: u64, cause: CloseCause) -> Vec<Event> {
        let mut events = Vec::new();
        let live = self
            .state
            .session
            .as_deref()
            .filter(|session| session.generation == generation);
        let Some(session) = live else {
            return events;
        };
        let cause = self.capped(cause, session);
        // The gateway was considered lost and now reports how the connection actually ended.
        let corrected = session.lost && matches!(cause, CloseCause::Graceful { .. } | CloseCause::Goodbye { .. });
        if !session.connected && !corrected {
            return events;
        }
        let expiry_secs = cause.expiry_secs().unwrap_or(session.expiry_secs);
        let is_immediate = |will: &&Will| !cause.drops_will() && (will.delay_secs == 0 || expiry_secs == 0);
        if let Some(will) = session.will.as_deref().filter(is_immediate) {
            self.record_will(will, &mut events);
        }
        events.push(Event::SessionClosed { generation, cause });
        events
    }

    fn capped(&self, cause: CloseCause, session: &DeviceSession) -> CloseCause {
        let cap = |expiry_secs: Option<u32>| {
            // MQTT 5 does not allow extending an expiry of 0.
            let allowed = expiry_secs.filter(|_| session.expiry_secs > 0);
            allowed.map(|secs| secs.min(self.policy.session_expiry_secs_max))
        };
        match cause {
            CloseCause::Graceful { expiry_secs } => CloseCause::Graceful {
                expiry_secs: cap(expiry_secs),
            },
            CloseCause::Goodbye {
                expiry_secs,
                with_will,
                is_answered,
            } => CloseCause::Goodbye {
                expiry_secs: cap(expiry_secs),
                with_will,
                is_answered,
            },
            other => other,
        }
    }

    pub(super) fn announce_session(&self, generation: u64, gateway: GatewayId) -> Result<Vec<Event>, Refusal> {
        self.enabled()?;
        let live = self.session();
        let same = |s: &&DeviceSession| s.generation == generation && s.gateway == gateway && (s.connected || s.lost);
        match live.filter(same) {
            Some(session) => Ok(resumed(session)),
            None => Err(Refusal::StaleSession {
                given: generation,
                live: live.map(|session| session.generation),
            }),
        }
    }

    pub(super) fn expire_session(&self) -> Vec<Event> {
        let mut events = Vec::new();
        let session = match self.state.session.as_deref() {
            Some(session) if self.session().is_none() => session,
            _ => return events,
        };
        if let Some(will) = session.will.as_deref() {
            self.record_will(will, &mut events);
        }
        events.push(Event::SessionExpired {
            generation: session.generation,
        });
        events
    }

    pub(super) fn publish_will(&self) -> Vec<Event> {
        let mut events = Vec::new();
        let Some(session) = self.state.session.as_deref() else {
            return events;
        };
        let due = session.will_due.is_some_and(|due| self.has_elapsed(session.since, due)) && !session.connected;
        if let Some(will) = session.will.as_deref().filter(|_| due) {
            self.record_will(will, &mut events);
            if events.is_empty() {
                events.push(Event::WillDropped {
                    generation: session.generation,
                });
            }
        }
        events
    }

    pub(super) fn subscribe(
        &self,
        ordinal: u64,
        subscriptions: &[SessionSubscription],
        events: &mut Vec<Event>,
    ) -> Result<(), Refusal> {
        let stored = self.subscriptions();
        // A Sparkplug B node may subscribe once for each of its devices.
        let has_profile = self.state.profile_name().is_some();
        let is_mark = |filter: &str| topic::is_marker(filter) || has_profile && filter.starts_with("spBv1.0/");
        let marks = stored.iter().filter(|stored| is_mark(&stored.filter)).count();
        // Count while iterating, so that the limit also bounds the quadratic comparison.
        let mut counts = [stored.len() - marks, marks];
        for (index, new) in subscriptions.iter().enumerate() {
            if new.filter.is_empty() || new.filter.len() > TOPIC_LEN_MAX {
                let reason = format!("has {} bytes, but must have 1 to {TOPIC_LEN_MAX}", new.filter.len());
                return Err(Refusal::FilterInvalid { reason });
            }
            let known = stored
                .iter()
                .chain(&subscriptions[..index])
                .any(|old| old.filter == new.filter);
            let marks = is_mark(&new.filter);
            let max = if marks {
                CHILD_MARKERS_MAX
            } else if self.state.profile_name().is_some() {
                self.policy.subscriptions_max.max(PROFILE_SUBSCRIPTIONS_MAX)
            } else {
                self.policy.subscriptions_max
            };
            let count = &mut counts[usize::from(marks)];
            *count += usize::from(!known);
            if *count > max && !known {
                return Err(Refusal::TooManySubscriptions { max: max as u64 });
            }
        }
        if !subscriptions.is_empty() {
            events.push(Event::Subscribed {
                ordinal,
                subscriptions: subscriptions.to_vec(),
            });
        }
        Ok(())
    }

    pub(super) fn unsubscribe(&self, ordinal: u64, filters: &[String], events: &mut Vec<Event>) -> Result<(), Refusal> {
        let stored = self.subscriptions().iter().map(|stored| &stored.filter);
        let filters: Vec<String> = stored.filter(|stored| filters.contains(stored)).cloned().collect();
        if !filters.is_empty() {
            events.push(Event::Unsubscribed { ordinal, filters });
        }
        Ok(())
    }

    fn subscriptions(&self) -> &[SessionSubscription] {
        self.state
            .session
            .as_deref()
            .map_or(&[], |session| &session.subscriptions)
    }
}

/// Marks the session as connected again if needed, because its gateway has confirmed it.
pub(super) fn resumed(session: &DeviceSession) -> Vec<Event> {
    let resumed = Event::SessionResumed {
        generation: session.generation,
        gateway: session.gateway,
    };
    Vec::from_iter((!session.connected).then_some(resumed))
}
