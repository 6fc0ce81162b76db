//! Device file upload, as in Azure IoT Hub: the device requests a signed URL, writes the file there with a Blob Storage
//! client or a plain PUT, and reports the result. The URL points to this cluster, which writes to the object store.

pub mod blob;

use actix_web::{web, HttpResponse};
use actors::device::{Command, CommandResponse, WriteOrigin};
use node_uploads::{UploadGrant, UploadName, UploadStore};
use serde::Deserialize;
use serde_json::json;

use crate::body::{HttpRequestBody, JSON};
use crate::context::{unexpected_reply, HttpAppState, HttpRequestContext};
use crate::problem::{AccessKind, HttpProblem, ProblemKind};
use crate::seal::SessionCookieCipher;

const SIGNATURE: &str = "upload signature";
const CORRELATION: &str = "upload correlation";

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
    let device = context.device(&id)?;
    let store = store(&context.app)?;
    let UploadRequestBody { blob_name } = body.object(&[JSON])?;
    let name = UploadName::parse(&device, &blob_name)?;
    let registered_at = match context
        .call(&device, Command::ReadDevice, AccessKind::Read)
        .await?
        .answer
    {
        CommandResponse::Device(view) => view.created_at,
        other => return Err(unexpected_reply(&other)),
    };
    let ttl = store.settings.ttl;
    let shared = store.sealing_key(device.tenant).map(SessionCookieCipher::with_key);
    let seal = shared.as_ref().unwrap_or(&context.app.config.seal);
    let grant = UploadGrant::new(&context.tenant_name(), device, registered_at, &name, ttl)?;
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
    let device = context.device(&path[0])?;
    let store = store(&context.app)?;
    let result: UploadResultBody = body.object(&[JSON])?;
    let grant: Option<UploadGrant> = path
        .get(1)
        .or(result.correlation_id.as_ref())
        .and_then(|id| open_grant(&context.app, CORRELATION, id));
    let grant = grant
        .filter(|it| it.device == device)
        .ok_or_else(|| HttpProblem::new(ProblemKind::InvalidBody, "the correlation id is unknown or has expired"))?;
    if result.is_success && store.settings.notifications {
        let telemetry = store.notification(&grant).await?;
        blob::check_registration(&context.app, &grant).await?;
        let command = Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry,
        };
        context.call(&device, command, AccessKind::Write).await?;
    }
    Ok(HttpResponse::NoContent().finish())
}

/// Opens a grant of this cluster, or of the tenant's other stamp.
fn open_grant(app: &HttpAppState, purpose: &str, sealed: &str) -> Option<UploadGrant> {
    app.config.seal.open_for(purpose, sealed).or_else(|| {
        let store = app.config.uploads.as_ref()?;
        let open = |key| SessionCookieCipher::with_key(key).open_for(purpose, sealed);
        let grant: UploadGrant = store.shared_keys().into_iter().find_map(open)?;
        store.accepts_shared(&grant).then_some(grant)
    })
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
