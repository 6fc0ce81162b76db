//! Individual enrollments: the credentials and the initial twin of one device that will register itself. Each is
//! stored by an actor of its own, with its settings in that actor's twin.

use std::time::Duration;

use actors::device::{
    Command, CommandResponse, DeviceCredentials, DeviceView, NewDevice, Refusal, RegistrationStatus, SecretKey,
    SectionWrite, TwinSection,
};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use cluster::catalog::{EnrollmentGroup, Reprovision};
use node_backend::Backend;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IndividualSettings {
    pub device: DeviceId,
    pub quarantine: bool,
    pub reprovision: Reprovision,
    /// JSON objects.
    pub desired: String,
    pub tags: String,
    /// The device's certificates in PEM, if it does not use keys.
    pub certificates: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct IndividualEnrollment {
    /// The status, the etag and the times.
    pub view: DeviceView,
    pub credentials: DeviceCredentials,
    pub settings: IndividualSettings,
}

/// `None` if the registration id is invalid. It is case-insensitive.
pub fn key(tenant: TenantId, registration: &str) -> Option<DeviceKey> {
    let id = DeviceId::of_enrollment(&registration.to_ascii_lowercase()).ok();
    id.filter(|_| super::registrant::is_registration_id(registration))
        .map(|id| DeviceKey::new(tenant, id))
}

impl IndividualSettings {
    pub fn to_record(&self, enabled: bool, credentials: DeviceCredentials) -> Box<NewDevice> {
        let json = serde_json::json!(self).to_string();
        Box::new(NewDevice {
            status: if enabled {
                RegistrationStatus::Enabled
            } else {
                RegistrationStatus::Disabled
            },
            gateway: None,
            credentials: Some(Box::new(credentials)),
            writes: vec![SectionWrite::replace(TwinSection::Desired, json)],
        })
    }
}

impl IndividualEnrollment {
    pub async fn read(backend: &dyn Backend, key: &DeviceKey, timeout: Duration) -> Result<Option<Self>, CallError> {
        if backend.level() < Level::SECURITY {
            return Ok(None);
        }
        let end = Instant::now() + timeout;
        let call = |command| backend.call_active(key, command, end.saturating_duration_since(Instant::now()));
        while Instant::now() < end {
            let read = async {
                Ok((
                    call(Command::ReadDevice).await?,
                    call(Command::ReadTwin).await?,
                    call(Command::ReadCredentials).await?,
                ))
            };
            match read.await {
                Ok((
                    CommandResponse::Device(view),
                    CommandResponse::Twin(twin),
                    CommandResponse::Credentials {
                        credentials: Some(credentials),
                        etag,
                        ..
                    },
                )) if etag == view.etag => {
                    let settings = serde_json::from_str(&twin.sections[TwinSection::Desired as usize].json);
                    return Ok(Some(Self {
                        view: *view,
                        credentials: *credentials,
                        settings: settings.map_err(|_| CallError::Unknown)?,
                    }));
                }
                // It was replaced between the reads.
                Ok(_) => {}
                Err(CallError::Refused(Refusal::NotRegistered)) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Err(CallError::Unknown)
    }

    pub fn is_enabled(&self) -> bool {
        self.view.status == RegistrationStatus::Enabled
    }

    /// The fields that it has in common with a group.
    pub fn as_group(&self) -> EnrollmentGroup {
        let (primary, secondary) = match self.credentials.clone() {
            DeviceCredentials::Keys { primary, secondary } => (primary, secondary),
            _ => (SecretKey(Vec::new()), SecretKey(Vec::new())),
        };
        let IndividualSettings {
            quarantine,
            reprovision,
            desired,
            tags,
            ..
        } = self.settings.clone();
        EnrollmentGroup {
            primary,
            secondary,
            enabled: self.is_enabled(),
            quarantine,
            reprovision,
            desired,
            tags,
            version: self.view.etag,
            created: self.view.created_at,
            updated: self.view.updated_at,
            authorities: Vec::new(),
        }
    }
}
