//! The operations of Azure Blob Storage that write a block blob: Put Blob, Put Block and Put Block List.

use std::time::Duration;

use actix_web::http::header::{HttpDate, ETAG, LAST_MODIFIED};
use actix_web::{web, HttpRequest, HttpResponse, ResponseError as _};
use actors::device::{Command, CommandResponse, CredentialsKind, DeviceView, Refusal, RegistrationStatus};
use actors::ports::CallError;
use futures::StreamExt as _;
use node_base::observe::metrics::names;
use node_uploads::{UploadError, UploadGrant, SMALL_BODY_BYTES};
use quick_xml::escape::escape;
use serde::Deserialize;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::SIGNATURE;
use crate::body::{self, BodyLimit};
use crate::context::{params, HttpAppState};
use crate::middleware::OtherDialect;
use crate::problem::{AccessKind, HttpProblem, ProblemKind};
use crate::rejected_requests::RejectionDetail;

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const BLOCK_LIST: BodyLimit = BodyLimit {
    bytes: 256 << 10,
    origin: "the limit for block lists",
};

#[derive(Deserialize)]
struct BlobParams {
    #[serde(default)]
    sig: String,
    comp: Option<String>,
    blockid: Option<String>,
}

#[derive(Deserialize)]
enum BlockListDocument {
    BlockList {
        #[serde(rename = "$value", default)]
        blocks: Vec<ListedBlock>,
    },
}

#[derive(Deserialize)]
enum ListedBlock {
    Latest(String),
    Uncommitted(String),
}

pub async fn put(
    app: web::Data<HttpAppState>,
    request: HttpRequest,
    name: web::Path<String>,
    payload: web::Payload,
) -> HttpResponse {
    let grant = match authorize(&app, &request, &name).await {
        Ok(grant) => grant,
        Err(problem) => return error_response(&problem),
    };
    let task = async move {
        let mut response = match write(&app, &request, &grant, payload).await {
            Ok(()) => HttpResponse::Created()
                .insert_header((ETAG, format!("\"0x{:X}\"", node_base::clock::now().0)))
                .insert_header((LAST_MODIFIED, HttpDate::from(std::time::SystemTime::now())))
                .finish(),
            Err(problem) => error_response(&problem),
        };
        app.connections.limit_keep_alive(grant.device.tenant, &mut response);
        response
    };
    // A task, so that a lost connection does not cancel the cleanup.
    let response = tokio::task::spawn_local(task.in_current_span()).await;
    response.unwrap_or_else(|_| error_response(&HttpProblem::new(ProblemKind::Internal, "the upload failed")))
}

fn error_response(problem: &HttpProblem) -> HttpResponse {
    let code = match problem.kind.status() {
        403 => "AuthenticationFailed",
        409 => "BlobAlreadyExists",
        413 => "RequestBodyTooLarge",
        500.. => "ServerBusy",
        _ => "InvalidInput",
    };
    let body = format!(
        "<Error><Code>{code}</Code><Message>{}</Message></Error>",
        escape(&problem.detail)
    );
    let mut response = HttpResponse::build(problem.status_code())
        .content_type("application/xml")
        .insert_header(("x-ms-error-code", code))
        .body(body);
    response.extensions_mut().insert(OtherDialect);
    response
        .extensions_mut()
        .insert(RejectionDetail(problem.detail.clone()));
    response
}

async fn write(
    app: &HttpAppState,
    request: &HttpRequest,
    grant: &UploadGrant,
    payload: web::Payload,
) -> Result<(), HttpProblem> {
    crate::device_trace::requests::tracer(request, &grant.device);
    let BlobParams { comp, blockid, .. } = params(request)?;
    let store = super::store(app)?;
    let invalid = |detail| HttpProblem::new(ProblemKind::BadRequest, detail);
    let headers = request.headers();
    if headers.get("x-ms-blob-type").is_some_and(|kind| kind != "BlockBlob")
        || headers.contains_key("x-ms-copy-source")
        || headers.contains_key("x-ms-structured-body")
    {
        return Err(invalid("only block blobs with their content in the body are supported"));
    }
    if body::content_length(request) > Some(store.settings.file_bytes_max) {
        return Err(store.too_large().into());
    }
    let (connections, tenant) = (&app.connections, grant.device.tenant);
    let is_small = body::content_length(request).is_some_and(|bytes| bytes <= SMALL_BODY_BYTES as u64);
    if !connections.charge(request, Some(tenant))
        || !(is_small || connections.admits_transfer(tenant, store.requests_in_progress()))
    {
        return Err(UploadError::Busy.into());
    }
    let writer = store.admit(grant, Box::new(|| Box::pin(check_registration(app, grant))))?;
    if headers.get("if-none-match").is_some_and(|it| it == "*") && store.size(grant).await?.is_some() {
        return Err(HttpProblem::new(ProblemKind::Conflict, "the file already exists"));
    }
    let end = Instant::now() + store.settings.ttl;
    let chunks = |payload| {
        futures::stream::unfold(payload, move |mut payload: web::Payload| async move {
            let chunk = match tokio::time::timeout_at(end.min(Instant::now() + IDLE_TIMEOUT), payload.next()).await {
                Ok(chunk) => chunk?.map_err(|_| UploadError::Incomplete),
                Err(_) => Err(UploadError::TimedOut),
            };
            Some((chunk, payload))
        })
        .boxed_local()
    };
    let size = match (comp.as_deref(), blockid) {
        (None, _) => writer.put_file(chunks(payload)).await?,
        (Some("block"), Some(id)) => return Ok(writer.put_block(&id, chunks(payload)).await?),
        (Some("blocklist"), _) => {
            let list = body::read(request, payload.into_inner(), BLOCK_LIST).await?;
            let ids = block_ids(&list.without_bom())
                .ok_or_else(|| invalid("the body is not a list of uncommitted blocks"))?;
            writer.commit(&ids).await?
        }
        _ => return Err(invalid("only Put Blob, Put Block and Put Block List are supported")),
    };
    metrics::counter!(names::UPLOADED_BYTES, "tenant" => grant.tenant_name().to_owned()).increment(size);
    Ok(())
}

async fn authorize(app: &HttpAppState, request: &HttpRequest, name: &str) -> Result<UploadGrant, HttpProblem> {
    let BlobParams { sig, .. } = params(request)?;
    let forbidden = || {
        HttpProblem::new(
            ProblemKind::Forbidden,
            "the signature has expired, was revoked or is for another file",
        )
    };
    let is_valid =
        |it: &UploadGrant| it.blob_name() == name && app.backend.tenants().borrow().is_enabled(it.device.tenant);
    let grant = super::open_grant(app, SIGNATURE, &sig)
        .filter(is_valid)
        .ok_or_else(forbidden)?;
    match read_device(app, &grant).await {
        Ok(Some(device))
            if device.status == RegistrationStatus::Enabled && device.credentials != CredentialsKind::Issued(None) =>
        {
            Ok(grant)
        }
        Ok(_) => Err(forbidden()),
        Err(error) => Err(HttpProblem::of_call(error, AccessKind::Read)),
    }
}

pub(super) async fn check_registration(app: &HttpAppState, grant: &UploadGrant) -> Result<(), UploadError> {
    let device = read_device(app, grant)
        .await
        .map_err(|_| UploadError::DeviceUnavailable)?;
    device.map(drop).ok_or(UploadError::DeviceDeleted)
}

/// `None` if the device has been deleted since it received the grant.
async fn read_device(app: &HttpAppState, grant: &UploadGrant) -> Result<Option<DeviceView>, CallError> {
    match app
        .backend
        .call_active(&grant.device, Command::ReadDevice, app.live.deadline())
        .await
    {
        Ok(CommandResponse::Device(device)) if grant.is_for_registration(device.created_at) => Ok(Some(*device)),
        Ok(_) | Err(CallError::Refused(Refusal::NotRegistered)) => Ok(None),
        Err(error) => Err(error),
    }
}

fn block_ids(xml: &[u8]) -> Option<Vec<String>> {
    let BlockListDocument::BlockList { blocks } = quick_xml::de::from_reader(xml).ok()?;
    Some(
        blocks
            .into_iter()
            .map(|(ListedBlock::Latest(id) | ListedBlock::Uncommitted(id))| id)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::block_ids;

    const LIST: &str =
        "<?xml version='1.0'?><BlockList>\n<Latest>Yg==</Latest><Uncommitted>YQ==</Uncommitted></BlockList>";

    proptest::proptest! {
        #[test]
        fn fuzzed_block_lists_are_never_read_in_part(at in 0..LIST.len(), noise in "[<>/!&;\\[\\]a ]{0,6}") {
            assert_eq!(block_ids(LIST.as_bytes()).unwrap(), ["Yg==", "YQ=="]);
            assert_eq!(block_ids(&LIST.as_bytes()[..at]), None);
            let changed = block_ids([&LIST[..at], &noise, &LIST[at..]].concat().as_bytes());
            assert!(changed.is_none_or(|ids| ids.len() <= 2));
        }
    }
}
