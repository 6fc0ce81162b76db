//! Endpoints that pin, retype and drop the columns of a tenant's `telemetry` table.

use actix_web::HttpResponse;
use node_api::archive_columns::{ChangedColumns, DropColumnsBody, PinColumnBody, RetypeColumnBody};
use node_archive::ColumnEdit;
use serde_json::{json, Value};

use super::archive::service;
use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::problem::HttpProblem;

#[utoipa::path(post, path = "/api/v1/archive/columns/pin", tag = "archive", operation_id = "pinArchiveColumn",
    request_body = PinColumnBody,
    responses((status = 200, description = "The field has a column, with values also in archived rows", body = ChangedColumns),
        (status = 409, description = "The archive is paused")))]
pub async fn pin(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let request: PinColumnBody = body.object(&[JSON])?;
    edit(&context, json!({ "pin": request }), ColumnEdit::Pin(request)).await
}

#[utoipa::path(post, path = "/api/v1/archive/columns/retype", tag = "archive", operation_id = "retypeArchiveColumn",
    request_body = RetypeColumnBody,
    responses((status = 200, description = "The column has the type, and converts values of other types, also in archived rows", body = ChangedColumns),
        (status = 404, description = "No JSON field has this column"),
        (status = 409, description = "The archive is paused")))]
pub async fn retype(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let request: RetypeColumnBody = body.object(&[JSON])?;
    edit(&context, json!({ "retype": request }), ColumnEdit::Retype(request)).await
}

#[utoipa::path(post, path = "/api/v1/archive/columns/drop", tag = "archive", operation_id = "dropArchiveColumns",
    request_body = DropColumnsBody,
    responses((status = 200, description = "The columns are dropped. Their values remain in `payload` and in the rollups", body = ChangedColumns),
        (status = 404, description = "A name matches no column of a JSON field. Nothing is dropped"),
        (status = 409, description = "The archive is paused")))]
pub async fn drop_columns(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let request: DropColumnsBody = body.object(&[JSON])?;
    edit(&context, json!({ "drop": request.columns }), ColumnEdit::Drop(request)).await
}

async fn edit(context: &HttpRequestContext, audited: Value, edit: ColumnEdit) -> Result<HttpResponse, HttpProblem> {
    let archive = service(context)?;
    context.audit_request("archive columns", &audited);
    let is_retype = matches!(edit, ColumnEdit::Retype(_));
    let changed = context.until_abandoned(archive.edit_columns(context.tenant, edit));
    let changed = changed.await??;
    let converted = changed.columns.iter().filter(|it| is_retype && it.kind == "number");
    let warnings = converted.map(|column| {
        format!(
            "the rollups do not get the converted values of {}, so its booleans and numbers in quotes are lost when \
             the raw rows expire",
            column.name
        )
    });
    let restricted = changed.columns.iter().filter(|it| is_retype && it.kind != "text");
    let warnings = warnings.chain(restricted.map(|column| {
        format!(
            "{} is NULL for values that cannot be converted, such as '21,5' or 'n/a'; they remain in payload",
            column.name
        )
    }));
    super::warnings::set(context, warnings);
    Ok(HttpResponse::Ok().json(changed))
}
