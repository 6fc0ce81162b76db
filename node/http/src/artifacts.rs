//! Images of firmware: sent here as they are, and handed out to devices under links that end.
//!
//! An image is streamed to the disk and from it, and is never in memory as a whole.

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
use cluster::admin::{check_image_share, AdminAsk, ImageChanged};
use cluster::catalog::images::{is_name, ImageRefusal};
use cluster::catalog::{Image, ImageChange};
use cluster::images::{NotTaken, Upload};
use cluster::quota::ShareExceeded;
use cluster::requests::images::HeldImages;
use futures::StreamExt as _;
use node_base::clock::now;
use node_base::stamp;
use node_images::{Download, Handout, Link, NotGiven};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

use super::body::{Body, JSON};
use super::context::{params, App, Context};
use super::membership;
use super::problem::{Ask, Kind, Problem};
use super::room::Streamed;
use super::worker::Encrypted;

const BYTES: &str = "application/octet-stream";
/// How long nodes may take to say which images they have.
const COPIES_DEADLINE: Duration = Duration::from_secs(2);
/// Between two looks at how many nodes have a new image.
const COPIES_POLL: Duration = Duration::from_millis(100);
/// For the change of the catalog, once an image is here.
const ADD_DEADLINE: Duration = Duration::from_secs(10);
/// Life of a link, in seconds: an hour unless asked for another.
const LINK_SECS: u64 = 3_600;
const LINK_SECS_RANGE: std::ops::RangeInclusive<u64> = 60..=90 * 24 * 3_600;

/// An image of firmware.
#[derive(Debug, Serialize, ToSchema)]
pub struct ArtifactView {
    /// `sha256:` and 64 hexadecimal digits.
    pub artifact: String,
    pub name: String,
    /// Bytes.
    pub size: u64,
    pub added_at: String,
    pub added_by: String,
    /// Nodes that have all of it on their disks.
    pub copies: usize,
    /// Nodes that shall have it.
    pub nodes: usize,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ArtifactList {
    pub items: Vec<ArtifactView>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AddParams {
    /// What people call it, 1 to 128 characters. Default: the beginning of its digest.
    name: Option<String>,
    /// The digest that the bytes must have; otherwise nothing is kept.
    sha256: Option<String>,
    /// How long to wait for copies on other nodes once all bytes are here, in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

#[utoipa::path(post, path = "/api/v1/artifacts", tag = "artifacts", operation_id = "addArtifact", params(AddParams),
    request_body(content = Vec<u8>, description = "The image as it is, at most 2 GiB", content_type = "application/octet-stream"),
    responses((status = 201, description = "Stored. Where `copies` is less than the greater half of `nodes`, the others still fetch it", body = ArtifactView),
        (status = 200, description = "It was there already", body = ArtifactView),
        (status = 409, description = "There are as many images as there may be"),
        (status = 422, description = "The bytes have another digest"),
        (status = 507, description = "The disk of the node is nearly full")))]
pub async fn add(context: Context, payload: web::Payload) -> Result<HttpResponse, Problem> {
    let images = handout(&context.app)?;
    if context.app.backend.level() < Level::IMAGES {
        let detail = "some nodes may be of a version that keeps no images: upgrade all of them, then run `holdfast \
                      cluster upgrade --finish`";
        return Err(Problem::new(Kind::ClusterConflict, detail));
    }
    let AddParams { name, sha256, .. } = params(&context.request)?;
    let wanted = sha256.map(|text| known_form(&text)).transpose()?;
    check_body(&context.request)?;
    let announced = context.headers().get(CONTENT_LENGTH);
    let announced = announced.and_then(|value| value.to_str().ok()?.parse().ok());
    check_change(&context, images, (name.as_deref(), wanted, announced))?;
    let _share = images.upload_permit(context.tenant).ok_or_else(|| {
        let exceeded = ShareExceeded("this node's concurrent uploads");
        Problem::new(Kind::Overloaded, format!("{exceeded}; send it again in a moment"))
    })?;
    let upload = images.store().begin(announced).await.map_err(not_taken)?;
    let (id, size) = receive(&context, upload, payload, wanted).await?;
    let change = ImageChange::Add {
        tenant: context.tenant,
        id,
        image: Image {
            name: name.unwrap_or_else(|| id.digits()[..12].to_owned()),
            size,
            // These are the leader's to say.
            added: Timestamp(0),
            added_by: String::new(),
        },
        bytes_max: images.bytes_max(),
    };
    let ask = AdminAsk::ChangeImage(change);
    let added = context.app.backend.admin(Some(context.by()), ask, ADD_DEADLINE);
    let added = added.await.map_err(|error| Problem::of_call(error, Ask::Write))?;
    let added = added.map_err(|denied| membership::problem(denied, Kind::ArtifactNotFound))?;
    let ImageChanged { image, was_known } = added.try_into().map_err(|other| membership::odd(&other))?;
    let patience = context.asked().unwrap_or_else(|| context.app.live.deadline());
    let copies = spread(&context.app, id, patience).await;
    let mut response = match was_known {
        true => HttpResponse::Ok(),
        false => HttpResponse::Created(),
    };
    Ok(response.json(view(id, &image, &copies)))
}

/// Refuses, before all of it is sent, what the catalog would refuse afterwards.
fn check_change(
    context: &Context,
    images: &Handout,
    (name, wanted, announced): (Option<&str>, Option<ImageId>, Option<u64>),
) -> Result<(), Problem> {
    let (Some(id), Some(size)) = (wanted, announced) else {
        let is_fine = name.is_none_or(is_name);
        return is_fine.then_some(()).ok_or_else(|| bad_name(&ImageRefusal::Name));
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
    images.images().judge(&change).map_err(|refusal| match refusal {
        ImageRefusal::Name => bad_name(&refusal),
        ImageRefusal::Size => Problem::new(Kind::TooLarge, format!("{refusal}; nothing was kept")),
        refusal => Problem::new(Kind::ClusterConflict, format!("{refusal}; nothing was kept")),
    })?;
    let tenants = context.app.backend.tenants().borrow().clone();
    check_image_share(&images.images(), &tenants, &change).map_err(|exceeded| {
        Problem::new(
            Kind::ClusterConflict,
            format!("{exceeded}; remove some; nothing was kept"),
        )
    })
}

fn bad_name(refusal: &ImageRefusal) -> Problem {
    Problem::new(Kind::BadParameter, refusal.to_string()).with("parameter", "name")
}

/// Refuses what is not the image itself: it would be stored as it comes.
fn check_body(request: &HttpRequest) -> Result<(), Problem> {
    let header = |name| {
        let value = request.headers().get(name)?.to_str().ok()?;
        Some(value.to_ascii_lowercase())
    };
    if header(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        let detail = "compressed bodies are not supported; send the image without Content-Encoding";
        return Err(Problem::new(Kind::UnsupportedMediaType, detail));
    }
    if header(CONTENT_TYPE).is_some_and(|kind| kind.starts_with("multipart/")) {
        let detail =
            "send the image itself as the body, and no form: with curl, --data-binary @FILE in the place of -F";
        return Err(Problem::new(Kind::UnsupportedMediaType, detail));
    }
    Ok(())
}

/// Writes the body to the disk as it comes.
async fn receive(
    context: &Context,
    mut upload: Upload,
    mut payload: web::Payload,
    wanted: Option<ImageId>,
) -> Result<(ImageId, u64), Problem> {
    let patience = context.app.config.request_timeout;
    loop {
        let chunk = tokio::time::timeout(patience, payload.next()).await.map_err(|_| {
            let detail = format!("nothing more of the image came for {patience:?}; nothing was kept");
            Problem::new(Kind::RequestTimeout, detail)
        })?;
        let Some(chunk) = chunk else { break };
        let chunk = chunk.map_err(|error| {
            Problem::new(
                Kind::BadRequest,
                format!("the image broke off: {error}; nothing was kept"),
            )
        })?;
        upload.write(&chunk).await.map_err(not_taken)?;
    }
    upload.finish(wanted).await.map_err(not_taken)
}

fn not_taken(why: NotTaken) -> Problem {
    let text = why.to_string();
    let (kind, advice) = match why {
        NotTaken::Busy => (Kind::Overloaded, "send it again in a moment"),
        NotTaken::DiskFull => (Kind::DiskFull, "free some space, or remove images"),
        NotTaken::TooLarge => (Kind::TooLarge, "send a smaller one"),
        NotTaken::Empty => (Kind::InvalidBody, "send the image as the body"),
        NotTaken::OtherDigest(_) => (Kind::OtherDigest, "send it again, or correct sha256"),
        NotTaken::Absent => (Kind::NotReady, "ask another one"),
        NotTaken::Disk(_) => (Kind::Internal, "see the node's log"),
    };
    Problem::new(kind, format!("{text}; nothing was kept, {advice}"))
}

#[utoipa::path(get, path = "/api/v1/artifacts", tag = "artifacts", operation_id = "listArtifacts",
    responses((status = 200, description = "All images of the tenant, the newest first", body = ArtifactList)))]
pub async fn list(context: Context) -> Result<HttpResponse, Problem> {
    let images = handout(&context.app)?.images();
    let mut own: Vec<(ImageId, &Image)> = images.of(context.tenant).collect();
    own.sort_by_key(|(id, image)| (std::cmp::Reverse(image.added), *id));
    let copies = copies(&context.app, own.iter().map(|(id, _)| *id).collect()).await;
    let items = own.iter().map(|(id, image)| view(*id, image, &copies));
    Ok(HttpResponse::Ok().json(ArtifactList { items: items.collect() }))
}

#[utoipa::path(get, path = "/api/v1/artifacts/{id}", tag = "artifacts", operation_id = "getArtifact",
    params(("id" = String, Path, description = "Its SHA-256, with or without `sha256:`")),
    responses((status = 200, description = "The image, and how many nodes have it", body = ArtifactView)))]
pub async fn get(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let (id, image) = known(&context, &id)?;
    let copies = copies(&context.app, vec![id]).await;
    Ok(HttpResponse::Ok().json(view(id, &image, &copies)))
}

#[utoipa::path(delete, path = "/api/v1/artifacts/{id}", tag = "artifacts", operation_id = "removeArtifact",
    params(("id" = String, Path, description = "Its SHA-256, with or without `sha256:`")),
    responses((status = 204, description = "No device gets it any more; its room is free an hour later"),
        (status = 409, description = "A running job installs it")))]
pub async fn remove(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let change = ImageChange::Remove {
        tenant: context.tenant,
        id: known_form(&id)?,
    };
    membership::admin(&context, change).await?;
    Ok(HttpResponse::NoContent().finish())
}

#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkBody {
    /// How long the link is good for, 60 to 7776000 seconds. Default one hour.
    #[serde(default)]
    ttl_secs: Option<u64>,
}

/// Lets whoever has it fetch the image.
#[derive(Debug, Serialize, ToSchema)]
pub struct LinkView {
    pub url: String,
    /// 64 hexadecimal digits.
    pub sha256: String,
    pub size: u64,
    pub until: String,
}

#[utoipa::path(post, path = "/api/v1/artifacts/{id}/link", tag = "artifacts", operation_id = "makeArtifactLink",
    params(("id" = String, Path, description = "Its SHA-256, with or without `sha256:`")),
    request_body(content = LinkBody, description = "May be empty"),
    responses((status = 200, description = "Whoever has the link gets the image until then", body = LinkView)))]
pub async fn make_link(context: Context, id: web::Path<String>, body: Body) -> Result<HttpResponse, Problem> {
    let LinkBody { ttl_secs } = match body.bytes.is_empty() {
        true => LinkBody::default(),
        false => body.object(&[JSON])?,
    };
    let secs = ttl_secs.unwrap_or(LINK_SECS);
    if !LINK_SECS_RANGE.contains(&secs) {
        let detail = format!("ttl_secs is {secs} and lies outside {LINK_SECS_RANGE:?}");
        return Err(Problem::new(Kind::InvalidBody, detail).with("field", "ttl_secs"));
    }
    let link = link(&context, known_form(&id)?, now().plus_millis(secs * 1_000))?;
    Ok(HttpResponse::Ok().json(link))
}

/// A link to an image of the tenant that is asked about, for a device to fetch it by.
///
/// # Errors
/// The tenant has no such image.
pub(super) fn link(context: &Context, id: ImageId, until: Timestamp) -> Result<LinkView, Problem> {
    let images = handout(&context.app)?;
    let image = images.images().get(context.tenant, id).cloned();
    let image = image.ok_or_else(|| missing(&id.to_string()))?;
    Ok(LinkView {
        url: images.link(&asked_at(&context.request), (context.tenant, id), until),
        sha256: id.digits(),
        size: image.size,
        until: stamp::text(until),
    })
}

/// By which address the node was asked.
pub(super) fn asked_at(request: &HttpRequest) -> String {
    let info = request.connection_info();
    let encrypted = request.conn_data::<Encrypted>().is_some_and(|connection| connection.0);
    let scheme = if encrypted { "https" } else { info.scheme() };
    format!("{scheme}://{}", info.host())
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct LinkParams {
    /// Seconds since 1970.
    #[serde(default)]
    until: Option<String>,
    #[serde(default)]
    sig: Option<String>,
}

#[utoipa::path(get, path = "/artifacts/{id}", tag = "artifacts", operation_id = "downloadArtifact",
    params(("id" = String, Path, description = "64 hexadecimal digits"), LinkParams),
    responses((status = 200, description = "The image", content_type = "application/octet-stream", body = Vec<u8>),
        (status = 206, description = "The part that `Range` names", content_type = "application/octet-stream", body = Vec<u8>),
        (status = 403, description = "The link has ended, or was changed"),
        (status = 416, description = "The image has no such bytes")))]
pub async fn download(request: HttpRequest, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let (app, images) = door(&request)?;
    let (guard, id, size) = linked(&images, &request, &id)?;
    if has_it(&request, id) {
        return Ok(about(HttpResponse::NotModified(), id).finish());
    }
    let (response, (from, to)) = match range(&request, id, size) {
        None => (HttpResponse::Ok(), (0, size)),
        Some(None) => return Ok(no_such_bytes(size)),
        Some(Some((from, last))) => {
            let mut response = HttpResponse::PartialContent();
            response.insert_header((CONTENT_RANGE, format!("bytes {from}-{last}/{size}")));
            (response, (from, last + 1))
        }
    };
    let download = images.begin((guard.tenant, id, size), "http").map_err(not_given)?;
    let state = (app, download, guard, from);
    let pieces = futures::stream::try_unfold(state, move |(app, download, mut guard, at)| async move {
        if at < to {
            guard.check(&app).map_err(io::Error::other)?;
        }
        let piece = next_piece(&app, &download, at..to).await?;
        let next = at + piece.len() as u64;
        Ok::<_, io::Error>((!piece.is_empty()).then_some((piece, (app, download, guard, next))))
    });
    let mut response = about(response, id).body(SizedStream::new(to - from, Box::pin(pieces)));
    response.extensions_mut().insert(Streamed);
    Ok(response)
}

/// A device whose download breaks off goes on elsewhere, where it ended.
async fn next_piece(app: &App, download: &Download, left: std::ops::Range<u64>) -> io::Result<Bytes> {
    if left.is_empty() {
        return Ok(Bytes::new());
    }
    if app.stopping.load(Ordering::Relaxed) {
        return Err(io::Error::other("the node stops"));
    }
    let bytes = usize::try_from(left.end - left.start).unwrap_or(usize::MAX);
    let piece = download.piece(left.start, bytes).await?;
    match piece.is_empty() {
        true => Err(io::ErrorKind::UnexpectedEof.into()),
        false => Ok(piece),
    }
}

#[utoipa::path(head, path = "/artifacts/{id}", tag = "artifacts", operation_id = "lookAtArtifact",
    params(("id" = String, Path, description = "64 hexadecimal digits"), LinkParams),
    responses((status = 200, description = "Size and digest of the image, without its bytes"),
        (status = 403, description = "The link has ended, or was changed")))]
pub async fn look(request: HttpRequest, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let (_, images) = door(&request)?;
    let (_, id, size) = linked(&images, &request, &id)?;
    let nothing = futures::stream::empty::<Result<Bytes, io::Error>>();
    let mut response = about(HttpResponse::Ok(), id).body(SizedStream::new(size, nothing));
    response.extensions_mut().insert(Streamed);
    Ok(response)
}

fn door(request: &HttpRequest) -> Result<(web::Data<App>, Arc<Handout>), Problem> {
    let app = request.app_data::<web::Data<App>>().expect("the server registers it");
    Ok((app.clone(), handout(app)?.clone()))
}

/// Revokes the link of a job that was stopped or has ended, also during a download.
struct LinkGuard {
    tenant: TenantId,
    signature: String,
    /// The version of the catalog's jobs at the last check.
    checked: Option<u64>,
}

impl LinkGuard {
    fn check(&mut self, app: &App) -> Result<(), NotGiven> {
        let jobs = app.backend.jobs();
        if self.checked.replace(jobs.version) == Some(jobs.version) {
            return Ok(());
        }
        let revoked_by = jobs.link_revoked_by(self.tenant, &self.signature);
        revoked_by.map_or(Ok(()), |job| Err(NotGiven::Revoked(job)))
    }
}

/// The image that a link is valid for, and its size in bytes.
fn linked(images: &Handout, request: &HttpRequest, id: &str) -> Result<(LinkGuard, ImageId, u64), Problem> {
    let id = ImageId::parse(id).ok_or_else(|| not_given(NotGiven::Missing))?;
    let LinkParams { until, sig } = params(request)?;
    let link = Link {
        id,
        until: until.and_then(|text| text.parse().ok()).unwrap_or(0),
        signature: sig.unwrap_or_default(),
    };
    let app = request.app_data::<web::Data<App>>().expect("the server registers it");
    let (tenant, size) = images.judge(&link, now()).map_err(|refusal| match refusal {
        // The image may be newer than this node's catalog.
        NotGiven::Missing | NotGiven::Changed if !app.backend.caught_up() => super::stale_catalog::not_current(),
        refusal => not_given(refusal),
    })?;
    let mut guard = LinkGuard {
        tenant,
        signature: link.signature,
        checked: None,
    };
    guard.check(app).map_err(not_given)?;
    Ok((guard, id, size))
}

fn etag(id: ImageId) -> String {
    format!("\"{}\"", id.digits())
}

fn about(mut response: HttpResponseBuilder, id: ImageId) -> HttpResponseBuilder {
    response
        .insert_header((ETAG, etag(id)))
        .insert_header((ACCEPT_RANGES, "bytes"))
        .insert_header((CONTENT_TYPE, BYTES))
        .insert_header((CACHE_CONTROL, "private, no-transform"));
    response
}

fn has_it(request: &HttpRequest, id: ImageId) -> bool {
    let known = request.headers().get_all(IF_NONE_MATCH);
    let mut known = known
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    known.any(|tag| tag.trim().trim_start_matches("W/") == etag(id))
}

/// First and last byte of the part that is asked for; `None`: all of it, `Some(None)`: there is no such part. Several
/// parts at once are answered with all of it, as RFC 9110 allows.
fn range(request: &HttpRequest, id: ImageId, size: u64) -> Option<Option<(u64, u64)>> {
    let is_same = |tag: &HeaderValue| tag.as_bytes() == etag(id).as_bytes();
    if !request.headers().get(IF_RANGE).is_none_or(is_same) {
        return None;
    }
    match Range::parse(request).ok()? {
        Range::Bytes(parts) => match &parts[..] {
            // The last byte before the first one: such a header says nothing.
            [ByteRangeSpec::FromTo(from, to)] if from > to => None,
            [part] => Some(part.to_satisfiable_range(size)),
            _ => None,
        },
        Range::Unregistered(..) => None,
    }
}

fn no_such_bytes(size: u64) -> HttpResponse {
    let detail = format!("the image has {size} bytes, and the range begins behind them");
    let mut response = Problem::new(Kind::RangeNotSatisfiable, detail).error_response();
    let all = HeaderValue::from_str(&format!("bytes */{size}")).expect("digits");
    response.headers_mut().insert(CONTENT_RANGE, all);
    response
}

fn not_given(why: NotGiven) -> Problem {
    let kind = match &why {
        NotGiven::Changed | NotGiven::Ended(_) | NotGiven::Revoked(_) | NotGiven::Withdrawn => Kind::LinkRefused,
        NotGiven::Missing => Kind::ArtifactNotFound,
        NotGiven::Absent | NotGiven::Unavailable | NotGiven::OrderUnknown => Kind::NotReady,
        NotGiven::Busy => Kind::Overloaded,
        NotGiven::Invalid(_) => Kind::BadParameter,
        NotGiven::Unreadable => Kind::Internal,
    };
    Problem::new(kind, why.to_string())
}

fn handout(app: &App) -> Result<&Arc<Handout>, Problem> {
    let images = app.config.images.as_ref();
    images.ok_or_else(|| Problem::new(Kind::NotReady, "this node takes part in nothing; ask another one"))
}

fn known_form(text: &str) -> Result<ImageId, Problem> {
    ImageId::parse(text).ok_or_else(|| {
        let detail =
            format!("{text:?} is no digest of an image: it has 64 hexadecimal digits, perhaps behind `sha256:`");
        Problem::new(Kind::BadParameter, detail)
    })
}

fn known(context: &Context, text: &str) -> Result<(ImageId, Image), Problem> {
    let id = known_form(text)?;
    let images = handout(&context.app)?.images();
    let image = images.get(context.tenant, id).ok_or_else(|| missing(text))?;
    Ok((id, image.clone()))
}

fn missing(id: &str) -> Problem {
    let detail = format!("there is no image {id}; `holdfast artifact list` shows them");
    Problem::new(Kind::ArtifactNotFound, detail)
}

/// How many nodes have which images, and how many there are.
struct Copies {
    of: BTreeMap<ImageId, usize>,
    nodes: usize,
}

/// A node that does not answer has none.
async fn copies(app: &App, ids: Vec<ImageId>) -> Copies {
    let catalog = app.backend.catalog();
    let nodes: Vec<_> = catalog.members().map(|(id, _)| id).collect();
    // Nodes of an older version do not know the question, and there are no images then.
    let asked = if ids.is_empty() { &[][..] } else { &nodes };
    let asks = asked.iter().map(|node| {
        let ask = HeldImages(ids.clone());
        app.backend.ask(*node, ask.into(), COPIES_DEADLINE)
    });
    let mut of = BTreeMap::new();
    for told in futures::future::join_all(asks).await {
        let held: Vec<ImageId> = told.ok().and_then(|told| told.try_into().ok()).unwrap_or_default();
        held.into_iter().for_each(|id| *of.entry(id).or_default() += 1);
    }
    Copies { of, nodes: nodes.len() }
}

/// Waits until the greater half of the nodes has a new image, but no longer than `patience`.
async fn spread(app: &App, id: ImageId, patience: Duration) -> Copies {
    let until = Instant::now() + patience;
    loop {
        let copies = copies(app, vec![id]).await;
        let is_safe = copies.of.get(&id).is_some_and(|of| *of > copies.nodes / 2);
        if is_safe || Instant::now() + COPIES_POLL >= until || app.stopping.load(Ordering::Relaxed) {
            return copies;
        }
        tokio::time::sleep(COPIES_POLL).await;
    }
}

fn view(id: ImageId, image: &Image, copies: &Copies) -> ArtifactView {
    ArtifactView {
        artifact: id.to_string(),
        name: image.name.clone(),
        size: image.size,
        added_at: stamp::text(image.added),
        added_by: image.added_by.clone(),
        copies: copies.of.get(&id).copied().unwrap_or(0),
        nodes: copies.nodes,
    }
}
