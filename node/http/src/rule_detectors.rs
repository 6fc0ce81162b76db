//! Chooses the anomaly detector of a submitted rule, for storing it and for backtests (`docs/adr/0153`).

use actors::rules::{DetectorKind, Rule};
use node_backend::DefinitionError;
use serde_json::{Map, Value};

use super::context::HttpRequestContext;
use super::problem::HttpProblem;

/// Gives `definition` its stored form. If it names no detector, it keeps that of the stored rule, and a new rule gets
/// `routine`. Returns a warning if a new rule cannot have that yet.
pub async fn choose(
    context: &HttpRequestContext,
    name: &str,
    definition: &mut Map<String, Value>,
) -> Result<Option<String>, HttpProblem> {
    let is_unspecified = DetectorKind::is_unspecified(definition);
    let kept = if is_unspecified {
        stored_kind(context, name).await?
    } else {
        None
    };
    if let Some(kind) = kept {
        kind.store_in(definition);
        return Ok(None);
    }
    if is_unspecified {
        DetectorKind::Routine.store_in(definition);
    }
    let obstacle = match DetectorKind::of(definition) {
        None => return Ok(None),
        Some(DetectorKind::Range) => None,
        Some(DetectorKind::Routine) => match routine_obstacle(context).await {
            None => return Ok(None),
            Some(obstacle) if is_unspecified => Some(obstacle),
            Some(obstacle) => return Err(DefinitionError::Conflict(obstacle).into()),
        },
    };
    DetectorKind::Range.store_in(definition);
    Ok(obstacle.map(|obstacle| {
        format!(
            "the rule uses the range detector, which does not learn routine events: {obstacle}, then put the rule \
             with detector = \"routine\""
        )
    }))
}

/// Names the detector in a stored definition, so that an exported rule keeps it. Below the feature level, the node that
/// receives the export may not know the key.
pub fn show(context: &HttpRequestContext, definition: &mut Map<String, Value>) {
    if context.app.backend.level() >= DetectorKind::Routine.level() {
        if let Some(kind) = DetectorKind::of(definition) {
            definition.insert(DetectorKind::KEY.to_owned(), kind.name().into());
        }
    }
}

async fn stored_kind(context: &HttpRequestContext, name: &str) -> Result<Option<DetectorKind>, HttpProblem> {
    let backend = &context.app.backend;
    // Another node may have just stored or deleted the rule.
    if !backend.sync_catalog(context.remaining()).await {
        return Err(DefinitionError::StaleCatalog.into());
    }
    let stored = backend.definitions().find::<Option<Rule>>(context.tenant, name);
    Ok(stored.and_then(|stored| DetectorKind::of(&stored.fields().ok()?)))
}

/// Why this cluster or the tenant's standby cannot run the routine detector, and what to do.
async fn routine_obstacle(context: &HttpRequestContext) -> Option<String> {
    let needed = DetectorKind::Routine.level();
    let mut place = String::new();
    if context.app.backend.level() >= needed {
        let stamps = &context.data_services().ok()?.stamps;
        let (_, standby) = stamps.roles_of(context.tenant)?;
        stamps.lacks_level(&standby, needed).await?;
        place = format!(" on stamp {standby}");
    }
    Some(format!(
        "the routine detector needs feature level {needed}; run `holdfast cluster upgrade --finish`{place}"
    ))
}
