//! Authenticates feed consumers by user name and password, for all protocols.
//!
//! The password is an API token. The user name is arbitrary; with a cluster-wide token, a suffix `@TENANT` selects the
//! tenant. Azure clients use the user name `$ConnectionString` and send a connection string as the password.

use std::sync::{Arc, RwLock};
use std::time::Duration;

use actors::device::{AuthProof, Policy, SecretKey};
use actors::id::TenantId;
use actors::time::Timestamp;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::catalog::access::{hash, parse, ApiToken};
use cluster::quota::{ConnectionSlot, QuotaKind, SlotPool, TenantSlot};
use node_backend::Backend;
use node_base::clock::now;
use node_trace::rejections::{ClientRejection, RejectedOperation};
use subtle::ConstantTimeEq as _;

use crate::access::operation::Operation;
use crate::access::permission::{AccessRole, Permissions};
use crate::access::{right, verify_token};
use crate::identity::policy::{self, VerifiedPolicyKey};
use crate::identity::sas::SasToken;
use crate::identity::HubHosts;

const CONNECTION_STRING: &str = "$ConnectionString";
/// Prefix of all API tokens. It also identifies a truncated token.
const TOKEN_PREFIX: &str = "hft-";
/// How long an unknown credential waits for the catalog's latest changes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// Why an application's cluster-wide token cannot name `default`: it may mean either fleet.
pub const AMBIGUOUS_DEFAULT: &str = "this cluster has renamed its tenant default, and another fleet may have that \
    name now; use a token of the intended tenant, \
    from `holdfast token create --tenant NAME --name NAME --role ROLE`";

/// An authenticated consumer of a tenant's feeds.
#[derive(Clone, Debug)]
pub struct FeedPrincipal {
    pub tenant: TenantId,
    permissions: Permissions,
    credential: ConsumerCredential,
}

impl FeedPrincipal {
    /// Looks the operation up in the permission table.
    pub fn authorize(&self, operation: Operation) -> Result<(), ConsumerRejection> {
        if self.permissions.has(operation.permission()) {
            Ok(())
        } else {
            Err(access_denied(format!(
                "the token needs the permission {} to {}",
                operation.permission().name(),
                operation.name()
            )))
        }
    }

    /// The principal's name in the audit log.
    pub fn principal_name(&self) -> String {
        match &self.credential {
            ConsumerCredential::Config(_) => "config".to_owned(),
            ConsumerCredential::Token { id, .. } => format!("token:{id}"),
            ConsumerCredential::Policy(verified) => format!("policy:{}", verified.policy),
        }
    }
}

#[derive(Clone, Debug)]
enum ConsumerCredential {
    /// The operator token from the configuration, identified by its hash.
    Config([u8; 32]),
    Token {
        id: String,
        expires: Timestamp,
    },
    Policy(VerifiedPolicyKey),
}

/// Why a client is rejected or disconnected. The client may see the text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsumerRejection {
    /// Retryable. Never report it as an authentication failure: many clients treat those as fatal.
    #[error("the node is starting, out of contact with the cluster, or a standby; try again, or use another node")]
    Unavailable,
    /// Retryable.
    #[error("the tenant has reached its connection quota, or its share of this node's connections")]
    TooManyConnections,
    /// The credentials are invalid or lack a permission.
    #[error("{0}")]
    Denied(String),
}

impl ConsumerRejection {
    pub fn is_retryable(&self) -> bool {
        !matches!(self, Self::Denied(_))
    }

    pub fn describe(&self, operation: RejectedOperation) -> ClientRejection {
        let reason = if self.is_retryable() {
            "consumer_busy"
        } else {
            "consumer_not_authorised"
        };
        ClientRejection::new(operation, reason).detail(self)
    }
}

fn access_denied(reason: impl Into<String>) -> ConsumerRejection {
    ConsumerRejection::Denied(reason.into())
}

/// Counts a connection against its tenant's quota and share until it is dropped.
#[derive(Debug)]
pub struct ConsumerConnectionPermit {
    _share: TenantSlot,
    _quota: ConnectionSlot,
}

/// Authenticates and admits consumers.
pub struct ConsumerAuthenticator {
    pub backend: Arc<dyn Backend>,
    pub hub: HubHosts,
    /// The operator token from the configuration. It can change on reload.
    pub token: Arc<RwLock<Option<Vec<u8>>>>,
}

impl ConsumerAuthenticator {
    /// Runs one of the `sign_in` methods, and repeats it with the latest catalog before it denies access: the
    /// credential may have just been created on another node.
    ///
    /// # Errors
    /// As `sign_in`; `Unavailable` if the catalog cannot be confirmed.
    pub async fn authenticate(
        &self,
        sign_in: impl Fn(&Self) -> Result<FeedPrincipal, ConsumerRejection>,
    ) -> Result<FeedPrincipal, ConsumerRejection> {
        let reader = self.authenticate_for_queries(sign_in).await?;
        self.check_active(reader.tenant)?;
        Ok(reader)
    }

    /// Like [`Self::authenticate`], but also succeeds on a standby.
    pub async fn authenticate_for_queries(
        &self,
        sign_in: impl Fn(&Self) -> Result<FeedPrincipal, ConsumerRejection>,
    ) -> Result<FeedPrincipal, ConsumerRejection> {
        match sign_in(self) {
            Err(ConsumerRejection::Denied(_)) if self.backend.sync_catalog(SYNC_TIMEOUT).await => sign_in(self),
            Err(ConsumerRejection::Denied(_)) => Err(ConsumerRejection::Unavailable),
            result => result,
        }
    }

    /// Authenticates a SASL PLAIN message: `[authzid] NUL user NUL password`.
    pub fn sign_in_plain(&self, plain: &[u8]) -> Result<FeedPrincipal, ConsumerRejection> {
        let mut parts = plain.splitn(3, |byte| *byte == 0);
        let (_, user, password) = (parts.next(), parts.next(), parts.next());
        let texts = user.zip(password).and_then(|(user, password)| {
            let password = std::str::from_utf8(password).ok()?;
            Some((std::str::from_utf8(user).ok()?, password))
        });
        let (user, password) = texts.ok_or_else(|| access_denied("SASL PLAIN requires a user name and a password"))?;
        self.sign_in(user, password)
    }

    /// Whether the password is an API or operator token, valid or not, rather than a device credential.
    pub fn is_token(&self, password: &str) -> bool {
        let password = password.trim();
        password.starts_with(TOKEN_PREFIX) || self.is_operator_token(password)
    }

    /// Authenticates a user name and password.
    pub fn sign_in(&self, user: &str, password: &str) -> Result<FeedPrincipal, ConsumerRejection> {
        let password = password.trim();
        self.check_available()?;
        let reader = if user == CONNECTION_STRING {
            self.by_policy(password)
        } else {
            self.by_token(user, password)
        };
        self.check(reader.map_err(|denied| self.unless_overdue(denied))?)
    }

    /// Authenticates a SAS token signed with a shared access policy's key.
    pub fn sign_in_sas(&self, token: &SasToken) -> Result<FeedPrincipal, ConsumerRejection> {
        self.check_available()?;
        let host = token
            .resource
            .split_once("://")
            .map_or(&*token.resource, |(_, rest)| rest);
        let host = host.split('/').next().unwrap_or_default();
        let name = token.policy.as_deref();
        let name = name.ok_or_else(|| access_denied("the signature names no shared access policy (skn)"))?;
        let proof = AuthProof::Signature {
            signed: token.signed.clone(),
            signature: token.signature.clone(),
            expires_at: token.expires_at,
        };
        let reader = self.verify_policy(host, name, &proof);
        self.check(reader.map_err(|denied| self.unless_overdue(denied))?)
    }

    /// While catalog changes are overdue, credentials that are unknown here may be new ones.
    fn unless_overdue(&self, denied: ConsumerRejection) -> ConsumerRejection {
        if self.backend.is_catalog_lease_healthy() {
            denied
        } else {
            ConsumerRejection::Unavailable
        }
    }

    /// # Errors
    /// `Unavailable`: this node is starting, has a stale catalog, or is isolated.
    pub fn check_available(&self) -> Result<(), ConsumerRejection> {
        if self.backend.serves_consumers() {
            Ok(())
        } else {
            Err(ConsumerRejection::Unavailable)
        }
    }

    /// Counts an authenticated connection; `pool` holds the protocol's connections on this node.
    pub async fn admit(
        &self,
        tenant: TenantId,
        pool: &SlotPool,
    ) -> Result<ConsumerConnectionPermit, ConsumerRejection> {
        let share = pool.try_acquire(tenant).ok_or(ConsumerRejection::TooManyConnections)?;
        let Some(quota) = self.backend.connection_slot(tenant).await else {
            self.backend.meter(tenant).refused(QuotaKind::Connections);
            return Err(ConsumerRejection::TooManyConnections);
        };
        Ok(ConsumerConnectionPermit {
            _share: share,
            _quota: quota,
        })
    }

    /// Whether the reader may resume or delete a persistent session of `owner` (`docs/internals/adr/0075`).
    ///
    /// # Errors
    /// `Denied` names the owner and the remedies; `Unavailable` if the catalog cannot be confirmed.
    pub async fn authorize_session(&self, reader: &FeedPrincipal, owner: &str) -> Result<(), ConsumerRejection> {
        if reader.principal_name() == owner || reader.authorize(Operation::DeleteGroup).is_ok() {
            return Ok(());
        }
        // A token that this node does not know yet must not count as revoked.
        if !self.backend.sync_catalog(SYNC_TIMEOUT).await {
            return Err(ConsumerRejection::Unavailable);
        }
        let access = self.backend.access().borrow().clone();
        let is_permitted = match (owner.strip_prefix("token:"), &reader.credential) {
            (Some(owner_id), ConsumerCredential::Token { id, .. }) => {
                let token = access.tokens.get(id);
                token.is_some_and(|token| inherits_sessions(token, access.tokens.get(owner_id), now()))
            }
            _ => false,
        };
        if is_permitted {
            Ok(())
        } else {
            Err(access_denied(format!(
            "the session of this client id belongs to {owner}; use another client id, or a token with that token's \
             name and permissions, or revoke that token, or delete the session with `holdfast group delete GROUP`"
        )))
        }
    }

    fn check(&self, reader: FeedPrincipal) -> Result<FeedPrincipal, ConsumerRejection> {
        // A token that permits neither has no use on these protocols.
        if reader.authorize(Operation::SendMessage).is_err() {
            reader.authorize(Operation::ReadFeed)?;
        }
        self.check_enabled(reader.tenant)?;
        Ok(reader)
    }

    fn check_enabled(&self, tenant: TenantId) -> Result<(), ConsumerRejection> {
        if self.backend.tenants().borrow().is_enabled(tenant) {
            Ok(())
        } else {
            Err(access_denied("the tenant is disabled"))
        }
    }

    fn by_token(&self, user: &str, password: &str) -> Result<FeedPrincipal, ConsumerRejection> {
        let mut is_application = false;
        let (credential, token_tenant, permissions) = if self.is_operator_token(password) {
            (
                ConsumerCredential::Config(hash(password)),
                None,
                AccessRole::Owner.permissions(),
            )
        } else {
            let unknown = || {
                access_denied("the password is not a valid token; create one with `holdfast token create --name NAME --role ROLE`")
            };
            let (id, secret) = parse(password).ok_or_else(unknown)?;
            let access = self.backend.access().borrow().clone();
            let token = verify_token(&access, id, secret, now()).map_err(|error| access_denied(error.to_string()))?;
            let (id, expires) = (id.to_owned(), token.expires);
            is_application = token.subject().is_none();
            let permissions = Permissions::granted_for_tenant(token.tenant, &token.role, &token.scopes);
            (ConsumerCredential::Token { id, expires }, token.tenant, permissions)
        };
        let named = user.rsplit_once('@').map(|(_, tenant)| tenant);
        let tenants = self.backend.tenants().borrow().clone();
        let requested = named.map(|name| tenants.by_name(name).map(|tenant| tenant.id));
        let tenant = match (token_tenant, requested) {
            (Some(own), Some(Some(requested))) if requested != own && requested != own.original() => {
                return Err(access_denied("the token is only valid for its own tenant"));
            }
            // The @ may be part of the user name itself.
            (Some(own), _) => own,
            (None, None) => tenants.implicit(),
            (None, Some(Some(TenantId::DEFAULT))) if is_application && tenants.implicit().is_renamed() => {
                return Err(access_denied(AMBIGUOUS_DEFAULT));
            }
            (None, Some(Some(requested))) => requested,
            (None, Some(None)) => return Err(access_denied("the tenant after the @ in the user name does not exist")),
        };
        Ok(FeedPrincipal {
            tenant,
            permissions,
            credential,
        })
    }

    fn is_operator_token(&self, password: &str) -> bool {
        let token = self.token.read().expect("operator token lock is not poisoned");
        token
            .as_ref()
            .is_some_and(|token| password.as_bytes().ct_eq(token).into())
    }

    /// Authenticates a connection string: `Endpoint=sb://HOST/;SharedAccessKeyName=…;SharedAccessKey=…;EntityPath=…`,
    /// or a hub's `HostName=HOST;…`.
    fn by_policy(&self, text: &str) -> Result<FeedPrincipal, ConsumerRejection> {
        let field = |field_name: &str| {
            let fields = text.split(';').filter_map(|field| field.split_once('='));
            let mut found = fields.filter(|(name, _)| name.trim().eq_ignore_ascii_case(field_name));
            found.next().map(|(_, value)| value.trim())
        };
        let host = field("Endpoint")
            .and_then(|endpoint| endpoint.split_once("://"))
            .map(|(_, host)| host);
        let host = host.or_else(|| field("HostName"));
        let (Some(host), Some(name), Some(key)) = (host, field("SharedAccessKeyName"), field("SharedAccessKey")) else {
            return Err(access_denied(
                "the password is not a valid connection string: it needs Endpoint, SharedAccessKeyName and \
                 SharedAccessKey",
            ));
        };
        let host = host.split('/').next().unwrap_or_default();
        let key = STANDARD
            .decode(key)
            .map_err(|_| access_denied("the key in the connection string is not base64"))?;
        // Sign with the supplied key, so that it can be verified like a SAS token.
        let signed = "feeds";
        let proof = AuthProof::Signature {
            signed: signed.to_owned(),
            signature: SecretKey(key).sign(signed.as_bytes()).to_vec(),
            expires_at: Timestamp(u64::MAX),
        };
        self.verify_policy(host, name, &proof)
    }

    /// Verifies `proof` against a policy of the tenant that owns `host`.
    fn verify_policy(&self, host: &str, name: &str, proof: &AuthProof) -> Result<FeedPrincipal, ConsumerRejection> {
        let tenants = self.backend.tenants().borrow().clone();
        let tenant = self.hub.tenant_for_host(host, &tenants);
        let tenant = tenant.ok_or_else(|| access_denied(format!("unknown hub host {host:?}")))?;
        let (access, now) = (self.backend.access().borrow().clone(), now());
        let tolerance = Policy::default().token_tolerance_secs;
        let result = policy::verify(
            &access,
            (tenant, name),
            proof,
            self.backend.key_protection(),
            (now, tolerance),
        );
        let (verified, policy) = result.map_err(|_| access_denied("unknown shared access policy, or wrong key"))?;
        let credential = ConsumerCredential::Policy(verified);
        Ok(FeedPrincipal {
            tenant,
            permissions: right::permitted(&policy.rights).tenant_scoped(),
            credential,
        })
    }

    /// Whether an open connection may continue. Protocols call it periodically, and before they deliver records.
    ///
    /// # Errors
    /// `Unavailable`, or `Denied`: the credentials were revoked or have expired, or the tenant is disabled.
    pub fn revalidate(&self, reader: &FeedPrincipal) -> Result<(), ConsumerRejection> {
        self.revalidate_for_queries(reader)?;
        self.check_active(reader.tenant)
    }

    /// Consumer groups exist only on the active stamp. They read on while a switchover waits for the standby.
    ///
    /// # Errors
    /// `Unavailable` on any other stamp.
    pub fn check_active(&self, tenant: TenantId) -> Result<(), ConsumerRejection> {
        let phase = self.backend.tenants().borrow().stamps().phase(tenant);
        if phase.accepts_writes() || phase.is_source() {
            Ok(())
        } else {
            Err(ConsumerRejection::Unavailable)
        }
    }

    /// Like [`Self::revalidate`], but also succeeds on a standby with a complete copy.
    pub fn revalidate_for_queries(&self, reader: &FeedPrincipal) -> Result<(), ConsumerRejection> {
        if !self
            .backend
            .tenants()
            .borrow()
            .stamps()
            .phase(reader.tenant)
            .has_complete_copy()
        {
            return Err(ConsumerRejection::Unavailable);
        }
        self.check_available()?;
        let access = self.backend.access();
        let is_valid = match &reader.credential {
            ConsumerCredential::Config(known) => {
                let token = self.token.read().expect("operator token lock is not poisoned");
                let text = token.as_ref().and_then(|token| std::str::from_utf8(token).ok());
                text.is_some_and(|text| hash(text) == *known)
            }
            ConsumerCredential::Token { id, expires } => *expires > now() && access.borrow().tokens.contains_key(id),
            ConsumerCredential::Policy(verified) => verified.is_valid(&access.borrow(), reader.tenant),
        };
        if is_valid {
            self.check_enabled(reader.tenant)
        } else {
            Err(access_denied("the token was revoked or has expired"))
        }
    }
}

/// Token rotation: whether `token` inherits the sessions of `owner`, which is `None` if it was revoked.
fn inherits_sessions(token: &ApiToken, owner: Option<&ApiToken>, now: Timestamp) -> bool {
    let granted = |token: &ApiToken| Permissions::granted_for_tenant(token.tenant, &token.role, &token.scopes);
    owner.is_none_or(|owner| {
        owner.expires <= now || (owner.name == token.name && granted(owner).without(granted(token)).is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rotated_token_inherits_sessions() {
        let token = |name: &str, role: &str| ApiToken {
            hash: [0; 32],
            name: name.to_owned(),
            tenant: None,
            role: role.to_owned(),
            scopes: Vec::new(),
            created: Timestamp(0),
            created_by: "config".to_owned(),
            expires: Timestamp(100),
        };
        let reader = token("lake", "auditor");
        for (owner, now, expected) in [
            (Some(token("lake", "auditor")), 99, true),
            (Some(token("billing", "auditor")), 99, false),
            (Some(token("lake", "owner")), 99, false),
            (Some(token("billing", "owner")), 100, true),
            (None, 99, true),
        ] {
            assert_eq!(
                inherits_sessions(&reader, owner.as_ref(), Timestamp(now)),
                expected,
                "{owner:?}"
            );
        }
    }
}
