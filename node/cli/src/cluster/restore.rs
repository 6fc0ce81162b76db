//! Warnings that `status` shows after a restore: the pause and missing firmware images.

use std::time::Duration;

use node_api::health::HealthIssue;
use node_local::access::ClusterAccess;

use crate::device::client;

const DEADLINE: Duration = Duration::from_secs(3);

/// Also returns an empty list if no node responds, the nodes run an older version, or the token lacks `backup:read`.
pub async fn warnings(target: &ClusterAccess) -> Vec<HealthIssue> {
    let Ok(client) = client(target) else { return Vec::new() };
    let response = client.with_deadline(DEADLINE).restore_status().await;
    response.map(|response| response.body.health_issues).unwrap_or_default()
}
