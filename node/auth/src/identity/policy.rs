//! Verifies tokens signed with a key of a shared access policy.

use actors::device::{AuthProof, DeviceCredentials, KeyProtection, Refusal, SecretKey, VerifiedCredential};
use actors::id::TenantId;
use actors::time::Timestamp;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::catalog::{AccessControl, AccessPolicy};

/// The right that lets holders of a policy's key connect as devices.
pub const DEVICE_CONNECT: &str = "DeviceConnect";

/// The policy key that authenticated a client. It stays valid while the policy has that key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedPolicyKey {
    pub policy: String,
    /// SHA-256 of the key.
    pub key: [u8; 32],
}

impl VerifiedPolicyKey {
    pub fn is_valid(&self, access: &AccessControl, tenant: TenantId) -> bool {
        let policy = access.policy(tenant, &self.policy);
        policy.is_some_and(|policy| policy.has_key(&self.key))
    }
}

/// Verifies `proof` against the named policy and returns the matching key and the policy. Tokens are accepted up to
/// `tolerance_secs` after expiry.
///
/// # Errors
/// `NotProven` if the policy does not exist or did not sign the token; `KeyOutOfReach` if this node cannot unwrap the
/// keys.
pub fn verify<'a>(
    access: &'a AccessControl,
    (tenant, name): (TenantId, &str),
    proof: &AuthProof,
    protection: KeyProtection,
    (now, tolerance_secs): (Timestamp, u32),
) -> Result<(VerifiedPolicyKey, &'a AccessPolicy), Refusal> {
    let policy = access.policy(tenant, name).ok_or(Refusal::NotProven)?;
    let AccessPolicy { primary, secondary, .. } = policy.with_plaintext_keys((tenant, name), protection)?;
    let keys = [primary, secondary];
    let proven = verify_with_keys(keys.clone(), proof, (now, tolerance_secs)).or_else(|refusal| {
        // Event Hubs SDKs sign with the base64 text of the key, whereas IoT Hub SDKs sign with the decoded bytes.
        let texts = keys.clone().map(|key| SecretKey(STANDARD.encode(&key.0).into_bytes()));
        let proven = verify_with_keys(texts.clone(), proof, (now, tolerance_secs)).map_err(|_| refusal)?;
        let signed = texts
            .iter()
            .zip(&keys)
            .find(|(text, _)| proven == VerifiedCredential::Key(text.digest()));
        Ok(signed.map_or(proven, |(_, key)| VerifiedCredential::Key(key.digest())))
    })?;
    match proven {
        VerifiedCredential::Key(key) => {
            let policy_name = name.to_owned();
            let verified = VerifiedPolicyKey {
                policy: policy_name,
                key,
            };
            Ok((verified, policy))
        }
        _ => Err(Refusal::NotProven),
    }
}

fn verify_with_keys(
    [primary, secondary]: [SecretKey; 2],
    proof: &AuthProof,
    (now, tolerance_secs): (Timestamp, u32),
) -> Result<VerifiedCredential, Refusal> {
    (DeviceCredentials::Keys { primary, secondary }).verify(proof, now, tolerance_secs)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn both_policy_keys_verify_only_within_tenant() {
        let key = |byte| SecretKey(vec![byte; 32]);
        let policy = AccessPolicy {
            primary: key(1),
            secondary: key(2),
            rights: vec![DEVICE_CONNECT.into()],
            created: Timestamp(0),
            updated: Timestamp(0),
            created_by: "config".into(),
        };
        let mut access = AccessControl {
            policies: BTreeMap::from([((TenantId(2), "device".to_owned()), policy)]),
            ..AccessControl::default()
        };
        let signed = |byte| AuthProof::Signature {
            signed: "hub.test\n5".into(),
            signature: key(byte).sign(b"hub.test\n5").to_vec(),
            expires_at: Timestamp(5_000),
        };
        let by = |access: &AccessControl, tenant, name, byte, now| {
            let of = (TenantId(tenant), name);
            verify(access, of, &signed(byte), KeyProtection::default(), (Timestamp(now), 0))
                .map(|(verified, _)| verified)
        };
        let verified = by(&access, 2, "device", 2, 0).expect("signed by the policy");
        let text = SecretKey(STANDARD.encode([2; 32]).into_bytes());
        let by_text = AuthProof::Signature {
            signed: "sb%3a%2f%2fhub.test\n5".into(),
            signature: text.sign(b"sb%3a%2f%2fhub.test\n5").to_vec(),
            expires_at: Timestamp(5_000),
        };
        let of = (TenantId(2), "device");
        let result =
            verify(&access, of, &by_text, KeyProtection::default(), (Timestamp(0), 0)).map(|(verified, _)| verified);
        assert_eq!(
            result.as_ref(),
            Ok(&verified),
            "both signing methods resolve to the same key"
        );
        assert!(by(&access, 2, "device", 1, 0).is_ok());
        for (tenant, name, byte, now) in [
            (1, "device", 1, 0),
            (2, "service", 1, 0),
            (2, "device", 3, 0),
            (2, "device", 1, 5_000),
        ] {
            assert_eq!(
                by(&access, tenant, name, byte, now),
                Err(Refusal::NotProven),
                "{tenant} {name} {byte}"
            );
        }
        assert!(verified.is_valid(&access, TenantId(2)) && !verified.is_valid(&access, TenantId(1)));
        access.policies.clear();
        assert!(!verified.is_valid(&access, TenantId(2)));
    }
}
