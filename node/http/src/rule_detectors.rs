//! Chooses the anomaly detector of a submitted rule, for storing it and for backtests (`docs/internals/adr/0153`).

use actors::rules::{DetectorKind, Rule};
use node_backend::DefinitionError;
use serde_json::{Map, Value};

use super::context::HttpRequestContext;
use super::problem::HttpProblem;
use super::standby_level::standby_below;

/// Gives `definition` its stored form. If it names no detector, it keeps that of the stored rule, and a new rule gets
/// `routine`. Returns a warning if a new rule cannot have that yet.
pub async fn choose(
    context: &HttpRequestContext,
    name: &str,
    definition: &mut Map<String, Value>,
) -> Result<Option<String>, HttpProblem> {
    definition.remove(DetectorKind::GENERATION_KEY);
    let is_unspecified = DetectorKind::is_unspecified(definition);
    if !is_unspecified && DetectorKind::of(definition).is_none() {
        return Ok(None);
    }
    // Another node may have just stored or deleted the rule.
    if !context.app.backend.sync_catalog(context.remaining()).await {
        return Err(DefinitionError::StaleCatalog.into());
    }
    let definitions = context.app.backend.definitions();
    let stored = definitions.find::<Option<Rule>>(context.tenant, name);
    let mut stored: Map<String, Value> = stored.and_then(|it| it.fields().ok()).unwrap_or_default();
    let warning = match DetectorKind::of(&stored).filter(|_| is_unspecified) {
        Some(kind) => {
            kind.store_in(definition);
            None
        }
        None => choose_anew(context, definition, is_unspecified).await?,
    };
    // Devices may still have the detectors of a rule that was just deleted or turned off.
    let is_on = definition.get("mode").is_none_or(|mode| mode != "off");
    if is_on && DetectorKind::of(definition) == Some(DetectorKind::Routine) {
        let generation = stored.remove(DetectorKind::GENERATION_KEY);
        let generation = generation.unwrap_or(definitions.version.into());
        definition.insert(DetectorKind::GENERATION_KEY.to_owned(), generation);
    }
    Ok(warning)
}

async fn choose_anew(
    context: &HttpRequestContext,
    definition: &mut Map<String, Value>,
    is_unspecified: bool,
) -> Result<Option<String>, HttpProblem> {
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
    definition.remove(DetectorKind::GENERATION_KEY);
    if context.app.backend.level() >= DetectorKind::Routine.level() {
        if let Some(kind) = DetectorKind::of(definition) {
            definition.insert(DetectorKind::KEY.to_owned(), kind.name().into());
        }
    }
}

/// Why this cluster or the tenant's standby cannot run the routine detector, and what to do.
async fn routine_obstacle(context: &HttpRequestContext) -> Option<String> {
    let needed = DetectorKind::Routine.level();
    let mut place = String::new();
    if context.app.backend.level() >= needed {
        place = format!(" on stamp {}", standby_below(context, needed).await?);
    }
    Some(format!(
        "the routine detector needs feature level {needed}; run `holdfast cluster upgrade --finish`{place}"
    ))
}
