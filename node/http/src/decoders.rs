//! Endpoints for payload decoders.

use actix_web::{web, HttpResponse};
use actors::payload::PayloadDecoder;
use cluster::catalog::{DefinitionDraft, DefinitionKind, InvalidDefinition, StoredDefinition, UnreadableDefinition};
use node_analytics::decoder_test;
use node_api::decoders::{DecoderBody, DecoderList, DecoderTestView, DecoderView};
use node_api::models::SampleParams;
use node_base::rfc3339;

use crate::body::HttpRequestBody;
use crate::context::HttpRequestContext;
use crate::definitions::{all, find, not_found, or_skip, remove, tagged, writer, ConditionHeaders};
use crate::problem::{HttpProblem, ProblemKind};

const KIND: DefinitionKind = DefinitionKind::Decoder;

fn view(stored: &StoredDefinition<PayloadDecoder>) -> Result<DecoderView, UnreadableDefinition> {
    Ok(DecoderView {
        name: stored.name.clone(),
        decoder: stored.fields()?,
        updated_at: rfc3339::text(stored.record.changed),
        by: stored.record.changed_by.clone(),
    })
}

#[utoipa::path(get, path = "/api/v1/decoders", tag = "telemetry", operation_id = "listDecoders",
    responses((status = 200, description = "All decoders of the tenant", body = DecoderList)))]
pub async fn list(context: HttpRequestContext) -> HttpResponse {
    let mut items: Vec<_> = all(&context).iter().map(view).filter_map(or_skip).collect();
    items.iter_mut().for_each(|item| item.decoder.descriptor = None);
    HttpResponse::Ok().json(DecoderList { items })
}

#[utoipa::path(get, path = "/api/v1/decoders/{name}", tag = "telemetry", operation_id = "getDecoder",
    params(("name" = String, Path, description = "Decoder")),
    responses((status = 200, description = "The decoder", body = DecoderView),
        (status = 404, description = "The tenant has no such decoder")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let stored = find(&context, &name)?;
    Ok(tagged(&stored).json(view(&stored)?))
}

#[utoipa::path(put, path = "/api/v1/decoders/{name}", tag = "telemetry", operation_id = "putDecoder",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._"), ConditionHeaders), request_body = DecoderBody,
    responses((status = 200, description = "The decoder applies to new messages, and to those that the shards retain. Archived messages are decoded again in the background", body = DecoderView),
        (status = 409, description = "The limit on decoders is reached")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    KIND.check_name(&name)?;
    let text = crate::rules::rule_json(&body)?;
    let parsed = web::block(move || DefinitionDraft::<PayloadDecoder>::parse(&name, text)).await;
    let (draft, decoder) = parsed.map_err(|_| InvalidDefinition("descriptor: the set is malformed".to_owned()))??;
    let format = decoder.format();
    if context.app.backend.level() < format.level() {
        let detail = format!(
            "not every node supports the format {} yet; complete the upgrade with `holdfast cluster upgrade --finish`",
            format.name()
        );
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let stored = writer(&context)?.put(draft).await?;
    Ok(tagged(&stored).json(view(&stored)?))
}

#[utoipa::path(delete, path = "/api/v1/decoders/{name}", tag = "telemetry", operation_id = "deleteDecoder",
    params(("name" = String, Path, description = "Decoder"), ConditionHeaders),
    responses((status = 204, description = "The decoder is deleted. Archived values remain"),
        (status = 404, description = "The tenant has no such decoder")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove::<PayloadDecoder>(&context, &name).await
}

#[utoipa::path(get, path = "/api/v1/decoders/{name}/test", tag = "telemetry", operation_id = "testDecoder",
    params(("name" = String, Path, description = "Decoder, or `*` for all messages that are decoded as other than JSON"), SampleParams),
    responses((status = 200, description = "The result of decoding stored messages", body = DecoderTestView),
        (status = 404, description = "The tenant has no such decoder")))]
pub async fn test(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let rules = context.app.backend.rules();
    let decoders = &rules.schemas(context.tenant).decoders;
    let tested = decoders.all().iter().find(|decoder| decoder.name == *name);
    if tested.is_none() && *name != "*" {
        return Err(not_found(KIND, &name));
    }
    let sample = crate::sample::admit(&context, None).await?;
    Ok(
        HttpResponse::Ok()
            .json(decoder_test::run(context.client(), decoders, tested.map(AsRef::as_ref), sample).await?),
    )
}
