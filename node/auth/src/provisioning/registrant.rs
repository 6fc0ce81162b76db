//! The request of a device that registers: its registration ID, and its token or certificate.

use std::net::SocketAddr;

use actors::audit::bounded_text;
use actors::device::{AuthProof, SecretKey};
use actors::id::{DeviceId, DeviceKey};
use rustls::pki_types::CertificateDer;
use serde_json::{json, Value};

use super::forwarding::ForwardingEdge;
use super::{individual, ProvisioningScope, RegistrationError};
use crate::identity::{sas, Certificate};
use crate::tls::DeviceTrustStore;

/// Maximum length of a registration ID.
const ID_LEN_MAX: usize = 128;

/// A device that requests registration, with its credentials.
#[derive(Clone, Debug)]
pub struct Registrant {
    pub(super) scope: ProvisioningScope,
    /// The registration ID exactly as sent, because the device's key is derived from it.
    pub id: String,
    pub proof: AuthProof,
    /// The client certificate chain; empty for token authentication.
    pub chain: Vec<CertificateDer<'static>>,
    /// Remote address and protocol, for the audit log.
    pub(super) origin: (String, &'static str),
    /// The request's `payload` as JSON, for the audit log; empty if there is none.
    pub(super) request_payload: String,
    /// Set during an attempt. Groups are ignored if there is one.
    pub(super) individual: Option<Box<individual::IndividualEnrollment>>,
    /// The token as sent, which an edge passes on; empty for a certificate.
    pub(super) token: SecretKey,
    pub(super) edge: Option<ForwardingEdge>,
}

impl Registrant {
    /// Sets the remote address and protocol.
    #[must_use]
    pub fn origin(mut self, from: Option<SocketAddr>, protocol: &'static str) -> Self {
        let from = from.map(|from| from.ip().to_canonical().to_string());
        self.origin = (from.unwrap_or_default(), protocol);
        self
    }

    /// Extracts the payload from the request body.
    #[must_use]
    pub fn with_payload(mut self, body: &[u8]) -> Self {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        self.request_payload = match body.get("payload") {
            None | Some(Value::Null) => String::new(),
            Some(payload) => bounded_text(&json!({ "payload": payload })),
        };
        self
    }

    /// Uses the token if there is one, otherwise the certificate. `None` if the registration ID is invalid or there are
    /// no usable credentials.
    pub fn new(scope: ProvisioningScope, id: &str, token: &str, chain: &[CertificateDer<'static>]) -> Option<Self> {
        if !token.is_empty() {
            return Self::read(scope, id, token);
        }
        let certificate = Certificate::from_chain(chain, &DeviceTrustStore::default())?;
        is_registration_id(id).then(|| Self {
            scope,
            id: id.to_owned(),
            proof: AuthProof::Certificate {
                sha1: certificate.sha1,
                sha256: certificate.sha256,
                authorised: false,
            },
            chain: chain.to_vec(),
            origin: Default::default(),
            request_payload: String::new(),
            individual: None,
            token: SecretKey(Vec::new()),
            edge: None,
        })
    }

    /// `None` if the registration ID is invalid, or the token is malformed or for another resource.
    fn read(scope: ProvisioningScope, id: &str, text: &str) -> Option<Self> {
        let token = sas::parse(text)?;
        let named = token.policy.as_deref().is_none_or(|policy| policy == "registration");
        let covers = token.covers(&format!("{}/registrations/{id}", scope.id));
        let is_valid = is_registration_id(id) && named && covers;
        is_valid.then(|| Self {
            scope,
            id: id.to_owned(),
            proof: AuthProof::Signature {
                signed: token.signed,
                signature: token.signature,
                expires_at: token.expires_at,
            },
            chain: Vec::new(),
            origin: Default::default(),
            request_payload: String::new(),
            individual: None,
            token: SecretKey(text.as_bytes().to_vec()),
            edge: None,
        })
    }

    /// The device to create if none exists. Its ID is lowercased, so that concurrent attempts create the same one.
    pub(super) fn device(&self) -> Result<DeviceKey, RegistrationError> {
        let id = DeviceId::parse(&self.id.to_ascii_lowercase()).map_err(|_| RegistrationError::BadId)?;
        Ok(DeviceKey::new(self.scope.tenant, id))
    }
}

/// Allows letters, digits and `-._:`. The last character must be a letter, a digit or `-`.
pub(super) fn is_registration_id(id: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b':');
    let last = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    id.len() <= ID_LEN_MAX && id.bytes().all(is_allowed) && id.as_bytes().last().is_some_and(last)
}

#[cfg(test)]
mod tests {
    use actors::id::TenantId;

    use super::*;

    #[test]
    fn validates_registration_ids() {
        for valid in ["reg1", "a-b.c_d:e", "Sn-007", "x-"] {
            assert!(is_registration_id(valid), "{valid}");
        }
        let long = "x".repeat(ID_LEN_MAX + 1);
        for invalid in ["", "a b", "a/b", "a.", "a_", "a#", "ä", &long] {
            assert!(!is_registration_id(invalid), "{invalid}");
        }
    }

    #[test]
    fn token_is_scoped_to_one_registration() {
        let scope = ProvisioningScope {
            tenant: TenantId::DEFAULT,
            id: "0ne00TEST01".into(),
            hub: "hub.test".into(),
        };
        let token = |resource: &str, policy: &str| {
            format!("SharedAccessSignature sr={resource}&sig=aGk%3D&se=4102444800{policy}")
        };
        let reads = |id: &str, token: &str| Registrant::read(scope.clone(), id, token).is_some();
        let raw = token("0ne00TEST01/registrations/reg1", "&skn=registration");
        assert!(reads("reg1", &raw));
        assert!(reads("reg1", &token("0ne00TEST01%2Fregistrations%2Freg1", "")));
        assert!(!reads("reg2", &raw));
        assert!(!reads("reg1", &token("0ne00OTHER/registrations/reg1", "")));
        assert!(!reads(
            "reg1",
            &token("0ne00TEST01/registrations/reg1", "&skn=iothubowner")
        ));
        assert!(!reads("reg1", "password"));
    }
}
