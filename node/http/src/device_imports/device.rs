//! Creates or updates one device or module of an import.

use actors::device::{
    AssignmentChange, Command, DeviceCredentials, NewDevice, Precondition, RegistrationStatus, SectionWrite,
    TwinSection, WriteMode, WriteOrigin,
};
use actors::id::{DeviceId, DeviceKey};
use node_api::device_imports::{DeviceImportBody, DeviceRecord, IfExists, ImportOutcome};
use node_est::ca::DeviceCa;
use serde_json::Value;

use super::credentials::{self, CertificateUpdate};
use super::dry_run::ImportDryRun;
use super::{device_id, is_registered};
use crate::context::HttpRequestContext;
use crate::credentials::read_with_etag;
use crate::problem::{AccessKind, HttpProblem, ProblemKind};
use crate::{definitions, logins, profiles, twin};

/// With a warning.
pub type DeviceOutcome = Result<(ImportOutcome, Option<&'static str>), HttpProblem>;

pub struct DeviceImporter<'a> {
    pub context: &'a HttpRequestContext,
    pub options: &'a DeviceImportBody,
    pub dry_run: Option<ImportDryRun>,
}

impl DeviceImporter<'_> {
    pub async fn import(&self, record: &DeviceRecord) -> DeviceOutcome {
        let id = DeviceId::parse_with_module(&record.id);
        let id = id.map_err(|error| HttpProblem::new(ProblemKind::BadDeviceId, format!("id: {error}")))?;
        let device = DeviceKey::new(self.context.tenant, id);
        let gateway = record.gateway.as_deref().map(|id| device_id("gateway", id));
        if let Some(name) = &record.profile {
            profiles::check_known(self.context, name)?;
        }
        let sections = [
            (TwinSection::Tags, &record.tags),
            (TwinSection::Desired, &record.desired),
        ];
        let writes = sections
            .into_iter()
            .filter_map(|(section, json)| Some(twin::write(section, WriteMode::Merge, json.as_deref()?)));
        if self.context.remaining().is_zero() {
            let detail = "the request's deadline passed before this device was imported; send it again";
            return Err(HttpProblem::new(ProblemKind::Overloaded, detail));
        }
        let new = NewDevice {
            status: record.status.unwrap_or_default(),
            gateway: gateway.transpose()?,
            credentials: self.new_credentials(&device, record).await?,
            writes: writes.collect(),
        };
        if record.must_exist && !is_registered(self.context, &device).await? {
            let detail = "the device is not registered, and its line only updates it";
            return Err(HttpProblem::new(ProblemKind::DeviceNotFound, detail));
        }
        let may_be_new = !record.must_exist && (record.password.is_none() || new.credentials.is_some());
        if may_be_new && self.create(&device, record, new.clone()).await? {
            return Ok((ImportOutcome::Created, self.ca_warning(record)));
        }
        match self.options.if_exists.or(record.if_exists).unwrap_or_default() {
            IfExists::Skip => Ok((ImportOutcome::Skipped, None)),
            IfExists::Fail => Err(HttpProblem::new(
                ProblemKind::PreconditionFailed,
                "the device is already registered",
            )),
            IfExists::Update => self.update(&device, record, new).await,
        }
    }

    /// The credentials of a new device. A password is hashed only if the device may be new.
    async fn new_credentials(
        &self,
        device: &DeviceKey,
        record: &DeviceRecord,
    ) -> Result<Option<Box<DeviceCredentials>>, HttpProblem> {
        if record.password.is_some() && is_registered(self.context, device).await? {
            return Ok(None);
        }
        credentials::of_record(self.context, record, None, self.options.generate_keys).await
    }

    /// Returns `false` if the device is already registered.
    async fn create(&self, device: &DeviceKey, record: &DeviceRecord, new: NewDevice) -> Result<bool, HttpProblem> {
        let command = Command::CreateDevice(Box::new(new)).with_assignment(assignment(record)?);
        let created = match &self.dry_run {
            Some(dry_run) => dry_run.create(self.context, device, command).await,
            None => self.call(device, command).await,
        };
        match created {
            Ok(()) => Ok(true),
            Err(problem) if problem.kind == ProblemKind::PreconditionFailed => Ok(false),
            Err(problem) if problem.kind == ProblemKind::DeviceNotFound => {
                let detail = format!("the module's device {} is not registered", device.device.owner());
                Err(HttpProblem::new(problem.kind, detail))
            }
            Err(problem) => Err(problem),
        }
    }

    /// Writes only what differs, so that a repeated import neither replaces keys nor notifies devices.
    async fn update(&self, device: &DeviceKey, record: &DeviceRecord, new: NewDevice) -> DeviceOutcome {
        let generate_keys = self.options.generate_keys;
        let (current, etag) = if record.has_credentials() || generate_keys {
            read_with_etag(self.context, device).await?
        } else {
            (None, 0)
        };
        let mut credentials = credentials::of_record(self.context, record, current.as_ref(), generate_keys)
            .await?
            .filter(|new| Some(&**new) != current.as_ref());
        if let Some(credentials) = &credentials {
            let checked = credentials.check();
            checked.map_err(|refusal| HttpProblem::of_refusal(refusal, AccessKind::Write))?;
        }
        let (mut commands, mut writes, mut stored) = (Vec::new(), new.writes, Vec::new());
        if !writes.is_empty() {
            let twin = self.context.client().twin(device).await?;
            let json = |write: &SectionWrite| &twin.sections[write.section as usize].json;
            writes.retain(|write| !is_applied(write, json(write)));
            stored.extend(
                writes
                    .iter()
                    .map(|write| SectionWrite::replace(write.section, json(write).clone())),
            );
        }
        if !writes.is_empty() {
            commands.push(Command::UpdateTwin {
                origin: WriteOrigin::Operator,
                writes,
                condition: None,
            });
        }
        let mut warning = self.ca_warning(record);
        if let Some(issued) = credentials.take_if(|it| matches!(**it, DeviceCredentials::Issued(_))) {
            match credentials::certificate_update(current.as_ref(), issued.issued_certificates()) {
                CertificateUpdate::Keep(reason) => warning = Some(reason),
                // The condition protects a concurrent renewal.
                CertificateUpdate::Replace if self.dry_run.is_none() => commands.push(Command::SetCredentials {
                    credentials: Some(issued),
                    condition: Precondition::Etag(etag),
                }),
                CertificateUpdate::Replace | CertificateUpdate::Unchanged => {}
            }
        }
        let patch = Command::PatchDevice {
            status: record.status,
            condition: Precondition::None,
            gateway: new.gateway.map(Some),
            credentials,
        };
        commands.push(patch.with_assignment(assignment(record)?));
        if let Some(dry_run) = &self.dry_run {
            let existing = NewDevice {
                status: RegistrationStatus::Enabled,
                gateway: None,
                credentials: None,
                writes: stored,
            };
            commands.insert(0, Command::CreateDevice(Box::new(existing)));
            dry_run.simulate(device, &commands)?;
            dry_run.claim_login(self.context, device, &assignment(record)?).await?;
        } else {
            for command in commands {
                self.call(device, command).await?;
            }
        }
        Ok((ImportOutcome::Updated, warning))
    }

    async fn call(&self, device: &DeviceKey, command: Command) -> Result<(), HttpProblem> {
        self.context.call(device, command, AccessKind::Write).await.map(drop)
    }

    fn ca_warning(&self, record: &DeviceRecord) -> Option<&'static str> {
        let has_certificates = record.certificates.as_ref().is_some_and(|list| !list.is_empty());
        (has_certificates && definitions::find::<DeviceCa>(self.context, DeviceCa::NAME).is_err())
            .then_some("the device cannot renew its certificate until the tenant has a CA; run `holdfast ca create`")
    }
}

fn assignment(record: &DeviceRecord) -> Result<AssignmentChange, HttpProblem> {
    Ok(AssignmentChange {
        profile: record.profile.as_deref().map(|name| Some(name.into())),
        login: logins::parse(record.login.as_deref(), record.login_token.as_ref())?.map(Some),
    })
}

/// Whether the merge patch would leave the section unchanged.
fn is_applied(write: &SectionWrite, section: &str) -> bool {
    fn contains(current: &Value, patch: &Value) -> bool {
        match patch.as_object() {
            Some(fields) => current.is_object() && fields.iter().all(|(name, value)| contains(&current[name], value)),
            None => current == patch,
        }
    }
    // Numbers beyond 64 bits could differ in digits that parsing drops.
    let exact = |json: &str| {
        node_api::json_numbers::check(json)
            .ok()
            .and(serde_json::from_str(json).ok())
    };
    let documents: Option<(Value, Value)> = exact(section).zip(exact(&write.json));
    documents.is_some_and(|(current, patch)| patch.is_object() && contains(&current, &patch))
}
