//! Writes the matching devices as one CSV file with selected columns, for the console's export.

use actix_web::http::header::CACHE_CONTROL;
use actix_web::{web, HttpResponse};
use actors::expr::NameRoot;
use actors::level::Level;
use cluster::api::FoundDevice;
use node_api::device_files::{DeviceCsvParams, UPLOADED_FILE_BYTES_MAX, UPLOADED_FILE_LINES_MAX};
use node_device_files::csv_selection::SelectionCsv;
use serde_json::value::to_raw_value;

use super::context::{params, HttpRequestContext};
use super::problem::{HttpProblem, ProblemKind};
use super::respond::LIMIT_MAX;
use super::response_budget::budget_exhausted;
use super::selection::{self, FieldSelection};
use super::{devices, query};

#[utoipa::path(get, path = "/api/v1/device-files", tag = "devices", operation_id = "writeDeviceFile",
    params(DeviceCsvParams),
    responses((status = 200, description = "All matching devices, at most 200,000 and 32 MiB. Their tags and desired properties import unchanged", body = String, content_type = "text/csv")))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: DeviceCsvParams = params(&context.request)?;
    let filter = query::condition(None, params.condition.as_deref())?;
    let selection = FieldSelection::parse(params.select.as_deref().unwrap_or("status"));
    let selection = selection.map_err(|error| query::bad_name("select", &error))?;
    let mut fields = Vec::new();
    for field in selection.fields() {
        if field.root != NameRoot::Id && !fields.contains(field) {
            fields.push(field.clone());
        }
    }
    devices::check_level(&context, Some(Level::EXPRESSIONS))?;
    context.reserve_page().await?;
    let (mut csv, mut after, mut reservations) = (SelectionCsv::new(&fields), None, Vec::new());
    let (mut rows, mut bytes) = (0, 0);
    loop {
        let page = devices::search(&context, filter.as_ref(), after, LIMIT_MAX, selection.needs_twin()).await?;
        let usage = if selection.needs_usage() {
            crate::usage::of_devices(&context, &page.devices).await?
        } else {
            Default::default()
        };
        let bytes_before = bytes;
        for FoundDevice { view, twin } in &page.devices {
            let usage = usage.get(&view.id).copied().unwrap_or_default();
            let last_seen = view.last_telemetry_at.map(node_base::rfc3339::text);
            let mut values = vec![to_raw_value(view.id.as_str()).ok(), to_raw_value(&last_seen).ok()];
            let value = |field| selection::value(field, view, twin.as_ref(), usage);
            values.extend(fields.iter().map(value));
            bytes += csv.add(&values);
            rows += 1;
            if rows > UPLOADED_FILE_LINES_MAX || bytes > UPLOADED_FILE_BYTES_MAX {
                let detail = "the file would exceed 200,000 devices or 32 MiB; narrow the condition, select fewer \
                              fields, or use `holdfast device export`";
                return Err(HttpProblem::new(ProblemKind::BadParameter, detail));
            }
        }
        let budget = &context.app.response_budget;
        let reservation = budget.try_reserve(context.tenant, bytes - bytes_before);
        reservations.push(reservation.ok_or_else(budget_exhausted)?);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    let text = web::block(move || csv.finish())
        .await
        .map_err(|_| HttpProblem::new(ProblemKind::Internal, "failed to write the file; report this as a bug"))?
        .map_err(|reason| {
            let detail = format!("these devices cannot be exported as CSV: {reason}. Export them as JSON Lines");
            HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", "select")
        })?;
    // The response gets a reservation of its own size instead of the page's.
    context.release_page();
    Ok(HttpResponse::Ok()
        .insert_header((CACHE_CONTROL, "no-store"))
        .content_type(node_formats::csv::output::MEDIA_TYPE)
        .body(text))
}
