//! Device twin endpoints: read the twin or one section, and patch or replace the sections that operators may write.

use actix_web::http::header::ETAG;
use actix_web::{web, HttpResponse};
use actors::device::{
    Command, CommandResponse, SectionView, SectionWrite, TwinMatch, TwinSection, TwinView, WriteMode, WriteOrigin,
};
use actors::id::DeviceKey;
use node_api::models::ForceParam;
use node_api::twins::{OverrideParam, SectionTimes, SectionVersions, TwinResponse, TwinUpdateBody, TwinWritten};
use node_base::rfc3339;
use serde_json::value::RawValue;

use super::body::{HttpRequestBody, JSON, MERGE_PATCH};
use super::context::{unexpected_reply, HttpRequestContext};
use super::etag::{self, IfMatchHeader};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{bad_param, receipt};

fn section_versions([tags, desired, reported]: [u64; 3]) -> SectionVersions {
    SectionVersions {
        tags,
        desired,
        reported,
    }
}

fn twin_response(view: &TwinView) -> Result<TwinResponse, HttpProblem> {
    let [tags, desired, reported] = &view.sections;
    let time = |section: &SectionView| section.updated_at.map(rfc3339::text);
    Ok(TwinResponse {
        id: view.id.to_string(),
        version: view.twin_version,
        model: view.model.clone(),
        tags: document(tags)?,
        desired: document(desired)?,
        reported: document(reported)?,
        versions: section_versions([tags.version, desired.version, reported.version]),
        updated_at: SectionTimes {
            tags: time(tags),
            desired: time(desired),
            reported: time(reported),
        },
    })
}

pub(super) fn document(section: &SectionView) -> Result<Box<RawValue>, HttpProblem> {
    RawValue::from_string(section.json.clone()).map_err(|e| {
        tracing::error!(section = section.section.name(), error = %e, "a stored twin section is not JSON");
        HttpProblem::new(
            ProblemKind::Internal,
            "a stored twin section is not JSON; this is an internal error, please report it",
        )
    })
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/twin", tag = "twin", operation_id = "getTwin",
    params(("id" = String, Path, description = "Device id"),
        ("If-None-Match" = Option<String>, Header, description = "ETags that the client has cached")),
    responses((status = 200, description = "The twin; ETag is its version", body = TwinResponse),
        (status = 304, description = "The client already has this version")))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let view = context.client().twin(&device).await?;
    let tag = (ETAG, etag::text(view.twin_version));
    if etag::is_not_modified(context.headers(), view.twin_version) {
        return Ok(HttpResponse::NotModified().insert_header(tag).finish());
    }
    Ok(HttpResponse::Ok().insert_header(tag).json(twin_response(&view)?))
}

#[utoipa::path(patch, path = "/api/v1/devices/{id}/twin", tag = "twin", operation_id = "patchTwin",
    params(("id" = String, Path, description = "Device id"),
        ("If-Match" = Option<String>, Header, description = "The version the twin must have"), ForceParam),
    request_body(content((TwinUpdateBody = "application/merge-patch+json"), (TwinUpdateBody = "application/json")),
        description = "A merge patch (RFC 7396) of tags and desired: null deletes"),
    responses((status = 200, description = "All named sections were changed", body = TwinWritten)))]
pub async fn patch(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    write_sections(context, &id, body.object(&[MERGE_PATCH, JSON])?, WriteMode::Merge).await
}

#[utoipa::path(put, path = "/api/v1/devices/{id}/twin", tag = "twin", operation_id = "putTwin",
    params(("id" = String, Path, description = "Device id"),
        ("If-Match" = Option<String>, Header, description = "The version the twin must have"), ForceParam),
    request_body(content = TwinUpdateBody, description = "Replaces the given sections; the others are unchanged"),
    responses((status = 200, description = "All named sections were replaced", body = TwinWritten)))]
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    write_sections(context, &id, body.object(&[JSON])?, WriteMode::Replace).await
}

async fn write_sections(
    context: HttpRequestContext,
    id: &str,
    body: TwinUpdateBody,
    mode: WriteMode,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(id)?;
    let named = [
        (TwinSection::Tags, body.tags),
        (TwinSection::Desired, body.desired),
        (TwinSection::Reported, body.reported),
    ];
    let writes: Vec<_> = named
        .into_iter()
        .filter_map(|(section, json)| json.map(|json| write(section, mode, &json)))
        .collect();
    if writes.is_empty() {
        return Err(HttpProblem::new(
            ProblemKind::InvalidBody,
            "the body contains no section; include tags, desired or both",
        ));
    }
    let condition = condition(&context, TwinMatch::Twin)?;
    update(&context, &device, writes, condition, |written| written.version).await
}

pub(super) fn write(section: TwinSection, mode: WriteMode, json: &RawValue) -> SectionWrite {
    SectionWrite {
        section,
        mode,
        json: json.get().to_owned(),
    }
}

fn condition(
    context: &HttpRequestContext,
    to_match: impl Fn(u64) -> TwinMatch,
) -> Result<Option<TwinMatch>, HttpProblem> {
    Ok(match etag::if_match(context.headers())? {
        // A registered device always has a twin, and an unregistered one is rejected anyway.
        IfMatchHeader::Absent | IfMatchHeader::Any => None,
        IfMatchHeader::Version(version) => Some(to_match(version)),
    })
}

/// With `override=true`, the write may also change properties that a configuration manages.
fn origin(context: &HttpRequestContext) -> Result<WriteOrigin, HttpProblem> {
    let query = web::Query::<OverrideParam>::from_query(context.request.query_string());
    match query.ok().and_then(|query| query.into_inner().overrides).as_deref() {
        None | Some("false") => Ok(WriteOrigin::Operator),
        Some("true") => Ok(WriteOrigin::Overriding),
        Some(other) => Err(bad_param("override", other, "true or false")),
    }
}

async fn update(
    context: &HttpRequestContext,
    device: &DeviceKey,
    mut writes: Vec<SectionWrite>,
    condition: Option<TwinMatch>,
    tag: impl Fn(&TwinWritten) -> u64,
) -> Result<HttpResponse, HttpProblem> {
    if let Some(validator) = crate::models::validator(context)? {
        crate::models::findings::report(context, &validator.check_twin(device, &mut writes).await?);
    }
    let command = Command::UpdateTwin {
        origin: origin(context)?,
        writes,
        condition,
    };
    let reply = context.call(device, command, AccessKind::Write).await?;
    let CommandResponse::TwinUpdated { twin_version, versions } = reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let written = TwinWritten {
        id: device.device.to_string(),
        version: twin_version,
        versions: section_versions(versions),
    };
    let mut response = HttpResponse::Ok();
    receipt(&mut response, reply.receipt);
    response.insert_header((ETAG, etag::text(tag(&written))));
    Ok(response.json(written))
}

fn section(name: &str) -> Result<TwinSection, HttpProblem> {
    TwinSection::ALL.into_iter().find(|s| s.name() == name).ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::NotFound,
            format!("a twin has no section {name}; valid sections are tags, desired and reported"),
        )
    })
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/twin/{section}", tag = "twin", operation_id = "getTwinSection",
    params(("id" = String, Path, description = "Device id"), ("section" = String, Path, description = "tags, desired or reported"),
        ("If-None-Match" = Option<String>, Header, description = "ETags that the client has cached")),
    responses((status = 200, description = "The section's document; ETag is its version", body = Object),
        (status = 304, description = "The client already has this version")))]
pub async fn get_section(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&path.0)?;
    let section = section(&path.1)?;
    let view = context.client().twin(&device).await?;
    let view = &view.sections[section as usize];
    let tag = (ETAG, etag::text(view.version));
    if etag::is_not_modified(context.headers(), view.version) {
        return Ok(HttpResponse::NotModified().insert_header(tag).finish());
    }
    Ok(HttpResponse::Ok().insert_header(tag).json(document(view)?))
}

#[utoipa::path(patch, path = "/api/v1/devices/{id}/twin/{section}", tag = "twin", operation_id = "patchTwinSection",
    params(("id" = String, Path, description = "Device id"), ("section" = String, Path, description = "tags or desired"),
        ("If-Match" = Option<String>, Header, description = "The version the section must have"), ForceParam),
    request_body(content((Object = "application/merge-patch+json"), (Object = "application/json")),
        description = "A merge patch (RFC 7396) of the section: null deletes"),
    responses((status = 200, description = "Changed; ETag is the section's version", body = TwinWritten)))]
pub async fn patch_section(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let document = body.json(&[MERGE_PATCH, JSON])?;
    write_section(context, path.into_inner(), document, WriteMode::Merge).await
}

#[utoipa::path(put, path = "/api/v1/devices/{id}/twin/{section}", tag = "twin", operation_id = "putTwinSection",
    params(("id" = String, Path, description = "Device id"), ("section" = String, Path, description = "tags or desired"),
        ("If-Match" = Option<String>, Header, description = "The version the section must have"), ForceParam),
    request_body(content = Object, description = "The new document"),
    responses((status = 200, description = "Replaced; ETag is the section's version", body = TwinWritten)))]
pub async fn put_section(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let document = body.json(&[JSON])?;
    write_section(context, path.into_inner(), document, WriteMode::Replace).await
}

async fn write_section(
    context: HttpRequestContext,
    (id, name): (String, String),
    document: Box<RawValue>,
    mode: WriteMode,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let section = section(&name)?;
    let writes = vec![write(section, mode, &document)];
    let condition = condition(&context, |version| TwinMatch::Section(section, version))?;
    update(&context, &device, writes, condition, |written| match section {
        TwinSection::Tags => written.versions.tags,
        TwinSection::Desired => written.versions.desired,
        TwinSection::Reported => written.versions.reported,
    })
    .await
}
