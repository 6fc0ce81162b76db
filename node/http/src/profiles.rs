//! Endpoints for profiles, and the checks before a device is given one.

use std::sync::Arc;

use actix_web::{web, HttpResponse};
use actors::expr::{Expr, ExprDialect};
use actors::level::Level;
use actors::wire::text::quoted;
use cluster::catalog::{DefinitionKind, Definitions, StoredDefinition};
use node_api::profiles::{
    ProfileBody, ProfileDeleteParams, ProfileList, ProfileTestBody, ProfileTestView, ProfileView,
};
use node_base::rfc3339;
use node_profile_catalog::{views, ProfileLookupError, ProfileSource};
use node_profiles::{Profile, BUILT_IN_NAMES};

use crate::body::{HttpRequestBody, JSON};
use crate::context::{params, HttpRequestContext};
use crate::definitions::{find, not_found, remove, tagged, writer, ConditionHeaders};
use crate::problem::{HttpProblem, ProblemKind};
use crate::{query, stale_catalog, standby_level};

#[utoipa::path(get, path = "/api/v1/profiles", tag = "devices", operation_id = "listProfiles",
    responses((status = 200, description = "The built-in profiles and those of the tenant", body = ProfileList)))]
pub async fn list(context: HttpRequestContext) -> HttpResponse {
    let definitions = context.app.backend.definitions();
    let stored = definitions.list::<ProfileSource>(context.tenant);
    let mut items: Vec<_> = BUILT_IN_NAMES.into_iter().filter_map(views::built_in).collect();
    items.extend(stored.map(|stored| view(&definitions, &stored)));
    items.iter_mut().for_each(|item| item.source = None);
    HttpResponse::Ok().json(ProfileList { items })
}

#[utoipa::path(get, path = "/api/v1/profiles/{name}", tag = "devices", operation_id = "getProfile",
    params(("name" = String, Path, description = "Profile")),
    responses((status = 200, description = "The profile with its source", body = ProfileView),
        (status = 404, description = "There is no such profile")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    if let Some(view) = views::built_in(&name) {
        return Ok(HttpResponse::Ok().json(view));
    }
    let definitions = context.app.backend.definitions();
    let stored = definitions.find::<ProfileSource>(context.tenant, &name);
    let stored = stored.ok_or_else(|| not_found(DefinitionKind::Profile, &name))?;
    Ok(tagged(&stored).json(view(&definitions, &stored)))
}

#[utoipa::path(put, path = "/api/v1/profiles/{name}", tag = "devices", operation_id = "putProfile",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._; not the name of a built-in profile"), ConditionHeaders),
    request_body = ProfileBody,
    responses((status = 200, description = "The profile is stored, and also applies to connected devices", body = ProfileView),
        (status = 400, description = "The profile is invalid; `line` and `key` locate the error"),
        (status = 409, description = "The limit on profiles is reached")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    ProfileSource::check_name(&name)?;
    let body: ProfileBody = body.object(&[JSON])?;
    let profile = compile(&body.source)?;
    let draft = ProfileSource::draft(&name, &body.source)?;
    standby_level::require(&context, "a profile", Level::PROFILES).await?;
    let stored = writer(&context)?.put(draft).await?;
    Ok(tagged(&stored).json(with_last_change(views::describe(&name, &profile), &stored)))
}

#[utoipa::path(delete, path = "/api/v1/profiles/{name}", tag = "devices", operation_id = "deleteProfile",
    params(("name" = String, Path, description = "Profile"), ProfileDeleteParams, ConditionHeaders),
    responses((status = 204, description = "The profile is deleted"),
        (status = 400, description = "The profile is built in"),
        (status = 404, description = "The tenant has no such profile"),
        (status = 409, description = "Devices have the profile; `devices` is their number")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let params: ProfileDeleteParams = params(&context.request)?;
    if node_profiles::built_in(&name).is_some() {
        let detail = format!("{name} is a built-in profile, which cannot be deleted");
        return Err(HttpProblem::new(ProblemKind::BadParameter, detail));
    }
    find::<ProfileSource>(&context, &name)?;
    if !params.force {
        check_unused(&context, &name).await?;
    }
    remove::<ProfileSource>(&context, &name).await
}

#[utoipa::path(post, path = "/api/v1/profile-tests", tag = "devices", operation_id = "testProfile", request_body = ProfileTestBody,
    responses((status = 200, description = "What the profile does with the message. Nothing is stored", body = ProfileTestView),
        (status = 400, description = "The source is invalid; `line` and `key` locate the error"),
        (status = 404, description = "There is no such profile")))]
pub async fn test(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let body: ProfileTestBody = body.object(&[JSON])?;
    let profile = match (&body.profile, &body.source) {
        (Some(name), None) => node_profile_catalog::find(&context.app.backend.definitions(), context.tenant, name)
            .map_err(|error| lookup_problem(&error))?,
        (None, Some(source)) => Arc::new(compile(source)?),
        _ => {
            let detail = "send either `profile` with a name or `source` with TOML";
            return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
        }
    };
    Ok(HttpResponse::Ok().json(views::test(&profile, &body.topic, body.payload.as_bytes())))
}

/// Checks, once for a request, that the cluster and the tenant's standby can store a device's profile. Updates this
/// node's catalog if it lacks one of the `names`, which may have just been stored through another node.
pub async fn prepare_assignment(context: &HttpRequestContext, names: &[&str]) -> Result<(), HttpProblem> {
    if names.is_empty() {
        return Ok(());
    }
    let backend = &context.app.backend;
    let is_behind = backend.level() < Level::PROFILES || names.iter().any(|name| check_known(context, name).is_err());
    if is_behind && !backend.sync_catalog(context.remaining()).await {
        return Err(stale_catalog::not_current());
    }
    if backend.level() < Level::PROFILES {
        let detail =
            "profiles need a finished upgrade: upgrade all nodes, then run `holdfast cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    standby_level::require(context, "a profile", Level::PROFILES).await
}

/// Fails unless a device can be given this profile. Call [`prepare_assignment`] first.
pub fn check_known(context: &HttpRequestContext, name: &str) -> Result<(), HttpProblem> {
    let definitions = context.app.backend.definitions();
    let stored = definitions.for_tenant(context.tenant, DefinitionKind::Profile);
    let mut names: Vec<&str> = stored.map(|(name, _)| name).collect();
    names.extend(BUILT_IN_NAMES);
    if names.contains(&name) {
        return Ok(());
    }
    let advice = match names.iter().find(|known| known.eq_ignore_ascii_case(name.trim())) {
        Some(known) => format!("did you mean {known}?"),
        None => "`holdfast profile list` shows them".to_owned(),
    };
    let detail = format!("profile: there is no profile {}; {advice}", quoted(name));
    Err(HttpProblem::new(ProblemKind::InvalidBody, detail))
}

/// `name` is that of a stored profile, so it needs no escaping.
async fn check_unused(context: &HttpRequestContext, name: &str) -> Result<(), HttpProblem> {
    let condition = format!("profile = '{name}'");
    let filter = Expr::parse(&condition, ExprDialect::Device).map_err(query::bad_filter)?;
    let count = query::count(context, Some(filter), Vec::new()).await?.total;
    let users = match count {
        0 => return Ok(()),
        1 => "1 device has".to_owned(),
        _ => format!("{count} devices have"),
    };
    let detail = format!(
        "{users} the profile {name} and could not connect without it; `holdfast device list --where \"{condition}\"` \
         shows which. Assign another profile first, or delete it anyway with --force (force=true)"
    );
    Err(HttpProblem::new(ProblemKind::ProfileInUse, detail).with("devices", count))
}

fn compile(source: &str) -> Result<Profile, HttpProblem> {
    Profile::parse(source).map_err(|error| {
        HttpProblem::new(ProblemKind::InvalidBody, error.to_string())
            .with("line", error.line as u64)
            .with("key", error.key.as_str())
    })
}

fn lookup_problem(error: &ProfileLookupError) -> HttpProblem {
    let kind = match error {
        ProfileLookupError::Unknown(_) => ProblemKind::ProfileNotFound,
        ProfileLookupError::Unreadable { .. } => ProblemKind::ClusterConflict,
    };
    HttpProblem::new(kind, error.to_string())
}

/// An unreadable profile is shown with its error and its source, so that it can be corrected.
fn view(definitions: &Definitions, stored: &StoredDefinition<ProfileSource>) -> ProfileView {
    let view = match node_profile_catalog::find(definitions, stored.tenant, &stored.name) {
        Ok(profile) => views::describe(&stored.name, &profile),
        Err(error) => ProfileView {
            name: stored.name.clone(),
            source: stored.fields::<ProfileBody>().ok().map(|body| body.source),
            error: Some(error.to_string()),
            ..ProfileView::default()
        },
    };
    with_last_change(view, stored)
}

fn with_last_change(view: ProfileView, stored: &StoredDefinition<ProfileSource>) -> ProfileView {
    ProfileView {
        updated_at: Some(rfc3339::text(stored.record.changed)),
        by: Some(stored.record.changed_by.clone()),
        ..view
    }
}
