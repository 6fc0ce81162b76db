//! Stores and removes definitions: rules, tables, models, decoders, SLOs and dashboards.

use std::sync::Arc;

use actix_web::HttpResponse;
use actors::time::Timestamp;
use cluster::catalog::{Definition, DefinitionChange, DefinitionKey, DefinitionKind};
use cluster::requests::alarms::AwaitRules;
use node_routes::definition::{is_valid_name, NAME_CHARS_MAX};

use crate::context::HttpRequestContext;
use crate::etag::{self, IfMatchHeader};
use crate::membership::admin;
use crate::problem::{HttpProblem, ProblemKind};

pub fn find(context: &HttpRequestContext, kind: DefinitionKind, name: &str) -> Result<Arc<Definition>, HttpProblem> {
    let at = (context.tenant, kind, name.to_owned());
    context
        .app
        .backend
        .definitions()
        .get(&at)
        .cloned()
        .ok_or_else(|| not_found(&at))
}

pub fn not_found((_, kind, name): &DefinitionKey) -> HttpProblem {
    let problem = match kind {
        DefinitionKind::Model => ProblemKind::ModelNotFound,
        DefinitionKind::Decoder => ProblemKind::DecoderNotFound,
        DefinitionKind::Slo => ProblemKind::SloNotFound,
        DefinitionKind::Dashboard => ProblemKind::DashboardNotFound,
        _ => ProblemKind::RuleNotFound,
    };
    let (kind, known) = (kind.name(), format!("`holdfast {} list` shows them", kind.name()));
    HttpProblem::new(problem, format!("there is no {kind} {name:?}; {known}"))
}

pub fn check_name(name: &str) -> Result<(), HttpProblem> {
    match is_valid_name(name) {
        true => Ok(()),
        false => {
            let detail = format!("a name must have 1 to {NAME_CHARS_MAX} letters, digits and -._");
            Err(HttpProblem::new(ProblemKind::InvalidBody, detail))
        }
    }
}

pub async fn define(
    context: &HttpRequestContext,
    (kind, name): (DefinitionKind, String),
    text: String,
    if_revision: Option<u64>,
) -> Result<Definition, HttpProblem> {
    let at = (context.tenant, kind, name);
    let change = DefinitionChange::Put {
        at: at.clone(),
        text,
        changed: Timestamp(0),
        changed_by: String::new(),
        if_revision,
    };
    let definition = admin(context, Box::new(change)).await?.definition;
    // Wait until the leaders have the rule, so that it applies to messages sent after the response. A node that does
    // not respond in time leads no shard.
    let backend = &context.app.backend;
    let timeout = AwaitRules::TIMEOUT.min(context.remaining());
    let mut nodes = backend.leaders();
    nodes.insert(backend.node());
    let known = nodes
        .into_iter()
        .map(|node| backend.ask(node, AwaitRules(definition.revision).into(), timeout));
    futures::future::join_all(known).await;
    Ok(definition)
}

pub async fn remove(context: &HttpRequestContext, at: DefinitionKey) -> Result<HttpResponse, HttpProblem> {
    if context.app.backend.definitions().get(&at).is_none() {
        return Err(not_found(&at));
    }
    admin(context, Box::new(DefinitionChange::Remove { at })).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Returns the revision that a conditional request expects; 0 means that the definition must not exist.
pub fn expected_revision(
    context: &HttpRequestContext,
    kind: DefinitionKind,
    name: &str,
) -> Result<Option<u64>, HttpProblem> {
    if etag::must_be_absent(context.headers())? {
        return Ok(Some(0));
    }
    match etag::if_match(context.headers())? {
        IfMatchHeader::Absent => Ok(None),
        IfMatchHeader::Version(revision) => Ok(Some(revision)),
        IfMatchHeader::Any => {
            let definitions = context.app.backend.definitions();
            let known = definitions.get(&(context.tenant, kind, name.to_owned()));
            let absent = || {
                HttpProblem::new(
                    ProblemKind::PreconditionFailed,
                    format!("there is no {} {name:?}", kind.name()),
                )
            };
            known.map(|known| Some(known.revision)).ok_or_else(absent)
        }
    }
}
