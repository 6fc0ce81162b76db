//! Shared access policies, which applications written for Azure IoT Hub use to sign requests. A policy has a name, two
//! keys and a set of rights.
//!
//! Policies are stored with the API tokens in `access`. Rights are opaque strings here: `node` maps them to
//! permissions, and an unknown one grants nothing.

use actors::audit::AuditOrigin;
use actors::device::{KeyOwner, KeyProtection, Refusal, SecretKey};
use actors::id::TenantId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{json, Value};

use super::access::{AccessControl, FIELD_BYTES_MAX};

/// Maximum number of policies per tenant.
pub const POLICIES_MAX: usize = 32;
/// Maximum for all tenants combined, because they are written as a single value.
pub const POLICIES_TOTAL_MAX: usize = 1_000;
/// Maximum number of rights per policy.
pub const RIGHTS_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessPolicy {
    pub primary: SecretKey,
    pub secondary: SecretKey,
    pub rights: Vec<String>,
    pub created: Timestamp,
    /// When one of its keys last changed.
    pub updated: Timestamp,
    /// The creator, as named in the audit log.
    pub created_by: String,
}

/// Selects the primary or secondary key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WhichKey {
    Primary,
    Secondary,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyChange {
    /// Rejected if the name exists, unless keys and rights are identical (a no-op).
    Create {
        tenant: TenantId,
        name: String,
        policy: Box<AccessPolicy>,
    },
    /// Replaces one key and leaves the other unchanged.
    Renew {
        tenant: TenantId,
        name: String,
        which: WhichKey,
        /// SHA-256 of the key to replace. `None` replaces it unconditionally.
        former: Option<[u8; 32]>,
        key: SecretKey,
        at: Timestamp,
    },
    Delete {
        tenant: TenantId,
        name: String,
    },
}

impl PolicyChange {
    /// The tenant and name of the affected policy.
    pub fn target(&self) -> (TenantId, &str) {
        match self {
            Self::Create { tenant, name, .. } | Self::Renew { tenant, name, .. } | Self::Delete { tenant, name } => {
                (*tenant, name)
            }
        }
    }

    /// Sets the time of the change and its requester.
    #[must_use]
    pub fn with_requester(mut self, now: Timestamp, by: Option<&AuditOrigin>) -> Self {
        match &mut self {
            Self::Create { policy, .. } => {
                (policy.created, policy.updated) = (now, now);
                policy.created_by = by.map_or_else(|| "cluster".to_owned(), |by| by.who.clone());
            }
            Self::Renew { at, .. } => *at = now,
            Self::Delete { .. } => {}
        }
        self
    }

    /// Converts the change's keys to stored form.
    pub fn with_wrapped_keys(self, care: KeyProtection) -> Result<Self, Refusal> {
        Ok(match self {
            Self::Create { tenant, name, policy } => {
                let policy = policy.map_keys((tenant, &name), |key, owner| care.import(key, owner))?;
                let policy = Box::new(policy);
                Self::Create { tenant, name, policy }
            }
            Self::Renew {
                tenant,
                name,
                which,
                former,
                key,
                at,
            } => {
                let key = care.import(&key, &KeyOwner::Policy { tenant, name: &name })?;
                Self::Renew {
                    tenant,
                    name,
                    which,
                    former,
                    key,
                    at,
                }
            }
            change => change,
        })
    }
}

impl AccessPolicy {
    /// Returns a copy with plaintext keys.
    pub fn with_plaintext_keys(&self, of: (TenantId, &str), care: KeyProtection) -> Result<Self, Refusal> {
        self.map_keys(of, |key, owner| care.to_plaintext(key, owner))
    }

    fn map_keys(
        &self,
        (tenant, name): (TenantId, &str),
        change: impl Fn(&SecretKey, &KeyOwner<'_>) -> Result<SecretKey, Refusal>,
    ) -> Result<Self, Refusal> {
        let owner = KeyOwner::Policy { tenant, name };
        Ok(Self {
            primary: change(&self.primary, &owner)?,
            secondary: change(&self.secondary, &owner)?,
            ..self.clone()
        })
    }

    /// Whether this is the digest of one of its keys.
    pub fn has_key(&self, digest: &[u8; 32]) -> bool {
        self.primary.digest() == *digest || self.secondary.digest() == *digest
    }

    /// JSON for the audit log, with digests instead of keys.
    pub(super) fn to_audit_json(&self) -> Value {
        json!({
            "rights": self.rights,
            "primary_sha256": self.primary.fingerprint(), "secondary_sha256": self.secondary.fingerprint(),
        })
    }

    fn is_within_limits(&self) -> bool {
        let fits = |right: &String| (1..=FIELD_BYTES_MAX).contains(&right.len());
        let keys = [&self.primary, &self.secondary];
        let rights = &self.rights;
        keys.iter().all(|key| key.check().is_ok()) && rights.len() <= RIGHTS_MAX && rights.iter().all(fits)
    }
}

/// Accepts 1 to 64 letters, digits and `-._`, as in Azure connection strings.
pub fn is_valid_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    (1..=FIELD_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

impl AccessControl {
    pub fn policy(&self, tenant: TenantId, name: &str) -> Option<&AccessPolicy> {
        self.policies.get(&(tenant, name.to_owned()))
    }

    /// A tenant's policies, sorted by name.
    pub fn policies_of(&self, tenant: TenantId) -> impl Iterator<Item = (&str, &AccessPolicy)> {
        let from = self.policies.range((tenant, String::new())..);
        let of_tenant = from.take_while(move |((of, _), _)| *of == tenant);
        of_tenant.map(|((_, name), policy)| (name.as_str(), policy))
    }

    pub fn has_capacity_for_policy(&self, tenant: TenantId) -> bool {
        self.policies.len() < POLICIES_TOTAL_MAX && self.policies_of(tenant).count() < POLICIES_MAX
    }

    /// Returns `false` if the change was rejected.
    pub(super) fn change_policy(&mut self, change: PolicyChange) -> bool {
        let accepted = match change {
            PolicyChange::Create { tenant, name, policy } => {
                if let Some(known) = self.policy(tenant, &name) {
                    let same = |a: &SecretKey, b: &SecretKey| a.digest() == b.digest();
                    return same(&known.primary, &policy.primary)
                        && same(&known.secondary, &policy.secondary)
                        && known.rights == policy.rights;
                }
                let fits = is_valid_name(&name) && policy.is_within_limits() && self.has_capacity_for_policy(tenant);
                if fits {
                    self.policies.insert((tenant, name), *policy);
                }
                fits
            }
            PolicyChange::Renew {
                tenant,
                name,
                which,
                former,
                key,
                at,
            } => match self.policies.get_mut(&(tenant, name)).filter(|_| key.check().is_ok()) {
                Some(policy) => {
                    let slot = match which {
                        WhichKey::Primary => &mut policy.primary,
                        WhichKey::Secondary => &mut policy.secondary,
                    };
                    let fits = former.is_none_or(|digest| slot.digest() == digest);
                    if fits {
                        (*slot, policy.updated) = (key, at);
                    }
                    fits
                }
                None => false,
            },
            PolicyChange::Delete { tenant, name } => self.policies.remove(&(tenant, name)).is_some(),
        };
        self.version += u64::from(accepted);
        accepted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACME: TenantId = TenantId(2);

    fn policy(byte: u8) -> Box<AccessPolicy> {
        Box::new(AccessPolicy {
            primary: SecretKey(vec![byte; 32]),
            secondary: SecretKey(vec![byte + 1; 32]),
            rights: vec!["ServiceConnect".into()],
            created: Timestamp(0),
            updated: Timestamp(0),
            created_by: "config".into(),
        })
    }

    fn create(tenant: TenantId, name: &str, byte: u8) -> PolicyChange {
        let name = name.to_owned();
        let policy = policy(byte);
        PolicyChange::Create { tenant, name, policy }
    }

    #[test]
    fn policy_creation_is_idempotent_and_per_tenant() {
        let mut access = AccessControl::default();
        assert!(access.change_policy(create(ACME, "service", 1)));
        assert!(
            access.change_policy(create(ACME, "service", 1)),
            "a retry after a lost response succeeds"
        );
        assert!(!access.change_policy(create(ACME, "service", 7)), "it has other keys");
        assert!(access.change_policy(create(TenantId(3), "service", 7)));
        assert_eq!(access.version, 2);
        assert_eq!(access.policies_of(ACME).count(), 1);
        assert!(access.policy(TenantId::DEFAULT, "service").is_none());
        for bad in ["", "a b", "a/b", "a;b", &"x".repeat(65)] {
            assert!(!access.change_policy(create(ACME, bad, 1)), "{bad:?}");
        }
    }

    #[test]
    fn renewal_replaces_only_one_key() {
        let mut access = AccessControl::default();
        assert!(access.change_policy(create(ACME, "service", 1)));
        let renew = |tenant, bytes| PolicyChange::Renew {
            tenant,
            name: "service".into(),
            which: WhichKey::Primary,
            former: None,
            key: SecretKey(vec![9; bytes]),
            at: Timestamp(5),
        };
        assert!(access.change_policy(renew(ACME, 32)));
        let known = access.policy(ACME, "service").expect("policy exists");
        assert!(known.has_key(&SecretKey(vec![9; 32]).digest()) && known.has_key(&SecretKey(vec![2; 32]).digest()));
        assert!(!known.has_key(&SecretKey(vec![1; 32]).digest()));
        assert_eq!(known.updated, Timestamp(5));
        let late = PolicyChange::Renew {
            tenant: ACME,
            name: "service".into(),
            which: WhichKey::Primary,
            former: Some(SecretKey(vec![1; 32]).digest()),
            key: SecretKey(vec![1; 32]),
            at: Timestamp(6),
        };
        assert!(
            !access.change_policy(late),
            "a stale renewal must not restore the old key"
        );
        assert!(!access.change_policy(renew(ACME, 3)) && !access.change_policy(renew(TenantId(3), 32)));
        let name = "service".to_owned();
        assert!(access.change_policy(PolicyChange::Delete { tenant: ACME, name }));
        assert!(access.policies.is_empty());
    }

    #[test]
    fn policy_limit_is_per_tenant() {
        let mut access = AccessControl::default();
        let many = (0..POLICIES_MAX + 3).filter(|n| access.change_policy(create(ACME, &format!("p{n}"), 1)));
        assert_eq!(many.count(), POLICIES_MAX);
        assert!(access.change_policy(create(TenantId(3), "service", 1)));
    }
}
