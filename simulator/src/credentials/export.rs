//! The form in which credentials are sent to a load agent. It receives only those of its own devices, never a group key.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use serde::{Deserialize, Serialize};

use super::{DeviceLogin, FleetCredentials, FleetLogins, FleetSecretSource, SimDeviceKey};
use crate::drive::tls::SimClientIdentity;
use crate::plan::roster::DevicePlan;
use crate::scenario::KeyPresentation;

#[derive(Serialize, Deserialize)]
pub struct ExportedCredentials {
    present: KeyPresentation,
    lifetime_secs: u64,
    keys: BTreeMap<String, String>,
    certificates: BTreeMap<String, ExportedCertificate>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    logins: Option<BTreeMap<String, DeviceLogin>>,
}

/// Base64 of DER. The `Debug` output is redacted.
#[derive(Serialize, Deserialize)]
pub(super) struct ExportedCertificate {
    chain: Vec<String>,
    key: String,
}

impl fmt::Debug for ExportedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificate(…)")
    }
}

impl ExportedCertificate {
    pub(super) fn identity(&self) -> Result<SimClientIdentity, String> {
        let der = |text: &String| STANDARD.decode(text).map_err(|_| "a device certificate is invalid");
        Ok(SimClientIdentity {
            chain: self
                .chain
                .iter()
                .map(|text| der(text).map(Into::into))
                .collect::<Result<_, _>>()?,
            key: der(&self.key)?.try_into()?,
        })
    }
}

impl FleetCredentials {
    pub(crate) fn export_empty(&self) -> ExportedCredentials {
        ExportedCredentials {
            present: self.present,
            lifetime_secs: self.lifetime_secs,
            keys: BTreeMap::new(),
            certificates: BTreeMap::new(),
            logins: self.has_logins().then(BTreeMap::new),
        }
    }

    /// Adds the credentials of one device. Fails if its certificate cannot be read.
    pub(crate) fn export(&self, plan: &DevicePlan, into: &mut ExportedCredentials) -> Result<(), String> {
        let device = plan.id.as_str();
        if let Some(logins) = &mut into.logins {
            logins.extend(self.login(device, plan.at).map(|login| (device.to_owned(), login)));
        }
        into.keys
            .extend(self.key(device).map(|key| (device.to_owned(), key.expose())));
        if let Some(identity) = self.certificate(device)? {
            let certificate = ExportedCertificate {
                chain: identity.chain.iter().map(|der| STANDARD.encode(der)).collect(),
                key: STANDARD.encode(identity.key.secret_der()),
            };
            into.certificates.insert(device.to_owned(), certificate);
        }
        Ok(())
    }
}

impl TryFrom<ExportedCredentials> for FleetCredentials {
    type Error = String;

    fn try_from(exported: ExportedCredentials) -> Result<Self, String> {
        let keys = exported
            .keys
            .into_iter()
            .map(|(device, key)| SimDeviceKey::parse(&key).map(|key| (device, key)));
        let keys = keys
            .collect::<Result<_, _>>()
            .map_err(|reason| format!("a device key {reason}"))?;
        Ok(Self {
            logins: exported.logins.map(|logins| Arc::new(FleetLogins::ByDevice(logins))),
            source: if exported.certificates.is_empty() {
                FleetSecretSource::PerDevice(Arc::new(keys))
            } else {
                FleetSecretSource::Received(Arc::new(exported.certificates))
            },
            present: exported.present,
            lifetime_secs: exported.lifetime_secs,
        })
    }
}
