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

use actors::audit::{bounded_text, By};
use actors::device::{
    Answer, Command, Credentials, Origin, Precondition, Proof, Refusal, Section, SectionWrite, Status, Thumbprint,
    TwinMatch, WriteMode,
};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::{Clock, Timestamp};
use cluster::audit::Kind;
use cluster::catalog::{EnrollmentGroup, Reprovision, Tenant, Tenants};
use rustls::pki_types::CertificateDer;
use serde_json::{json, Value};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::audit::{Desk, Told};
use crate::backend::Backend;
use crate::identity::{sas, Certificate, Why};
use crate::tls::{vouched_for, Authority};

pub use attempts::Attempts;
pub use outcome::{Registered, Substatus, Unregistered};

/// Longest registration id.
const ID_LEN_MAX: usize = 128;
/// How long one attempt may take.
const DEADLINE: Duration = Duration::from_secs(10);

/// Under which registrations come in, and whose devices they make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    pub tenant: TenantId,
    pub id: String,
    /// The host name under which the devices then find it.
    pub hub: String,
}

/// Registers devices.
pub struct Registrar {
    /// The one of this node's configuration, beside those of the tenants.
    own: Option<Scope>,
    backend: Arc<dyn Backend>,
    attempts: Attempts,
    clock: Arc<dyn Clock>,
    tolerance_secs: u32,
    /// Receives the audit records of refused certificates.
    audit: Arc<Desk>,
}

impl std::fmt::Debug for Registrar {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Registrar").field(&self.own).finish()
    }
}

/// Who asks, and what it brings.
#[derive(Clone, Debug)]
pub struct Registrant {
    scope: Scope,
    /// As the device writes it: its key was derived from these very letters.
    pub id: String,
    pub proof: Proof,
    /// The client certificate whose key it holds and those above it; empty where it brings a token.
    pub chain: Vec<CertificateDer<'static>>,
    /// For the audit log: the address it came from, and by which door.
    came: (String, &'static str),
    /// Likewise: the `payload` that it sent along, as JSON; empty without one.
    said: String,
}

/// A group that vouches for a registrant.
struct Voucher {
    id: String,
    group: EnrollmentGroup,
    /// What the device then has to prove.
    credentials: Credentials,
    /// In whose name the device is changed.
    by: By,
    /// What the device said of itself.
    said: String,
}

impl Registrant {
    /// It came from this address, by this door.
    #[must_use]
    pub fn came(mut self, from: Option<SocketAddr>, door: &'static str) -> Self {
        let from = from.map(|from| from.ip().to_canonical().to_string());
        self.came = (from.unwrap_or_default(), door);
        self
    }

    /// The body of its request.
    #[must_use]
    pub fn says(mut self, body: &[u8]) -> Self {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        self.said = match body.get("payload") {
            None | Some(Value::Null) => String::new(),
            Some(payload) => bounded_text(&json!({ "payload": payload })),
        };
        self
    }

    /// Without a token the certificate is what it brings. `None`: it is no registration id, or it brings
    /// neither.
    pub fn new(scope: Scope, id: &str, token: &str, chain: &[CertificateDer<'static>]) -> Option<Self> {
        if !token.is_empty() {
            return Self::read(scope, id, token);
        }
        let certificate = Certificate::of(chain, &Authority::default())?;
        is_registration_id(id).then(|| Self {
            scope,
            id: id.to_owned(),
            proof: Proof::Certificate {
                sha1: certificate.sha1,
                sha256: certificate.sha256,
                authorised: false,
            },
            chain: chain.to_vec(),
            came: Default::default(),
            said: String::new(),
        })
    }

    /// `None`: it is no registration id, or the token is none, or not for it.
    fn read(scope: Scope, id: &str, token: &str) -> Option<Self> {
        let token = sas::parse(token)?;
        let named = token.policy.as_deref().is_none_or(|policy| policy == "registration");
        let covers = token.covers(&format!("{}/registrations/{id}", scope.id));
        let fine = is_registration_id(id) && named && covers;
        fine.then(|| Self {
            scope,
            id: id.to_owned(),
            proof: Proof::Signature {
                signed: token.signed,
                signature: token.signature,
                expires_at: token.expires_at,
            },
            chain: Vec::new(),
            came: Default::default(),
            said: String::new(),
        })
    }

    /// Ids of devices have case, registration ids have none.
    fn device(&self) -> Result<DeviceKey, Unregistered> {
        let id = DeviceId::parse(&self.id.to_ascii_lowercase()).map_err(|_| Unregistered::BadId)?;
        Ok(DeviceKey::new(self.scope.tenant, id))
    }
}

/// What is asked for a device that is registered already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// To be registered again, as its group says.
    Register,
    /// What came of it.
    Look,
}

/// Letters, digits and `-._:`, the last one a letter, a digit or `-`.
fn is_registration_id(id: &str) -> bool {
    let lawful = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b':');
    let last = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    id.len() <= ID_LEN_MAX && id.bytes().all(lawful) && id.as_bytes().last().is_some_and(last)
}

impl Registrar {
    pub fn new(own: Option<Scope>, backend: Arc<dyn Backend>, clock: Arc<dyn Clock>, tolerance_secs: u32) -> Self {
        Self {
            own,
            backend,
            attempts: Attempts::default(),
            clock,
            tolerance_secs,
            audit: Desk::new(),
        }
    }

    /// Writes refused certificates to this audit buffer.
    #[must_use]
    pub fn with_audit(self, audit: Arc<Desk>) -> Self {
        Self { audit, ..self }
    }

    /// The scope of this id: a tenant's, or the configuration's. `None`: nobody registers under it.
    pub fn scope(&self, id: &str) -> Option<Scope> {
        let tenants = self.backend.tenants().borrow().clone();
        let of_tenant = |tenant: &Tenant| {
            Some(Scope {
                tenant: tenant.id,
                id: id.to_owned(),
                hub: tenant.hosts.first()?.clone(),
            })
        };
        let scope = match tenants.in_scope(id) {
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
    pub async fn register(&self, registrant: &Registrant, attempt: Attempt) -> Result<Registered, Unregistered> {
        let done = self.try_to(registrant, attempt).await;
        if done == Err(Unregistered::NotProven) && !self.backend.hears_catalog() {
            return Err(Unregistered::NotNow);
        }
        if done == Err(Unregistered::NotProven) {
            let why = Why::refused(&registrant.proof, self.clock.now(), self.tolerance_secs);
            tracing::debug!(registration = registrant.id, %why, "registration refused");
        }
        done
    }

    async fn try_to(&self, registrant: &Registrant, attempt: Attempt) -> Result<Registered, Unregistered> {
        if !self.is_available() {
            return Err(Unregistered::NotNow);
        }
        // The scope may have been taken away since the connection began.
        if self.scope(&registrant.scope.id).as_ref() != Some(&registrant.scope) {
            return Err(Unregistered::NotProven);
        }
        if !self.attempts.one_more(registrant.scope.tenant) {
            return Err(Unregistered::TooMany);
        }
        let device = registrant.device()?;
        let now = self.clock.now();
        self.check_certificate(registrant, &device, now)?;
        let until = Instant::now() + DEADLINE;
        match self.known(&device, until).await? {
            Some(credentials) => {
                self.proven(registrant, &device, &credentials, (now, until)).await?;
                match attempt {
                    Attempt::Register => self.again(registrant, &device, (now, until)).await,
                    Attempt::Look => Ok(self.told(registrant, &device, Substatus::InitialAssignment, now)),
                }
            }
            None => self.first(registrant, &device, (now, until)).await,
        }
    }

    /// Checked for each request, because a connection can outlive its certificate.
    fn check_certificate(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        now: Timestamp,
    ) -> Result<(), Unregistered> {
        let certificate = Certificate::of(&registrant.chain, &Authority::default());
        let Some(Err(why)) = certificate.map(|certificate| certificate.check_validity(now)) else {
            return Ok(());
        };
        tracing::debug!(registration = registrant.id, %why, "registration refused");
        let (from, protocol) = &registrant.came;
        let by = By {
            who: "nobody".into(),
            from: from.clone(),
            node: self.backend.node(),
            what: (*protocol).to_owned(),
            ..By::default()
        };
        let record = Told {
            object: format!("device {}", device.device),
            after: bounded_text(&json!({ "refused": "not-authorised", "why": why.name() })),
            ..Told::default()
        };
        self.audit.note((device.tenant, Kind::Refused), by, record, now);
        Err(Unregistered::CertificateNotValid)
    }

    /// What the device must prove already; `None`: there is no such device, or nobody gave it anything
    /// to prove, as when its registration was never finished.
    async fn known(&self, device: &DeviceKey, until: Instant) -> Result<Option<Credentials>, Unregistered> {
        match self.call(device, Command::ReadCredentials, until).await {
            Ok(Answer::Credentials { credentials, .. }) => Ok(credentials.map(|credentials| *credentials)),
            Err(CallError::Refused(Refusal::NotRegistered)) => Ok(None),
            Ok(_) | Err(_) => Err(Unregistered::NotNow),
        }
    }

    async fn first(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        (now, until): (Timestamp, Instant),
    ) -> Result<Registered, Unregistered> {
        let voucher = self.voucher(registrant, now).ok_or(Unregistered::NotProven)?;
        let status = match voucher.group.quarantine {
            true => Status::Disabled,
            false => Status::Enabled,
        };
        let put = Command::PutDevice {
            status,
            condition: Precondition::Absent,
            gateway: None,
            credentials: None,
        };
        match self.call(device, voucher.audited(put), until).await {
            Ok(_) => {}
            // An operator made it, or its first attempt broke off. In quarantine it is disabled, and finished
            // all the same.
            Err(CallError::Refused(Refusal::AlreadyRegistered)) if voucher.group.quarantine => {}
            Err(CallError::Refused(Refusal::AlreadyRegistered)) => self.enabled(device, until).await?,
            Err(CallError::Refused(Refusal::TenantFull { .. })) => return Err(Unregistered::Full),
            Err(CallError::Refused(Refusal::IdReserved { .. })) => return Err(Unregistered::BadId),
            Err(_) => return Err(Unregistered::NotNow),
        }
        self.begin_twin(device, &voucher, until).await?;
        self.note(device, &voucher, until).await?;
        // Last: until then it cannot connect, and the next attempt does all of it again.
        self.set_credentials(device, &voucher, until).await?;
        if voucher.group.quarantine {
            self.enabled(device, until).await?;
        }
        Ok(self.told(registrant, device, Substatus::InitialAssignment, now))
    }

    /// A device proves by what it has; no group takes a device over that has something else. A renewed
    /// certificate counts where the authority that vouches for it is the one that vouched before.
    async fn proven(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        credentials: &Credentials,
        (now, until): (Timestamp, Instant),
    ) -> Result<(), Unregistered> {
        let proven = credentials.prove(&registrant.proof, now, self.tolerance_secs);
        let renewed = || {
            self.voucher(registrant, now)
                .is_some_and(|voucher| renews(&voucher.credentials, credentials))
        };
        if proven.is_err() && !renewed() {
            return Err(Unregistered::NotProven);
        }
        self.enabled(device, until).await
    }

    async fn enabled(&self, device: &DeviceKey, until: Instant) -> Result<(), Unregistered> {
        match self.call(device, Command::ReadDevice, until).await {
            Ok(Answer::Device(view)) if view.status == Status::Disabled => Err(Unregistered::Disabled),
            Ok(_) => Ok(()),
            Err(_) => Err(Unregistered::NotNow),
        }
    }

    /// What the group says of a device that registers once more.
    async fn again(
        &self,
        registrant: &Registrant,
        device: &DeviceKey,
        (now, until): (Timestamp, Instant),
    ) -> Result<Registered, Unregistered> {
        let mut substatus = Substatus::InitialAssignment;
        if let Some(voucher) = self.voucher(registrant, now) {
            self.note(device, &voucher, until).await?;
            match voucher.group.reprovision {
                Reprovision::Never => {}
                Reprovision::Keep => self.set_credentials(device, &voucher, until).await?,
                Reprovision::Reset => {
                    self.write_twin(device, &voucher, (voucher.twin(), None), until).await?;
                    self.set_credentials(device, &voucher, until).await?;
                    substatus = Substatus::DeviceDataReset;
                }
            }
        }
        Ok(self.told(registrant, device, substatus, now))
    }

    /// The tenant's group that vouches for it, and what it then has to prove: one of the group's keys,
    /// derived for this id, made the proof, or one of its authorities issued the certificate for this id.
    fn voucher(&self, registrant: &Registrant, now: Timestamp) -> Option<Voucher> {
        let (catalog, care) = (self.backend.catalog(), self.backend.key_care());
        let tenant = registrant.scope.tenant;
        let mut enabled = catalog.groups_of(tenant).filter(|(_, group)| group.enabled);
        enabled.find_map(|(id, group)| {
            let group = group
                .plain((tenant, id), care)
                .map_err(|error| tracing::warn!(group = id, %error, "this group vouches for nobody here"))
                .ok()?;
            let credentials = match group.derive(&registrant.id) {
                Some(keys) => {
                    let proven = keys.prove(&registrant.proof, now, self.tolerance_secs);
                    proven.is_ok().then_some(keys)
                }
                None => certified(&group, registrant, &self.backend.tenants().borrow()),
            };
            let (from, door) = &registrant.came;
            let by = By {
                who: format!("enrollment:{id}"),
                name: registrant.id.clone(),
                from: from.clone(),
                node: self.backend.node(),
                what: (*door).to_owned(),
                detail: String::new(),
            };
            credentials.map(|credentials| Voucher {
                id: id.to_owned(),
                group,
                credentials,
                by,
                said: registrant.said.clone(),
            })
        })
    }

    /// Gives the device what the group has for its twin. A section that holds something stays: an operator
    /// wrote it, or an attempt that broke off. Where one is written at this very moment, the next attempt sees
    /// what is still missing.
    async fn begin_twin(&self, device: &DeviceKey, voucher: &Voucher, until: Instant) -> Result<(), Unregistered> {
        let Ok(Answer::Twin(twin)) = self.call(device, Command::ReadTwin, until).await else {
            return Err(Unregistered::NotNow);
        };
        let kept = twin.sections.iter().filter(|view| view.json != "{}");
        let kept: Vec<Section> = kept.map(|view| view.section).collect();
        let mut writes = voucher.twin();
        writes.retain(|write| !kept.contains(&write.section));
        if writes.is_empty() {
            return Ok(());
        }
        let [tags, desired, _] = &twin.sections;
        let unchanged = TwinMatch::Operators {
            tags: tags.version,
            desired: desired.version,
        };
        self.write_twin(device, voucher, (writes, Some(unchanged)), until).await
    }

    async fn write_twin(
        &self,
        device: &DeviceKey,
        voucher: &Voucher,
        (writes, condition): (Vec<SectionWrite>, Option<TwinMatch>),
        until: Instant,
    ) -> Result<(), Unregistered> {
        let command = Command::UpdateTwin {
            origin: Origin::Operator,
            writes,
            condition,
        };
        self.done(device, voucher.audited(command), until).await
    }

    async fn note(&self, device: &DeviceKey, voucher: &Voucher, until: Instant) -> Result<(), Unregistered> {
        let group = voucher.id.clone();
        let by = By {
            detail: voucher.said.clone(),
            ..voucher.by.clone()
        };
        let command = Command::Audited {
            by: Box::new(by),
            command: Box::new(Command::NoteEnrollment { group }),
        };
        self.done(device, command, until).await
    }

    async fn set_credentials(&self, device: &DeviceKey, voucher: &Voucher, until: Instant) -> Result<(), Unregistered> {
        let command = Command::SetCredentials {
            credentials: Some(Box::new(voucher.credentials.clone())),
            condition: Precondition::None,
        };
        self.done(device, voucher.audited(command), until).await
    }

    async fn done(&self, device: &DeviceKey, command: Command, until: Instant) -> Result<(), Unregistered> {
        match self.call(device, command, until).await {
            Ok(_) => Ok(()),
            // A standing configuration says more than what a device begins with.
            Err(CallError::Refused(Refusal::Managed { .. })) => Ok(()),
            Err(error) => {
                tracing::warn!(%device, %error, "a registration broke off; the device's next attempt finishes it");
                Err(Unregistered::NotNow)
            }
        }
    }

    async fn call(&self, device: &DeviceKey, command: Command, until: Instant) -> Result<Answer, CallError> {
        let left = until.saturating_duration_since(Instant::now());
        let reply = self.backend.call(device, command, left).await?;
        Ok(reply.answer)
    }

    fn told(&self, registrant: &Registrant, device: &DeviceKey, substatus: Substatus, now: Timestamp) -> Registered {
        Registered {
            registration: registrant.id.clone(),
            device: device.device.clone(),
            hub: registrant.scope.hub.clone(),
            substatus,
            at: now,
        }
    }
}

impl Voucher {
    /// The sections of a twin that begins.
    fn twin(&self) -> Vec<SectionWrite> {
        let sections = [
            (Section::Desired, &self.group.desired),
            (Section::Tags, &self.group.tags),
        ];
        let write = |(section, json): (Section, &String)| SectionWrite {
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
fn certified(group: &EnrollmentGroup, registrant: &Registrant, tenants: &Tenants) -> Option<Credentials> {
    let own = registrant.chain.first()?;
    let is_ours = |name: &str| {
        tenants
            .named(name)
            .is_some_and(|named| named.id == registrant.scope.tenant)
    };
    let issued = |authority: &CertificateDer<'static>| {
        let whom = vouched_for(authority, &registrant.chain)?;
        let fits = whom.device.eq_ignore_ascii_case(&registrant.id) && whom.tenant.as_deref().is_none_or(is_ours);
        fits.then(|| Credentials::Thumbprints {
            primary: Some(Thumbprint(Sha256::digest(own).to_vec())),
            secondary: Some(Thumbprint(Sha256::digest(authority).to_vec())),
        })
    };
    let authorities = group.authorities.iter().map(|der| CertificateDer::from(der.clone()));
    authorities.into_iter().find_map(|authority| issued(&authority))
}

fn renews(anew: &Credentials, known: &Credentials) -> bool {
    let authority = |credentials: &Credentials| match credentials {
        Credentials::Thumbprints { secondary, .. } => secondary.clone(),
        Credentials::Keys { .. } | Credentials::Authority => None,
    };
    authority(anew).is_some() && authority(anew) == authority(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registration_ids_are_letters_digits_and_a_few_more() {
        for lawful in ["reg1", "a-b.c_d:e", "Sn-007", "x-"] {
            assert!(is_registration_id(lawful), "{lawful}");
        }
        let long = "x".repeat(ID_LEN_MAX + 1);
        for unlawful in ["", "a b", "a/b", "a.", "a_", "a#", "ä", &long] {
            assert!(!is_registration_id(unlawful), "{unlawful}");
        }
    }

    #[test]
    fn a_token_is_for_one_registration_in_one_scope() {
        let scope = Scope {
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
