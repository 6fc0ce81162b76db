//! Firmware image endpoints: upload, list and delete images, and serve them to devices through expiring links.
//!
//! Images are streamed to and from disk and are never held in memory completely.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use actix_web::body::SizedStream;
use actix_web::http::header::{
    ByteRangeSpec, Header as _, HeaderValue, Range, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH,
    CONTENT_RANGE, CONTENT_TYPE, ETAG, IF_NONE_MATCH, IF_RANGE,
};
use actix_web::web::Bytes;
use actix_web::{web, HttpRequest, HttpResponse, HttpResponseBuilder, ResponseError as _};
use actors::id::{ImageId, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use cluster::admin::{check_image_share, AnyAdminRequest, ImageChanged};
use cluster::catalog::images::{is_valid_name, ImageRefusal};
use cluster::catalog::{Image, ImageChange};
use cluster::images::{ImageUpload, ImageUploadError};
use cluster::quota::ShareExceeded;
use cluster::requests::images::ListStoredImages;
use futures::StreamExt as _;
use node_api::artifacts::{ArtifactList, ArtifactUploadParams, ArtifactView, LinkBody, LinkView};
use node_base::clock::now;
use node_base::rfc3339;
use node_images::{DownloadError, ImageDownload, ImageServer, SignedImageLink};
use node_test_runs::TestResource;
use serde::Deserialize;
use tokio::time::Instant;
use utoipa::IntoParams;

use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpAppState, HttpRequestContext};
use super::membership;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::response_budget::StreamedResponse;
use super::worker::Encrypted;

const BYTES: &str = "application/octet-stream";
/// Timeout for asking a node which images it stores.
const COPIES_DEADLINE: Duration = Duration::from_secs(2);
/// Interval for polling the replication of a new image.
const COPIES_POLL: Duration = Duration::from_millis(100);
/// Timeout for the catalog update after an upload.
const ADD_DEADLINE: Duration = Duration::from_secs(10);
/// Default lifetime of a link, in seconds.
const LINK_SECS: u64 = 3_600;
const LINK_SECS_RANGE: std::ops::RangeInclusive<u64> = 60..=90 * 24 * 3_600;

#[utoipa::path(post, path = "/api/v1/artifacts", tag = "artifacts", operation_id = "addArtifact", params(ArtifactUploadParams),
    request_body(content = Vec<u8>, description = "The raw image, at most 2 GiB", content_type = "application/octet-stream"),
    responses((status = 201, description = "The image is stored. If `copies` is not yet a majority of `nodes`, replication is still in progress", body = ArtifactView),
        (status = 200, description = "The image already exists", body = ArtifactView),
        (status = 409, description = "The limit on images is reached"),
        (status = 422, description = "The digest does not match"),
        (status = 507, description = "The node's disk is nearly full")))]
pub async fn add(context: HttpRequestContext, payload: web::Payload) -> Result<HttpResponse, HttpProblem> {
    let images = image_server(&context.app)?;
    if context.app.backend.level() < Level::IMAGES {
        let detail = "some nodes may run a version without firmware image support: upgrade all nodes, then run \
             `holdfast cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let ArtifactUploadParams { name, sha256, .. } = params(&context.request)?;
    let expected = sha256.map(|text| parse_digest(&text)).transpose()?;
    check_body(&context.request)?;
    let content_length = context.headers().get(CONTENT_LENGTH);
    let content_length = content_length.and_then(|value| value.to_str().ok()?.parse().ok());
    check_change(&context, images, (name.as_deref(), expected, content_length))?;
    let by = crate::test_runs::author(&context, TestResource::RuleOrJob).await?;
    let _share = images.upload_permit(context.tenant).ok_or_else(|| {
        let exceeded = ShareExceeded("this node's concurrent uploads");
        HttpProblem::new(ProblemKind::Overloaded, format!("{exceeded}; retry shortly"))
    })?;
    let upload = images
        .store()
        .start_upload(content_length)
        .await
        .map_err(upload_problem)?;
    let (id, size) = receive(&context, upload, payload, expected).await?;
    let change = ImageChange::Add {
        tenant: context.tenant,
        id,
        image: Image {
            name: name.unwrap_or_else(|| id.digits()[..12].to_owned()),
            size,
            // The leader sets these fields.
            added: Timestamp(0),
            added_by: String::new(),
        },
        bytes_max: images.bytes_max(),
    };
    let request = AnyAdminRequest::ChangeImage(change);
    let added = context.app.backend.admin(Some(by), request, ADD_DEADLINE);
    let added = added
        .await
        .map_err(|error| HttpProblem::of_call(error, AccessKind::Write))?;
    let added = added.map_err(|denied| membership::problem(denied, ProblemKind::ArtifactNotFound))?;
    let ImageChanged { image, existed } = added
        .try_into()
        .map_err(|other| membership::unexpected_response(&other))?;
    let timeout = context
        .requested_timeout()
        .unwrap_or_else(|| context.app.live.deadline());
    let copies = wait_for_replication(&context.app, id, timeout).await;
    let mut response = if existed {
        HttpResponse::Ok()
    } else {
        HttpResponse::Created()
    };
    Ok(response.json(view(id, &image, &copies)))
}

/// Fails before the upload if the catalog would reject the image afterwards.
fn check_change(
    context: &HttpRequestContext,
    images: &ImageServer,
    (name, expected, content_length): (Option<&str>, Option<ImageId>, Option<u64>),
) -> Result<(), HttpProblem> {
    let (Some(id), Some(size)) = (expected, content_length) else {
        let is_valid = name.is_none_or(is_valid_name);
        return is_valid
            .then_some(())
            .ok_or_else(|| bad_name(&ImageRefusal::InvalidName));
    };
    let change = ImageChange::Add {
        tenant: context.tenant,
        id,
        image: Image {
            name: name.unwrap_or("-").to_owned(),
            size,
            added: Timestamp(0),
            added_by: String::new(),
        },
        bytes_max: images.bytes_max(),
    };
    images.images().validate(&change).map_err(|refusal| match refusal {
        ImageRefusal::InvalidName => bad_name(&refusal),
        ImageRefusal::InvalidSize => HttpProblem::new(ProblemKind::TooLarge, format!("{refusal}; nothing was stored")),
        refusal => HttpProblem::new(ProblemKind::ClusterConflict, format!("{refusal}; nothing was stored")),
    })?;
    let tenants = context.app.backend.tenants().borrow().clone();
    check_image_share(&images.images(), &tenants, &change).map_err(|exceeded| {
        HttpProblem::new(
            ProblemKind::ClusterConflict,
            format!("{exceeded}; delete unused images; nothing was stored"),
        )
    })
}

fn bad_name(refusal: &ImageRefusal) -> HttpProblem {
    HttpProblem::new(ProblemKind::BadParameter, refusal.to_string()).with("parameter", "name")
}

/// Rejects compressed and multipart bodies, which would be stored verbatim.
fn check_body(request: &HttpRequest) -> Result<(), HttpProblem> {
    let header = |name| {
        let value = request.headers().get(name)?.to_str().ok()?;
        Some(value.to_ascii_lowercase())
    };
    if header(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        let detail = "compressed bodies are not supported; send the image without Content-Encoding";
        return Err(HttpProblem::new(ProblemKind::UnsupportedMediaType, detail));
    }
    if header(CONTENT_TYPE).is_some_and(|kind| kind.starts_with("multipart/")) {
        let detail = "send the raw image as the body, not a form: with curl, use --data-binary @FILE instead of -F";
        return Err(HttpProblem::new(ProblemKind::UnsupportedMediaType, detail));
    }
    Ok(())
}

/// Streams the body to disk.
async fn receive(
    context: &HttpRequestContext,
    mut upload: ImageUpload,
    mut payload: web::Payload,
    expected: Option<ImageId>,
) -> Result<(ImageId, u64), HttpProblem> {
    let timeout = context.app.config.request_timeout;
    loop {
        let chunk = tokio::time::timeout(timeout, payload.next()).await.map_err(|_| {
            let detail = format!("the upload timed out after {timeout:?} without data; nothing was stored");
            HttpProblem::new(ProblemKind::RequestTimeout, detail)
        })?;
        let Some(chunk) = chunk else { break };
        let chunk = chunk.map_err(|error| {
            HttpProblem::new(
                ProblemKind::BadRequest,
                format!("the upload was interrupted: {error}; nothing was stored"),
            )
        })?;
        upload.write(&chunk).await.map_err(upload_problem)?;
    }
    upload.finish(expected).await.map_err(upload_problem)
}

fn upload_problem(error: ImageUploadError) -> HttpProblem {
    let text = error.to_string();
    let (kind, advice) = match error {
        ImageUploadError::Busy => (ProblemKind::Overloaded, "retry shortly"),
        ImageUploadError::DiskFull => (ProblemKind::DiskFull, "free disk space or delete images"),
        ImageUploadError::TooLarge => (ProblemKind::TooLarge, "upload a smaller image"),
        ImageUploadError::Empty => (ProblemKind::InvalidBody, "send the image as the body"),
        ImageUploadError::DigestMismatch(_) => (ProblemKind::DigestMismatch, "retry the upload or correct sha256"),
        ImageUploadError::Quarantined => (ProblemKind::NotReady, "use another node"),
        ImageUploadError::Disk(_) => (ProblemKind::Internal, "see the node's log"),
    };
    HttpProblem::new(kind, format!("{text}; nothing was stored; {advice}"))
}

#[utoipa::path(get, path = "/api/v1/artifacts", tag = "artifacts", operation_id = "listArtifacts",
    responses((status = 200, description = "All images of the tenant, newest first", body = ArtifactList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let images = image_server(&context.app)?.images();
    let mut own: Vec<(ImageId, &Image)> = images.for_tenant(context.tenant).collect();
    own.sort_by_key(|(id, image)| (std::cmp::Reverse(image.added), *id));
    let copies = copies(&context.app, own.iter().map(|(id, _)| *id).collect()).await;
    let items = own.iter().map(|(id, image)| view(*id, image, &copies));
    Ok(HttpResponse::Ok().json(ArtifactList { items: items.collect() }))
}

#[utoipa::path(get, path = "/api/v1/artifacts/{id}", tag = "artifacts", operation_id = "getArtifact",
    params(("id" = String, Path, description = "The image's SHA-256, with or without `sha256:`")),
    responses((status = 200, description = "The image and the number of nodes that store it", body = ArtifactView)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (id, image) = known(&context, &id)?;
    let copies = copies(&context.app, vec![id]).await;
    Ok(HttpResponse::Ok().json(view(id, &image, &copies)))
}

#[utoipa::path(delete, path = "/api/v1/artifacts/{id}", tag = "artifacts", operation_id = "removeArtifact",
    params(("id" = String, Path, description = "The image's SHA-256, with or without `sha256:`")),
    responses((status = 204, description = "The image is no longer served; its disk space is freed after one hour"),
        (status = 409, description = "A running job uses the image")))]
pub async fn remove(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let change = ImageChange::Remove {
        tenant: context.tenant,
        id: parse_digest(&id)?,
    };
    membership::admin(&context, change).await?;
    Ok(HttpResponse::NoContent().finish())
}

#[utoipa::path(post, path = "/api/v1/artifacts/{id}/link", tag = "artifacts", operation_id = "makeArtifactLink",
    params(("id" = String, Path, description = "The image's SHA-256, with or without `sha256:`")),
    request_body(content = LinkBody, description = "May be empty"),
    responses((status = 200, description = "A link that anyone can use to download the image until it expires", body = LinkView)))]
pub async fn make_link(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let LinkBody { ttl_secs } = if body.bytes.is_empty() {
        LinkBody::default()
    } else {
        body.object(&[JSON])?
    };
    let secs = ttl_secs.unwrap_or(LINK_SECS);
    if !LINK_SECS_RANGE.contains(&secs) {
        let detail = format!(
            "ttl_secs is {secs} but must be from {} to {}",
            LINK_SECS_RANGE.start(),
            LINK_SECS_RANGE.end()
        );
        return Err(HttpProblem::new(ProblemKind::InvalidBody, detail).with("field", "ttl_secs"));
    }
    let link = link(&context, parse_digest(&id)?, now().plus_millis(secs * 1_000))?;
    Ok(HttpResponse::Ok().json(link))
}

/// Creates a download link for an image of the request's tenant.
pub(super) fn link(context: &HttpRequestContext, id: ImageId, until: Timestamp) -> Result<LinkView, HttpProblem> {
    let images = image_server(&context.app)?;
    let image = images.images().get(context.tenant, id).cloned();
    let image = image.ok_or_else(|| not_found(&id.to_string()))?;
    Ok(LinkView {
        url: images.link(&base_url(&context.request), (context.tenant, id), until),
        sha256: id.digits(),
        size: image.size,
        until: rfc3339::text(until),
    })
}

/// Returns the scheme and host that the client used to reach this node.
pub(super) fn base_url(request: &HttpRequest) -> String {
    let info = request.connection_info();
    let encrypted = request.conn_data::<Encrypted>().is_some_and(|connection| connection.0);
    let scheme = if encrypted { "https" } else { info.scheme() };
    format!("{scheme}://{}", info.host())
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct LinkParams {
    /// Expiry in seconds since the Unix epoch.
    #[serde(default)]
    until: Option<String>,
    #[serde(default)]
    sig: Option<String>,
}

#[utoipa::path(get, path = "/artifacts/{id}", tag = "artifacts", operation_id = "downloadArtifact",
    params(("id" = String, Path, description = "64 hexadecimal digits"), LinkParams),
    responses((status = 200, description = "The image", content_type = "application/octet-stream", body = Vec<u8>),
        (status = 206, description = "The requested range", content_type = "application/octet-stream", body = Vec<u8>),
        (status = 403, description = "The link has expired or is invalid"),
        (status = 416, description = "The range is outside the image")))]
pub async fn download(request: HttpRequest, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (app, images) = download_context(&request)?;
    let (guard, id, size) = verify_link(&images, &request, &id)?;
    if matches_etag(&request, id) {
        return Ok(with_image_headers(HttpResponse::NotModified(), id).finish());
    }
    let (response, (from, to)) = match range(&request, id, size) {
        None => (HttpResponse::Ok(), (0, size)),
        Some(None) => return Ok(range_not_satisfiable(size)),
        Some(Some((from, last))) => {
            let mut response = HttpResponse::PartialContent();
            response.insert_header((CONTENT_RANGE, format!("bytes {from}-{last}/{size}")));
            (response, (from, last + 1))
        }
    };
    let download = images
        .start_download((guard.tenant, id, size), "http")
        .map_err(download_problem)?;
    let state = (app, download, guard, from);
    let chunks = futures::stream::try_unfold(state, move |(app, download, mut guard, at)| async move {
        if at < to {
            guard.check(&app).map_err(io::Error::other)?;
        }
        let chunk = next_chunk(&app, &download, at..to).await?;
        let next = at + chunk.len() as u64;
        Ok::<_, io::Error>((!chunk.is_empty()).then_some((chunk, (app, download, guard, next))))
    });
    let mut response = with_image_headers(response, id).body(SizedStream::new(to - from, Box::pin(chunks)));
    response.extensions_mut().insert(StreamedResponse);
    Ok(response)
}

/// Reads the next chunk. Fails during shutdown; the device then resumes its download at another node.
async fn next_chunk(app: &HttpAppState, download: &ImageDownload, left: std::ops::Range<u64>) -> io::Result<Bytes> {
    if left.is_empty() {
        return Ok(Bytes::new());
    }
    if app.stopping.load(Ordering::Relaxed) {
        return Err(io::Error::other("the node is shutting down"));
    }
    let bytes = usize::try_from(left.end - left.start).unwrap_or(usize::MAX);
    let chunk = download.read_chunk(left.start, bytes).await?;
    if chunk.is_empty() {
        Err(io::ErrorKind::UnexpectedEof.into())
    } else {
        Ok(chunk)
    }
}

#[utoipa::path(head, path = "/artifacts/{id}", tag = "artifacts", operation_id = "lookAtArtifact",
    params(("id" = String, Path, description = "64 hexadecimal digits"), LinkParams),
    responses((status = 200, description = "Size and digest of the image, without its content"),
        (status = 403, description = "The link has expired or is invalid")))]
pub async fn look(request: HttpRequest, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (_, images) = download_context(&request)?;
    let (_, id, size) = verify_link(&images, &request, &id)?;
    let nothing = futures::stream::empty::<Result<Bytes, io::Error>>();
    let mut response = with_image_headers(HttpResponse::Ok(), id).body(SizedStream::new(size, nothing));
    response.extensions_mut().insert(StreamedResponse);
    Ok(response)
}

fn download_context(request: &HttpRequest) -> Result<(web::Data<HttpAppState>, Arc<ImageServer>), HttpProblem> {
    let app = request
        .app_data::<web::Data<HttpAppState>>()
        .expect("the server registers the app state");
    Ok((app.clone(), image_server(app)?.clone()))
}

/// Revokes the link of a job that was stopped or has ended, also during a download.
struct LinkGuard {
    tenant: TenantId,
    signature: String,
    /// The version of the catalog's jobs at the last check.
    checked: Option<u64>,
}

impl LinkGuard {
    fn check(&mut self, app: &HttpAppState) -> Result<(), DownloadError> {
        let jobs = app.backend.jobs();
        if self.checked.replace(jobs.version) == Some(jobs.version) {
            return Ok(());
        }
        let revoked_by = jobs.link_revoked_by(self.tenant, &self.signature);
        revoked_by.map_or(Ok(()), |job| Err(DownloadError::Revoked(job)))
    }
}

/// Verifies a link and returns its image and the image's size in bytes.
fn verify_link(
    images: &ImageServer,
    request: &HttpRequest,
    id: &str,
) -> Result<(LinkGuard, ImageId, u64), HttpProblem> {
    let id = ImageId::parse(id).ok_or_else(|| download_problem(DownloadError::NotFound))?;
    let LinkParams { until, sig } = params(request)?;
    let link = SignedImageLink {
        id,
        until: until.and_then(|text| text.parse().ok()).unwrap_or(0),
        signature: sig.unwrap_or_default(),
    };
    let app = request
        .app_data::<web::Data<HttpAppState>>()
        .expect("the server registers the app state");
    let (tenant, size) = images.verify_link(&link, now()).map_err(|refusal| match refusal {
        // The image may be newer than this node's catalog.
        DownloadError::NotFound | DownloadError::InvalidSignature if !app.backend.caught_up() => {
            super::stale_catalog::not_current()
        }
        refusal => download_problem(refusal),
    })?;
    let mut guard = LinkGuard {
        tenant,
        signature: link.signature,
        checked: None,
    };
    guard.check(app).map_err(download_problem)?;
    Ok((guard, id, size))
}

fn etag(id: ImageId) -> String {
    format!("\"{}\"", id.digits())
}

fn with_image_headers(mut response: HttpResponseBuilder, id: ImageId) -> HttpResponseBuilder {
    response
        .insert_header((ETAG, etag(id)))
        .insert_header((ACCEPT_RANGES, "bytes"))
        .insert_header((CONTENT_TYPE, BYTES))
        .insert_header((CACHE_CONTROL, "private, no-transform"));
    response
}

fn matches_etag(request: &HttpRequest, id: ImageId) -> bool {
    let known = request.headers().get_all(IF_NONE_MATCH);
    let mut known = known
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    known.any(|tag| tag.trim().trim_start_matches("W/") == etag(id))
}

/// Returns the first and last byte of the requested range: `None` for the entire image, `Some(None)` if the range is
/// not satisfiable. Multiple ranges get the entire image, as RFC 9110 allows.
fn range(request: &HttpRequest, id: ImageId, size: u64) -> Option<Option<(u64, u64)>> {
    let is_same = |tag: &HeaderValue| tag.as_bytes() == etag(id).as_bytes();
    if !request.headers().get(IF_RANGE).is_none_or(is_same) {
        return None;
    }
    match Range::parse(request).ok()? {
        Range::Bytes(parts) => match &parts[..] {
            // A range that ends before it starts is invalid and ignored.
            [ByteRangeSpec::FromTo(from, to)] if from > to => None,
            [part] => Some(part.to_satisfiable_range(size)),
            _ => None,
        },
        Range::Unregistered(..) => None,
    }
}

fn range_not_satisfiable(size: u64) -> HttpResponse {
    let detail = format!("the image has {size} bytes, and the range starts beyond its end");
    let mut response = HttpProblem::new(ProblemKind::RangeNotSatisfiable, detail).error_response();
    let all = HeaderValue::from_str(&format!("bytes */{size}")).expect("digits");
    response.headers_mut().insert(CONTENT_RANGE, all);
    response
}

fn download_problem(error: DownloadError) -> HttpProblem {
    let kind = match &error {
        DownloadError::InvalidSignature
        | DownloadError::Expired(_)
        | DownloadError::Revoked(_)
        | DownloadError::Withdrawn => ProblemKind::LinkRefused,
        DownloadError::NotFound => ProblemKind::ArtifactNotFound,
        DownloadError::NotFetchedYet | DownloadError::Unavailable | DownloadError::OrderUnknown => {
            ProblemKind::NotReady
        }
        DownloadError::Busy => ProblemKind::Overloaded,
        DownloadError::Invalid(_) => ProblemKind::BadParameter,
        DownloadError::Unreadable => ProblemKind::Internal,
    };
    HttpProblem::new(kind, error.to_string())
}

fn image_server(app: &HttpAppState) -> Result<&Arc<ImageServer>, HttpProblem> {
    let images = app.config.images.as_ref();
    images.ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::NotReady,
            "this node is quarantined and stores no firmware images; use another node",
        )
    })
}

fn parse_digest(text: &str) -> Result<ImageId, HttpProblem> {
    ImageId::parse(text).ok_or_else(|| {
        let detail = format!(
            "{text:?} is not a valid image digest: expected 64 hexadecimal digits, optionally prefixed with `sha256:`"
        );
        HttpProblem::new(ProblemKind::BadParameter, detail)
    })
}

fn known(context: &HttpRequestContext, text: &str) -> Result<(ImageId, Image), HttpProblem> {
    let id = parse_digest(text)?;
    let images = image_server(&context.app)?.images();
    let image = images.get(context.tenant, id).ok_or_else(|| not_found(text))?;
    Ok((id, image.clone()))
}

fn not_found(id: &str) -> HttpProblem {
    let detail = format!("there is no image {id}; list images with `holdfast artifact list`");
    HttpProblem::new(ProblemKind::ArtifactNotFound, detail)
}

/// The number of nodes that store each image, and the total number of nodes.
struct ImageReplication {
    of: BTreeMap<ImageId, usize>,
    nodes: usize,
}

/// Counts the copies of each image. A node that does not respond counts as having none.
async fn copies(app: &HttpAppState, ids: Vec<ImageId>) -> ImageReplication {
    let catalog = app.backend.catalog();
    let nodes: Vec<_> = catalog.members().map(|(id, _)| id).collect();
    // Older nodes do not support this request; while they are members, there are no images.
    let targets = if ids.is_empty() { &[][..] } else { &nodes };
    let requests = targets.iter().map(|node| {
        let request = ListStoredImages(ids.clone());
        app.backend.ask(*node, request.into(), COPIES_DEADLINE)
    });
    let mut of = BTreeMap::new();
    for response in futures::future::join_all(requests).await {
        let stored: Vec<ImageId> = response
            .ok()
            .and_then(|response| response.try_into().ok())
            .unwrap_or_default();
        stored.into_iter().for_each(|id| *of.entry(id).or_default() += 1);
    }
    ImageReplication { of, nodes: nodes.len() }
}

/// Waits up to `timeout` until a majority of the nodes store a new image.
async fn wait_for_replication(app: &HttpAppState, id: ImageId, timeout: Duration) -> ImageReplication {
    let until = Instant::now() + timeout;
    loop {
        let copies = copies(app, vec![id]).await;
        let is_safe = copies.of.get(&id).is_some_and(|of| *of > copies.nodes / 2);
        if is_safe || Instant::now() + COPIES_POLL >= until || app.stopping.load(Ordering::Relaxed) {
            return copies;
        }
        tokio::time::sleep(COPIES_POLL).await;
    }
}

fn view(id: ImageId, image: &Image, copies: &ImageReplication) -> ArtifactView {
    ArtifactView {
        artifact: id.to_string(),
        name: image.name.clone(),
        size: image.size,
        added_at: rfc3339::text(image.added),
        added_by: image.added_by.clone(),
        copies: copies.of.get(&id).copied().unwrap_or(0),
        nodes: copies.nodes,
    }
}
