//! Endpoints that store and read device models.

pub mod assignment;
pub mod findings;
pub mod report;
pub mod settings;

use std::sync::Arc;

use actix_web::http::StatusCode;
use actix_web::{web, HttpResponse};
use actors::expr::Expr;
use actors::level::Level;
use actors::payload::StandingAssignment;
use actors::rules::RuleSet;
use cluster::catalog::{
    Definition, DefinitionDraft, DefinitionKind, Definitions, ModelDocument, StoredDefinition, UnreadableDefinition,
};
use dtdl::{ContentKind, DeviceModel, ModelField, ModelLibrary};
use node_analytics::models::enforcement::enforcement;
use node_analytics::models::validation::ModelValidator;
use node_api::models::{
    ForceParam, ModelEnforcement, ModelFieldView, ModelList, ModelParams, ModelPutParams, ModelView,
};
use node_backend::DefinitionWriter;
use node_base::rfc3339;
use serde_json::Value;

use crate::body::{HttpRequestBody, JSON};
use crate::context::{params, HttpRequestContext};
use crate::definitions::{all, find, not_found, or_skip, remove, tagged, writer, ConditionHeaders};
use crate::problem::{HttpProblem, ProblemKind};
use crate::respond::bad_param;

/// How many errors or models a message lists.
const LISTED_MAX: usize = 10;

fn library(context: &HttpRequestContext) -> Arc<ModelLibrary> {
    context.app.backend.rules().schemas(context.tenant).models.clone()
}

/// `None` if this node may not have installed the model yet.
fn installed(
    rules: &RuleSet,
    definitions: &Definitions,
    stored: &StoredDefinition<ModelDocument>,
) -> Result<Option<Arc<DeviceModel>>, UnreadableDefinition> {
    let model = rules.schemas(stored.tenant).models.get(&stored.name);
    if model.is_none() && rules.definitions_version == definitions.version {
        return Err(stored.unreadable("it is invalid, or refers to a missing model"));
    }
    Ok(model)
}

fn resolve(context: &HttpRequestContext, id: &str) -> Result<Arc<DeviceModel>, HttpProblem> {
    let missing = || not_found(DefinitionKind::Model, id);
    let definitions = context.app.backend.definitions();
    let stored = definitions.find(context.tenant, id).ok_or_else(missing)?;
    installed(&context.app.backend.rules(), &definitions, &stored)?.ok_or_else(missing)
}

/// `None` if the tenant has no models, or the request has `force=true`.
pub fn validator(context: &HttpRequestContext) -> Result<Option<ModelValidator<'_>>, HttpProblem> {
    let models = library(context);
    if models.is_empty() {
        return Ok(None);
    }
    let client = context.client();
    match params::<ForceParam>(&context.request)?.force.as_deref() {
        None | Some("false") => Ok(Some(ModelValidator { client, models })),
        Some("true") => Ok(None),
        Some(other) => Err(bad_param("force", other, "true or false")),
    }
}

/// For the definitions that accompany a model. The request's conditional headers refer to the model.
fn unconditional_writer(context: &HttpRequestContext) -> DefinitionWriter<'_> {
    DefinitionWriter {
        client: context.client(),
        by: context.actor(),
        condition: None,
    }
}

fn enforcement_of(context: &HttpRequestContext, id: &str) -> ModelEnforcement {
    enforcement(&context.app.backend.definitions(), context.tenant, id)
}

fn has_model(id: &str) -> Result<Expr, HttpProblem> {
    node_analytics::models::has_model(id).map_err(crate::query::bad_filter)
}

/// Resolving many models takes too long for the HTTP thread.
async fn blocking<T: Send + 'static>(task: impl FnOnce() -> T + Send + 'static) -> Result<T, HttpProblem> {
    web::block(task)
        .await
        .map_err(|error| HttpProblem::new(ProblemKind::Internal, error.to_string()))
}

pub fn listed(items: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    items
        .into_iter()
        .take(LISTED_MAX)
        .map(|item| item.to_string())
        .collect()
}

fn view(model: &DeviceModel, definition: &Definition, enforcement: ModelEnforcement) -> ModelView {
    let count = |kind| {
        model
            .fields()
            .iter()
            .filter(|field| field.kind == kind && field.path.len() == 1)
            .count()
    };
    ModelView {
        id: model.id.clone(),
        display_name: model.display_name.clone(),
        dtdl_version: model.dtdl_version,
        telemetry: count(ContentKind::Telemetry),
        properties: count(ContentKind::Property),
        commands: count(ContentKind::Command),
        enforcement,
        updated_at: rfc3339::text(definition.changed),
        by: definition.changed_by.clone(),
        fields: Vec::new(),
        warnings: Vec::new(),
    }
}

fn field_view(field: &ModelField) -> ModelFieldView {
    let ModelField {
        kind,
        component,
        path,
        schema,
        writable,
        display_name,
        unit,
        unit_symbol,
        ..
    } = field.clone();
    let separator = if kind == ContentKind::Command { "*" } else { "." };
    let path = component.map(|name| name + separator).unwrap_or_default() + &path.join(".");
    ModelFieldView {
        kind: kind.name().to_owned(),
        path,
        schema,
        writable,
        display_name,
        unit,
        unit_symbol,
    }
}

#[utoipa::path(get, path = "/api/v1/models", tag = "models", operation_id = "listModels",
    responses((status = 200, description = "All models of the tenant", body = ModelList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let definitions = context.app.backend.definitions();
    let rules = context.app.backend.rules();
    let tenant = context.tenant;
    let list = blocking(move || {
        let mut items = Vec::new();
        for stored in definitions.list(tenant) {
            let model = or_skip(installed(&rules, &definitions, &stored)).flatten();
            items.extend(
                model.map(|model| view(&model, &stored.record, enforcement(&definitions, tenant, &stored.name))),
            );
        }
        ModelList { items }
    });
    Ok(HttpResponse::Ok().json(list.await?))
}

#[utoipa::path(get, path = "/api/v1/models/{id}", tag = "models", operation_id = "getModel",
    params(("id" = String, Path, description = "The model's DTMI"), ModelParams),
    responses((status = 200, description = "The DTDL document, a `ModelView` or a JSON Schema", body = Value),
        (status = 404, description = "The tenant has no such model")))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let stored = find::<ModelDocument>(&context, &id)?;
    Ok(match params::<ModelParams>(&context.request)?.format.as_deref() {
        None | Some("dtdl") => tagged(&stored).content_type(JSON).body(stored.record.text.clone()),
        Some("json-schema") => tagged(&stored).json(resolve(&context, &id)?.json_schema()),
        Some("summary") => {
            let model = resolve(&context, &id)?;
            tagged(&stored).json(ModelView {
                fields: model.fields().iter().map(field_view).collect(),
                ..view(&model, &stored.record, enforcement_of(&context, &id))
            })
        }
        Some(other) => return Err(bad_param("format", other, "dtdl, summary or json-schema")),
    })
}

#[utoipa::path(put, path = "/api/v1/models/{id}", tag = "models", operation_id = "putModel",
    params(("id" = String, Path, description = "The interface's `@id`"), ModelPutParams, ConditionHeaders),
    request_body(content = Value, description = "One DTDL v2 or v3 interface. The models that it refers to must exist"),
    responses((status = 201, description = "The model is stored", body = ModelView),
        (status = 200, description = "An identical model exists", body = ModelView),
        (status = 409, description = "This version exists with other content, or a limit on models is reached")))]
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let invalid = |detail: String| HttpProblem::new(ProblemKind::InvalidBody, detail);
    let document = match body.json::<Value>(&[JSON, "application/ld+json"])? {
        Value::Array(mut only) if only.len() == 1 => only.remove(0),
        Value::Array(_) => {
            return Err(invalid(
                "send one interface per request, or use `holdfast model put PATH`".to_owned(),
            ))
        }
        document => document,
    };
    let (text, library) = (document.to_string(), library(&context));
    let checked = blocking(move || library.check(&[document], false)).await?;
    let model = &checked
        .models
        .first()
        .ok_or_else(|| invalid(listed(&checked.errors).join("\n")))?
        .model;
    if model.id != *id {
        return Err(invalid(format!("@id is {}, but the path names {id}", model.id)));
    }
    let writer = writer(&context)?;
    let if_revision = writer.check::<ModelDocument>(&id).await?;
    let requested = params::<ModelPutParams>(&context.request)?.enforcement;
    // A stale catalog must not take a stored model for a new one, and reset its setting.
    if !context.app.backend.sync_catalog(context.remaining()).await {
        return Err(crate::stale_catalog::not_current());
    }
    let known = find::<ModelDocument>(&context, &id).ok();
    let is_identical = known.as_ref().is_some_and(|stored| stored.record.text == text);
    // The setting comes first, so that a model that should report is never enforced.
    if known.is_none() || is_identical && requested.is_some() {
        settings::store(&context, &id, requested).await?;
    }
    let (status, stored) = match known {
        Some(stored) if is_identical => (StatusCode::OK, stored),
        _ => {
            let (draft, _) = DefinitionDraft::parse(&id, text)?;
            (StatusCode::CREATED, writer.commit(draft, if_revision).await?)
        }
    };
    let (enforcement, mut warnings) = (enforcement_of(&context, &id), listed(&checked.warnings));
    if enforcement == ModelEnforcement::Report {
        let standby = crate::standby_level::standby_below(&context, Level::MODEL_ADOPTION).await;
        let warning = standby.map(|standby| {
            format!("the standby {standby} is not fully upgraded, and may enforce this model after a failover")
        });
        // The CLI checks documents itself, and shows only the header.
        crate::warnings::set(&context, warning.iter().cloned());
        warnings.extend(warning);
    }
    Ok(tagged(&stored).status(status).json(ModelView {
        warnings,
        ..view(model, &stored.record, enforcement)
    }))
}

#[utoipa::path(delete, path = "/api/v1/models/{id}", tag = "models", operation_id = "deleteModel",
    params(("id" = String, Path, description = "The model's DTMI"), ConditionHeaders),
    responses((status = 204, description = "The model is deleted. Its devices keep its id, and are no longer validated"),
        (status = 404, description = "The tenant has no such model"),
        (status = 409, description = "Another model or a standing assignment refers to it")))]
pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (library, deleted) = (library(&context), id.clone());
    let dependents = listed(blocking(move || library.dependents(&deleted)).await?);
    if !dependents.is_empty() {
        let detail = format!("{id} is used by {}; delete those first", dependents.join(", "));
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let mut assignments = all::<StandingAssignment>(&context).into_iter();
    if assignments.any(|stored| stored.read_or_skip().is_some_and(|it| it.model == *id)) {
        let detail =
            format!("{id} has a standing assignment; delete that first with `holdfast model assignments --delete ID`");
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let response = remove::<ModelDocument>(&context, &id).await?;
    settings::store(&context, &id, None).await?;
    Ok(response)
}
