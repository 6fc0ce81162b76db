//! Authenticates an EST client, issues its certificate, and commits it to the device before the client receives it.

use std::net::SocketAddr;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{
    AuthProof, Command, CommandResponse, DeviceCertificate, DeviceCredentials, IssuedCredentials, Policy, Precondition,
    Refusal, RegistrationStatus, SecretKey,
};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use actors::time::Timestamp;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::catalog::TenantRecord;
use node_auth::identity::{sas, Certificate, CertificateScope};
use node_auth::provisioning::forwarding::ForwardingEdge;
use node_auth::provisioning::individual::{self, IndividualEnrollment};
use node_auth::provisioning::{Registrar, RegistrationError, NOT_ASSIGNED_TO_EDGE};
use node_auth::tls::{CertificateInfo, DeviceTrustStore};
use node_backend::Backend;
use node_base::clock::now;
use rcgen::SubjectPublicKeyInfo;
use rustls::pki_types::CertificateDer;

use crate::ca::{DeviceCa, DAY_SECS};
use crate::recovery::RecoveryCause;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Attempts in case of concurrent changes to the device.
const ATTEMPTS_MAX: usize = 3;

#[derive(Debug, thiserror::Error)]
pub enum EnrollmentError {
    /// Does not reveal whether the device exists.
    #[error("authentication failed; present a valid client certificate, or the device id and its key with HTTP Basic")]
    Unauthenticated,
    #[error("{0}")]
    Forbidden(&'static str),
    #[error("too many certificates were requested; retry in {0} s")]
    RateLimited(u64),
    #[error("{0}; retry with the same credentials")]
    Unavailable(String),
}

const DISABLED: EnrollmentError = EnrollmentError::Forbidden("the device or its enrollment is disabled");

impl From<CallError> for EnrollmentError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(Refusal::Edge { .. }) => Self::Forbidden("an edge cannot enroll"),
            _ => Self::Unavailable("the device's shard is unavailable".to_owned()),
        }
    }
}

pub struct EnrollmentRequest<'a> {
    pub backend: &'a dyn Backend,
    pub registrar: &'a Registrar,
    pub device_roots: &'a DeviceTrustStore,
    pub tenant: &'a TenantRecord,
    pub ca: &'a DeviceCa,
    /// The `Authorization` header; empty if there is none.
    pub authorization: &'a str,
    pub chain: &'a [CertificateDer<'static>],
    pub peer: Option<SocketAddr>,
    /// `simplereenroll`, which requires a client certificate.
    pub is_renewal: bool,
    /// Set if an edge has forwarded the request.
    pub edge: Option<&'a ForwardingEdge>,
}

pub struct EnrollmentResponse {
    pub device: DeviceId,
    /// In DER.
    pub certificate: Vec<u8>,
    /// Set if the client presented a certificate whose record was lost.
    pub recovery: Option<RecoveryCause>,
}

impl EnrollmentRequest<'_> {
    pub fn claimed_device(authorization: &str, chain: &[CertificateDer<'static>]) -> Option<DeviceId> {
        let user = split_authorization(authorization).and_then(|(user, _)| DeviceId::parse(&user).ok());
        user.or_else(|| DeviceId::parse(&CertificateInfo::read(chain.first()?).ok()?.common_name).ok())
    }

    /// # Errors
    /// The client's credentials stay valid after any error.
    pub async fn enroll(&self, public_key: &SubjectPublicKeyInfo) -> Result<EnrollmentResponse, EnrollmentError> {
        let certificate = Certificate::from_chain(self.chain, self.device_roots);
        let (id, proof) = self
            .claim(certificate.as_ref())
            .ok_or(EnrollmentError::Unauthenticated)?;
        let validity = certificate
            .filter(|_| matches!(proof, AuthProof::Certificate { .. }))
            .map(|it| it.validity);
        let issue = |device| {
            self.issue(
                DeviceKey::new(self.tenant.id, device),
                (&proof, validity.clone()),
                public_key,
            )
        };
        // As in the provisioning service, an individual enrollment takes precedence.
        let has_enrollment = match individual::key(self.tenant.id, id.as_str()).filter(|_| !self.is_renewal) {
            Some(key) => IndividualEnrollment::read(self.backend, &key, CALL_TIMEOUT)
                .await?
                .is_some(),
            None => false,
        };
        if !has_enrollment {
            match issue(id.clone()).await {
                Err(EnrollmentError::Unauthenticated) if !self.is_renewal => {}
                result => return result,
            }
        }
        let chain = if validity.is_some() { self.chain } else { &[] };
        let registered = self
            .registrar
            .register_for_certificate(
                self.tenant.id,
                (id.as_str(), proof.clone(), chain),
                (self.peer, self.edge),
            )
            .await;
        let device = registered.map_err(|error| match error {
            RegistrationError::BadId | RegistrationError::Unauthenticated | RegistrationError::CertificateNotValid => {
                EnrollmentError::Unauthenticated
            }
            RegistrationError::Disabled => DISABLED,
            RegistrationError::NotAssignedToEdge => EnrollmentError::Forbidden(NOT_ASSIGNED_TO_EDGE),
            RegistrationError::QuotaExceeded => EnrollmentError::Forbidden("the tenant has reached its device quota"),
            RegistrationError::RateLimited => EnrollmentError::RateLimited(error.retry_after().unwrap_or(1).into()),
            RegistrationError::Unavailable => CallError::Unknown.into(),
        })?;
        issue(device).await
    }

    /// Reports to device traces why a renewal failed. A first enrollment continues at the registrar instead.
    fn refuse(&self, device: &DeviceKey, reason: &str) -> EnrollmentError {
        let tracer = node_trace::DeviceTracer::of_registration(Some(device.tenant), device.device.as_str());
        if let (true, Some(tracer), Some(peer)) = (self.is_renewal, tracer, self.peer) {
            tracer.over("provisioning", peer.ip()).refused("renewal", reason);
        }
        EnrollmentError::Unauthenticated
    }

    /// A device's ordinary token is not accepted: a thief could exchange it for a credential that outlives it.
    fn claim(&self, certificate: Option<&Certificate>) -> Option<(DeviceId, AuthProof)> {
        let (user, password) = split_authorization(self.authorization)?;
        if password.is_empty() || self.is_renewal {
            let name = CertificateInfo::read(self.chain.first()?).ok()?.common_name;
            let id = DeviceId::parse(if user.is_empty() || !password.is_empty() {
                &name
            } else {
                &user
            })
            .ok()?;
            let scope = CertificateScope::of(self.tenant.id, &self.backend.tenants().borrow(), None);
            let proof = certificate?.proof(&id, &scope);
            return Some((id, proof));
        }
        let Some(token) = sas::parse(&password) else {
            return Some((
                DeviceId::parse(&user).ok()?,
                AuthProof::Password(SecretKey(STANDARD.decode(password.trim()).ok()?)),
            ));
        };
        let (scope, id) = token.resource.split_once("/registrations/")?;
        let is_own = self.tenant.accepts_name(scope)
            || self
                .registrar
                .scope(scope)
                .is_some_and(|it| it.tenant == self.tenant.id);
        let proof = AuthProof::Signature {
            signed: token.signed,
            signature: token.signature,
            expires_at: token.expires_at,
        };
        is_own.then_some((DeviceId::parse(id).ok()?, proof))
    }

    async fn issue(
        &self,
        device: DeviceKey,
        (proof, validity): (&AuthProof, Option<std::ops::Range<Timestamp>>),
        public_key: &SubjectPublicKeyInfo,
    ) -> Result<EnrollmentResponse, EnrollmentError> {
        let settings = &self.ca.summary;
        for _ in 0..ATTEMPTS_MAX {
            let (stored, etag, status) = match self
                .backend
                .call_active(&device, Command::ReadCredentials, CALL_TIMEOUT)
                .await
            {
                Ok(CommandResponse::Credentials {
                    credentials,
                    etag,
                    status,
                }) => (
                    credentials.map_or_else(|| IssuedCredentials::default().into(), |it| *it),
                    etag,
                    status,
                ),
                Ok(_) | Err(CallError::Refused(Refusal::NotRegistered | Refusal::Quarantined)) => {
                    return Err(self.refuse(&device, "the device is not registered, or is quarantined"))
                }
                Err(error) => return Err(error.into()),
            };
            let now = now();
            let verified = stored.verify(proof, now, Policy::default().token_tolerance_secs);
            if let Some(edge) = self.edge {
                match edge.etag_of_own(self.backend, &device).await? {
                    // The commit requires this etag, so it fails if the device has left the edge by then.
                    Some(own) if own == etag => {}
                    Some(_) => continue,
                    None if verified.is_ok() => return Err(EnrollmentError::Forbidden(NOT_ASSIGNED_TO_EDGE)),
                    None => return Err(self.refuse(&device, "the device is not assigned to the edge")),
                }
            }
            let mut issued = IssuedCredentials::from(stored);
            let recovery = match verified {
                Ok(used) => {
                    issued = issued.after_use_of(&used).unwrap_or(issued);
                    None
                }
                Err(_) => Some(self.adopt_lost_certificate(&device, proof, &mut issued, now).await?),
            };
            let grace_secs = if issued.find(proof).is_some() {
                settings.grace_secs
            } else {
                0
            };
            if validity
                .as_ref()
                .is_some_and(|it| now < it.start || now >= it.end.plus_millis(grace_secs * 1000))
            {
                return Err(EnrollmentError::Forbidden(
                    "the certificate has expired and has no grace period left, or is not valid yet",
                ));
            }
            if status == RegistrationStatus::Disabled {
                return Err(DISABLED);
            }
            let signed = self.ca.issue(
                (&device, &self.tenant.name),
                public_key,
                self.backend.key_protection(),
                now,
            );
            let (der, certificate) = signed.map_err(|error| EnrollmentError::Unavailable(error.to_string()))?;
            let added = issued.add(certificate, now, settings.lifetime_secs.min(DAY_SECS) * 1000);
            added.map_err(|end| EnrollmentError::RateLimited(end.0.saturating_sub(now.0).div_ceil(1000)))?;
            match self
                .backend
                .call_active(
                    &device,
                    self.command(&device, issued.into(), etag, recovery),
                    CALL_TIMEOUT,
                )
                .await
            {
                Ok(_) => {
                    return Ok(EnrollmentResponse {
                        device: device.device,
                        certificate: der,
                        recovery,
                    })
                }
                Err(CallError::Refused(Refusal::StaleVersion { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(EnrollmentError::Unavailable(
            "the device was changed concurrently".to_owned(),
        ))
    }

    /// Makes the presented certificate the only credential in `issued`, if a recovery period admits it. Like any
    /// other, it then stays valid until the device uses its successor.
    async fn adopt_lost_certificate(
        &self,
        device: &DeviceKey,
        proof: &AuthProof,
        issued: &mut IssuedCredentials,
        now: Timestamp,
    ) -> Result<RecoveryCause, EnrollmentError> {
        let mut periods = self.ca.summary.open_periods(now).peekable();
        let (AuthProof::Certificate { sha256, .. }, Some(der), Some(_)) = (proof, self.chain.first(), periods.peek())
        else {
            return Err(self.refuse(
                device,
                "the certificate is not recorded for the device, and no recovery period is open",
            ));
        };
        let time = self
            .ca
            .issue_time((device, self.tenant), der, self.backend.key_protection());
        let (time, info) = time
            .zip(CertificateInfo::read(der).ok())
            .ok_or_else(|| self.refuse(device, "the CA did not issue the certificate for this device"))?;
        let superseded_until = match issued.superseded_until() {
            Some(time) => time,
            None => match self
                .backend
                .call_active(device, Command::ReadDevice, CALL_TIMEOUT)
                .await?
            {
                CommandResponse::Device(view) => view.updated_at,
                _ => return Err(CallError::Unknown.into()),
            },
        };
        let period = periods
            .find(|it| it.admits(time, superseded_until))
            .ok_or_else(|| self.refuse(device, "the certificate is superseded, or not from the lost interval"))?;
        *issued = IssuedCredentials {
            certificates: vec![DeviceCertificate {
                sha256: *sha256,
                expires_at: Timestamp(info.not_after.unsigned_abs() * 1000),
            }],
            ..IssuedCredentials::default()
        };
        Ok(period.cause)
    }

    fn command(
        &self,
        device: &DeviceKey,
        credentials: DeviceCredentials,
        etag: u64,
        recovery: Option<RecoveryCause>,
    ) -> Command {
        let operation = if self.is_renewal {
            "simplereenroll"
        } else {
            "simpleenroll"
        };
        let operation = ForwardingEdge::describe(self.edge, operation);
        let by = AuditOrigin {
            who: format!("device:{}", device.device),
            from: self
                .peer
                .map(|peer| peer.ip().to_canonical().to_string())
                .unwrap_or_default(),
            node: self.backend.node(),
            what: match recovery {
                Some(cause) => format!("EST {operation} (recovery of a certificate lost in a {})", cause.name()),
                None => format!("EST {operation}"),
            },
            ..AuditOrigin::default()
        };
        let command = Command::SetCredentials {
            credentials: Some(Box::new(credentials)),
            condition: Precondition::Etag(etag),
        };
        Command::Audited {
            by: Box::new(by),
            command: Box::new(command),
        }
    }
}

/// The user name, and the password or token.
fn split_authorization(header: &str) -> Option<(String, String)> {
    let Some((_, encoded)) = header
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))
    else {
        return Some((String::new(), header.to_owned()));
    };
    let text = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    // A device id may contain colons, and a key cannot.
    let colon = text.find(":SharedAccessSignature ").or_else(|| text.rfind(':'))?;
    Some((text[..colon].to_owned(), text[colon + 1..].to_owned()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fuzzed_basic_credentials_split_at_the_last_colon(user in "[a-z:é]{0,9}", key in "[A-Z+/=]{0,9}", noise in "(Basic )?.*") {
            let header = format!("basic {}", STANDARD.encode(format!("{user}:{key}")));
            prop_assert_eq!(split_authorization(&header), Some((user, key)));
            split_authorization(&noise);
        }
    }
}
