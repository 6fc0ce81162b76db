//! Waits for a tenant's consumer groups before a switchover.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use node_api::client::ApiClient;

use crate::failure::CliError;
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns once every group has committed the records that exist now, or with a warning after `timeout`.
pub async fn wait_until_caught_up(client: &ApiClient, timeout: Duration) -> Result<(), CliError> {
    let (started, mut ends) = (Instant::now(), BTreeMap::new());
    loop {
        let mut lagging = None;
        for group in client.list_consumer_groups().await?.body.items {
            for cursor in group.cursors {
                let end = ends.entry((group.name.clone(), cursor.topic, cursor.shard));
                let end = cursor.behind.map(|behind| *end.or_insert(cursor.next + behind));
                if end.is_none_or(|end| cursor.next < end) {
                    lagging = Some(group.name.clone());
                }
            }
        }
        let Some(group) = lagging else { return Ok(()) };
        if started.elapsed() >= timeout {
            output::warn(&format!(
                "warning: consumer group {group:?} has not caught up; it reads the rest from the other stamp"
            ));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
