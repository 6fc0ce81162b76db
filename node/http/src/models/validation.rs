//! Rejects desired properties, method calls and jobs that contradict the model of a device, unless `force=true`.

use std::collections::BTreeSet;
use std::sync::Arc;

use actors::device::jobs::JobAction;
use actors::device::{SectionWrite, TwinSection};
use actors::expr::{Expr, ExprDialect, FieldPath, NameRoot};
use actors::id::{DeviceId, DeviceKey};
use cluster::api::{CountQuery, DeviceQuery};
use dtdl::{DeviceModel, FieldMismatch, ModelLibrary};
use futures::StreamExt as _;
use node_api::models::ForceParam;
use serde_json::{json, Value};

use crate::context::{params, HttpRequestContext};
use crate::problem::{AccessKind, HttpProblem, ProblemKind};

const CONCURRENT_READS: usize = 64;
/// For longer lists, a search is faster than reading each twin.
const READ_TWINS_MAX: usize = 1_000;

/// What an operator sends to devices.
pub enum DeviceWrite<'a> {
    Desired(Value),
    Method(&'a str, Value),
}

impl<'a> DeviceWrite<'a> {
    /// `None` for actions that models do not describe.
    pub fn of_job(action: &'a JobAction) -> Option<Self> {
        match action {
            JobAction::Twin { desired, .. } => serde_json::from_str(desired.as_ref()?).ok().map(Self::Desired),
            JobAction::Method { name, payload, .. } => Some(Self::Method(name, serde_json::from_str(payload).ok()?)),
            _ => None,
        }
    }

    fn check(&self, model: &DeviceModel) -> Result<(), HttpProblem> {
        let (section, found) = match self {
            Self::Desired(patch) => ("desired.", model.check_desired(patch)),
            Self::Method(name, payload) => ("", model.check_command(name, payload)),
        };
        let path = |mismatch: &FieldMismatch| format!("{section}{}", mismatch.path);
        let Some(first) = found.first() else { return Ok(()) };
        let lines = super::listed(found.iter().map(|it| format!("{}: {}", path(it), it.detail))).join("; ");
        let detail = format!(
            "{lines} (model {}); to send it anyway, add --force (force=true)",
            model.id
        );
        let all: Value = found
            .iter()
            .map(|it| json!({ "path": path(it), "kind": it.kind.name(), "detail": it.detail }))
            .collect();
        Err(HttpProblem::new(ProblemKind::ModelMismatch, detail)
            .with("model", model.id.clone())
            .with("path", path(first))
            .with("mismatches", all))
    }
}

/// `None` if there is nothing to validate.
fn enforced_models(context: &HttpRequestContext) -> Result<Option<Arc<ModelLibrary>>, HttpProblem> {
    let models = super::library(context);
    if models.is_empty() {
        return Ok(None);
    }
    match params::<ForceParam>(&context.request)?.force.as_deref() {
        None | Some("false") => Ok(Some(models)),
        Some("true") => Ok(None),
        Some(other) => Err(crate::respond::bad_param("force", other, "true or false")),
    }
}

/// `None` also for a device that does not exist.
pub async fn model_of(
    context: &HttpRequestContext,
    device: &DeviceKey,
) -> Result<Option<Arc<DeviceModel>>, HttpProblem> {
    let models = super::library(context);
    if models.is_empty() {
        return Ok(None);
    }
    match context.client().twin(device).await.map_err(HttpProblem::from) {
        Err(problem) if problem.kind == ProblemKind::DeviceNotFound => Ok(None),
        twin => Ok(twin?.model.and_then(|id| models.get(&id))),
    }
}

pub async fn check_twin(
    context: &HttpRequestContext,
    device: &DeviceKey,
    writes: &[SectionWrite],
) -> Result<(), HttpProblem> {
    let desired = writes.iter().find(|write| write.section == TwinSection::Desired);
    let Some((models, write)) = enforced_models(context)?.zip(desired) else {
        return Ok(());
    };
    let twin = context.client().twin(device).await?;
    // The device actor explains what is wrong with a malformed document.
    let (Some(model), Ok(mut patch @ Value::Object(_))) = (
        twin.model.and_then(|id| models.get(&id)),
        serde_json::from_str(&write.json),
    ) else {
        return Ok(());
    };
    remove_unchanged(
        &mut patch,
        &serde_json::from_str(&twin.sections[TwinSection::Desired as usize].json).unwrap_or_default(),
    );
    DeviceWrite::Desired(patch).check(&model)
}

/// Clients write back whole documents, which may contain forced values or those of a firmware job.
fn remove_unchanged(patch: &mut Value, stored: &Value) {
    if let Value::Object(members) = patch {
        members.retain(|name, value| *value != stored[name]);
        members
            .iter_mut()
            .for_each(|(name, value)| remove_unchanged(value, &stored[name]));
    }
}

pub async fn check_devices(
    context: &HttpRequestContext,
    devices: &[DeviceId],
    write: &DeviceWrite<'_>,
) -> Result<(), HttpProblem> {
    let Some(models) = enforced_models(context)? else {
        return Ok(());
    };
    if devices.len() > READ_TWINS_MAX {
        let devices = BTreeSet::from_iter(devices);
        for model in models_in_use(context, &models, None).await? {
            match write.check(&model) {
                Err(problem) if has_any_device(context, &model, &devices).await? => return Err(problem),
                _ => {}
            }
        }
        return Ok(());
    }
    let reads = futures::stream::iter(devices)
        .map(async |id| model_of(context, &DeviceKey::new(context.tenant, id.clone())).await);
    let mut reads = reads.buffer_unordered(CONCURRENT_READS);
    while let Some(model) = reads.next().await {
        model?.map_or(Ok(()), |model| write.check(&model))?;
    }
    Ok(())
}

/// Validates a write for all devices that satisfy `condition`. Empty selects all.
pub async fn check_fleet(
    context: &HttpRequestContext,
    condition: &str,
    write: &DeviceWrite<'_>,
) -> Result<(), HttpProblem> {
    let Some(models) = enforced_models(context)? else {
        return Ok(());
    };
    let filter = (!condition.is_empty()).then(|| Expr::parse_from_peer(condition, ExprDialect::Device));
    let filter = filter.transpose().map_err(crate::query::bad_filter)?;
    models_in_use(context, &models, filter)
        .await?
        .iter()
        .try_for_each(|model| write.check(model))
}

async fn models_in_use(
    context: &HttpRequestContext,
    models: &ModelLibrary,
    filter: Option<Expr>,
) -> Result<Vec<Arc<DeviceModel>>, HttpProblem> {
    let by = vec![FieldPath {
        root: NameRoot::Model,
        steps: Vec::new(),
    }];
    let query = CountQuery {
        tenant: context.tenant,
        after: None,
        filter,
        by,
    };
    let count = context
        .finish(
            context.app.backend.count_devices(query, context.remaining()),
            AccessKind::Read,
        )
        .await?;
    let ids = count
        .groups
        .keys()
        .flatten()
        .flat_map(|label| serde_json::from_str::<String>(label));
    Ok(ids.filter_map(|id| models.get(&id)).collect())
}

async fn has_any_device(
    context: &HttpRequestContext,
    model: &DeviceModel,
    devices: &BTreeSet<&DeviceId>,
) -> Result<bool, HttpProblem> {
    let mut after = None;
    loop {
        let query = DeviceQuery {
            tenant: context.tenant,
            after,
            limit: 1000,
            filter: Some(super::has_model(&model.id)?),
        };
        let page = context
            .finish(
                context.app.backend.find_devices(query, false, context.remaining()),
                AccessKind::Read,
            )
            .await?;
        let is_found = page.devices.iter().any(|found| devices.contains(&found.view.id));
        if is_found || page.next.is_none() {
            return Ok(is_found);
        }
        after = page.next;
    }
}
