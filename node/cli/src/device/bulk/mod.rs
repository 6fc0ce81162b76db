//! `holdfast device import` and `holdfast device export`.

mod export;
mod import;
mod import_report;
mod tag_types;

use std::time::Duration;

pub use export::DeviceExportArgs;
pub use import::DeviceImportArgs;
use node_api::client::ClientError;
use node_api::problem::ProblemBody;

/// With the pauses between them, the attempts outlast a failover or the restart of a node.
const ATTEMPTS_MAX: u32 = 8;
const REQUEST_DEADLINE: Duration = Duration::from_secs(45);

/// Waits before a retry: 0.25 s after the first attempt, and twice as long after each further one, up to 8 s.
async fn pause_after(attempt: u32) {
    tokio::time::sleep(Duration::from_millis(125 << attempt.min(6))).await;
}

fn is_transient_problem(problem: &ProblemBody) -> bool {
    matches!(problem.status, 502..=504) || problem.name() == "overloaded"
}

/// An unreachable cluster counts only if it has responded before, so that a wrong address fails at once.
fn is_transient(error: &ClientError, has_responded: bool) -> bool {
    match error {
        ClientError::UnknownOutcome { .. } => true,
        ClientError::Unreachable { .. } => has_responded,
        _ => matches!(error.status(), Some(502..=504)) || error.is_problem("overloaded"),
    }
}
