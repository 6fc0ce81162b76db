//! Back ends that read feeds, by whichever protocol: who they are, by user name and password.
//!
//! The password is a token of the API. The user name is anybody's, and may end in `@TENANT` for who has one of the
//! cluster's own tokens. Azure's clients say `$ConnectionString` and send theirs as the password.

use std::sync::{Arc, RwLock};
use std::time::Duration;

use actors::device::{Key, Policy, Proof};
use actors::id::TenantId;
use actors::time::Timestamp;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::catalog::access::{hash, parse, ApiToken};
use cluster::quota::{ConnectionSlot, Counted, SlotPool, TenantSlot};
use subtle::ConstantTimeEq as _;

use crate::access::operation::Operation;
use crate::access::permission::{Permissions, Role};
use crate::access::{of_token, right};
use crate::backend::Backend;
use crate::clock::now;
use crate::identity::policy::{self, Vouched};
use crate::identity::sas::Token;
use crate::identity::Hub;

const CONNECTION_STRING: &str = "$ConnectionString";
/// What every token begins with, also one that was copied in part.
const TOKEN: &str = "hft-";
/// How long an unknown credential waits for the catalog's latest changes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// Somebody who may read the feeds of a tenant.
#[derive(Clone, Debug)]
pub struct Reader {
    pub tenant: TenantId,
    permissions: Permissions,
    by: By,
}

impl Reader {
    /// Looks the operation up in the permission table.
    ///
    /// # Errors
    /// Names the missing permission.
    pub fn authorize(&self, operation: Operation) -> Result<(), Refused> {
        match self.permissions.has(operation.permission()) {
            true => Ok(()),
            false => Err(refused(format!(
                "the token needs the permission {} to {}",
                operation.permission().name(),
                operation.name()
            ))),
        }
    }

    /// As the audit log names them.
    pub fn who(&self) -> String {
        match &self.by {
            By::Config(_) => "config".to_owned(),
            By::Token { id, .. } => format!("token:{id}"),
            By::Policy(vouched) => format!("policy:{}", vouched.policy),
        }
    }
}

#[derive(Clone, Debug)]
enum By {
    /// Has the token of the configuration, of which this is the hash.
    Config([u8; 32]),
    Token {
        id: String,
        expires: Timestamp,
    },
    Policy(Vouched),
}

/// Why a client is refused or disconnected. The client may see the text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Retryable. Never report it as an authentication failure: many clients treat those as fatal.
    #[error("the node is starting or out of contact with the cluster; try again, or use another node")]
    Unavailable,
    /// Retryable.
    #[error("the tenant has reached its connection quota, or its share of this node's connections")]
    TooManyConnections,
    /// The credentials are invalid or lack a permission.
    #[error("{0}")]
    Denied(String),
}

fn refused(why: impl Into<String>) -> Refused {
    Refused::Denied(why.into())
}

/// Counts a connection against its tenant's quota and share until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    _share: TenantSlot,
    _quota: ConnectionSlot,
}

/// Judges who signs in.
pub struct Door {
    pub backend: Arc<dyn Backend>,
    pub hub: Hub,
    /// The token of the configuration, which may change.
    pub token: Arc<RwLock<Option<Vec<u8>>>>,
}

impl Door {
    /// Runs one of the `let_in` methods, and repeats it with the latest catalog before it denies access: the credential
    /// may have been created a moment ago, at another node.
    ///
    /// # Errors
    /// As `let_in`; `Unavailable` if the catalog cannot be confirmed.
    pub async fn authenticate(&self, let_in: impl Fn(&Self) -> Result<Reader, Refused>) -> Result<Reader, Refused> {
        match let_in(self) {
            Err(Refused::Denied(_)) if self.backend.sync_catalog(SYNC_TIMEOUT).await => let_in(self),
            Err(Refused::Denied(_)) => Err(Refused::Unavailable),
            result => result,
        }
    }

    /// By what SASL PLAIN sends: `[who else] NUL user NUL password`.
    ///
    /// # Errors
    /// Says why.
    pub fn let_in_plain(&self, plain: &[u8]) -> Result<Reader, Refused> {
        let mut parts = plain.splitn(3, |byte| *byte == 0);
        let (_, user, password) = (parts.next(), parts.next(), parts.next());
        let texts = user.zip(password).and_then(|(user, password)| {
            let password = std::str::from_utf8(password).ok()?;
            Some((std::str::from_utf8(user).ok()?, password))
        });
        let (user, password) = texts.ok_or_else(|| refused("SASL PLAIN sends a user name and a password"))?;
        self.let_in(user, password)
    }

    /// Whether it is a token, be it valid or not, rather than what devices prove themselves with.
    pub fn is_token(&self, password: &str) -> bool {
        let password = password.trim();
        password.starts_with(TOKEN) || self.is_config(password)
    }

    /// # Errors
    /// Says why.
    pub fn let_in(&self, user: &str, password: &str) -> Result<Reader, Refused> {
        let password = password.trim();
        self.check_available()?;
        let reader = match user == CONNECTION_STRING {
            true => self.by_policy(password),
            false => self.by_token(user, password),
        };
        self.check(reader.map_err(|denied| self.unless_overdue(denied))?)
    }

    /// By a signature that a shared access policy's key made, and until when it counts.
    ///
    /// # Errors
    /// Says why.
    pub fn let_in_signed(&self, token: &Token) -> Result<Reader, Refused> {
        self.check_available()?;
        let host = token
            .resource
            .split_once("://")
            .map_or(&*token.resource, |(_, rest)| rest);
        let host = host.split('/').next().unwrap_or_default();
        let name = token.policy.as_deref();
        let name = name.ok_or_else(|| refused("the signature names no shared access policy (skn)"))?;
        let proof = Proof::Signature {
            signed: token.signed.clone(),
            signature: token.signature.clone(),
            expires_at: token.expires_at,
        };
        let reader = self.judged(host, name, &proof);
        self.check(reader.map_err(|denied| self.unless_overdue(denied))?)
    }

    /// While catalog changes are overdue, credentials that are unknown here may be new ones.
    fn unless_overdue(&self, denied: Refused) -> Refused {
        match self.backend.hears_catalog() {
            true => denied,
            false => Refused::Unavailable,
        }
    }

    /// # Errors
    /// `Unavailable`: this node is starting, has a stale catalog, or is isolated.
    pub fn check_available(&self) -> Result<(), Refused> {
        match self.backend.serves_readers() {
            true => Ok(()),
            false => Err(Refused::Unavailable),
        }
    }

    /// Counts an authenticated connection; `pool` holds the protocol's connections on this node.
    ///
    /// # Errors
    /// `TooManyConnections`.
    pub async fn admit(&self, tenant: TenantId, pool: &SlotPool) -> Result<ConnectionPermit, Refused> {
        let share = pool.try_acquire(tenant).ok_or(Refused::TooManyConnections)?;
        let Some(quota) = self.backend.connection_slot(tenant).await else {
            self.backend.meter(tenant).refused(Counted::Connections);
            return Err(Refused::TooManyConnections);
        };
        Ok(ConnectionPermit {
            _share: share,
            _quota: quota,
        })
    }

    /// Whether the reader may resume or delete a persistent session of `owner` (`docs/adr/0075`).
    ///
    /// # Errors
    /// `Denied` names the owner and the remedies; `Unavailable` if the catalog cannot be confirmed.
    pub async fn authorize_session(&self, reader: &Reader, owner: &str) -> Result<(), Refused> {
        if reader.who() == owner || reader.authorize(Operation::DeleteGroup).is_ok() {
            return Ok(());
        }
        // A token that this node does not know yet must not count as revoked.
        if !self.backend.sync_catalog(SYNC_TIMEOUT).await {
            return Err(Refused::Unavailable);
        }
        let access = self.backend.access().borrow().clone();
        let is_permitted = match (owner.strip_prefix("token:"), &reader.by) {
            (Some(owner_id), By::Token { id, .. }) => {
                let token = access.tokens.get(id);
                token.is_some_and(|token| succeeds(token, access.tokens.get(owner_id), now()))
            }
            _ => false,
        };
        match is_permitted {
            true => Ok(()),
            false => Err(refused(format!(
                "the session of this client id belongs to {owner}; use another client id, or a token with that token's \
                 name and permissions, or revoke that token, or delete the session with `holdfast group delete`"
            ))),
        }
    }

    fn check(&self, reader: Reader) -> Result<Reader, Refused> {
        // A token that permits neither has no use on these protocols.
        if reader.authorize(Operation::SendMessage).is_err() {
            reader.authorize(Operation::ReadFeed)?;
        }
        self.check_enabled(reader.tenant)?;
        Ok(reader)
    }

    fn check_enabled(&self, tenant: TenantId) -> Result<(), Refused> {
        match self.backend.tenants().borrow().is_enabled(tenant) {
            true => Ok(()),
            false => Err(refused("the tenant is disabled")),
        }
    }

    fn by_token(&self, user: &str, password: &str) -> Result<Reader, Refused> {
        let (by, of, permissions) = if self.is_config(password) {
            (By::Config(hash(password)), None, Role::Owner.permissions())
        } else {
            let unknown = || refused("the password is no token that is valid here; `holdfast token create` makes one");
            let (id, secret) = parse(password).ok_or_else(unknown)?;
            let access = self.backend.access().borrow().clone();
            let token = of_token(&access, id, secret, now()).map_err(|error| refused(error.to_string()))?;
            let (id, expires) = (id.to_owned(), token.expires);
            let permissions = Permissions::granted_of(token.tenant, &token.role, &token.scopes);
            (By::Token { id, expires }, token.tenant, permissions)
        };
        let named = user.rsplit_once('@').map(|(_, tenant)| tenant);
        let tenants = self.backend.tenants().borrow().clone();
        let meant = named.map(|name| tenants.named(name).map(|tenant| tenant.id));
        let tenant = match (of, meant) {
            (Some(own), Some(Some(meant))) if meant != own => {
                return Err(refused("the token is good for its own tenant only"));
            }
            // A name may have an @ of its own.
            (Some(own), _) => own,
            (None, None) => TenantId::DEFAULT,
            (None, Some(Some(meant))) => meant,
            (None, Some(None)) => return Err(refused("there is no tenant of the name behind the @")),
        };
        Ok(Reader {
            tenant,
            permissions,
            by,
        })
    }

    fn is_config(&self, password: &str) -> bool {
        let token = self.token.read().expect("no holder of this lock panics");
        token
            .as_ref()
            .is_some_and(|token| password.as_bytes().ct_eq(token).into())
    }

    /// `Endpoint=sb://HOST/;SharedAccessKeyName=…;SharedAccessKey=…;EntityPath=…`, or `HostName=HOST;…` of a hub.
    fn by_policy(&self, text: &str) -> Result<Reader, Refused> {
        let field = |wanted: &str| {
            let fields = text.split(';').filter_map(|field| field.split_once('='));
            let mut found = fields.filter(|(name, _)| name.trim().eq_ignore_ascii_case(wanted));
            found.next().map(|(_, value)| value.trim())
        };
        let host = field("Endpoint")
            .and_then(|endpoint| endpoint.split_once("://"))
            .map(|(_, host)| host);
        let host = host.or_else(|| field("HostName"));
        let (Some(host), Some(name), Some(key)) = (host, field("SharedAccessKeyName"), field("SharedAccessKey")) else {
            return Err(refused(
                "the password is no connection string: it needs Endpoint, SharedAccessKeyName and SharedAccessKey",
            ));
        };
        let host = host.split('/').next().unwrap_or_default();
        let key = STANDARD
            .decode(key)
            .map_err(|_| refused("the key in the connection string is not base64"))?;
        // Whoever has the key signs with it; whoever sends it could.
        let signed = "feeds";
        let proof = Proof::Signature {
            signed: signed.to_owned(),
            signature: Key(key).sign(signed.as_bytes()).to_vec(),
            expires_at: Timestamp(u64::MAX),
        };
        self.judged(host, name, &proof)
    }

    /// Who it is that a policy of this host's tenant vouches for.
    fn judged(&self, host: &str, name: &str, proof: &Proof) -> Result<Reader, Refused> {
        let tenants = self.backend.tenants().borrow().clone();
        let tenant = self.hub.whose(host, &tenants);
        let tenant = tenant.ok_or_else(|| refused(format!("{host:?} is not this hub")))?;
        let (access, now) = (self.backend.access().borrow().clone(), now());
        let tolerance = Policy::default().token_tolerance_secs;
        let judged = policy::judge(
            &access,
            (tenant, name),
            proof,
            self.backend.key_care(),
            (now, tolerance),
        );
        let (vouched, policy) = judged.map_err(|_| refused("no shared access policy of this name has this key"))?;
        let by = By::Policy(vouched);
        Ok(Reader {
            tenant,
            permissions: right::permitted(&policy.rights).within_tenants(),
            by,
        })
    }

    /// Whether an open connection may continue. Protocols call it periodically, and before they deliver records.
    ///
    /// # Errors
    /// `Unavailable`, or `Denied`: the credentials were revoked or have expired, or the tenant is disabled.
    pub fn revalidate(&self, reader: &Reader) -> Result<(), Refused> {
        self.check_available()?;
        let access = self.backend.access();
        let is_good = match &reader.by {
            By::Config(known) => {
                let token = self.token.read().expect("no holder of this lock panics");
                let text = token.as_ref().and_then(|token| std::str::from_utf8(token).ok());
                text.is_some_and(|text| hash(text) == *known)
            }
            By::Token { id, expires } => *expires > now() && access.borrow().tokens.contains_key(id),
            By::Policy(vouched) => vouched.lasts(&access.borrow(), reader.tenant),
        };
        match is_good {
            true => self.check_enabled(reader.tenant),
            false => Err(refused("the token was revoked or has expired")),
        }
    }
}

/// Token rotation: whether `token` inherits the sessions of `owner`, which is `None` if it was revoked.
fn succeeds(token: &ApiToken, owner: Option<&ApiToken>, now: Timestamp) -> bool {
    let granted = |token: &ApiToken| Permissions::granted_of(token.tenant, &token.role, &token.scopes);
    owner.is_none_or(|owner| {
        owner.expires <= now || (owner.name == token.name && granted(owner).without(granted(token)).is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rotated_token_succeeds_a_valid_owner() {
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
            assert_eq!(succeeds(&reader, owner.as_ref(), Timestamp(now)), expected, "{owner:?}");
        }
    }
}
