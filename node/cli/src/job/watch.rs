//! `holdfast job watch`: shows a job's progress until it has ended.

use std::time::Duration;

use node_api::client::ApiClient;
use node_api::jobs::JobView;

use super::display;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns [`Exit::Success`] if the job succeeded on every device and listed no unregistered one, otherwise
/// [`Exit::Violation`].
///
/// # Errors
/// Fails if the job does not exist or the token lacks permission. Unreachable nodes are retried.
pub async fn watch(client: &ApiClient, id: &str, output: OutputMode) -> Result<u8, CliError> {
    let mut progress = ProgressLine::new();
    loop {
        match client.job(id).await.map_err(CliError::from) {
            Ok(response) if is_finished(&response.body) => {
                drop(progress);
                display::job(output, &response);
                return Ok(exit_code(&response.body) as u8);
            }
            Ok(response) => progress.set_status(&display::progress_line(&response.body)),
            Err(failure) if failure.exit == Exit::Unavailable => {
                progress.set_status("no node is responding; retrying (the job does not depend on this command)");
            }
            Err(failure) => {
                drop(progress);
                output::warn("the job continues without this command");
                return Err(failure);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A stopped job is not finished while executions are in progress. Partial counts are inconclusive.
fn is_finished(job: &JobView) -> bool {
    match job.state.as_str() {
        _ if job.partial => false,
        "ended" => true,
        "stopped" => ["waiting", "sent", "working"].iter().all(|state| job.count(state) == 0),
        _ => false,
    }
}

fn exit_code(job: &JobView) -> Exit {
    if job.count("done") == job.targeted + job.unknown {
        Exit::Success
    } else {
        Exit::Violation
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::job::tests::job_view;

    #[test]
    fn a_job_succeeds_when_every_device_is_done() {
        for (state, counts, is_ended, exit) in [
            ("running", json!({ "done": 1, "sent": 1 }), false, Exit::Violation),
            ("held", json!({ "done": 2 }), false, Exit::Success),
            ("ended", json!({ "done": 2 }), true, Exit::Success),
            ("ended", json!({ "done": 1, "missed": 1 }), true, Exit::Violation),
            ("stopped", json!({ "done": 1, "working": 1 }), false, Exit::Violation),
            ("stopped", json!({ "done": 1, "cancelled": 1 }), true, Exit::Violation),
        ] {
            let job = job_view(json!({ "state": state, "addressed": 2, "counts": counts }));
            assert_eq!((is_finished(&job), exit_code(&job)), (is_ended, exit), "{job:?}");
        }
        let partial = job_view(json!({ "state": "ended", "partial": true, "addressed": 2, "counts": { "done": 2 } }));
        assert!(!is_finished(&partial));
        let with_unknown_id =
            job_view(json!({ "state": "ended", "addressed": 2, "unknown": 1, "counts": { "done": 2 } }));
        assert_eq!(exit_code(&with_unknown_id), Exit::Violation);
    }
}
