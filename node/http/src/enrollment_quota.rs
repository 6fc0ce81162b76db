//! Limits a tenant's individual enrollments to its device quota. A count scans all of them, so each node reuses it for
//! a while, and concurrent requests to several nodes can exceed the limit.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use actors::expr::Expr;
use actors::id::{IdentityKind, TenantId};

use crate::context::HttpRequestContext;
use crate::problem::{HttpProblem, ProblemKind};

const COUNT_TTL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct EnrollmentCounts(Mutex<BTreeMap<TenantId, (Instant, u64)>>);

/// # Errors
/// The enrollment is new, and the tenant has reached its quota.
pub async fn admit(context: &HttpRequestContext, id: &str) -> Result<(), HttpProblem> {
    let max = context
        .app
        .backend
        .tenants()
        .borrow()
        .get(context.tenant)
        .and_then(|it| it.quota.devices);
    let Some(max) = max else { return Ok(()) };
    if crate::individual_enrollments::read(context, id).await?.is_some() {
        return Ok(());
    }
    let counts = || {
        context
            .app
            .enrollment_counts
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    };
    let is_current = counts()
        .get(&context.tenant)
        .is_some_and(|(at, _)| at.elapsed() < COUNT_TTL);
    if !is_current {
        let count = crate::query::count(context, Some(Expr::of_kind(IdentityKind::Enrollment)), Vec::new()).await?;
        let tenants = context.app.backend.tenants().borrow().clone();
        counts().retain(|tenant, _| tenants.get(*tenant).is_some());
        counts().insert(context.tenant, (Instant::now(), count.total));
    }
    let mut counts = counts();
    let is_full = || {
        HttpProblem::new(
            ProblemKind::Forbidden,
            format!("the tenant's quota of {max} devices also limits its individual enrollments"),
        )
    };
    counts
        .get_mut(&context.tenant)
        .filter(|(_, count)| *count < max)
        .ok_or_else(is_full)?
        .1 += 1;
    Ok(())
}
