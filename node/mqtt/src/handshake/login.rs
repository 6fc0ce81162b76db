//! Finds a device by its login, after its client id has been refused (`docs/adr/0156`).
//!
//! A client that fails gets the same answer whether or not its login exists.

use actors::device::{AuthProof, Command, CommandResponse, DeviceView, LoginProof, LOGIN_BYTES_MAX};
use actors::id::{DeviceId, DeviceKey};
use actors::level::Level;
use node_auth::identity::AuthFailure;
use node_auth::login::ClaimedLogin;
use node_base::observe::metrics::names::ALIAS_LOGINS;
use node_trace::{DeviceTracer, TraceEventKind};

use super::attempt::{ConnectAttempt, ConnectDenial, ConnectOutcome};
use super::open_session::open_until;
use crate::connect::MqttConnectRequest;
use crate::reasons::ConnectRejection;

/// The length of ThingsBoard's tokens. Shorter client ids are recorded in full.
const POSSIBLE_TOKEN_BYTES_MIN: usize = 20;
/// The part of a possible token that is recorded.
const POSSIBLE_TOKEN_SHOWN_CHARS: usize = 6;

impl ConnectAttempt<'_> {
    /// Continues an attempt that was denied under its client id.
    pub(super) async fn open_by_login(&self, first: ConnectDenial) -> ConnectOutcome {
        use ConnectRejection::{BadClientId, NotAuthorised, OverQuota, Redirected, TooManyFailures};
        let may_be_other_device = matches!(
            first.entry,
            NotAuthorised | BadClientId | TooManyFailures | Redirected | OverQuota
        );
        let Some(login) = self.claimed_login().filter(|_| may_be_other_device) else {
            return Err(first);
        };
        let (shared, guard) = (self.shared, &self.shared.authenticator.logins);
        if shared
            .devices
            .tenants()
            .borrow()
            .stamps()
            .redirect(login.tenant)
            .is_some()
        {
            return Err(ConnectDenial {
                server: shared.redirect(login.tenant, login.tenant_name.is_some()),
                ..Redirected.into()
            });
        }
        if !guard.admits_login(self.peer, &login) {
            count("limited");
            let limited = ConnectDenial::new(login.tenant, TooManyFailures, AuthFailure::TooManyFailures);
            return Err(if login.is_client_id { first } else { limited });
        }
        let has_password = self.has_password();
        let is_checked = |id: &DeviceId| {
            has_password
                && first.is_password_checked()
                && first.tenant == login.tenant
                && id.as_str() == &*self.request.client_id
        };
        let second = match self.find(&login).await?.filter(|id| !is_checked(id)) {
            Some(device) => match self.open_found(&login, &device).await {
                Err(denial) => Some(denial),
                opened => {
                    guard.record_login(self.peer, &login, false);
                    count("accepted");
                    return opened;
                }
            },
            None => None,
        };
        // A busy node or an exhausted quota says nothing about the client, and must not lock out its neighbours.
        let is_wrong = second
            .as_ref()
            .is_none_or(|it| matches!(it.entry, NotAuthorised | TooManyFailures));
        guard.record_login(self.peer, &login, is_wrong);
        if second.is_some() || !login.is_client_id {
            count("refused");
        }
        let denial = combine(first, second, &login);
        let counts_as_password = has_password && !denial.is_password_checked() && denial.entry == NotAuthorised;
        if counts_as_password && !login.is_client_id && guard.refuse_unknown_login(self.peer, &login) {
            return Err(ConnectDenial {
                entry: TooManyFailures,
                detail: Some(AuthFailure::TooManyFailures),
                ..denial
            });
        }
        Err(denial)
    }

    /// Whether the client id must be skipped, because the node would register it although the client has a login.
    pub(super) async fn has_only_login(&self) -> Result<bool, ConnectDenial> {
        let Some(login) = self.claimed_login().filter(|it| !it.is_client_id) else {
            return Ok(false);
        };
        let Ok(id) = DeviceId::parse(&self.request.client_id) else {
            return Ok(false);
        };
        Ok(self.find(&login).await?.is_some() && self.read(&DeviceKey::new(login.tenant, id)).await?.is_none())
    }

    /// The proof to send to the device, which must confirm a login that has led to it.
    pub(super) fn with_login(&self, proof: AuthProof) -> AuthProof {
        let Some(digest) = self.login else { return proof };
        AuthProof::Login(Box::new(LoginProof {
            digest,
            is_protected: self.may_send_secrets(),
            proof,
        }))
    }

    /// Shortens the client id in the records of a denial if it may be a token, which some clients send in both fields.
    pub(super) fn conceal_token(&self, mut denial: ConnectDenial) -> ConnectDenial {
        let id: &str = &self.request.client_id;
        let is_device =
            denial.detail == Some(AuthFailure::InvalidCredentials) && denial.device_status != Some("not-registered");
        let may_be_token = denial.as_device.is_none()
            && !is_device
            && (POSSIBLE_TOKEN_BYTES_MIN..=LOGIN_BYTES_MAX).contains(&id.len())
            && !self.has_password()
            && self.stream.certificates().is_empty();
        let suffix = self.request.username.as_deref().and_then(|name| name.strip_prefix(id));
        if let Some(suffix) = suffix.filter(|it| may_be_token && (it.is_empty() || it.starts_with('@'))) {
            let start: String = id.chars().take(POSSIBLE_TOKEN_SHOWN_CHARS).collect();
            denial.as_device = Some(Box::new(MqttConnectRequest {
                client_id: format!("{start}...").into(),
                username: Some(format!("{start}...{suffix}").into()),
                ..self.request.clone()
            }));
        }
        denial
    }

    fn has_password(&self) -> bool {
        self.request.password.as_ref().is_some_and(|it| !it.is_empty())
    }

    fn may_send_secrets(&self) -> bool {
        let networks = self.shared.authenticator.logins.plaintext();
        networks.allows_secrets(self.origin())
    }

    fn claimed_login(&self) -> Option<ClaimedLogin> {
        if self.shared.devices.level() < Level::PROFILES || !self.is_network_allowed() {
            return None;
        }
        let tenants = self.shared.devices.tenants().borrow().clone();
        self.shared.authenticator.claimed_login(&self.claim(None), &tenants)
    }

    /// The device that the alias points to.
    async fn find(&self, login: &ClaimedLogin) -> Result<Option<DeviceId>, ConnectDenial> {
        let alias = self.read(&DeviceKey::new(login.tenant, login.digest.alias())).await?;
        Ok(alias.and_then(|it| it.gateway))
    }

    async fn read(&self, key: &DeviceKey) -> Result<Option<Box<DeviceView>>, ConnectDenial> {
        match open_until(self.shared, key, &Command::ReadDevice, None).await {
            Ok(CommandResponse::Device(view)) => Ok(Some(view)),
            Err(denial) if denial.entry != ConnectRejection::NotAuthorised => Err(denial),
            _ => Ok(None),
        }
    }

    /// Repeats the attempt as if the client had named the device. No later step sees the user name.
    async fn open_found(&self, login: &ClaimedLogin, device: &DeviceId) -> ConnectOutcome {
        let request = Box::new(MqttConnectRequest {
            client_id: device.as_str().into(),
            username: login.tenant_name.as_ref().map(|name| format!("{device}@{name}").into()),
            ..self.request.clone()
        });
        let tracer = DeviceTracer::of_claim(Some(login.tenant), device.as_str()).map(|it| it.over("mqtt", self.peer));
        if let Some(tracer) = &tracer {
            let detail = format!("CONNECT with its login version={}", self.protocol.name());
            tracer.record(TraceEventKind::Connect, &detail);
        }
        let attempt = ConnectAttempt {
            request: &request,
            tracer: tracer.as_ref(),
            login: Some(login.digest),
            ..*self
        };
        let mut denial = match attempt.open_by_client_id().await {
            Err(denial) => denial,
            opened => return opened,
        };
        let has_only_user_name = !self.has_password() && self.stream.certificates().is_empty();
        if denial.detail == Some(AuthFailure::InvalidCredentials) && has_only_user_name && !self.may_send_secrets() {
            denial.detail = Some(AuthFailure::PlaintextKey);
        }
        if let Some((tracer, failure)) = tracer.as_ref().zip(denial.detail) {
            tracer.refused("CONNECT", failure);
        }
        denial.as_device = Some(request);
        Err(denial)
    }
}

/// The denial after both attempts. `second` is `None` if the login has led to no other device.
fn combine(first: ConnectDenial, second: Option<ConnectDenial>, login: &ClaimedLogin) -> ConnectDenial {
    use ConnectRejection::{BadClientId, NotAuthorised};
    let entry = match first.entry {
        BadClientId if !login.is_client_id => NotAuthorised,
        entry => entry,
    };
    match second {
        Some(second) if second.entry == NotAuthorised => ConnectDenial { entry, ..second },
        Some(second) => second,
        None if entry != NotAuthorised || first.is_password_checked() => first,
        None if first.detail.is_some() && login.tenant_name.is_none() => first,
        // The audit log of the implicit tenant must not list the clients of another one.
        None => ConnectDenial {
            entry,
            detail: first.detail.or(Some(AuthFailure::InvalidCredentials)),
            tenant: login.tenant,
            ..first
        },
    }
}

fn count(result: &'static str) {
    metrics::counter!(ALIAS_LOGINS, "result" => result).increment(1);
}
