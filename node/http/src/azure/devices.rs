//! Azure's identity registry: devices and their credentials.

use actix_web::http::header::{HeaderValue, CACHE_CONTROL, ETAG};
use actix_web::{web, HttpResponse};
use actors::device::{
    Command, CommandResponse, CredentialsKind, DeviceCredentials, DeviceView, Precondition, RegistrationStatus,
    SecretKey, Thumbprint,
};
use actors::id::DeviceKey;
use base64::Engine as _;
use cluster::catalog::token::hex;
use futures::{StreamExt as _, TryStreamExt as _};
use node_auth::access::permission::Permission;
use node_base::rfc3339;
use serde::Deserialize;
use serde_json::{json, Value};

use super::super::auth;
use super::super::body::{HttpRequestBody, JSON};
use super::super::context::{params, unexpected_reply, HttpRequestContext};
use super::super::credentials::{key, new_key, read_unaudited, thumbprint};
use super::super::devices::find_page;
use super::super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::super::respond::{receipt, LIMIT_MAX};
use super::{check_module, etag_mismatch, if_match, invalid_body, with_ids, AzureIfMatch};

/// Azure's timestamp for "never".
const NEVER: &str = "0001-01-01T00:00:00Z";
/// Maximum number of concurrent reads for one list.
const CONCURRENT_READS: usize = 32;

/// The writable fields of a device. Other fields are ignored, because clients send back what they have read.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AzureDeviceBody {
    device_id: Option<String>,
    module_id: Option<String>,
    status: Option<AzureDeviceStatus>,
    authentication: Option<Authentication>,
    capabilities: Option<Capabilities>,
}

/// A device's status. Clients differ in capitalization.
#[derive(Clone, Copy, Debug, Deserialize)]
enum AzureDeviceStatus {
    #[serde(alias = "enabled", alias = "ENABLED")]
    Enabled,
    #[serde(alias = "disabled", alias = "DISABLED")]
    Disabled,
}

impl From<AzureDeviceStatus> for RegistrationStatus {
    fn from(state: AzureDeviceStatus) -> Self {
        match state {
            AzureDeviceStatus::Enabled => Self::Enabled,
            AzureDeviceStatus::Disabled => Self::Disabled,
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Authentication {
    #[serde(rename = "type")]
    kind: Option<String>,
    symmetric_key: Option<CredentialPair>,
    x509_thumbprint: Option<CredentialPair>,
}

/// Two keys or two thumbprints.
#[derive(Debug, Default, Deserialize)]
struct CredentialPair {
    #[serde(alias = "primaryKey", alias = "primaryThumbprint")]
    primary: Option<String>,
    #[serde(alias = "secondaryKey", alias = "secondaryThumbprint")]
    secondary: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Capabilities {
    iot_edge: Option<bool>,
}

/// A device's current state, with its credentials if the caller may see them.
pub struct DeviceWithCredentials {
    pub view: DeviceView,
    pub credentials: Option<DeviceCredentials>,
}

pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let view = read(&context, &device).await?;
    let credentials = if context.principal.permissions.has(Permission::CredentialsManage) {
        credentials(&context, &device).await?.0
    } else {
        None
    };
    Ok(to_response(&DeviceWithCredentials { view, credentials }))
}

#[derive(Deserialize)]
struct AzureDeviceListParams {
    top: Option<String>,
}

/// Lists devices, with their keys if the caller may see them. This writes one audit record instead of one per device,
/// because a list can have a thousand devices and applications poll it.
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: AzureDeviceListParams = params(&context.request)?;
    let top = params.top.and_then(|top| top.parse().ok());
    let top = top.filter(|top| (1..=LIMIT_MAX).contains(top));
    context.reserve_page().await?;
    let page = find_page(&context, None, None, top.unwrap_or(LIMIT_MAX)).await?;
    list_response(&context, &page.devices).await
}

async fn list_response(context: &HttpRequestContext, views: &[DeviceView]) -> Result<HttpResponse, HttpProblem> {
    let shows_keys = context.principal.permissions.has(Permission::CredentialsManage);
    if shows_keys && !views.is_empty() {
        context.audit_read("credentials of devices");
    }
    let items = views.iter().map(|view| async {
        let device = DeviceKey::new(context.tenant, view.id.clone());
        let credentials = if shows_keys && view.credentials != CredentialsKind::None {
            read_unaudited(context, &device).await?
        } else {
            None
        };
        Ok::<_, HttpProblem>(device_json(view, credentials.as_ref()))
    });
    let devices: Vec<Value> = futures::stream::iter(items)
        .buffered(CONCURRENT_READS)
        .try_collect()
        .await?;
    Ok(HttpResponse::Ok().json(devices))
}

pub async fn modules(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    read(&context, &device).await?;
    list_response(&context, &crate::devices::modules(&context, &device).await?.registered).await
}

/// Creates a device or, with `If-Match`, updates it.
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let body: AzureDeviceBody = body.object(&[JSON])?;
    if body
        .device_id
        .as_ref()
        .is_some_and(|named| named != device.device.owner())
    {
        return Err(invalid_body(
            "the device id in the body differs from the one in the path",
        ));
    }
    let current = match if_match(context.headers()) {
        AzureIfMatch::Absent => create(&context, &device, body).await?,
        condition => update(&context, &device, body, &condition).await?,
    };
    Ok(to_response(&current))
}

pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    remove(&context, &device, &if_match(context.headers())).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Removes all messages from the device's queue.
pub async fn purge(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let command = Command::PurgeMessages { id: None };
    let reply = context.call(&device, command, AccessKind::Write).await?;
    let CommandResponse::MessagesEnded { count } = reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let mut response = HttpResponse::Ok();
    receipt(&mut response, reply.receipt);
    Ok(response.json(json!({ "deviceId": *id, "totalMessagesPurged": count })))
}

pub(super) async fn read(context: &HttpRequestContext, device: &DeviceKey) -> Result<DeviceView, HttpProblem> {
    match context
        .call(device, Command::ReadDevice, AccessKind::Read)
        .await?
        .answer
    {
        CommandResponse::Device(view) => Ok(*view),
        other => Err(unexpected_reply(&other)),
    }
}

/// Returns a device's credentials and the etag of its registration.
async fn credentials(
    context: &HttpRequestContext,
    device: &DeviceKey,
) -> Result<(Option<DeviceCredentials>, u64), HttpProblem> {
    match context
        .call(device, Command::ReadCredentials, AccessKind::Read)
        .await?
        .answer
    {
        CommandResponse::Credentials { credentials, etag, .. } => Ok((credentials.map(|current| *current), etag)),
        other => Err(unexpected_reply(&other)),
    }
}

pub(super) async fn create(
    context: &HttpRequestContext,
    device: &DeviceKey,
    body: AzureDeviceBody,
) -> Result<DeviceWithCredentials, HttpProblem> {
    auth::require_permission(&context.principal, Permission::CredentialsManage)?;
    body.check(device)?;
    let credentials = body.credentials(None)?;
    let command = Command::PutDevice {
        status: body.status.map(RegistrationStatus::from).unwrap_or_default(),
        condition: Precondition::Absent,
        gateway: None,
        credentials: Some(Box::new(credentials.clone())),
    };
    let reply = context.call(device, command, AccessKind::Write).await;
    let reply = reply.map_err(|problem| match problem.kind {
        ProblemKind::PreconditionFailed => {
            let detail = format!(
                "device {} is already registered; send If-Match to update it",
                device.device
            );
            HttpProblem::new(ProblemKind::Conflict, detail)
        }
        _ => problem,
    })?;
    match reply.answer {
        CommandResponse::Device(view) => Ok(DeviceWithCredentials {
            view: *view,
            credentials: Some(credentials),
        }),
        other => Err(unexpected_reply(&other)),
    }
}

/// Updates a device. Omitted fields and empty keys are left unchanged.
pub(super) async fn update(
    context: &HttpRequestContext,
    device: &DeviceKey,
    body: AzureDeviceBody,
    condition: &AzureIfMatch,
) -> Result<DeviceWithCredentials, HttpProblem> {
    /// Attempts in case of concurrent updates to the registration.
    const ATTEMPTS_MAX: usize = 5;
    auth::require_permission(&context.principal, Permission::CredentialsManage)?;
    for _ in 0..ATTEMPTS_MAX {
        let (current, etag) = credentials(context, device).await?;
        if matches!(condition, AzureIfMatch::Tag(tag) if *tag != etag.to_string()) {
            return Err(etag_mismatch());
        }
        body.check(device)?;
        // A device without credentials gets none unless the request asks for them.
        let credentials = if current.is_none() && !body.wants_credentials() {
            None
        } else {
            Some(body.credentials(current.as_ref())?)
        };
        let command = Command::PatchDevice {
            status: body.status.map(RegistrationStatus::from),
            condition: Precondition::Etag(etag),
            gateway: None,
            credentials: credentials.clone().map(Box::new),
        };
        match context.call(device, command, AccessKind::Write).await {
            Ok(reply) => match reply.answer {
                CommandResponse::Device(view) => {
                    return Ok(DeviceWithCredentials {
                        view: *view,
                        credentials,
                    })
                }
                other => return Err(unexpected_reply(&other)),
            },
            Err(problem) if problem.kind == ProblemKind::PreconditionFailed => {}
            Err(problem) => return Err(problem),
        }
    }
    Err(HttpProblem::new(
        ProblemKind::Overloaded,
        "the update failed because of concurrent changes to the device; nothing was written; retry",
    ))
}

pub(super) async fn remove(
    context: &HttpRequestContext,
    device: &DeviceKey,
    condition: &AzureIfMatch,
) -> Result<(), HttpProblem> {
    let condition = match condition {
        AzureIfMatch::Absent | AzureIfMatch::Any => Precondition::Exists,
        AzureIfMatch::Tag(tag) => Precondition::Etag(tag.parse().map_err(|_| etag_mismatch())?),
    };
    let command = Command::DeleteDevice { condition };
    context.call(device, command, AccessKind::Write).await.map(drop)
}

impl Authentication {
    fn has_no_thumbprint(&self) -> bool {
        let is_empty = |text: &Option<String>| text.as_deref().unwrap_or("").is_empty();
        let provided = self.x509_thumbprint.as_ref();
        provided.is_none_or(|pair| is_empty(&pair.primary) && is_empty(&pair.secondary))
    }
}

impl AzureDeviceBody {
    fn check(&self, device: &DeviceKey) -> Result<(), HttpProblem> {
        check_module(device, self.module_id.as_deref())?;
        if self.capabilities.as_ref().is_some_and(|can| can.iot_edge == Some(true)) {
            Err(invalid_body(
                "IoT Edge devices are not supported; omit capabilities.iotEdge",
            ))
        } else {
            Ok(())
        }
    }

    /// Returns whether the request asks for credentials. Type `none`, which reads return for a device without
    /// credentials, does not.
    fn wants_credentials(&self) -> bool {
        let requested = self.authentication.as_ref();
        requested.is_some_and(|requested| requested.kind.as_deref() != Some("none"))
    }

    /// Returns the new credentials, given the current ones.
    fn credentials(&self, current: Option<&DeviceCredentials>) -> Result<DeviceCredentials, HttpProblem> {
        let nothing = Authentication::default();
        let requested = self.authentication.as_ref().unwrap_or(&nothing);
        match (requested.kind.as_deref(), current) {
            (None, Some(current)) if requested.symmetric_key.is_none() => Ok(current.clone()),
            (None | Some("sas"), _) => {
                let old = match current {
                    Some(DeviceCredentials::Keys { primary, secondary }) => Some((primary, secondary)),
                    _ => None,
                };
                let provided = |which: fn(&CredentialPair) -> &Option<String>| {
                    let text = requested.symmetric_key.as_ref().and_then(|pair| which(pair).clone());
                    text.filter(|text| !text.is_empty())
                };
                // The SDK for Node.js sends empty keys with every update.
                let has_keys = provided(|pair| &pair.primary)
                    .or(provided(|pair| &pair.secondary))
                    .is_some();
                if let (Some(kept @ (DeviceCredentials::Issued(_) | DeviceCredentials::Password(_))), false) =
                    (current, has_keys)
                {
                    return Ok(kept.clone());
                }
                let one = |text: Option<String>, old: Option<&SecretKey>, field| match (text, old) {
                    (None, Some(old)) => Ok(old.clone()),
                    (None, None) => new_key(),
                    (text, _) => key(text, field),
                };
                Ok(DeviceCredentials::Keys {
                    primary: one(provided(|pair| &pair.primary), old.map(|old| old.0), "primaryKey")?,
                    secondary: one(provided(|pair| &pair.secondary), old.map(|old| old.1), "secondaryKey")?,
                })
            }
            // Lists omit thumbprints, so omitted ones are left unchanged.
            (Some("selfSigned"), Some(old @ DeviceCredentials::Thumbprints { .. }))
                if requested.has_no_thumbprint() =>
            {
                Ok(old.clone())
            }
            (Some("selfSigned"), _) => {
                let provided = requested.x509_thumbprint.as_ref();
                let text =
                    |which: fn(&CredentialPair) -> &Option<String>| provided.and_then(|pair| which(pair).clone());
                Ok(DeviceCredentials::Thumbprints {
                    primary: thumbprint(text(|pair| &pair.primary), "primaryThumbprint")?,
                    secondary: thumbprint(text(|pair| &pair.secondary), "secondaryThumbprint")?,
                })
            }
            (Some("certificateAuthority"), Some(issued @ DeviceCredentials::Issued(_))) => Ok(issued.clone()),
            (Some("certificateAuthority"), _) => Ok(DeviceCredentials::Authority),
            (Some(other), _) => Err(invalid_body(format!(
                "authentication.type {other:?} is not supported; use sas, selfSigned or certificateAuthority"
            ))),
        }
    }
}

fn to_response(current: &DeviceWithCredentials) -> HttpResponse {
    HttpResponse::Ok()
        .insert_header((ETAG, format!("\"{}\"", current.view.etag)))
        .insert_header((CACHE_CONTROL, HeaderValue::from_static("no-store")))
        .json(device_json(&current.view, current.credentials.as_ref()))
}

fn device_json(view: &DeviceView, credentials: Option<&DeviceCredentials>) -> Value {
    let document = json!({
        "generationId": view.created_at.0.to_string(),
        "etag": view.etag.to_string(),
        "status": view.status,
        "statusReason": null,
        "statusUpdatedTime": rfc3339::text(view.updated_at),
        "connectionState": connection_state(view),
        "connectionStateUpdatedTime": view.connection.as_ref().map_or(NEVER.into(), |c| rfc3339::text(c.since)),
        "lastActivityTime": last_activity(view),
        "cloudToDeviceMessageCount": view.messages,
        "authentication": authentication_json(view, credentials),
        "capabilities": { "iotEdge": false },
    });
    with_ids(&view.id, document)
}

pub(super) fn connection_state(view: &DeviceView) -> &'static str {
    if view.connection.as_ref().is_some_and(|connection| connection.connected) {
        "Connected"
    } else {
        "Disconnected"
    }
}

pub(super) fn last_activity(view: &DeviceView) -> String {
    let connected = view.connection.as_ref().map(|connection| connection.since);
    let last = view.last_telemetry_at.max(connected);
    last.map_or(NEVER.into(), rfc3339::text)
}

pub(super) fn authentication_type(view: &DeviceView) -> &'static str {
    match view.credentials {
        // IoT Hub has no passwords. An update with this type keeps the credentials.
        CredentialsKind::None | CredentialsKind::Password => "none",
        CredentialsKind::Keys => "sas",
        CredentialsKind::Thumbprints => "selfSigned",
        CredentialsKind::Issued(_) | CredentialsKind::Authority => "certificateAuthority",
    }
}

fn authentication_json(view: &DeviceView, credentials: Option<&DeviceCredentials>) -> Value {
    let text = |key: &SecretKey| base64::engine::general_purpose::STANDARD.encode(&key.0);
    let print =
        |thumbprint: &Option<Thumbprint>| thumbprint.as_ref().map(|thumbprint| hex(&thumbprint.0).to_uppercase());
    let (keys, prints) = match credentials {
        Some(DeviceCredentials::Keys { primary, secondary }) => {
            ([Some(text(primary)), Some(text(secondary))], [None, None])
        }
        Some(DeviceCredentials::Thumbprints { primary, secondary }) => {
            ([None, None], [print(primary), print(secondary)])
        }
        Some(DeviceCredentials::Authority | DeviceCredentials::Issued(_) | DeviceCredentials::Password(_)) | None => {
            ([None, None], [None, None])
        }
    };
    json!({
        "type": authentication_type(view),
        "symmetricKey": { "primaryKey": keys[0], "secondaryKey": keys[1] },
        "x509Thumbprint": { "primaryThumbprint": prints[0], "secondaryThumbprint": prints[1] },
    })
}
