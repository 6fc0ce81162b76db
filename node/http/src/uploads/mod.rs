//! Device file upload, as in Azure IoT Hub: the device requests a signed URL, writes the file there with a Blob Storage
//! client or a plain PUT, and reports the result. The URL points to this cluster, which writes to the object store.

pub mod blob;
mod store;

use actix_web::{web, HttpResponse};
use actors::device::{Command, TelemetryMessage, WriteOrigin};
use actors::id::DeviceKey;
use node_base::clock::now;
use node_base::{random, rfc3339};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::body::{HttpRequestBody, JSON};
use crate::context::{HttpAppState, HttpRequestContext};
use crate::problem::{AccessKind, HttpProblem, ProblemKind};
pub use store::UploadStore;

const NAME_BYTES_MAX: usize = 512;
const SEGMENT_BYTES_MAX: usize = 240;
const SIGNATURE: &str = "upload signature";
const CORRELATION: &str = "upload correlation";

/// The permission to write one file. The device holds it, encrypted, so any node can serve the upload.
#[derive(Serialize, Deserialize)]
struct UploadGrant {
    device: DeviceKey,
    /// `TENANT/DEVICE/NAME`
    object: String,
    /// Unique. It starts with the expiry in milliseconds.
    id: String,
}

impl UploadGrant {
    fn blob_name(&self) -> &str {
        self.object.split_once('/').unwrap_or_default().1
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct UploadRequestBody {
    blob_name: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct UploadResultBody {
    correlation_id: Option<String>,
    is_success: bool,
}

pub async fn start(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (device, store) = (context.device(&id)?, store(&context.app)?);
    let UploadRequestBody { blob_name } = body.object(&[JSON])?;
    let name = normalize(&blob_name)
        .filter(|_| device.device.is_device())
        .ok_or_else(|| {
            let detail = format!(
                "blobName must be a path of at most {NAME_BYTES_MAX} bytes, with parts of at most \
             {SEGMENT_BYTES_MAX} after percent-encoding, and without `..`, ?, #, %, ; or control characters"
            );
            HttpProblem::new(ProblemKind::InvalidBody, detail)
        })?;
    context.call(&device, Command::ReadDevice, AccessKind::Read).await?;
    let (ttl, seal) = (store.settings.ttl, &context.app.config.seal);
    let id = format!("{}-{}", now().plus_millis(ttl.as_secs() * 1000).0, random::hex(8)?);
    let grant = UploadGrant {
        object: format!("{}/{}/{name}", context.tenant_name(), device.device),
        device,
        id,
    };
    store.delete_abandoned_blocks();
    Ok(HttpResponse::Ok().json(json!({
        "correlationId": seal.seal_for(CORRELATION, &grant, 2 * ttl)?,
        "hostName": context.request.connection_info().host(),
        "containerName": "uploads",
        "blobName": grant.blob_name(),
        "sasToken": format!("?sv=2018-03-28&sr=b&sp=w&sig={}", seal.seal_for(SIGNATURE, &grant, ttl)?),
    })))
}

/// The correlation id is in the path or in the body, depending on the SDK.
pub async fn finish(
    context: HttpRequestContext,
    path: web::Path<Vec<String>>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (device, store) = (context.device(&path[0])?, store(&context.app)?);
    let result: UploadResultBody = body.object(&[JSON])?;
    let grant: Option<UploadGrant> = path
        .get(1)
        .or(result.correlation_id.as_ref())
        .and_then(|id| context.app.config.seal.open_for(CORRELATION, id));
    let grant = grant
        .filter(|it| it.device == device)
        .ok_or_else(|| HttpProblem::new(ProblemKind::InvalidBody, "the correlation id is unknown or has expired"))?;
    if result.is_success && store.settings.notifications {
        let size = store
            .size(&grant)
            .await?
            .ok_or_else(|| HttpProblem::new(ProblemKind::BadRequest, "the file was not uploaded"))?;
        let body = json!({
            "deviceId": device.device,
            "blobName": grant.blob_name(),
            "blobUri": store.uri(&grant),
            "blobSizeInBytes": size,
            "lastUpdatedTime": rfc3339::text(now()),
        });
        let telemetry = TelemetryMessage {
            stream: "file-upload".to_owned(),
            content_type: Some(JSON.to_owned()),
            message_id: Some(format!("upload-{}", grant.id)),
            body: body.to_string().into_bytes(),
            ..TelemetryMessage::default()
        };
        context
            .call(
                &device,
                Command::RecordTelemetry {
                    origin: WriteOrigin::Operator,
                    telemetry,
                },
                AccessKind::Write,
            )
            .await?;
    }
    Ok(HttpResponse::NoContent().finish())
}

fn store(app: &HttpAppState) -> Result<&std::sync::Arc<UploadStore>, HttpProblem> {
    let disabled = || {
        HttpProblem::new(
            ProblemKind::BadRequest,
            "file upload is not configured on this node; set uploads.url",
        )
    };
    app.config.uploads.as_ref().ok_or_else(disabled)
}

/// Devices often send a local path. Clients put the result into a URL without escaping it.
fn normalize(name: &str) -> Option<String> {
    let parts: Vec<&str> = name
        .split(['/', '\\'])
        .filter(|part| !matches!(*part, "" | "."))
        .collect();
    let is_valid = |part: &&str| {
        *part != ".."
            && node_objectstore::BlobStore::stored_name(part).len() <= SEGMENT_BYTES_MAX
            && !part.contains(|c: char| c.is_control() || "?#%;".contains(c))
    };
    (name.len() <= NAME_BYTES_MAX && !parts.is_empty() && parts.iter().all(is_valid)).then(|| parts.join("/"))
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    proptest::proptest! {
        #[test]
        fn fuzzed_names_stay_in_the_folder_of_the_device(name in "[a./\\\\%\\x00é]{0,12}") {
            let name = super::normalize(&name).unwrap_or_default();
            assert!(Path::new(&name).components().all(|part| matches!(part, Component::Normal(_))), "{name:?}");
        }
    }
}
