//! The endpoint that sets whether a model is enforced.

use actix_web::{web, HttpResponse};
use actors::level::Level;
use cluster::catalog::{DefinitionDraft, ModelDocument};
use node_analytics::models::enforcement::ModelSettings;
use node_api::models::{ModelEnforcement, ModelSettingsBody, ModelView};
use node_backend::DefinitionError;
use serde_json::json;

use crate::body::{HttpRequestBody, JSON};
use crate::context::HttpRequestContext;
use crate::definitions::find;
use crate::problem::HttpProblem;

#[utoipa::path(put, path = "/api/v1/models/{id}/settings", tag = "models", operation_id = "putModelSettings",
    params(("id" = String, Path, description = "The model's DTMI")), request_body = ModelSettingsBody,
    responses((status = 200, description = "The setting applies to later writes. The model's version does not change", body = ModelView),
        (status = 404, description = "The tenant has no such model"),
        (status = 409, description = "A node runs an older version")))]
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let ModelSettingsBody { enforcement } = body.object(&[JSON])?;
    let (model, stored) = (super::resolve(&context, &id)?, find::<ModelDocument>(&context, &id)?);
    store(&context, &id, Some(enforcement)).await?;
    Ok(HttpResponse::Ok().json(super::view(&model, &stored.record, enforcement)))
}

/// `None` deletes the settings, if there are any.
pub(super) async fn store(
    context: &HttpRequestContext,
    id: &str,
    enforcement: Option<ModelEnforcement>,
) -> Result<(), HttpProblem> {
    let writer = super::unconditional_writer(context);
    match enforcement {
        Some(enforcement) => {
            crate::standby_level::require(context, "the enforcement setting", Level::MODEL_ADOPTION).await?;
            let text = json!(ModelSettingsBody { enforcement }).to_string();
            writer.put(DefinitionDraft::<ModelSettings>::parse(id, text)?.0).await?;
        }
        None if find::<ModelSettings>(context, id).is_ok() => match writer.remove::<ModelSettings>(id).await {
            Ok(()) | Err(DefinitionError::Missing(_)) => {}
            Err(error) => return Err(error.into()),
        },
        None => {}
    }
    Ok(())
}
