//! Devices that register themselves: whoever proves to know a key that an enrollment group derives,
//! or shows a certificate that one of its authorities issued, becomes a device with that key or
//! certificate, and is told where it belongs.
//!
//! Two faces, MQTT (`gateway::registrant`) and HTTP (`http::dps`), speak Azure's Device Provisioning
//! Service; what happens is decided here. Each step may be repeated: a device whose registration
//! broke off half-way is finished by its next attempt.

mod attempts;
mod outcome;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::{bounded_text, AuditOrigin};
use actors::device::{
    AuthProof, Command, CommandResponse, DeviceCredentials, Precondition, Refusal, RegistrationStatus, SectionWrite,
    Thumbprint, TwinMatch, TwinSection, WriteMode, WriteOrigin,
};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::{Clock, Timestamp};
use cluster::audit::AuditRecordKind;
use cluster::catalog::{EnrollmentGroup, Reprovision, TenantRecord, Tenants};
use rustls::pki_types::CertificateDer;
use serde_json::{json, Value};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::audit::{AuditBuffer, AuditDetails};
use crate::backend::Backend;
use crate::identity::{sas, AuthFailure, Certificate};
use crate::tls::{verify_with_ca, DeviceTrustStore};

pub use attempts::RegistrationRateLimiter;
pub use outcome::{DeviceAssignment, RegistrationError, Substatus};

/// Longest registration id.
const ID_LEN_MAX: usize = 128;
/// How long one attempt may take.
const DEADLINE: Duration = Duration::from_secs(10);

/// Under which registrations come in, and whose devices they make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvisioningScope {
    pub tenant: TenantId,
    pub id: String,
    /// The host name under which the devices then find it.
    pub hub: String,
}

/// Registers devices.
pub struct Registrar {
    /// The one of this node's configuration, beside those of the tenants.
    own: Option<ProvisioningScope>,
    backend: Arc<dyn Backend>,
    attempts: RegistrationRateLimiter,
    clock: Arc<dyn Clock>,
    tolerance_secs: u32,
    /// Receives the audit records of refused certificates.
    audit: Arc<AuditBuffer>,
}

impl std::fmt::Debug for Registrar {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Registrar").field(&self.own).finish()
    }
}

/// Who asks, and what it brings.
#[derive(Clone, Debug)]
pub struct Registrant {
    scope: ProvisioningScope,
    /// As the device writes it: its key was derived from these very letters.
    pub id: String,
    pub proof: AuthProof,
    /// The client certificate whose key it holds and those above it; empty where it brings a token.
    pub chain: Vec<CertificateDer<'static>>,
    /// For the audit log: the address it came from, and by which door.
    origin: (String, &'static str),
    /// Likewise: the `payload` that it sent along, as JSON; empty without one.
    request_payload: String,
}

/// A group that vouches for a registrant.
struct EnrollmentMatch {
    id: String,
    group: EnrollmentGroup,
    /// What the device then has to prove.
    credentials: DeviceCredentials,
    /// In whose name the device is changed.
    by: AuditOrigin,
    /// What the device said of itself.
    request_payload: String,
}

impl Registrant {
    /// It came from this address, by this door.
    #[must_use]
    pub fn origin(mut self, from: Option<SocketAddr>, protocol: &'static str) -> Self {
        let from = from.map(|from| from.ip().to_canonical().to_string());
        self.origin = (from.unwrap_or_default(), protocol);
        self
    }

    /// The body of its request.
    #[must_use]
    pub fn with_payload(mut self, body: &[u8]) -> Self {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        self.request_payload = match body.get("payload") {
            None | Some(Value::Null) => String::new(),
            Some(payload) => bounded_text(&json!({ "payload": payload })),
        };
        self
    }

    /// Without a token the certificate is what it brings. `None`: it is no registration id, or it brings
    /// neither.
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
        })
    }

    /// `None`: it is no registration id, or the token is none, or not for it.
    fn read(scope: ProvisioningScope, id: &str, token: &str) -> Option<Self> {
        let token = sas::parse(token)?;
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
        })
    }

    /// Ids of devices have case, registration ids have none.
    fn device(&self) -> Result<DeviceKey, RegistrationError> {
        let id = DeviceId::parse(&self.id.to_ascii_lowercase()).map_err(|_| RegistrationError::BadId)?;
        Ok(DeviceKey::new(self.scope.tenant, id))
    }
}

/// What is asked for a device that is registered already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationOperation {
    /// To be registered again, as its group says.
    Register,
    /// What came of it.
    QueryStatus,
}

/// Letters, digits and `-._:`, the last one a letter, a digit or `-`.
fn is_registration_id(id: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b':');
    let last = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    id.len() <= ID_LEN_MAX && id.bytes().all(is_allowed) && id.as_bytes().last().is_some_and(last)
}

impl Registrar {
    pub fn new(
        own: Option<ProvisioningScope>,
        backend: Arc<dyn Backend>,
        clock: Arc<dyn Clock>,
        tolerance_secs: u32,
    ) -> Self {
        Self {
            own,
            backend,
            attempts: RegistrationRateLimiter::default(),
            clock,
            tolerance_secs,
            audit: AuditBuffer::new(),
        }
    }

    /// Writes refused certificates to this audit buffer.
    #[must_use]
    pub fn with_audit(self, audit: Arc<AuditBuffer>) -> Self {
        Self { audit, ..self }
    }

    /// The scope of this id: a tenant's, or the configuration's. `None`: nobody registers under it.
    pub fn scope(&self, id: &str) -> Option<ProvisioningScope> {
        let tenants = self.backend.tenants().borrow().clone();
        let of_tenant = |tenant: &TenantRecord| {
            Some(ProvisioningScope {
                tenant: tenant.id,
                id: id.to_owned(),
                hub: tenant.hosts.first()?.clone(),
            })
        };
        let scope = match tenants.by_id_scope(id) {
            Some(tenant) => of_tenant(tenant)?,
            None => self.own.clone().filter(|own| own.id == id)?,
        };
        tenants.is_enabled(scope.tenant).then_some(scope)
    }

    /// Whether scopes and enrollment groups are current here. If not, registrations are answered with "try again".
    pub fn is_available(&self) -> bool {
        self.backend.caught_up()
    }

    /// Registers the device if it is new, and says where it belongs.
    ///
    /// # Errors
    /// Why it is not registered.
    pub async fn register(
        &self,
        registrant: &Registrant,
        attempt: RegistrationOperation,
    ) -> Result<DeviceAssignment, RegistrationError> {
        let result = self.try_register(registrant, attempt).await;
        if result == Err(RegistrationError::Unauthenticated) && !self.backend.is_catalog_lease_healthy() {
            return Err(RegistrationError::Unavailable);
        }
        if result == Err(RegistrationError::Unauthenticated) {
            let reason = AuthFailure::classify(&registrant.proof, self.clock.now(), self.tolerance_secs);
            tracing::debug!(registration = registrant.id, why = %reason, "registration refused");
        }
        result
    }

    async fn try_register(
        &self,
        registrant: &Registrant,
        attempt: RegistrationOperation,
    ) -> Result<DeviceAssignment, RegistrationError> {
        if !self.is_available() {
            return Err(RegistrationError::Unavailable);
        }
        // The scope may have been taken away since the connection began.
        if self.scope(&registrant.scope.id).as_ref() != Some(&registrant.scope) {
            return Err(RegistrationError::Unauthenticated);
        }
        if !self.attempts.try_acquire(registrant.scope.tenant) {
            return Err(RegistrationError::RateLimited);
        }
        let device = registrant.device()?;
        let now = self.clock.now();
        self.check_certificate(registrant, &device, now)?;
        let deadline = Instant::now() + DEADLINE;
        match self.stored_credentials(&device, deadline).await? {
            Some(credentials) => {
                self.authenticated(registrant, &device, &credentials, (now, deadline))
                    .await?;
                match attempt {
                    RegistrationOperation::Register => self.reprovision(registrant, &device, (now, deadline)).await,
                    RegistrationOperation::QueryStatus => {
                        Ok(self.assignment(registrant, &device, Substatus::InitialAssignment, now))
                    }
                }
            }
            None => self.register_new(registrant, &device, (now, deadline)).await,
        }
    }

    /// Checked for each request, because a connection can outlive its certificate.
    fn check_certificate(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        now: Timestamp,
    ) -> Result<(), RegistrationError> {
        let certificate = Certificate::from_chain(&registrant.chain, &DeviceTrustStore::default());
        let Some(Err(reason)) = certificate.map(|certificate| certificate.check_validity(now)) else {
            return Ok(());
        };
        tracing::debug!(registration = registrant.id, why = %reason, "registration refused");
        let (from, protocol) = &registrant.origin;
        let by = AuditOrigin {
            who: "nobody".into(),
            from: from.clone(),
            node: self.backend.node(),
            what: (*protocol).to_owned(),
            ..AuditOrigin::default()
        };
        let record = AuditDetails {
            object: format!("device {}", device.device),
            after: bounded_text(&json!({ "refused": "not-authorised", "why": reason.name() })),
            ..AuditDetails::default()
        };
        self.audit
            .note((device.tenant, AuditRecordKind::Refused), by, record, now);
        Err(RegistrationError::CertificateNotValid)
    }

    /// What the device must prove already; `None`: there is no such device, or nobody gave it anything
    /// to prove, as when its registration was never finished.
    async fn stored_credentials(
        &self,
        device: &DeviceKey,
        deadline: Instant,
    ) -> Result<Option<DeviceCredentials>, RegistrationError> {
        match self.call(device, Command::ReadCredentials, deadline).await {
            Ok(CommandResponse::Credentials { credentials, .. }) => Ok(credentials.map(|credentials| *credentials)),
            Err(CallError::Refused(Refusal::NotRegistered)) => Ok(None),
            Ok(_) | Err(_) => Err(RegistrationError::Unavailable),
        }
    }

    async fn register_new(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        (now, deadline): (Timestamp, Instant),
    ) -> Result<DeviceAssignment, RegistrationError> {
        let enrollment = self
            .enrollment(registrant, now)
            .ok_or(RegistrationError::Unauthenticated)?;
        let status = match enrollment.group.quarantine {
            true => RegistrationStatus::Disabled,
            false => RegistrationStatus::Enabled,
        };
        let put = Command::PutDevice {
            status,
            condition: Precondition::Absent,
            gateway: None,
            credentials: None,
        };
        match self.call(device, enrollment.audited(put), deadline).await {
            Ok(_) => {}
            // An operator made it, or its first attempt broke off. In quarantine it is disabled, and finished
            // all the same.
            Err(CallError::Refused(Refusal::AlreadyRegistered)) if enrollment.group.quarantine => {}
            Err(CallError::Refused(Refusal::AlreadyRegistered)) => self.check_enabled(device, deadline).await?,
            Err(CallError::Refused(Refusal::TenantFull { .. })) => return Err(RegistrationError::QuotaExceeded),
            Err(CallError::Refused(Refusal::IdReserved { .. })) => return Err(RegistrationError::BadId),
            Err(_) => return Err(RegistrationError::Unavailable),
        }
        self.init_twin(device, &enrollment, deadline).await?;
        self.record_enrollment(device, &enrollment, deadline).await?;
        // Last: until then it cannot connect, and the next attempt does all of it again.
        self.set_credentials(device, &enrollment, deadline).await?;
        if enrollment.group.quarantine {
            self.check_enabled(device, deadline).await?;
        }
        Ok(self.assignment(registrant, device, Substatus::InitialAssignment, now))
    }

    /// A device proves by what it has; no group takes a device over that has something else. A renewed
    /// certificate counts where the authority that vouches for it is the one that vouched before.
    async fn authenticated(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        credentials: &DeviceCredentials,
        (now, deadline): (Timestamp, Instant),
    ) -> Result<(), RegistrationError> {
        let authenticated = credentials.verify(&registrant.proof, now, self.tolerance_secs);
        let renewed = || {
            self.enrollment(registrant, now)
                .is_some_and(|enrollment| is_renewal(&enrollment.credentials, credentials))
        };
        if authenticated.is_err() && !renewed() {
            return Err(RegistrationError::Unauthenticated);
        }
        self.check_enabled(device, deadline).await
    }

    async fn check_enabled(&self, device: &DeviceKey, deadline: Instant) -> Result<(), RegistrationError> {
        match self.call(device, Command::ReadDevice, deadline).await {
            Ok(CommandResponse::Device(view)) if view.status == RegistrationStatus::Disabled => {
                Err(RegistrationError::Disabled)
            }
            Ok(_) => Ok(()),
            Err(_) => Err(RegistrationError::Unavailable),
        }
    }

    /// What the group says of a device that registers once more.
    async fn reprovision(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        (now, deadline): (Timestamp, Instant),
    ) -> Result<DeviceAssignment, RegistrationError> {
        let mut substatus = Substatus::InitialAssignment;
        if let Some(enrollment) = self.enrollment(registrant, now) {
            self.record_enrollment(device, &enrollment, deadline).await?;
            match enrollment.group.reprovision {
                Reprovision::Never => {}
                Reprovision::Keep => self.set_credentials(device, &enrollment, deadline).await?,
                Reprovision::Reset => {
                    self.write_twin(device, &enrollment, (enrollment.twin(), None), deadline)
                        .await?;
                    self.set_credentials(device, &enrollment, deadline).await?;
                    substatus = Substatus::DeviceDataReset;
                }
            }
        }
        Ok(self.assignment(registrant, device, substatus, now))
    }

    /// The tenant's group that vouches for it, and what it then has to prove: one of the group's keys,
    /// derived for this id, made the proof, or one of its authorities issued the certificate for this id.
    fn enrollment(&self, registrant: &Registrant, now: Timestamp) -> Option<EnrollmentMatch> {
        let (catalog, protection) = (self.backend.catalog(), self.backend.key_protection());
        let tenant = registrant.scope.tenant;
        let mut groups = catalog.groups_of(tenant).filter(|(_, group)| group.enabled);
        groups.find_map(|(id, group)| {
            let group = group
                .with_plaintext_keys((tenant, id), protection)
                .map_err(|error| tracing::warn!(group = id, %error, "this group vouches for nobody here"))
                .ok()?;
            let credentials = match group.derive(&registrant.id) {
                Some(keys) => {
                    let authenticated = keys.verify(&registrant.proof, now, self.tolerance_secs);
                    authenticated.is_ok().then_some(keys)
                }
                None => certificate_credentials(&group, registrant, &self.backend.tenants().borrow()),
            };
            let (from, protocol) = &registrant.origin;
            let by = AuditOrigin {
                who: format!("enrollment:{id}"),
                name: registrant.id.clone(),
                from: from.clone(),
                node: self.backend.node(),
                what: (*protocol).to_owned(),
                detail: String::new(),
            };
            credentials.map(|credentials| EnrollmentMatch {
                id: id.to_owned(),
                group,
                credentials,
                by,
                request_payload: registrant.request_payload.clone(),
            })
        })
    }

    /// Gives the device what the group has for its twin. A section that holds something stays: an operator
    /// wrote it, or an attempt that broke off. Where one is written at this very moment, the next attempt sees
    /// what is still missing.
    async fn init_twin(
        &self,
        device: &DeviceKey,
        enrollment: &EnrollmentMatch,
        deadline: Instant,
    ) -> Result<(), RegistrationError> {
        let Ok(CommandResponse::Twin(twin)) = self.call(device, Command::ReadTwin, deadline).await else {
            return Err(RegistrationError::Unavailable);
        };
        let preserved = twin.sections.iter().filter(|view| view.json != "{}");
        let preserved: Vec<TwinSection> = preserved.map(|view| view.section).collect();
        let mut writes = enrollment.twin();
        writes.retain(|write| !preserved.contains(&write.section));
        if writes.is_empty() {
            return Ok(());
        }
        let [tags, desired, _] = &twin.sections;
        let unchanged = TwinMatch::Operators {
            tags: tags.version,
            desired: desired.version,
        };
        self.write_twin(device, enrollment, (writes, Some(unchanged)), deadline)
            .await
    }

    async fn write_twin(
        &self,
        device: &DeviceKey,
        enrollment: &EnrollmentMatch,
        (writes, condition): (Vec<SectionWrite>, Option<TwinMatch>),
        deadline: Instant,
    ) -> Result<(), RegistrationError> {
        let command = Command::UpdateTwin {
            origin: WriteOrigin::Operator,
            writes,
            condition,
        };
        self.execute(device, enrollment.audited(command), deadline).await
    }

    async fn record_enrollment(
        &self,
        device: &DeviceKey,
        enrollment: &EnrollmentMatch,
        deadline: Instant,
    ) -> Result<(), RegistrationError> {
        let group = enrollment.id.clone();
        let by = AuditOrigin {
            detail: enrollment.request_payload.clone(),
            ..enrollment.by.clone()
        };
        let command = Command::Audited {
            by: Box::new(by),
            command: Box::new(Command::RecordEnrollment { group }),
        };
        self.execute(device, command, deadline).await
    }

    async fn set_credentials(
        &self,
        device: &DeviceKey,
        enrollment: &EnrollmentMatch,
        deadline: Instant,
    ) -> Result<(), RegistrationError> {
        let command = Command::SetCredentials {
            credentials: Some(Box::new(enrollment.credentials.clone())),
            condition: Precondition::None,
        };
        self.execute(device, enrollment.audited(command), deadline).await
    }

    async fn execute(&self, device: &DeviceKey, command: Command, deadline: Instant) -> Result<(), RegistrationError> {
        match self.call(device, command, deadline).await {
            Ok(_) => Ok(()),
            // A standing configuration says more than what a device begins with.
            Err(CallError::Refused(Refusal::Managed { .. })) => Ok(()),
            Err(error) => {
                tracing::warn!(%device, %error, "a registration broke off; the device's next attempt finishes it");
                Err(RegistrationError::Unavailable)
            }
        }
    }

    async fn call(
        &self,
        device: &DeviceKey,
        command: Command,
        deadline: Instant,
    ) -> Result<CommandResponse, CallError> {
        let left = deadline.saturating_duration_since(Instant::now());
        let reply = self.backend.call(device, command, left).await?;
        Ok(reply.answer)
    }

    fn assignment(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        substatus: Substatus,
        now: Timestamp,
    ) -> DeviceAssignment {
        DeviceAssignment {
            registration: registrant.id.clone(),
            device: device.device.clone(),
            hub: registrant.scope.hub.clone(),
            substatus,
            at: now,
        }
    }
}

impl EnrollmentMatch {
    /// The sections of a twin that begins.
    fn twin(&self) -> Vec<SectionWrite> {
        let sections = [
            (TwinSection::Desired, &self.group.desired),
            (TwinSection::Tags, &self.group.tags),
        ];
        let write = |(section, json): (TwinSection, &String)| SectionWrite {
            section,
            mode: WriteMode::Replace,
            json: json.clone(),
        };
        sections.into_iter().map(write).collect()
    }

    /// Recorded as the group's doing.
    fn audited(&self, command: Command) -> Command {
        Command::Audited {
            by: Box::new(self.by.clone()),
            command: Box::new(command),
        }
    }
}

/// The certificate, and beside it the authority, by which a renewed one is known later. A certificate
/// that names another tenant is not for this one, though both trust who issued it.
fn certificate_credentials(
    group: &EnrollmentGroup,
    registrant: &Registrant,
    tenants: &Tenants,
) -> Option<DeviceCredentials> {
    let own = registrant.chain.first()?;
    let is_ours = |name: &str| {
        tenants
            .by_name(name)
            .is_some_and(|named| named.id == registrant.scope.tenant)
    };
    let issued = |authority: &CertificateDer<'static>| {
        let subject = verify_with_ca(authority, &registrant.chain)?;
        let fits = subject.device.eq_ignore_ascii_case(&registrant.id) && subject.tenant.as_deref().is_none_or(is_ours);
        fits.then(|| DeviceCredentials::Thumbprints {
            primary: Some(Thumbprint(Sha256::digest(own).to_vec())),
            secondary: Some(Thumbprint(Sha256::digest(authority).to_vec())),
        })
    };
    let authorities = group.authorities.iter().map(|der| CertificateDer::from(der.clone()));
    authorities.into_iter().find_map(|authority| issued(&authority))
}

fn is_renewal(presented: &DeviceCredentials, stored: &DeviceCredentials) -> bool {
    let authority = |credentials: &DeviceCredentials| match credentials {
        DeviceCredentials::Thumbprints { secondary, .. } => secondary.clone(),
        DeviceCredentials::Keys { .. } | DeviceCredentials::Authority => None,
    };
    authority(presented).is_some() && authority(presented) == authority(stored)
}

#[cfg(test)]
mod tests {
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
