//! Converts between Azure's JSON for enrollments and the types of the native API.

use actors::time::Timestamp;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use node_api::enrollments::{EnrollmentGroupBody, EnrollmentGroupView, ReprovisionMode};
use node_auth::tls::{self, CertificateInfo};
use node_base::rfc3339;
use serde::Deserialize;
use serde_json::value::{to_raw_value, RawValue};
use serde_json::{json, Value};

use crate::azure::invalid_body;
use crate::context::HttpRequestContext;
use crate::problem::HttpProblem;

const SLOTS: [&str; 2] = ["primary", "secondary"];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AzureEnrollment {
    #[serde(alias = "registrationId", alias = "enrollmentGroupId")]
    pub id: Option<String>,
    #[serde(alias = "deviceID")]
    pub device_id: Option<String>,
    pub etag: Option<String>,
    attestation: Value,
    initial_twin: Value,
    provisioning_status: Option<String>,
    reprovision_policy: Value,
    allocation_policy: Option<String>,
    iot_hubs: Option<Vec<String>>,
    iot_hub_host_name: Option<String>,
    capabilities: Value,
}

impl AzureEnrollment {
    /// Rejects an enrollment whose devices would not be assigned as it says.
    pub fn check(&self, context: &HttpRequestContext, id: &str) -> Result<(), HttpProblem> {
        let tenants = context.app.backend.tenants().borrow().clone();
        let mut hubs = self
            .iot_hubs
            .iter()
            .flatten()
            .chain(&self.iot_hub_host_name)
            .filter(|hub| !hub.is_empty());
        if let Some(hub) =
            hubs.find(|hub| context.app.config.hub.tenant_for_host(hub, &tenants) != Some(context.tenant))
        {
            return Err(invalid_body(format!(
                "{hub} is not a host name of this tenant; omit iotHubs"
            )));
        }
        let problems = [
            (
                self.id.as_ref().is_some_and(|named| !named.eq_ignore_ascii_case(id)),
                "the id in the body differs from the one in the path",
            ),
            (
                self.allocation_policy
                    .as_ref()
                    .is_some_and(|it| it.eq_ignore_ascii_case("custom")),
                "custom allocation is not supported",
            ),
            (
                self.capabilities["iotEdge"] == true,
                "IoT Edge devices are not supported; omit capabilities.iotEdge",
            ),
        ];
        problems
            .into_iter()
            .find(|(applies, _)| *applies)
            .map_or(Ok(()), |(_, reason)| Err(invalid_body(reason)))
    }

    /// Keys and certificates that the document omits are kept from `current`, because a GET does not return them.
    /// `authorities` holds the certificates that `x509` has under `field`.
    pub fn to_body(
        &self,
        field: &str,
        current: Option<&EnrollmentGroupView>,
    ) -> Result<EnrollmentGroupBody, HttpProblem> {
        let policy = &self.reprovision_policy;
        let mut body = EnrollmentGroupBody {
            enabled: Some(
                match self
                    .provisioning_status
                    .as_deref()
                    .map(str::to_ascii_lowercase)
                    .as_deref()
                {
                    None | Some("enabled") => true,
                    Some("disabled") => false,
                    _ => return Err(invalid_body("provisioningStatus must be enabled or disabled")),
                },
            ),
            reprovision: match (
                policy["updateHubAssignment"].as_bool(),
                policy["migrateDeviceData"].as_bool(),
            ) {
                (Some(false), _) => ReprovisionMode::Never,
                (_, Some(false)) => ReprovisionMode::Reset,
                _ => ReprovisionMode::Keep,
            },
            desired: section(&self.initial_twin["properties"]["desired"]),
            tags: section(&self.initial_twin["tags"]),
            quarantine: current.is_some_and(|it| it.quarantine),
            ..EnrollmentGroupBody::default()
        };
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        match self.attestation["type"]
            .as_str()
            .map(str::to_ascii_lowercase)
            .as_deref()
        {
            Some("symmetrickey") => {
                let keys = &self.attestation["symmetricKey"];
                body.primary_key = text(&keys["primaryKey"]).or_else(|| current?.primary_key.clone());
                body.secondary_key = text(&keys["secondaryKey"]).or_else(|| current?.secondary_key.clone());
            }
            Some("x509") => {
                for slot in SLOTS.map(|slot| &self.attestation["x509"][field][slot]) {
                    let is_named =
                        |pem: &&String| certificate_info(pem)["sha256Thumbprint"] == slot["info"]["sha256Thumbprint"];
                    let kept = || current?.authorities.iter().find(is_named).cloned();
                    body.authorities
                        .extend(text(&slot["certificate"]).map(to_pem).or_else(kept));
                }
                if body.authorities.is_empty() {
                    return Err(invalid_body(format!(
                        "attestation.x509.{field} needs a certificate; caReferences are not supported"
                    )));
                }
            }
            _ => {
                return Err(invalid_body(
                    "attestation.type must be symmetricKey or x509; TPM is not supported",
                ))
            }
        }
        Ok(body)
    }
}

fn section(value: &Value) -> Option<Box<RawValue>> {
    let mut value = Some(value.clone()).filter(|value| !value.is_null())?;
    if let Some(members) = value.as_object_mut() {
        members.retain(|name, _| name != "$metadata" && name != "$version");
    }
    to_raw_value(&value).ok()
}

/// Clients send PEM, or either DER or PEM in base64.
fn to_pem(text: String) -> String {
    match STANDARD.decode(text.split_whitespace().collect::<String>()) {
        Ok(bytes) => String::from_utf8(bytes).unwrap_or_else(|der| tls::pem(der.as_bytes())),
        Err(_) => text,
    }
}

/// The fields that groups and individual enrollments share.
pub fn to_json(view: &EnrollmentGroupView, field: &str) -> Value {
    let slots = SLOTS
        .iter()
        .zip(&view.authorities)
        .map(|(slot, pem)| (*slot, json!({ "info": certificate_info(pem) })));
    let keys = json!({ "primaryKey": view.primary_key, "secondaryKey": view.secondary_key });
    let attestation = if view.authorities.is_empty() {
        json!({ "type": "symmetricKey", "symmetricKey": keys })
    } else {
        json!({ "type": "x509", "x509": { field: Value::from_iter(slots) } })
    };
    json!({
        "attestation": attestation,
        "initialTwin": { "tags": view.tags, "properties": { "desired": view.desired } },
        "provisioningStatus": if view.enabled { "enabled" } else { "disabled" },
        "reprovisionPolicy": {
            "updateHubAssignment": view.reprovision != "never",
            "migrateDeviceData": view.reprovision == "keep",
        },
        "capabilities": { "iotEdge": false },
        "etag": view.etag,
        "createdDateTimeUtc": view.created_at,
        "lastUpdatedDateTimeUtc": view.updated_at,
    })
}

fn certificate_info(pem: &str) -> Value {
    let info = tls::certificates_in(pem)
        .ok()
        .and_then(|all| CertificateInfo::read(all.first()?).ok());
    let Some(info) = info else { return Value::Null };
    let time = |secs: i64| rfc3339::text(Timestamp(u64::try_from(secs).unwrap_or(0) * 1000));
    json!({
        "subjectName": info.subject,
        "issuerName": info.issuer,
        "sha1Thumbprint": info.sha1.to_uppercase(),
        "sha256Thumbprint": info.sha256.to_uppercase(),
        "notBeforeUtc": time(info.not_before),
        "notAfterUtc": time(info.not_after),
        "serialNumber": info.serial,
        "version": 3,
    })
}
