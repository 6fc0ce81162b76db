//! Checks that metering counts each stored message exactly once.

use actors::id::TenantId;
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::usage::DAY_MS;
use cluster::api::DeviceQuery;
use cluster::Cluster;

use crate::world::{Violation, World, REQUEST_DEADLINE};

pub async fn audit(world: &World) -> Result<(), Violation> {
    // A probe's last message may still be committed, so the devices are read before and after the usage.
    let read = async |node: Cluster| Ok((stored(&node).await?, metered(&node).await?, stored(&node).await?));
    let (before, metered, after) = world.retry("read usage", read).await?;
    if (before..=after).contains(&metered) {
        Ok(())
    } else {
        Err(Violation::new(
            "usage_exact",
            format!("{metered} messages are metered, but {after} are stored"),
        ))
    }
}

async fn stored(node: &Cluster) -> Result<u64, CallError> {
    let query = DeviceQuery {
        tenant: TenantId::DEFAULT,
        after: None,
        limit: 1000,
        filter: None,
    };
    let page = node.find_devices(query, false, REQUEST_DEADLINE).await?;
    Ok(page.devices.iter().map(|device| device.view.last_seq).sum())
}

async fn metered(node: &Cluster) -> Result<u64, CallError> {
    let period = [Timestamp(DAY_MS), Timestamp(1_000_000 * DAY_MS)];
    let report = node_usage::tenant_usage(node, &[TenantId::DEFAULT], &period, REQUEST_DEADLINE).await;
    let messages = report.periods.values().map(|it| it.counts.messages as u64).sum();
    report
        .missing_shards
        .is_empty()
        .then_some(messages)
        .ok_or(CallError::Unknown)
}
