//! Warnings that `status` shows for test runs: their drains, and cleanups that fail.

use std::time::Duration;

use node_api::health::HealthIssue;
use node_api::test_runs::TestRunView;
use node_local::access::ClusterAccess;

use crate::device::client;

const DEADLINE: Duration = Duration::from_secs(2);

/// Also returns an empty list if no node responds, or the nodes run an older version.
pub async fn warnings(target: &ClusterAccess) -> Vec<HealthIssue> {
    let Ok(client) = client(target) else { return Vec::new() };
    let response = client.with_deadline(DEADLINE).list_test_runs().await;
    let runs = response.map(|response| response.body.items).unwrap_or_default();
    runs.iter().flat_map(TestRunView::health_issues).collect()
}
