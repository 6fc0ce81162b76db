//! Endpoints that compare stored telemetry with a model, or draft a model from it.

use actix_web::{web, HttpResponse};
use node_analytics::models::report;
use node_api::models::{ModelDraft, ModelReport, SampleParams};

use crate::context::HttpRequestContext;
use crate::problem::HttpProblem;
use crate::sample;

#[utoipa::path(get, path = "/api/v1/models/{id}/report", tag = "models", operation_id = "getModelReport",
    params(("id" = String, Path, description = "The model's DTMI"), SampleParams),
    responses((status = 200, description = "How the stored telemetry of the model's devices differs from it", body = ModelReport),
        (status = 404, description = "The tenant has no such model")))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let model = super::resolve(&context, &id)?;
    let sample = sample::admit(&context, Some(super::has_model(&id)?)).await?;
    Ok(HttpResponse::Ok().json(report::compare(context.client(), &id, &model, sample).await?))
}

#[utoipa::path(get, path = "/api/v1/models/{id}/draft", tag = "models", operation_id = "inferModel",
    params(("id" = String, Path, description = "The DTMI for the draft"), SampleParams),
    responses((status = 200, description = "A model inferred from stored telemetry. It is not stored", body = ModelDraft)))]
pub async fn draft(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    if !dtdl::is_model_id(&id) {
        return Err(crate::respond::bad_param("id", &id, "a DTMI such as dtmi:acme:Pump;1"));
    }
    let sample = sample::admit(&context, None).await?;
    Ok(HttpResponse::Ok().json(report::draft(context.client(), &id, sample).await?))
}
