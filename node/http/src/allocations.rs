//! Decodes, stores and encodes the allocation policy of an enrollment group.

use cluster::catalog::{DefinitionDraft, DefinitionType as _};
use node_api::enrollments::{AllocationSpec, AllocationTarget};
use node_auth::access::permission::Permission;
use node_auth::provisioning::allocation::Allocation;
use node_backend::DefinitionWriter;
use serde_json::json;

use super::auth::require_permission;
use super::context::HttpRequestContext;
use super::definitions::find;
use super::problem::{HttpProblem, ProblemKind};

/// # Errors
/// 403 for a tenant's token, because the group creates devices in other tenants; 400 for an invalid policy.
pub fn validate(context: &HttpRequestContext, spec: AllocationSpec) -> Result<Allocation, HttpProblem> {
    require_permission(&context.principal, Permission::TenantsWrite)?;
    if context.app.backend.level() < Allocation::KIND.properties().level {
        let detail = "allocation policies require all nodes to be upgraded; run `holdfast cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let invalid = |reason: String| {
        HttpProblem::new(ProblemKind::InvalidBody, format!("{reason}; nothing was changed")).with("field", "allocation")
    };
    let policy = serde_json::from_value(json!(spec.policy.to_ascii_lowercase()));
    let policy =
        policy.map_err(|_| invalid("the allocation policy must be static, hashed or geolatency".to_owned()))?;
    let targets = spec
        .targets
        .into_iter()
        .map(|it| (it.tenant, it.weight.unwrap_or(1)))
        .collect();
    let allocation = Allocation { policy, targets };
    let checked = allocation.check(context.tenant, &context.app.backend.tenants().borrow());
    checked.map(|()| allocation).map_err(|error| invalid(error.0))
}

pub async fn store(
    context: &HttpRequestContext,
    group: &str,
    allocation: Option<&Allocation>,
) -> Result<(), HttpProblem> {
    // The request's conditional headers apply to the enrollment group.
    let writer = DefinitionWriter {
        client: context.client(),
        by: context.actor(),
        condition: None,
    };
    if let Some(allocation) = allocation {
        let (draft, _) = DefinitionDraft::<Allocation>::parse(group, json!(allocation).to_string())?;
        writer.put(draft).await?;
    } else if exists(context, group) {
        writer.remove::<Allocation>(group).await?;
    }
    Ok(())
}

pub fn exists(context: &HttpRequestContext, group: &str) -> bool {
    find::<Allocation>(context, group).is_ok()
}

pub fn read(context: &HttpRequestContext, group: &str) -> Result<Option<Allocation>, HttpProblem> {
    Ok(find(context, group).ok().map(|stored| stored.read()).transpose()?)
}

pub fn read_or_skip(context: &HttpRequestContext, group: &str) -> Option<Allocation> {
    find::<Allocation>(context, group).ok()?.read_or_skip()
}

pub fn view(allocation: Allocation) -> AllocationSpec {
    let targets = allocation.targets.into_iter().map(|(tenant, weight)| AllocationTarget {
        tenant,
        weight: Some(weight),
    });
    AllocationSpec {
        policy: json!(allocation.policy).as_str().unwrap_or_default().to_owned(),
        targets: targets.collect(),
    }
}
