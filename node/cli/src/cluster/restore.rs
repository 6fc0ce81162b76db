//! Warnings that `status` shows after a restore: the pause and missing firmware images.

use std::time::Duration;

use node_base::health::HealthIssue;
use serde_json::Value;

use crate::device::{client, ClusterTarget};

const DEADLINE: Duration = Duration::from_secs(3);

/// Also returns an empty list if no node responds, the nodes run an older version, or the token lacks `backup:read`.
pub async fn warnings(target: &ClusterTarget) -> Vec<HealthIssue> {
    let Ok(client) = client(target) else { return Vec::new() };
    let response = client.with_deadline(DEADLINE).get("/api/v1/backups/restore").await;
    let body = response.map(|response| response.body).unwrap_or_default();
    let warning = |entry: &Value| {
        Some(HealthIssue {
            what: entry["what"].as_str()?.to_owned(),
            advice: entry["advice"].as_str()?.to_owned(),
            ..HealthIssue::default()
        })
    };
    body["worries"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(warning)
        .collect()
}
