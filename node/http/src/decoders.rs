//! Endpoints for payload decoders.

use actix_web::{web, HttpResponse};
use actors::payload::PayloadDecoder;
use cluster::catalog::{Definition, DefinitionKind};
use node_analytics::decoder_test;
use node_api::decoders::{DecoderBody, DecoderList, DecoderTestView, DecoderView};
use node_api::models::SampleParams;
use node_base::rfc3339;

use crate::body::HttpRequestBody;
use crate::context::HttpRequestContext;
use crate::definitions::{check_name, define, find, remove};
use crate::problem::{HttpProblem, ProblemKind};

const KIND: DefinitionKind = DefinitionKind::Decoder;

fn view(name: &str, definition: &Definition) -> DecoderView {
    DecoderView {
        name: name.to_owned(),
        decoder: serde_json::from_str(&definition.text).unwrap_or_default(),
        updated_at: rfc3339::text(definition.changed),
        by: definition.changed_by.clone(),
    }
}

#[utoipa::path(get, path = "/api/v1/decoders", tag = "telemetry", operation_id = "listDecoders",
    responses((status = 200, description = "All decoders of the tenant", body = DecoderList)))]
pub async fn list(context: HttpRequestContext) -> HttpResponse {
    let definitions = context.app.backend.definitions();
    let mut items: Vec<_> = definitions
        .for_tenant(context.tenant, KIND)
        .map(|(name, definition)| view(name, definition))
        .collect();
    items.iter_mut().for_each(|item| item.decoder.descriptor = None);
    HttpResponse::Ok().json(DecoderList { items })
}

#[utoipa::path(get, path = "/api/v1/decoders/{name}", tag = "telemetry", operation_id = "getDecoder",
    params(("name" = String, Path, description = "Decoder")),
    responses((status = 200, description = "The decoder", body = DecoderView),
        (status = 404, description = "The tenant has no such decoder")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(view(&name, &*find(&context, KIND, &name)?)))
}

#[utoipa::path(put, path = "/api/v1/decoders/{name}", tag = "telemetry", operation_id = "putDecoder",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._")), request_body = DecoderBody,
    responses((status = 200, description = "The decoder applies to new messages, and to those that the shards retain", body = DecoderView),
        (status = 409, description = "The limit on decoders is reached")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    check_name(&name)?;
    let text = crate::rules::rule_json(&body)?;
    let checked = web::block(move || PayloadDecoder::parse("", &text).map(|_| text)).await;
    let checked = checked.unwrap_or_else(|_| Err("descriptor: the set is malformed".to_owned()));
    let text = checked.map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, reason))?;
    Ok(HttpResponse::Ok().json(view(&name, &define(&context, (KIND, name.clone()), text, None).await?)))
}

#[utoipa::path(delete, path = "/api/v1/decoders/{name}", tag = "telemetry", operation_id = "deleteDecoder",
    params(("name" = String, Path, description = "Decoder")),
    responses((status = 204, description = "The decoder is deleted. Archived values remain"),
        (status = 404, description = "The tenant has no such decoder")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove(&context, (context.tenant, KIND, name.into_inner())).await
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
        return Err(crate::definitions::not_found(&(
            context.tenant,
            KIND,
            name.into_inner(),
        )));
    }
    let sample = crate::sample::admit(&context, None).await?;
    Ok(
        HttpResponse::Ok()
            .json(decoder_test::run(context.client(), decoders, tested.map(AsRef::as_ref), sample).await?),
    )
}
