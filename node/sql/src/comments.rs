//! Derives the comments of telemetry columns from the tenant's device models.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::expr::{FieldPath, NameRoot};
use actors::id::TenantId;
use cluster::api::CountQuery;
use dtdl::{ContentKind, ModelField, ModelLibrary};
use node_backend::Backend;

/// How many differing definitions of one field a comment lists.
const DEFINITIONS_MAX: usize = 4;

/// Catalog queries of clients must stay fast, and must work while a shard is down.
const COUNT_DEADLINE: Duration = Duration::from_secs(1);

/// The model ids of the tenant's devices; empty if they are not known in time.
pub async fn models_in_use(backend: &dyn Backend, tenant: TenantId) -> BTreeSet<String> {
    if backend.rules().schemas(tenant).models.is_empty() {
        return BTreeSet::new();
    }
    let by = vec![FieldPath {
        root: NameRoot::Model,
        steps: Vec::new(),
    }];
    let count = backend
        .count_devices(CountQuery::new(tenant, None, by), COUNT_DEADLINE)
        .await
        .unwrap_or_default();
    count
        .groups
        .keys()
        .flatten()
        .flat_map(|label| serde_json::from_str(label))
        .collect()
}

/// One comment for each path, from the models `in_use`, or from all if that is empty.
/// If models disagree about a field, the comment names them.
pub fn column_comments(models: &ModelLibrary, in_use: &BTreeSet<String>, paths: &[Vec<String>]) -> Vec<Option<String>> {
    let mut labels: BTreeMap<_, BTreeMap<String, &str>> =
        paths.iter().map(|path| (path.clone(), BTreeMap::new())).collect();
    for (id, model) in models
        .ids()
        .filter(|id| in_use.is_empty() || in_use.contains(*id))
        .filter_map(|id| Some((id, models.get(id)?)))
    {
        for field in model
            .fields()
            .iter()
            .filter(|field| field.kind == ContentKind::Telemetry)
        {
            let nested = field.component.iter().chain(&field.path).cloned().collect();
            for path in [&field.path, &nested] {
                if let Some(found) = labels.get_mut(path).filter(|found| found.len() <= DEFINITIONS_MAX) {
                    found.extend(label(field).map(|label| (label, id)));
                }
            }
        }
    }
    let comment = |found: &BTreeMap<String, &str>| match found.len() {
        0 | 1 => found.keys().next().cloned(),
        _ => Some(
            found
                .iter()
                .take(DEFINITIONS_MAX)
                .map(|(label, id)| format!("{label} in {id}"))
                .chain((found.len() > DEFINITIONS_MAX).then(|| "and others".to_owned()))
                .collect::<Vec<_>>()
                .join(", "),
        ),
    };
    paths.iter().map(|path| comment(&labels[path])).collect()
}

fn label(field: &ModelField) -> Option<String> {
    let name = field.display_name.as_ref().or(field.path.last())?;
    match &field.unit_symbol {
        Some(unit) => Some(format!("{name} ({unit})")),
        None => field.display_name.clone(),
    }
}
