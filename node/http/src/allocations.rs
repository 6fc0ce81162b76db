//! Validates and stores the allocation policy of an enrollment group.

use std::collections::BTreeSet;

use actors::level::Level;
use actors::time::Timestamp;
use cluster::catalog::{DefinitionChange, DefinitionKind};
use node_api::enrollments::{AllocationSpec, AllocationTarget};
use node_auth::access::permission::Permission;
use node_auth::provisioning::allocation::{Allocation, AllocationPolicy};
use serde_json::json;

use super::auth::require_permission;
use super::context::HttpRequestContext;
use super::membership::admin;
use super::problem::{HttpProblem, ProblemKind};

const TARGETS_MAX: usize = 16;
const WEIGHT_MAX: u32 = 1_000;

/// # Errors
/// 403 for a tenant's token, because the group creates devices in other tenants; 400 for an invalid policy.
pub fn validate(context: &HttpRequestContext, spec: AllocationSpec) -> Result<Allocation, HttpProblem> {
    require_permission(&context.principal, Permission::TenantsWrite)?;
    if context.app.backend.level() < Level::STAMPS {
        let detail = "allocation policies require all nodes to be upgraded; run `holdfast cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let invalid = |reason: String| {
        HttpProblem::new(ProblemKind::InvalidBody, format!("{reason}; nothing was changed")).with("field", "allocation")
    };
    let policy = serde_json::from_value(json!(spec.policy.to_ascii_lowercase()));
    let policy =
        policy.map_err(|_| invalid("the allocation policy must be static, hashed or geolatency".to_owned()))?;
    let count_max = if policy == AllocationPolicy::Static {
        1
    } else {
        TARGETS_MAX
    };
    let distinct: BTreeSet<&String> = spec.targets.iter().map(|target| &target.tenant).collect();
    if !(1..=count_max).contains(&distinct.len()) || distinct.len() < spec.targets.len() {
        return Err(invalid(format!(
            "a static allocation needs one target, and the others 1 to {TARGETS_MAX} distinct ones"
        )));
    }
    let tenants = context.app.backend.tenants().borrow().clone();
    let target = |AllocationTarget { tenant, weight }| match (tenants.by_name(&tenant), weight.unwrap_or(1)) {
        (None, _) => Err(invalid(format!(
            "this stamp has no tenant {tenant:?}; a tenant of another stamp must be replicated here"
        ))),
        (Some(known), _) if known.hosts.is_empty() && known.id != context.tenant => Err(invalid(format!(
            "tenant {tenant} has no host name to assign to devices"
        ))),
        (_, weight @ 1..=WEIGHT_MAX) => Ok((tenant, weight)),
        _ => Err(invalid(format!("the weight of {tenant} must be 1 to {WEIGHT_MAX}"))),
    };
    Ok(Allocation {
        policy,
        targets: spec.targets.into_iter().map(target).collect::<Result<_, _>>()?,
    })
}

/// # Errors
/// Fails if the catalog cannot be changed.
pub async fn store(
    context: &HttpRequestContext,
    group: &str,
    allocation: Option<&Allocation>,
) -> Result<(), HttpProblem> {
    let at = (context.tenant, DefinitionKind::Allocation, group.to_owned());
    let change = match allocation {
        Some(allocation) => DefinitionChange::Put {
            at,
            text: json!(allocation).to_string(),
            changed: Timestamp(0),
            changed_by: String::new(),
            if_revision: None,
        },
        None if read(context, group).is_some() => DefinitionChange::Remove { at },
        None => return Ok(()),
    };
    admin(context, Box::new(change)).await.map(drop)
}

pub fn read(context: &HttpRequestContext, group: &str) -> Option<Allocation> {
    let definitions = context.app.backend.definitions();
    serde_json::from_str(
        &definitions
            .get(&(context.tenant, DefinitionKind::Allocation, group.to_owned()))?
            .text,
    )
    .ok()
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
