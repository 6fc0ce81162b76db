//! Enrollment groups: what vouches for devices that register themselves, and what such a device
//! begins with. Either two keys, for every device whose own key is derived from one of them, or
//! authorities, for every device whose certificate one of them issued.

use actors::device::{DeviceCredentials, KeyOwner, KeyProtection, Refusal, SecretKey};
use actors::id::{DeviceId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::Catalog;

/// Groups a tenant may have: each attempt to register tries the keys of all.
pub const GROUPS_MAX: usize = 100;
/// Authorities of a group, so that one can take the other's place, and the bytes of each.
pub const AUTHORITIES_MAX: usize = 2;
pub const AUTHORITY_BYTES_MAX: usize = 4096;
/// Groups of all tenants together: the catalog is written whole.
pub const GROUPS_TOTAL_MAX: usize = 500;
/// Bytes of each initial section.
pub const SECTION_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrollmentGroup {
    pub primary: SecretKey,
    pub secondary: SecretKey,
    pub enabled: bool,
    /// What registers is a disabled device, until somebody enables it.
    pub quarantine: bool,
    pub reprovision: Reprovision,
    /// JSON objects: what a device's twin begins with.
    pub desired: String,
    pub tags: String,
    /// The catalog's epoch that its last write made.
    pub version: u64,
    pub created: Timestamp,
    pub updated: Timestamp,
    /// Certificates in DER that may issue others; where there are some, the keys are empty.
    pub authorities: Vec<Vec<u8>>,
}

/// What becomes of a device that registers again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reprovision {
    /// It is told where it belongs; its twin stays, its keys become those of the group.
    #[default]
    Keep,
    /// As a new device: its twin begins again.
    Reset,
    /// Nothing about it changes, keys included.
    Never,
}

impl Catalog {
    /// The groups of one tenant, by id.
    pub fn groups_of(&self, tenant: TenantId) -> impl Iterator<Item = (&str, &EnrollmentGroup)> {
        let from = self.enrollments.range((tenant, String::new())..);
        let of_tenant = from.take_while(move |((of, _), _)| *of == tenant);
        of_tenant.map(|((_, id), group)| (id.as_str(), group))
    }

    pub(crate) fn has_capacity_for_group(&self, tenant: TenantId) -> bool {
        self.enrollments.len() < GROUPS_TOTAL_MAX && self.groups_of(tenant).count() < GROUPS_MAX
    }
}

impl EnrollmentGroup {
    /// … and not authorities.
    pub fn has_keys(&self) -> bool {
        self.authorities.is_empty()
    }

    /// The credentials of a device of a group with keys: HMAC-SHA256 of its registration id.
    pub fn derive(&self, registration: &str) -> Option<DeviceCredentials> {
        let derived = |key: &SecretKey| SecretKey(key.sign(registration.as_bytes()).to_vec());
        self.has_keys().then(|| DeviceCredentials::Keys {
            primary: derived(&self.primary),
            secondary: derived(&self.secondary),
        })
    }

    /// With its keys as they are to be kept.
    ///
    /// # Errors
    /// One of them is none, or cannot be wrapped.
    pub fn with_wrapped_keys(&self, of: (TenantId, &str), care: KeyProtection) -> Result<Self, Refusal> {
        self.map_keys(of, |key, owner| care.import(key, owner))
    }

    /// With the keys themselves.
    ///
    /// # Errors
    /// They are wrapped by a root key that is not here.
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

    /// # Errors
    /// What is wrong with it.
    pub fn check(&self, id: &str) -> Result<(), String> {
        DeviceId::parse(id).map_err(|_| "an id has 1 to 128 of the characters of device ids".to_owned())?;
        let (keys, authorities) = ([&self.primary, &self.secondary], &self.authorities);
        let certified = !authorities.is_empty();
        if certified && keys.iter().any(|key| !key.0.is_empty()) {
            return Err("a group has keys or authorities, not both".into());
        }
        let long = |der: &Vec<u8>| der.len() > AUTHORITY_BYTES_MAX;
        if authorities.len() > AUTHORITIES_MAX || authorities.iter().any(long) {
            return Err(format!(
                "a group has at most {AUTHORITIES_MAX} authorities of {AUTHORITY_BYTES_MAX} bytes each"
            ));
        }
        for key in keys.into_iter().filter(|_| !certified) {
            key.check().map_err(|error| error.to_string())?;
        }
        if self.desired.len() > SECTION_BYTES_MAX || self.tags.len() > SECTION_BYTES_MAX {
            return Err(format!("an initial section has at most {SECTION_BYTES_MAX} bytes"));
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use base64::Engine as _;

    use super::*;

    /// As the cloud's own tools derive it.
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
