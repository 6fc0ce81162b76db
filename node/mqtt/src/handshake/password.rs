//! Logins with a password. The device actor asks for the password to be verified, so other devices pay nothing for it.

use actors::device::{AuthProof, Command, CommandResponse, DeviceCredentials, KeyOwner, PasswordHash, SecretKey};
use actors::id::DeviceKey;
use actors::level::Level;
use actors::ports::CallError;
use node_auth::consumer_auth::ConsumerAuthenticator;
use node_auth::identity::{sas, tenant, AuthFailure, ClaimedIdentity};
use node_auth::login::{LoginOrigin, PasswordRejection};
use tokio::time::Instant;

use super::attempt::{ConnectAttempt, ConnectDenial, ConnectOutcome};
use super::identify::IdentifiedClient;
use crate::port::call_device;
use crate::reasons::ConnectRejection;

/// How the user name and the password of a CONNECT are interpreted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CredentialReading {
    /// The password may be a token or a key, and the user name may name a tenant.
    Usual,
    /// The password only resembles a token.
    Password,
    /// The user name only resembles one that names a tenant or a hub.
    PasswordWithoutUserName,
}

/// How far a denied attempt came with the device's password.
pub(super) enum PasswordStage {
    /// The device is not known to have one.
    NotReached,
    /// The stored hash, which may be wrapped.
    Required(SecretKey),
    Checked,
}

impl ConnectAttempt<'_> {
    pub(super) fn origin(&self) -> LoginOrigin {
        LoginOrigin {
            peer: self.peer,
            is_encrypted: self.stream.is_private(),
        }
    }

    /// Whether `listen.plaintext_networks` admits the connection, whatever its credentials.
    pub(super) fn is_network_allowed(&self) -> bool {
        self.shared
            .authenticator
            .logins
            .plaintext()
            .allows_client(self.origin())
    }

    /// Verifies the password, and repeats the attempt with that proof.
    pub(super) async fn open_with_password(&self, mut client: IdentifiedClient, stored: SecretKey) -> ConnectOutcome {
        let opened = async {
            self.verify_password(&client.identity, &stored).await?;
            client.identity.proof = AuthProof::VerifiedPassword(stored.digest());
            (client.identity.expires_at, client.identity.policy, client.certificate) = (None, None, None);
            self.open_session(&client).await
        };
        opened.await.map_err(|denial| ConnectDenial {
            password: PasswordStage::Checked,
            ..denial
        })
    }

    /// Repeats an attempt that may have failed because a password or its user name was taken for something else.
    pub(super) async fn reconsider(&self, denial: ConnectDenial) -> ConnectOutcome {
        let Some(reading) = self.other_reading(&denial) else {
            return Err(denial);
        };
        self.open_if_password(reading).await.unwrap_or(Err(denial))
    }

    /// For a password with the prefix of an API token. Returns `None` if the client is an application.
    pub(super) async fn open_unless_application(&self, applications: &ConsumerAuthenticator) -> Option<ConnectOutcome> {
        let user = self.request.username.as_deref().unwrap_or_default();
        if applications.sign_in(user, self.password_text()?).is_ok() || self.check_request().is_err() {
            return None;
        }
        let opened = self.open_if_password(CredentialReading::Password).await?;
        Some(opened.map_err(|denial| self.record(denial)))
    }

    /// Reads the device's hash without opening a session, which a device without credentials would grant in
    /// development mode.
    pub(super) async fn read_password(&self, identity: &ClaimedIdentity) -> Result<SecretKey, ConnectDenial> {
        let (shared, key) = (self.shared, DeviceKey::new(identity.tenant, identity.device.clone()));
        let limiter = shared.limiters.for_shard(shared.devices.shard_of(&key));
        let read = async {
            let _permit = limiter.authenticating.acquire().await;
            call_device(&*shared.devices, &key, Command::ReadCredentials).await
        };
        let read = tokio::time::timeout(shared.limits.open_timeout, read).await;
        let credentials = match read.unwrap_or(Err(CallError::Unknown)).map(|reply| reply.answer) {
            Ok(CommandResponse::Credentials { credentials, .. }) => credentials.map(|it| *it),
            Ok(_) | Err(CallError::Refused(_)) => None,
            Err(_) => return Err(ConnectRejection::Unavailable.into()),
        };
        match credentials {
            Some(DeviceCredentials::Password(stored)) => Ok(stored),
            _ => Err(self.reject(identity, ConnectRejection::NotAuthorised.into())),
        }
    }

    /// Counts a failed login that did not reach a password, as if it had.
    pub(super) fn count_failure(&self, denial: ConnectDenial) -> ConnectDenial {
        let logins = &self.shared.authenticator.logins;
        match denial.detail.filter(|_| !denial.is_password_checked()) {
            Some(AuthFailure::PlaintextKey) => logins.count_plaintext_refusal(),
            Some(AuthFailure::InvalidCredentials) if self.password_text().is_some_and(|text| !sas::is_token(text)) => {
                let rejection = logins.refuse_unknown(self.peer, denial.tenant, &self.request.client_id);
                if rejection != PasswordRejection::Wrong {
                    return ConnectDenial::new(
                        denial.tenant,
                        ConnectRejection::TooManyFailures,
                        AuthFailure::TooManyFailures,
                    );
                }
            }
            _ => {}
        }
        denial
    }

    /// Returns `None` unless the client names a device that has a password, or the cluster cannot tell.
    async fn open_if_password(&self, reading: CredentialReading) -> Option<ConnectOutcome> {
        if self.shared.devices.level() < Level::PROFILES {
            return None;
        }
        match (Self { reading, ..*self }).open_device().await {
            Err(denial) if !denial.is_password_checked() && !denial.entry.is_server_failure() => None,
            opened => Some(opened),
        }
    }

    fn other_reading(&self, denial: &ConnectDenial) -> Option<CredentialReading> {
        let password = self.password_text().filter(|_| !denial.is_password_checked())?;
        match denial.detail? {
            AuthFailure::MalformedToken | AuthFailure::WrongTokenScope => Some(CredentialReading::Password),
            AuthFailure::UnknownHost | AuthFailure::UnknownTenant if !self.names_tenant() => {
                Some(CredentialReading::PasswordWithoutUserName).filter(|_| !sas::is_token(password))
            }
            _ => sas::parse(password)?.policy.map(|_| CredentialReading::Password),
        }
    }

    /// Whether the user name is `{device}@{tenant}` with an existing tenant, which may be disabled.
    fn names_tenant(&self) -> bool {
        let (request, tenants) = (self.request, self.shared.devices.tenants().borrow().clone());
        let claimed = tenant::claimed(request.username.as_deref(), &request.client_id, &tenants);
        matches!(claimed, Ok(tenant::ClaimedTenant::Tenant(_)))
    }

    fn password_text(&self) -> Option<&str> {
        let password = self.request.password.as_deref().filter(|bytes| !bytes.is_empty())?;
        std::str::from_utf8(password).ok()
    }

    async fn verify_password(&self, identity: &ClaimedIdentity, stored: &SecretKey) -> Result<(), ConnectDenial> {
        let (shared, key) = (self.shared, DeviceKey::new(identity.tenant, identity.device.clone()));
        let deny = |entry, detail| ConnectDenial::new(identity.tenant, entry, detail);
        let Some(password) = self.password_text() else {
            return Err(deny(ConnectRejection::NotAuthorised, AuthFailure::InvalidCredentials));
        };
        let unwrapped = shared.policy.get().keys.to_plaintext(stored, &KeyOwner::Device(&key));
        let hash = unwrapped.and_then(|secret| PasswordHash::from_secret(&secret));
        let hash = hash.map_err(|refusal| {
            if let Some(tracer) = self.tracer {
                tracer.refused("session", refusal);
            }
            ConnectRejection::Unavailable
        })?;
        let deadline = Instant::now() + shared.limits.connect_timeout;
        let verdict = shared
            .authenticator
            .logins
            .verify(self.origin(), password.as_bytes(), hash, deadline);
        verdict.await.map_err(|rejection| match rejection {
            PasswordRejection::Wrong => {
                if let Some(tracer) = self.tracer {
                    tracer.refused("session", "authentication failed: the password is wrong");
                }
                deny(ConnectRejection::NotAuthorised, AuthFailure::InvalidCredentials)
            }
            PasswordRejection::Plaintext => deny(ConnectRejection::NotAuthorised, AuthFailure::PlaintextKey),
            PasswordRejection::Limited { .. } => deny(ConnectRejection::TooManyFailures, AuthFailure::TooManyFailures),
            PasswordRejection::Busy => ConnectRejection::Busy.into(),
        })
    }
}
