//! Keeps definitions from a tenant whose standby has a lower feature level, and so could not store or apply them.

use actors::level::Level;

use super::context::HttpRequestContext;
use super::problem::{HttpProblem, ProblemKind};

/// The name of the tenant's standby, if it answers that it is below `needed`, which is at least 3.
pub async fn standby_below(context: &HttpRequestContext, needed: Level) -> Option<String> {
    let stamps = &context.data_services().ok()?.stamps;
    let (_, standby) = stamps.roles_of(context.tenant)?;
    // A standby that hangs must leave time for the write.
    let answer = tokio::time::timeout(context.remaining() / 2, stamps.lacks_level(&standby, needed)).await;
    answer.ok().flatten().map(|_| standby)
}

/// Fails if this cluster has the level for `subject`, but the tenant's standby does not.
pub async fn require(context: &HttpRequestContext, subject: &str, needed: Level) -> Result<(), HttpProblem> {
    if context.app.backend.level() < needed {
        return Ok(());
    }
    let Some(standby) = standby_below(context, needed).await else {
        return Ok(());
    };
    let detail = format!(
        "{subject} needs feature level {needed} on the standby; upgrade stamp {standby}, and run \
         `holdfast cluster upgrade --finish` there"
    );
    Err(HttpProblem::new(ProblemKind::ClusterConflict, detail))
}
