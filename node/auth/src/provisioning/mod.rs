//! Device provisioning. A device registers itself by proving possession of a key derived from an enrollment group, or
//! of a certificate issued by one of the group's CAs. It is created with that credential and assigned a hub.
//!
//! The MQTT (`gateway::registrant`) and HTTP (`http::dps`) endpoints implement Azure's Device Provisioning Service
//! protocol and share this logic. Every step is idempotent, so a device's next attempt completes an interrupted
//! registration.

pub mod allocation;
mod attempts;
mod enrollment;
mod existing;
pub mod forwarding;
pub mod individual;
mod outcome;
mod registrant;
mod trace;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actors::audit::{bounded_text, AuditOrigin};
use actors::device::{
    AuthProof, Command, CommandResponse, DeviceCredentials, Precondition, Refusal, RegistrationStatus, SecretKey,
    SectionWrite, TwinMatch, TwinSection, WriteOrigin,
};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::{Clock, Timestamp};
use cluster::audit::AuditRecordKind;
use cluster::catalog::{Reprovision, TenantRecord};
use node_backend::Backend;
use node_base::audit::{AuditBuffer, AuditDetails};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use self::enrollment::{is_renewal, EnrollmentMatch};
use self::forwarding::{ForwardingEdge, RegistrationForwarder};
use crate::identity::{AuthFailure, Certificate};
use crate::tls::DeviceTrustStore;

pub use attempts::RegistrationRateLimiter;
pub use outcome::{DeviceAssignment, RegistrationError, Substatus, NOT_ASSIGNED_TO_EDGE};
pub use registrant::Registrant;

/// Timeout of one registration attempt.
const DEADLINE: Duration = Duration::from_secs(10);

/// An ID scope and the tenant that its devices are created in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvisioningScope {
    pub tenant: TenantId,
    pub id: String,
    /// The host name assigned to registered devices.
    pub hub: String,
}

/// Registers devices.
pub struct Registrar {
    /// The scope from this node's configuration, in addition to the tenants' scopes.
    own: Option<ProvisioningScope>,
    backend: Arc<dyn Backend>,
    attempts: RegistrationRateLimiter,
    clock: Arc<dyn Clock>,
    tolerance_secs: u32,
    /// Receives the audit records of rejected certificates.
    audit: Arc<AuditBuffer>,
    /// Set on an edge, which registers no device itself.
    forwarder: Option<OnceLock<Arc<dyn RegistrationForwarder>>>,
}

impl std::fmt::Debug for Registrar {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Registrar").field(&self.own).finish()
    }
}

/// The operation requested for an already registered device. Part of the edge protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistrationOperation {
    /// Register again, following the group's reprovisioning policy.
    Register,
    /// Query the registration status.
    QueryStatus,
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
            forwarder: None,
        }
    }

    /// Writes rejected certificates to this audit buffer.
    #[must_use]
    pub fn with_audit(self, audit: Arc<AuditBuffer>) -> Self {
        Self { audit, ..self }
    }

    /// Resolves an ID scope from the tenants or the configuration. `None` if it is unknown or its tenant is disabled.
    /// An edge leaves that to upstream.
    pub fn scope(&self, id: &str) -> Option<ProvisioningScope> {
        if self.forwarder.is_some() {
            return Some(ProvisioningScope {
                tenant: TenantId::DEFAULT,
                id: id.to_owned(),
                hub: String::new(),
            });
        }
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
            None => ProvisioningScope {
                tenant: tenants.implicit(),
                ..self.own.clone().filter(|own| own.id == id)?
            },
        };
        tenants.is_enabled(scope.tenant).then_some(scope)
    }

    /// Whether scopes and enrollment groups are current here. If not, registrations are answered with "try again".
    pub fn is_available(&self) -> bool {
        self.backend.caught_up()
    }

    /// Registers the device if it is new, and returns its assignment.
    pub async fn register(
        &self,
        registrant: &Registrant,
        attempt: RegistrationOperation,
    ) -> Result<DeviceAssignment, RegistrationError> {
        let started = Instant::now();
        let result = self.try_register(registrant, attempt).await;
        self.trace(registrant, &result, started);
        if result == Err(RegistrationError::Unauthenticated) && !self.backend.is_catalog_lease_healthy() {
            return Err(RegistrationError::Unavailable);
        }
        if result == Err(RegistrationError::Unauthenticated) {
            let reason = AuthFailure::classify(&registrant.proof, self.clock.now(), self.tolerance_secs);
            tracing::debug!(registration = registrant.id, why = %reason, "registration rejected");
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
        if self.forwarder.is_some() {
            return self.forward(registrant, attempt).await;
        }
        // The scope may have been removed since the connection was opened.
        if self.scope(&registrant.scope.id).as_ref() != Some(&registrant.scope) {
            return Err(RegistrationError::Unauthenticated);
        }
        self.register_in_scope(registrant.clone(), attempt).await
    }

    /// Registers a device that requests its first certificate over EST, which needs no ID scope.
    pub async fn register_for_certificate(
        &self,
        tenant: TenantId,
        (id, proof, chain): (&str, AuthProof, &[CertificateDer<'static>]),
        (from, edge): (Option<SocketAddr>, Option<&ForwardingEdge>),
    ) -> Result<DeviceId, RegistrationError> {
        let registrant = Registrant {
            scope: ProvisioningScope {
                tenant,
                id: String::new(),
                hub: String::new(),
            },
            id: id.to_owned(),
            proof,
            chain: chain.to_vec(),
            origin: Default::default(),
            request_payload: String::new(),
            individual: None,
            token: SecretKey(Vec::new()),
            edge: edge.cloned(),
        };
        let (registrant, started) = (registrant.origin(from, "EST"), Instant::now());
        let result = self
            .register_in_scope(registrant.clone(), RegistrationOperation::Register)
            .await;
        self.trace(&registrant, &result, started);
        Ok(result?.device)
    }

    async fn register_in_scope(
        &self,
        mut registrant: Registrant,
        attempt: RegistrationOperation,
    ) -> Result<DeviceAssignment, RegistrationError> {
        if !self.attempts.try_acquire(registrant.scope.tenant) {
            return Err(RegistrationError::RateLimited);
        }
        let device = registrant.device()?;
        let now = self.clock.now();
        self.check_certificate(&registrant, &device, now)?;
        let deadline = Instant::now() + DEADLINE;
        let key = individual::key(device.tenant, &registrant.id).ok_or(RegistrationError::BadId)?;
        let individual = individual::IndividualEnrollment::read(&*self.backend, &key, DEADLINE).await;
        registrant.individual = individual.map_err(|_| RegistrationError::Unavailable)?.map(Box::new);
        let registrant = &registrant;
        let device = match &registrant.individual {
            Some(it) if it.is_enabled() && it.settings.device == device.device => {
                let existing = self.find_existing(registrant, &device, (now, deadline)).await?;
                existing.unwrap_or(device)
            }
            // Any id but the registration id in lowercase is exact.
            Some(it) if it.is_enabled() => DeviceKey::new(device.tenant, it.settings.device.clone()),
            Some(_) if self.enrollment(registrant, now).is_some() => return Err(RegistrationError::Disabled),
            Some(_) => return Err(RegistrationError::Unauthenticated),
            None => self.allocate(registrant, device, (now, deadline)).await?,
        };
        match self.stored_credentials(&device, deadline).await? {
            Some(credentials) => {
                self.authenticated(registrant, &device, &credentials, (now, deadline))
                    .await?;
                self.check_own_device(registrant, &device).await?;
                match attempt {
                    // Reprovisioning would replace the certificates of an EST client.
                    RegistrationOperation::Register if !matches!(credentials, DeviceCredentials::Issued(_)) => {
                        self.reprovision(registrant, &device, (now, deadline)).await
                    }
                    _ => Ok(self.assignment(registrant, &device, Substatus::InitialAssignment, now)),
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
        tracing::debug!(registration = registrant.id, why = %reason, "registration rejected");
        let by = AuditOrigin {
            who: "nobody".into(),
            from: registrant.origin.0.clone(),
            node: self.backend.node(),
            what: registrant.audited_operation(),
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

    /// The device's current credentials. `None` if the device does not exist or has none, as after an interrupted
    /// registration.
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
        self.check_may_create(registrant, device).await?;
        let status = if enrollment.group.quarantine {
            RegistrationStatus::Disabled
        } else {
            RegistrationStatus::Enabled
        };
        let put = Command::PutDevice {
            status,
            condition: Precondition::Absent,
            gateway: registrant.edge.as_ref().map(|edge| edge.key.device.clone()),
            credentials: None,
        };
        match self.call(device, enrollment.audited(put), deadline).await {
            Ok(_) => {}
            // An operator or an interrupted attempt created the device. In quarantine it is disabled, but registration
            // is still completed.
            Err(CallError::Refused(Refusal::AlreadyRegistered)) => {
                self.check_own_device(registrant, device).await?;
                if !enrollment.group.quarantine {
                    self.check_enabled(device, deadline).await?;
                }
            }
            Err(CallError::Refused(Refusal::TenantFull { .. })) => return Err(RegistrationError::QuotaExceeded),
            Err(CallError::Refused(Refusal::IdReserved { .. })) => return Err(RegistrationError::BadId),
            Err(_) => return Err(RegistrationError::Unavailable),
        }
        self.init_twin(device, &enrollment, deadline).await?;
        self.record_enrollment(device, &enrollment, deadline).await?;
        // Set credentials last: until then the device cannot connect, and its next attempt repeats all steps.
        self.set_credentials(device, &enrollment, deadline).await?;
        if enrollment.group.quarantine {
            self.check_enabled(device, deadline).await?;
        }
        Ok(self.assignment(registrant, device, Substatus::InitialAssignment, now))
    }

    /// Authenticates an existing device with its stored credentials, so that a group cannot take over a device that has
    /// different ones. A renewed certificate is accepted if the same CA issued it. An individual enrollment names
    /// its device, and does replace its credentials.
    async fn authenticated(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        credentials: &DeviceCredentials,
        (now, deadline): (Timestamp, Instant),
    ) -> Result<(), RegistrationError> {
        let is_authenticated = match (credentials, &registrant.individual) {
            (DeviceCredentials::Issued(_), _) | (_, None) => self.proves(registrant, credentials, now),
            (_, Some(_)) => self.enrollment(registrant, now).is_some(),
        };
        if !is_authenticated {
            return Err(RegistrationError::Unauthenticated);
        }
        self.check_enabled(device, deadline).await
    }

    fn proves(&self, registrant: &Registrant, credentials: &DeviceCredentials, now: Timestamp) -> bool {
        let is_renewed = |enrollment: EnrollmentMatch| is_renewal(&enrollment.credentials, credentials);
        credentials.verify(&registrant.proof, now, self.tolerance_secs).is_ok()
            || self.enrollment(registrant, now).is_some_and(is_renewed)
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

    /// Applies the group's reprovisioning policy to a device that registers again.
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
                Reprovision::Never if registrant.individual.is_none() => {}
                Reprovision::Never | Reprovision::Keep => self.set_credentials(device, &enrollment, deadline).await?,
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

    /// Writes the group's initial twin. Non-empty sections, written by an operator or an interrupted attempt, are
    /// preserved. After a concurrent write, the next attempt fills in what is still missing.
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
            // A configuration that manages the twin takes precedence over its initial values.
            Err(CallError::Refused(Refusal::Managed { .. })) => Ok(()),
            Err(error) => {
                tracing::warn!(%device, %error, "failed to complete a registration; the device's next attempt resumes it");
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
        self.backend.call_active(device, command, left).await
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
            hub: self.hub_of(registrant, device.tenant).unwrap_or_default(),
            substatus,
            at: now,
        }
    }
}
