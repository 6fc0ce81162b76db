//! Limits the number of devices of one edge. Like a tenant's quota, the limit is checked outside the device actors, so
//! concurrent assignments can exceed it slightly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::device::Refusal;
use actors::edge::EDGE_DEVICES_MAX;
use actors::expr::DeviceFilters;
use actors::id::DeviceKey;
use actors::level::Level;
use actors::ports::CallError;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Cluster;
use crate::api::CountQuery;

/// How long a count, increased by this node's assignments, is used at least instead of counting again.
const COUNT_TTL: Duration = Duration::from_secs(2);
/// A count is used for this many times the duration of counting, which then slows an import only a little.
const COUNT_TTL_FACTOR: u32 = 10;

/// Each count with its expiry.
#[derive(Default)]
pub(super) struct EdgeDeviceCounts(Mutex<BTreeMap<DeviceKey, (u64, Instant)>>);

impl Cluster {
    /// Reserves room for `added` devices.
    pub(super) async fn check_edge_capacity(
        &self,
        edge: &DeviceKey,
        added: u64,
        end: Instant,
    ) -> Result<(), CallError> {
        let mut counts = self.edge_devices.0.lock().await;
        let started = Instant::now();
        counts.retain(|_, (_, expiry)| started < *expiry);
        let (count, expiry) = match counts.get(edge) {
            Some(known) => *known,
            None => {
                let count = self.count_descendants(edge, end).await?;
                (
                    count,
                    Instant::now() + COUNT_TTL.max(started.elapsed() * COUNT_TTL_FACTOR),
                )
            }
        };
        let has_room = count + added <= EDGE_DEVICES_MAX as u64;
        counts.insert(edge.clone(), (if has_room { count + added } else { count }, expiry));
        if has_room {
            Ok(())
        } else {
            let name = &edge.device;
            Err(Refusal::edge(format!(
                "the edge {name} has reached its limit of {EDGE_DEVICES_MAX} devices, which includes their children"
            ))
            .into())
        }
    }

    /// The devices behind a gateway or an edge. Below [`Level::UNATTENDED_EDGES`], only those directly behind it.
    pub(super) async fn count_descendants(&self, gateway: &DeviceKey, end: Instant) -> Result<u64, CallError> {
        let (tenant, id) = (gateway.tenant, gateway.device.clone());
        if self.level() >= Level::UNATTENDED_EDGES {
            let links = self.descendants(tenant, BTreeSet::from([id]), None, end).await?.links;
            return Ok(links.iter().filter(|link| link.device.is_device()).count() as u64);
        }
        let filters = DeviceFilters {
            gateway: Some(id),
            ..DeviceFilters::default()
        };
        let query = CountQuery {
            tenant,
            after: None,
            filter: filters.expr(),
            by: Vec::new(),
        };
        let remaining = end.saturating_duration_since(Instant::now());
        Ok(self.count_devices(query, remaining).await?.total)
    }
}
