//! Encryption at rest for device keys: keys are wrapped with a root key that is not part of the replicated state.
//!
//! A wrapped key can be used wherever a plaintext key can, and is recognized by its length. It carries the plaintext's
//! digest, so keys can be compared, and sessions matched to their key, without unwrapping. Randomness and encryption
//! are supplied by the caller through [`KeyWrapper`].

use std::fmt;

use serde::{Deserialize, Serialize};

use super::credentials::{DeviceCredentials, SecretKey, KEY_BYTES_MAX, KEY_BYTES_MIN};
use super::Refusal;
use crate::id::{DeviceKey, TenantId};

/// Layout of a wrapped key: `magic 4 | root 8 | digest 32 | nonce 12 | ciphertext, tag 16`.
const MAGIC: [u8; 4] = *b"hfk1";
const HEAD_BYTES: usize = 4 + 8 + 32;
/// Nonce size of AES-256-GCM.
pub const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;

/// Identifies a root key by its check value, which does not reveal the key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RootId(pub [u8; 8]);

impl RootId {
    pub fn parse(hex: &str) -> Option<Self> {
        u64::from_str_radix(hex, 16).ok().map(|id| Self(id.to_be_bytes()))
    }
}

impl fmt::Display for RootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for RootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RootId({self})")
    }
}

/// The owner of a key. A wrapped key can be unwrapped only for its own owner.
#[derive(Clone, Copy, Debug)]
pub enum KeyOwner<'a> {
    Device(&'a DeviceKey),
    EnrollmentGroup {
        tenant: TenantId,
        id: &'a str,
    },
    /// A shared access policy, by name.
    Policy {
        tenant: TenantId,
        name: &'a str,
    },
    /// Encrypts the log and the state of a node.
    DataKey,
    /// Encrypts the private key of a tenant's device CA.
    DeviceCa(TenantId),
}

impl KeyOwner<'_> {
    fn put(&self, out: &mut Vec<u8>) {
        let (kind, tenant, id) = match self {
            KeyOwner::Device(key) => (1, key.tenant, key.device.as_str()),
            KeyOwner::EnrollmentGroup { tenant, id } => (2, *tenant, *id),
            KeyOwner::Policy { tenant, name } => (3, *tenant, *name),
            KeyOwner::DataKey => (4, TenantId(0), ""),
            KeyOwner::DeviceCa(tenant) => (5, *tenant, ""),
        };
        out.push(kind);
        out.extend_from_slice(&tenant.original().0.to_le_bytes());
        out.extend_from_slice(id.as_bytes());
    }
}

/// The parts of a wrapped key.
#[derive(Clone, Copy)]
pub struct WrappedKey<'a> {
    pub root: RootId,
    pub digest: [u8; 32],
    pub nonce: [u8; NONCE_BYTES],
    /// Ciphertext and tag.
    pub sealed: &'a [u8],
}

impl<'a> WrappedKey<'a> {
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let (magic, rest) = bytes.split_first_chunk::<4>()?;
        let (root, rest) = rest.split_first_chunk::<8>()?;
        let (digest, rest) = rest.split_first_chunk::<32>()?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_BYTES>()?;
        let fits = (KEY_BYTES_MIN + TAG_BYTES..=KEY_BYTES_MAX + TAG_BYTES).contains(&sealed.len());
        (*magic == MAGIC && fits).then_some(Self {
            root: RootId(*root),
            digest: *digest,
            nonce: *nonce,
            sealed,
        })
    }

    /// The associated data that is authenticated with the key: its header and its owner.
    pub fn context(&self, owner: &KeyOwner<'_>) -> Vec<u8> {
        let mut context = head(self.root, &self.digest);
        owner.put(&mut context);
        context
    }

    /// The key in its stored form.
    pub fn key(&self) -> SecretKey {
        let mut bytes = head(self.root, &self.digest);
        bytes.extend_from_slice(&self.nonce);
        bytes.extend_from_slice(self.sealed);
        SecretKey(bytes)
    }
}

fn head(root: RootId, digest: &[u8; 32]) -> Vec<u8> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    head.extend_from_slice(&MAGIC);
    head.extend_from_slice(&root.0);
    head.extend_from_slice(digest);
    head
}

/// Wraps and unwraps keys. Implemented by the holder of the root keys.
pub trait KeyWrapper: Send + Sync {
    /// Wraps a key with the current root key. The implementation supplies the randomness, so this is called only at the
    /// API layer and never by an actor.
    fn wrap(&self, key: &SecretKey, owner: &KeyOwner<'_>) -> Result<SecretKey, RandomUnavailableError>;

    /// Returns `None` if the root key is unavailable or the key was wrapped for another owner.
    fn unwrap(&self, wrapped: &WrappedKey<'_>, owner: &KeyOwner<'_>) -> Option<SecretKey>;

    /// The ID of the current root key.
    fn root(&self) -> RootId;
}

/// The operating system failed to provide random bytes.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("failed to get random bytes from the operating system")]
pub struct RandomUnavailableError;

/// How keys are stored: wrapped, or in plaintext if no root key is configured. The wrapper lives as long as the
/// process.
#[derive(Clone, Copy, Default)]
pub struct KeyProtection(Option<&'static dyn KeyWrapper>);

impl fmt::Debug for KeyProtection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyProtection")
            .field(&self.0.map(KeyWrapper::root))
            .finish()
    }
}

impl PartialEq for KeyProtection {
    fn eq(&self, other: &Self) -> bool {
        self.0.map(KeyWrapper::root) == other.0.map(KeyWrapper::root)
    }
}

impl Eq for KeyProtection {}

impl KeyProtection {
    pub fn with_wrapper(wrapper: &'static dyn KeyWrapper) -> Self {
        Self(Some(wrapper))
    }

    /// The ID of the current root key, if there is one.
    pub fn root(self) -> Option<RootId> {
        self.0.map(KeyWrapper::root)
    }

    /// Returns the key in its storage form, wrapped with the current root key.
    pub fn for_storage(self, key: &SecretKey, owner: &KeyOwner<'_>) -> Result<SecretKey, Refusal> {
        let Some(wrapper) = self.0 else { return Ok(key.clone()) };
        if key.wrapped().is_some_and(|wrapped| wrapped.root == wrapper.root()) {
            return Ok(key.clone());
        }
        let wrapped = wrapper.wrap(&self.to_plaintext(key, owner)?, owner);
        wrapped.map_err(|RandomUnavailableError| Refusal::RandomUnavailable)
    }

    /// Like [`Self::for_storage`], for a client-supplied key, which must not be wrapped already.
    pub fn import(self, key: &SecretKey, owner: &KeyOwner<'_>) -> Result<SecretKey, Refusal> {
        key.check()?;
        if key.wrapped().is_some() {
            let reason = format!(
                "a key has {} bytes; it must have {KEY_BYTES_MIN} to {KEY_BYTES_MAX}",
                key.0.len()
            );
            return Err(Refusal::CredentialsInvalid { reason });
        }
        self.for_storage(key, owner)
    }

    /// Returns the plaintext key.
    ///
    /// # Errors
    /// `RootKeyUnavailable` if its root key is unavailable or it belongs to another owner.
    pub fn to_plaintext(self, key: &SecretKey, owner: &KeyOwner<'_>) -> Result<SecretKey, Refusal> {
        let Some(wrapped) = key.wrapped() else {
            return Ok(key.clone());
        };
        let plain = self.0.and_then(|wrapper| wrapper.unwrap(&wrapped, owner));
        plain.ok_or_else(|| Refusal::RootKeyUnavailable {
            root: wrapped.root.to_string(),
        })
    }
}

impl SecretKey {
    /// Its parts, if it is wrapped.
    pub fn wrapped(&self) -> Option<WrappedKey<'_>> {
        WrappedKey::read(&self.0)
    }

    /// Whether `other` is the same key, wrapped with the same root key or equally unwrapped.
    pub fn is_stored_as(&self, other: &SecretKey) -> bool {
        let root_of = |key: &SecretKey| key.wrapped().map(|wrapped| wrapped.root);
        root_of(self) == root_of(other) && self.digest() == other.digest()
    }
}

impl DeviceCredentials {
    /// Returns the credentials with `change` applied to each key.
    pub fn map_keys(&self, change: impl Fn(&SecretKey) -> Result<SecretKey, Refusal>) -> Result<Self, Refusal> {
        Ok(match self {
            DeviceCredentials::Keys { primary, secondary } => DeviceCredentials::Keys {
                primary: change(primary)?,
                secondary: change(secondary)?,
            },
            DeviceCredentials::Password(hash) => DeviceCredentials::Password(change(hash)?),
            DeviceCredentials::Thumbprints { .. } | DeviceCredentials::Authority => self.clone(),
            DeviceCredentials::Issued(issued) => {
                let mut issued = issued.clone();
                if let Some(super::issued::BootstrapCredentials::Keys(primary, secondary)) = &mut issued.bootstrap {
                    (*primary, *secondary) = (change(primary)?, change(secondary)?);
                }
                DeviceCredentials::Issued(issued)
            }
        })
    }

    /// Whether `others` are the same credentials, stored in the same form.
    pub fn is_stored_as(&self, others: &DeviceCredentials) -> bool {
        match (self, others) {
            (
                DeviceCredentials::Keys { primary, secondary },
                DeviceCredentials::Keys {
                    primary: other_primary,
                    secondary: other_secondary,
                },
            ) => primary.is_stored_as(other_primary) && secondary.is_stored_as(other_secondary),
            (DeviceCredentials::Password(own), DeviceCredentials::Password(other)) => own.is_stored_as(other),
            (DeviceCredentials::Issued(own), DeviceCredentials::Issued(other)) => {
                own == other
                    || own.certificates == other.certificates
                        && own
                            .bootstrap()
                            .zip(other.bootstrap())
                            .is_some_and(|(own, other)| own.is_stored_as(&other))
            }
            _ => self == others,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::{AuthProof, VerifiedCredential};
    use super::*;
    use crate::id::DeviceId;
    use crate::time::Timestamp;

    /// A test wrapper that shifts bytes instead of encrypting.
    struct ShiftWrapper(u8);

    impl KeyWrapper for ShiftWrapper {
        fn wrap(&self, key: &SecretKey, owner: &KeyOwner<'_>) -> Result<SecretKey, RandomUnavailableError> {
            let mut sealed: Vec<u8> = key.0.iter().map(|byte| byte.wrapping_add(self.0)).collect();
            let mut wrapped = WrappedKey {
                root: self.root(),
                digest: key.digest(),
                nonce: [3; NONCE_BYTES],
                sealed: &[],
            };
            let tag = wrapped
                .context(owner)
                .iter()
                .fold(0u8, |sum, byte| sum.wrapping_mul(31).wrapping_add(*byte));
            sealed.extend([tag; TAG_BYTES]);
            wrapped.sealed = &sealed;
            Ok(wrapped.key())
        }

        fn unwrap(&self, wrapped: &WrappedKey<'_>, owner: &KeyOwner<'_>) -> Option<SecretKey> {
            let (bytes, _) = wrapped.sealed.split_at(wrapped.sealed.len() - TAG_BYTES);
            let key = SecretKey(bytes.iter().map(|byte| byte.wrapping_sub(self.0)).collect());
            let again = self.wrap(&key, owner).ok()?;
            (wrapped.root == self.root() && again.wrapped()?.sealed == wrapped.sealed).then_some(key)
        }

        fn root(&self) -> RootId {
            RootId([self.0; 8])
        }
    }

    fn device(id: &str) -> DeviceKey {
        DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap())
    }

    fn keys(one: u8) -> DeviceCredentials {
        DeviceCredentials::Keys {
            primary: SecretKey(vec![one; 32]),
            secondary: SecretKey(vec![one + 1; 16]),
        }
    }

    #[test]
    fn wrapped_key_unwraps_only_for_its_owner() {
        let protection = KeyProtection::with_wrapper(&ShiftWrapper(5));
        let (lamp, fan) = (device("lamp"), device("fan"));
        let plain = SecretKey(vec![9; 64]);
        let stored = protection.for_storage(&plain, &KeyOwner::Device(&lamp)).unwrap();
        assert!(stored != plain && stored.digest() == plain.digest());
        assert_eq!(
            protection.to_plaintext(&stored, &KeyOwner::Device(&lamp)),
            Ok(plain.clone())
        );
        let group = KeyOwner::EnrollmentGroup {
            tenant: TenantId::DEFAULT,
            id: "lamp",
        };
        let other_tenant = DeviceKey::new(TenantId(2), DeviceId::parse("lamp").unwrap());
        for other in [KeyOwner::Device(&fan), group, KeyOwner::Device(&other_tenant)] {
            assert!(
                matches!(
                    protection.to_plaintext(&stored, &other),
                    Err(Refusal::RootKeyUnavailable { .. })
                ),
                "{other:?}"
            );
        }
        // Keys stored before a root key was configured stay readable; wrapped keys need the root key.
        assert_eq!(
            protection.to_plaintext(&plain, &KeyOwner::Device(&lamp)),
            Ok(plain.clone())
        );
        let none = KeyProtection::default();
        assert_eq!(none.for_storage(&plain, &KeyOwner::Device(&lamp)), Ok(plain));
        let refused = none.to_plaintext(&stored, &KeyOwner::Device(&lamp));
        assert_eq!(
            refused,
            Err(Refusal::RootKeyUnavailable {
                root: "0505050505050505".into()
            })
        );
    }

    #[test]
    fn key_is_rewrapped_only_for_a_different_root() {
        let (old, new) = (
            KeyProtection::with_wrapper(&ShiftWrapper(5)),
            KeyProtection::with_wrapper(&ShiftWrapper(6)),
        );
        let lamp = device("lamp");
        let owner = KeyOwner::Device(&lamp);
        let stored = keys(1).map_keys(|key| old.for_storage(key, &owner)).unwrap();
        assert_eq!(stored.map_keys(|key| old.for_storage(key, &owner)), Ok(stored.clone()));
        assert!(stored.is_stored_as(&keys(1).map_keys(|key| old.for_storage(key, &owner)).unwrap()));
        let other = keys(1).map_keys(|key| new.for_storage(key, &owner)).unwrap();
        assert!(!stored.is_stored_as(&other) && !stored.is_stored_as(&keys(1)));
        assert!(stored.check().is_ok() && keys(1).check().is_ok());
        assert!(new.for_storage(&SecretKey(vec![1; 32]), &owner).is_ok());
    }

    /// Digests can be read from disk, so a password in the format of a wrapped key must be rejected.
    #[test]
    fn digest_cannot_be_used_as_password() {
        let DeviceCredentials::Keys { primary, .. } = keys(1) else {
            unreachable!("keys() returns key credentials")
        };
        let forged = WrappedKey {
            root: RootId([5; 8]),
            digest: primary.digest(),
            nonce: [0; NONCE_BYTES],
            sealed: &[0; 48],
        };
        let proof = AuthProof::Password(forged.key());
        assert_eq!(keys(1).verify(&proof, Timestamp(0), 0), Err(Refusal::NotProven));
        let proof = AuthProof::Password(primary.clone());
        assert_eq!(
            keys(1).verify(&proof, Timestamp(0), 0),
            Ok(VerifiedCredential::Key(primary.digest()))
        );
    }

    /// A session stays valid when the key it was opened with is wrapped.
    #[test]
    fn session_survives_wrapping_of_its_key() {
        let proven = keys(1)
            .verify(&AuthProof::Password(SecretKey(vec![2; 16])), Timestamp(0), 0)
            .unwrap();
        let lamp = device("lamp");
        let stored = keys(1)
            .map_keys(|key| KeyProtection::with_wrapper(&ShiftWrapper(5)).for_storage(key, &KeyOwner::Device(&lamp)));
        assert!(stored.unwrap().covers(&proven));
    }
}
