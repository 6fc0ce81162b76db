//! Finds a device by its user name, after its client id has been refused (`docs/internals/adr/0156`).
//!
//! A client that fails gets the same answer whether or not its login exists.

use actors::device::{AuthProof, Command, CommandResponse, CredentialsKind, DeviceView, LoginDigest, LoginProof};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::level::Level;
use node_auth::identity::{azure, tenant, AuthFailure};
use node_auth::login::ClaimedLogin;
use node_base::observe::metrics::names::ALIAS_LOGINS;
use node_trace::{DeviceTracer, TraceEventKind};

use super::attempt::{ConnectAttempt, ConnectDenial, ConnectOutcome};
use super::open_session::open_until;
use crate::connect::MqttConnectRequest;
use crate::denial::token_excerpt;
use crate::reasons::ConnectRejection;

/// The device that a user name has led to.
struct FoundDevice {
    id: DeviceId,
    /// `None` if the user name is the device's id.
    login: Option<LoginDigest>,
}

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
        let second = match self.find(&login).await?.filter(|it| !is_checked(&it.id)) {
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
        let is_relevant = |login: &ClaimedLogin| !login.is_client_id || self.concealed_request().is_some();
        let Some(login) = self.claimed_login().filter(is_relevant) else {
            return Ok(false);
        };
        Ok(DeviceId::parse(&self.request.client_id).is_ok()
            && self.check_not_redirected(login.tenant).is_ok()
            && !self.is_client_id_registered(login.tenant).await?
            && self.find(&login).await?.is_some())
    }

    /// Released versions ignore the tenant in `{name}@{tenant}` unless the name is the client id, so a device with a
    /// key or a certificate may have such a user name by chance. It is tried first, so that nothing in the named tenant
    /// affects it. `None` if the client is not such a device.
    pub(super) async fn open_outside_named_tenant(&self) -> Option<ConnectOutcome> {
        let client_id: &str = &self.request.client_id;
        let user_name = self.request.username.as_deref()?;
        let (name, _) = azure::split_model_suffix(user_name, client_id);
        let tenants = self.shared.devices.tenants().borrow().clone();
        tenant::after_other_name(Some(name), client_id, &tenants)?;
        if azure::parse(user_name, client_id).is_some() {
            return None;
        }
        let model_suffix: &str = &user_name[name.len()..];
        let request = MqttConnectRequest {
            username: Some(model_suffix.into()),
            ..self.request.clone()
        };
        let attempt = ConnectAttempt {
            request: &request,
            tracer: None,
            ..*self
        };
        let client = attempt.identify().ok()?;
        attempt.check_not_redirected(client.identity.tenant).ok()?;
        let key = DeviceKey::new(client.identity.tenant, client.identity.device.clone());
        let credentials = match self.read(&key).await {
            Ok(view) => view?.credentials,
            Err(denial) => return Some(Err(denial)),
        };
        if matches!(credentials, CredentialsKind::None | CredentialsKind::Password) {
            return None;
        }
        match attempt.open_session(&client).await {
            Err(denial) if !denial.entry.is_server_failure() => None,
            outcome => Some(outcome),
        }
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
        use ConnectRejection::{ProfileUnknown, Quarantined, WillInvalid, WillTopic};
        let is_device = match denial.entry {
            ProfileUnknown | Quarantined => true,
            // Below that level, the will is checked before the device is known.
            WillInvalid | WillTopic => self.shared.devices.level() >= Level::PROFILES,
            _ => {
                denial.detail == Some(AuthFailure::InvalidCredentials) && denial.device_status != Some("not-registered")
            }
        };
        if denial.as_device.is_none() && !is_device {
            denial.concealed = self.concealed_request();
        }
        denial
    }

    /// `None` unless the user name repeats a client id that may be a token, and the client has no other secret.
    fn concealed_request(&self) -> Option<Box<MqttConnectRequest>> {
        let id: &str = &self.request.client_id;
        let suffix = self.request.username.as_deref()?.strip_prefix(id)?;
        let has_other_secret = !self.stream.certificates().is_empty()
            || (self.has_password() && self.request.password.as_deref() != Some(id.as_bytes()));
        if has_other_secret || !(suffix.is_empty() || suffix.starts_with('@')) {
            return None;
        }
        let excerpt = token_excerpt(id)?;
        Some(Box::new(MqttConnectRequest {
            username: Some(format!("{excerpt}{suffix}").into()),
            client_id: excerpt.into(),
            ..self.request.clone()
        }))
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

    /// The device that the alias points to, or else the one whose id is the user name.
    async fn find(&self, login: &ClaimedLogin) -> Result<Option<FoundDevice>, ConnectDenial> {
        let alias = self.read(&DeviceKey::new(login.tenant, login.digest.alias())).await?;
        if let Some(id) = alias.and_then(|it| it.gateway) {
            let login = Some(login.digest);
            return Ok(Some(FoundDevice { id, login }));
        }
        let Some(id) = self.user_name_as_id(login).filter(|_| self.has_password()) else {
            return Ok(None);
        };
        let view = self.read(&DeviceKey::new(login.tenant, id.clone())).await?;
        // A device that is refused under its own id must not become another one whose settings it has copied.
        let is_found = view.is_some_and(|it| it.credentials != CredentialsKind::None)
            && !self.is_client_id_registered(login.tenant).await?;
        Ok(is_found.then_some(FoundDevice { id, login: None }))
    }

    /// `None` if it is the client id, which was already tried.
    fn user_name_as_id(&self, login: &ClaimedLogin) -> Option<DeviceId> {
        let user_name = self.request.username.as_deref().filter(|_| !login.is_client_id)?;
        let name = match login.tenant_name {
            Some(_) => user_name.rsplit_once('@')?.0,
            None => user_name,
        };
        DeviceId::parse(name).ok()
    }

    async fn is_client_id_registered(&self, tenant: TenantId) -> Result<bool, ConnectDenial> {
        let Ok(id) = DeviceId::parse(&self.request.client_id) else {
            return Ok(false);
        };
        Ok(self.read(&DeviceKey::new(tenant, id)).await?.is_some())
    }

    async fn read(&self, key: &DeviceKey) -> Result<Option<Box<DeviceView>>, ConnectDenial> {
        match open_until(self.shared, key, &Command::ReadDevice, None).await {
            Ok(CommandResponse::Device(view)) => Ok(Some(view)),
            Err(denial) if denial.entry != ConnectRejection::NotAuthorised => Err(denial),
            _ => Ok(None),
        }
    }

    /// Repeats the attempt as if the client had named the device. No later step sees the user name.
    async fn open_found(&self, login: &ClaimedLogin, found: &FoundDevice) -> ConnectOutcome {
        let device = &found.id;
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
            login: found.login,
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
