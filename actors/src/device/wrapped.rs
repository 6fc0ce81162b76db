//! Keys that are kept wrapped: encrypted by a root key that no part of the state holds.
//!
//! A wrapped key stands wherever a plain one may, and is told from it by its length. Its digest lies
//! beside it, so that keys can be compared, and a session with the key that opened it, by whoever
//! cannot unwrap. Nothing here is random and nothing here encrypts: both are handed in.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::credentials::{DeviceCredentials, SecretKey, KEY_BYTES_MAX, KEY_BYTES_MIN};
use super::Refusal;
use crate::id::{DeviceKey, TenantId};

/// `mark 4 | root 8 | digest 32 | nonce 12 | ciphertext, tag 16`.
const MAGIC: [u8; 4] = *b"hfk1";
const HEAD_BYTES: usize = 4 + 8 + 32;
/// Of AES-256-GCM.
pub const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;

/// What a root key is called: its check value, of which nobody learns the root key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RootId(pub [u8; 8]);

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

/// Whose key it is: a wrapped key is good in its own place only.
#[derive(Clone, Copy, Debug)]
pub enum KeyOwner<'a> {
    Device(&'a DeviceKey),
    EnrollmentGroup {
        tenant: TenantId,
        id: &'a str,
    },
    /// A shared access policy, by its name.
    Policy {
        tenant: TenantId,
        name: &'a str,
    },
}

impl KeyOwner<'_> {
    fn put(&self, out: &mut Vec<u8>) {
        let (kind, tenant, id) = match self {
            KeyOwner::Device(key) => (1, key.tenant, key.device.as_str()),
            KeyOwner::EnrollmentGroup { tenant, id } => (2, *tenant, *id),
            KeyOwner::Policy { tenant, name } => (3, *tenant, *name),
        };
        out.push(kind);
        out.extend_from_slice(&tenant.0.to_le_bytes());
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

    /// What is authenticated beside the key: everything that stands in front of it, and whose it is.
    pub fn context(&self, owner: &KeyOwner<'_>) -> Vec<u8> {
        let mut context = head(self.root, &self.digest);
        owner.put(&mut context);
        context
    }

    /// The key as it is kept.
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

/// Wraps and unwraps: whoever has the root keys.
pub trait KeyWrapper: Send + Sync {
    /// By the root that is in use. Chance comes from whoever implements this; asked at the edge
    /// only, never by an actor.
    ///
    /// # Errors
    /// The system gives no chance.
    fn wrap(&self, key: &SecretKey, owner: &KeyOwner<'_>) -> Result<SecretKey, RandomUnavailableError>;

    /// `None`: the root is not here, or it was not wrapped for this owner.
    fn unwrap(&self, wrapped: &WrappedKey<'_>, owner: &KeyOwner<'_>) -> Option<SecretKey>;

    /// The root that wraps.
    fn root(&self) -> RootId;
}

/// The system gives no random bytes.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the system gives no random bytes")]
pub struct RandomUnavailableError;

/// How keys are kept: wrapped, or, where nobody has a root key, as they are. Lives as long as the
/// process.
#[derive(Clone, Copy, Default)]
pub struct KeyProtection(Option<&'static dyn KeyWrapper>);

impl fmt::Debug for KeyProtection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyCare").field(&self.0.map(KeyWrapper::root)).finish()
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

    /// The root that wraps.
    pub fn root(self) -> Option<RootId> {
        self.0.map(KeyWrapper::root)
    }

    /// As a key is to be kept: wrapped by the root in use, whatever it came as.
    ///
    /// # Errors
    /// It is wrapped by a root that is not here, or it cannot be wrapped.
    pub fn for_storage(self, key: &SecretKey, owner: &KeyOwner<'_>) -> Result<SecretKey, Refusal> {
        let Some(wrapper) = self.0 else { return Ok(key.clone()) };
        if key.wrapped().is_some_and(|wrapped| wrapped.root == wrapper.root()) {
            return Ok(key.clone());
        }
        let wrapped = wrapper.wrap(&self.to_plaintext(key, owner)?, owner);
        wrapped.map_err(|RandomUnavailableError| Refusal::RandomUnavailable)
    }

    /// As [`Self::for_storage`], of a key that comes from outside: that is never wrapped.
    ///
    /// # Errors
    /// It has a length that no key has, or it cannot be wrapped.
    pub fn import(self, key: &SecretKey, owner: &KeyOwner<'_>) -> Result<SecretKey, Refusal> {
        key.check()?;
        if key.wrapped().is_some() {
            let reason = format!(
                "a key has {} bytes, {KEY_BYTES_MIN} to {KEY_BYTES_MAX} are allowed",
                key.0.len()
            );
            return Err(Refusal::CredentialsInvalid { reason });
        }
        self.for_storage(key, owner)
    }

    /// The key itself.
    ///
    /// # Errors
    /// `RootKeyUnavailable`: its root is not here, or it is not this owner's.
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

    /// Whether another is the same key, kept in the same way.
    pub fn is_stored_as(&self, other: &SecretKey) -> bool {
        let root_of = |key: &SecretKey| key.wrapped().map(|wrapped| wrapped.root);
        root_of(self) == root_of(other) && self.digest() == other.digest()
    }
}

impl DeviceCredentials {
    /// With each key as `change` makes it.
    ///
    /// # Errors
    /// Those of `change`.
    pub fn map_keys(&self, change: impl Fn(&SecretKey) -> Result<SecretKey, Refusal>) -> Result<Self, Refusal> {
        Ok(match self {
            DeviceCredentials::Keys { primary, secondary } => DeviceCredentials::Keys {
                primary: change(primary)?,
                secondary: change(secondary)?,
            },
            DeviceCredentials::Thumbprints { .. } | DeviceCredentials::Authority => self.clone(),
        })
    }

    /// Whether others are the same, kept in the same way.
    pub fn is_stored_as(&self, others: &DeviceCredentials) -> bool {
        match (self, others) {
            (
                DeviceCredentials::Keys { primary, secondary },
                DeviceCredentials::Keys {
                    primary: other_primary,
                    secondary: other_secondary,
                },
            ) => primary.is_stored_as(other_primary) && secondary.is_stored_as(other_secondary),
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

    /// Shifts bytes: enough to see who asks for what.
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
        // What lay there before there was a root key can be read; what is wrapped needs it.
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

    /// Whoever read the disk knows digests. A password in the shape of a wrapped key is not one.
    #[test]
    fn digest_cannot_be_used_as_password() {
        let DeviceCredentials::Keys { primary, .. } = keys(1) else {
            unreachable!("they are keys")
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

    /// Sessions outlast the wrapping of the key that opened them.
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
