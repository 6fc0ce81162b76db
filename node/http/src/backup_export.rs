//! Endpoints for CLI commands that write a backup themselves. They export the rows and log of the shards that this node
//! leads, and firmware images.

use actix_web::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use actix_web::{web, HttpResponse};
use actors::id::{ImageId, ShardId};
use futures::StreamExt as _;
use node_api::backups::{EntriesParams, ImageChunkParams, LogEndView, OriginImageView, OriginView, RootKeyFileView};
use node_backup::export::BackupExporter;
use node_backup::images::CatalogImage;
use node_backup::roots::RootKeyFileInfo;

use super::context::{params, HttpRequestContext};
use super::problem::{HttpProblem, ProblemKind};
use super::respond::number;

const BYTES: &str = "application/octet-stream";

#[utoipa::path(get, path = "/api/v1/backups/origin", tag = "backups", operation_id = "getBackupOrigin",
    responses((status = 200, description = "Cluster metadata for `holdfast backup create --to`", body = OriginView)))]
pub async fn origin(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let about = source(&context)?.info();
    let about = about.ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::NotReady,
            "the node has not loaded the cluster's metadata yet; retry",
        )
    })?;
    context.audit_read("backup: all cluster data");
    let image_view = |image: CatalogImage| OriginImageView {
        id: image.id.to_string(),
        bytes: image.bytes,
        available: image.is_available,
    };
    Ok(HttpResponse::Ok().json(OriginView {
        images: about.images.map(|images| images.into_iter().map(image_view).collect()),
        upload_store: about.upload_store,
        history: about.history,
        shards: about.shards,
        now: about.now.0,
        encrypted_with: about.encrypted_with.map(|root| root.to_string()),
        key_file: about
            .key_file
            .map(|RootKeyFileInfo { node, file, roots }| RootKeyFileView { node, file, roots }),
    }))
}

#[utoipa::path(get, path = "/api/v1/backups/shards/{shard}/reached", tag = "backups", operation_id = "getBackupReached",
    params(("shard" = String, Path, description = "Shard id, or `catalog`")),
    responses((status = 200, description = "A log position that covers every write acknowledged so far", body = LogEndView)))]
pub async fn reached(context: HttpRequestContext, shard: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (source, shard) = led_shard(&context, &shard)?;
    let position = source.reached(shard).await.ok_or_else(|| not_leader(shard))?;
    Ok(HttpResponse::Ok().json(LogEndView {
        term: position.term,
        index: position.index,
    }))
}

#[utoipa::path(get, path = "/api/v1/backups/shards/{shard}/entries", tag = "backups", operation_id = "getBackupEntries",
    params(("shard" = String, Path, description = "Shard id, or `catalog`"), EntriesParams),
    responses((status = 200, description = "Committed log entries in backup format", content_type = "application/octet-stream", body = Vec<u8>)))]
pub async fn entries(context: HttpRequestContext, shard: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (source, shard) = led_shard(&context, &shard)?;
    let params: EntriesParams = params(&context.request)?;
    let after = number("after", params.after.as_deref())?.unwrap_or(0);
    context.reserve_page().await?;
    let source = source.clone();
    let read = web::block(move || source.entries(shard, after)).await;
    let read = read.map_err(|error| read_failed(&error))?;
    let bytes = read.map_err(|error| read_failed(&error))?;
    Ok(HttpResponse::Ok().content_type(BYTES).body(bytes))
}

#[utoipa::path(get, path = "/api/v1/backups/shards/{shard}/base", tag = "backups", operation_id = "getBackupBase",
    params(("shard" = String, Path, description = "Shard id, or `catalog`")),
    responses((status = 200, description = "A consistent snapshot of all rows in backup format", content_type = "application/octet-stream", body = Vec<u8>)))]
pub async fn base(context: HttpRequestContext, shard: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (source, shard) = led_shard(&context, &shard)?;
    let frames = source.base(shard).ok_or_else(|| {
        let detail = "other shard exports are running on this node; nothing was started; retry";
        HttpProblem::new(ProblemKind::Overloaded, detail)
    })?;
    let frames = futures::stream::unfold(frames, |mut frames| async move {
        let frame = frames.recv().await?;
        Some((frame, frames))
    });
    Ok(HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, BYTES))
        .insert_header((CACHE_CONTROL, "no-store"))
        .streaming(frames.boxed_local()))
}

#[utoipa::path(get, path = "/api/v1/backups/images/{digest}", tag = "backups", operation_id = "getBackupImage",
    params(("digest" = String, Path, description = "The image's SHA-256"), ImageChunkParams),
    responses((status = 200, description = "Up to 1 MiB of a firmware image in backup format", content_type = "application/octet-stream", body = Vec<u8>),
        (status = 404, description = "This node does not have the image")))]
pub async fn image(context: HttpRequestContext, digest: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let missing = || {
        HttpProblem::new(
            ProblemKind::ArtifactNotFound,
            "this node does not have the image; use another node",
        )
    };
    let id = ImageId::parse(&digest).ok_or_else(missing)?;
    let params: ImageChunkParams = params(&context.request)?;
    context.reserve_page().await?;
    match source(&context)?.image_chunk(id, params.offset).await {
        Ok(bytes) => Ok(HttpResponse::Ok()
            .insert_header((CACHE_CONTROL, "no-store"))
            .content_type(BYTES)
            .body(bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(missing()),
        Err(error) => Err(HttpProblem::new(
            ProblemKind::Internal,
            format!("failed to read the image: {error}"),
        )),
    }
}

fn source(context: &HttpRequestContext) -> Result<&BackupExporter, HttpProblem> {
    let source = context.app.config.origin.as_ref();
    source.ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::NotReady,
            "this node is quarantined and cannot export backups; use another node",
        )
    })
}

fn led_shard<'a>(context: &'a HttpRequestContext, shard: &str) -> Result<(&'a BackupExporter, ShardId), HttpProblem> {
    let shard = match shard {
        "catalog" => Some(ShardId::CATALOG),
        number => number
            .parse()
            .ok()
            .map(ShardId)
            .filter(|shard| *shard != ShardId::CATALOG),
    };
    let shard =
        shard.ok_or_else(|| HttpProblem::new(ProblemKind::ShardNotFound, "a shard must be a number or `catalog`"))?;
    let source = source(context)?;
    if source.leads(shard) {
        Ok((source, shard))
    } else {
        Err(not_leader(shard))
    }
}

fn not_leader(shard: ShardId) -> HttpProblem {
    let detail =
        format!("this node does not lead shard {shard}; send the request to its leader, see GET /api/v1/cluster");
    HttpProblem::new(ProblemKind::NoLeader, detail)
}

fn read_failed(error: &dyn std::fmt::Display) -> HttpProblem {
    HttpProblem::new(
        ProblemKind::Internal,
        format!("failed to read the Raft log: {error}; see the node's log"),
    )
}
