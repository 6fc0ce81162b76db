//! Enrollment groups authenticate self-registering devices and define their initial twin. A group has either two keys,
//! from which device keys are derived, or CA certificates that issue device certificates.

use actors::device::{DeviceCredentials, KeyOwner, KeyProtection, Refusal, SecretKey};
use actors::id::{DeviceId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogLimits};

/// Maximum number of groups per tenant. Each registration attempt tries the keys of all of them.
pub const GROUPS_MAX: usize = 100;
/// Maximum number of CA certificates per group. Two allow rotation.
pub const AUTHORITIES_MAX: usize = 2;
pub const AUTHORITY_BYTES_MAX: usize = 4096;
/// Maximum size of each initial twin section.
pub const SECTION_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentGroup {
    pub primary: SecretKey,
    pub secondary: SecretKey,
    pub enabled: bool,
    /// Newly registered devices are disabled until an operator enables them.
    pub quarantine: bool,
    pub reprovision: Reprovision,
    /// The initial twin sections, as JSON objects.
    pub desired: String,
    pub tags: String,
    /// The catalog epoch of the last write.
    pub version: u64,
    pub created: Timestamp,
    pub updated: Timestamp,
    /// DER-encoded CA certificates. If any are present, the keys are empty.
    pub authorities: Vec<Vec<u8>>,
}

/// The policy for a device that registers again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reprovision {
    /// Returns the device's assignment, keeps its twin, and replaces its keys with those derived from the group.
    #[default]
    Keep,
    /// Treats the device as new and resets its twin.
    Reset,
    /// Leaves the device unchanged, including its keys.
    Never,
}

impl Catalog {
    /// The groups of one tenant, by id.
    pub fn groups_of(&self, tenant: TenantId) -> impl Iterator<Item = (&str, &EnrollmentGroup)> {
        let from = self.enrollments.starting_at((tenant, String::new()));
        let of_tenant = from.take_while(move |((of, _), _)| *of == tenant);
        of_tenant.map(|((_, id), group)| (id.as_str(), group))
    }

    /// Replacing a group needs no capacity.
    pub(crate) fn has_capacity_for_group(&self, tenant: TenantId, id: &str, limits: CatalogLimits) -> bool {
        self.groups_of(tenant).any(|(known, _)| known == id)
            || (self.enrollments.len() < limits.enrollment_groups_max && self.groups_of(tenant).count() < GROUPS_MAX)
    }
}

impl EnrollmentGroup {
    /// Whether the group uses symmetric keys instead of CA certificates.
    pub fn has_keys(&self) -> bool {
        self.authorities.is_empty()
    }

    /// Derives a device's keys as the HMAC-SHA256 of its registration id. `None` for a group without keys.
    pub fn derive(&self, registration: &str) -> Option<DeviceCredentials> {
        let derived = |key: &SecretKey| SecretKey(key.sign(registration.as_bytes()).to_vec());
        self.has_keys().then(|| DeviceCredentials::Keys {
            primary: derived(&self.primary),
            secondary: derived(&self.secondary),
        })
    }

    /// Returns a copy with its keys in stored form.
    pub fn with_wrapped_keys(&self, of: (TenantId, &str), care: KeyProtection) -> Result<Self, Refusal> {
        self.map_keys(of, |key, owner| care.import(key, owner))
    }

    /// Returns a copy with plaintext keys.
    pub fn with_plaintext_keys(&self, of: (TenantId, &str), care: KeyProtection) -> Result<Self, Refusal> {
        self.map_keys(of, |key, owner| care.to_plaintext(key, owner))
    }

    fn map_keys(
        &self,
        (tenant, id): (TenantId, &str),
        change: impl Fn(&SecretKey, &KeyOwner<'_>) -> Result<SecretKey, Refusal>,
    ) -> Result<Self, Refusal> {
        if !self.has_keys() {
            return Ok(self.clone());
        }
        let owner = KeyOwner::EnrollmentGroup { tenant, id };
        Ok(Self {
            primary: change(&self.primary, &owner)?,
            secondary: change(&self.secondary, &owner)?,
            ..self.clone()
        })
    }

    pub fn check(&self, id: &str) -> Result<(), String> {
        DeviceId::parse(id).map_err(|_| {
            "an enrollment group id must have 1 to 128 characters that are valid in a device id".to_owned()
        })?;
        let (keys, authorities) = ([&self.primary, &self.secondary], &self.authorities);
        let certified = !authorities.is_empty();
        if certified && keys.iter().any(|key| !key.0.is_empty()) {
            return Err("an enrollment group must have either keys or CA certificates, not both".into());
        }
        let long = |der: &Vec<u8>| der.len() > AUTHORITY_BYTES_MAX;
        if authorities.len() > AUTHORITIES_MAX || authorities.iter().any(long) {
            return Err(format!(
                "an enrollment group may have at most {AUTHORITIES_MAX} CA certificates of {AUTHORITY_BYTES_MAX} \
                 bytes each"
            ));
        }
        for key in keys.into_iter().filter(|_| !certified) {
            key.check().map_err(|error| error.to_string())?;
        }
        if self.desired.len() > SECTION_BYTES_MAX || self.tags.len() > SECTION_BYTES_MAX {
            return Err(format!(
                "an initial twin section must be at most {SECTION_BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use base64::Engine as _;

    use super::*;

    /// The derived key must match the one from Azure's tools.
    #[test]
    fn key_derivation_matches_azure() {
        let encoding = base64::engine::general_purpose::STANDARD;
        let text = "8isrFI1sGsIlvvFSSFRiMfCNzv21fjbE/+ah/lSh3lF8e2YG1Te7w1KpZhJFFXJrqYKi9yegxkqIChbqOS9Egw==";
        let key = SecretKey(encoding.decode(text).unwrap());
        let group = EnrollmentGroup {
            primary: key.clone(),
            secondary: key,
            enabled: true,
            quarantine: false,
            reprovision: Reprovision::Keep,
            desired: "{}".into(),
            tags: "{}".into(),
            version: 0,
            created: Timestamp(0),
            updated: Timestamp(0),
            authorities: Vec::new(),
        };
        let Some(DeviceCredentials::Keys { primary, .. }) = group.derive("sn-007-888-abc-mac-a1-b2-c3-d4-e5-f6") else {
            unreachable!("groups derive keys")
        };
        assert_eq!(
            encoding.encode(primary.0),
            "Jsm0lyGpjaVYVP2g3FnmnmG9dI/9qU24wNoykUmermc="
        );
        assert_eq!(group.check("meters"), Ok(()));
        assert!(group.check("no/slash").is_err());

        let both = EnrollmentGroup {
            authorities: vec![vec![0; 4]],
            ..group
        };
        assert!(both.check("meters").is_err());
        let certified = EnrollmentGroup {
            primary: SecretKey(vec![]),
            secondary: SecretKey(vec![]),
            ..both
        };
        assert_eq!(certified.check("meters"), Ok(()));
        assert_eq!(certified.derive("sn-007"), None);
        let many = EnrollmentGroup {
            authorities: vec![vec![0; 4]; AUTHORITIES_MAX + 1],
            ..certified
        };
        assert!(many.check("meters").is_err());
    }
}
