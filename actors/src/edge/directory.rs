//! The edges that an upstream node knows, and how current their data is. Passed to decisions, never to `apply`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::device::{DeviceState, Policy};
use crate::id::{DeviceId, DeviceKey};
use crate::level::Level;
use crate::rules::RECONNECT_GRACE_MS;
use crate::time::Timestamp;

/// The shortest interval at which a deferred deadline is checked again.
const RECHECK_MS_MIN: u64 = 2_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EdgeDirectory {
    /// From the catalog.
    pub edges: BTreeMap<DeviceKey, EdgeOptions>,
    /// From the nodes that hold the uplinks. Only connected edges have an entry.
    pub contacts: BTreeMap<DeviceKey, EdgeContact>,
}

/// The definition of an edge in the catalog, as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EdgeOptions {
    /// Whether its devices may also connect upstream.
    pub allow_direct: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeContact {
    pub connected_at: Timestamp,
    /// Everything that the edge stored before this time has been uploaded.
    pub watermark: Timestamp,
}

impl EdgeContact {
    /// A device was inactive for `period_ms` until `deadline`, as far as upstream knows. Returns when to check again if
    /// its activity may still be in the edge's buffer, or if it had no time to reconnect to a restarted edge.
    pub fn defer(self, deadline: Timestamp, period_ms: u64, now: Timestamp) -> Option<Timestamp> {
        let grace_ms = period_ms.clamp(RECHECK_MS_MIN, RECONNECT_GRACE_MS);
        let needed = deadline.max(self.connected_at.plus_millis(grace_ms));
        let lag_ms = now.0.saturating_sub(self.watermark.0);
        (self.watermark < needed).then(|| needed.max(now.plus_millis(lag_ms.clamp(RECHECK_MS_MIN, grace_ms))))
    }
}

impl Policy {
    /// Whether decisions may use the [`super::EdgeExtension`] of a device upstream.
    pub(crate) fn has_edge_extensions(&self) -> bool {
        self.edges.is_some() && self.active_jobs.level >= Level::UNATTENDED_EDGES
    }

    /// The options of the edge `name` in the tenant of `device`; `None` if that is not an edge.
    pub fn edge_options(&self, device: &DeviceKey, name: &DeviceId) -> Option<EdgeOptions> {
        self.edges
            .as_ref()?
            .edges
            .get(&DeviceKey::new(device.tenant, name.clone()))
            .copied()
    }

    /// The edge that the device belongs to, also through its parent, or that it represents.
    pub fn edge_of(&self, key: &DeviceKey, state: &DeviceState) -> Option<DeviceKey> {
        let directory = self.edges.as_ref()?;
        let name = match state.edge_identity() {
            Some(_) => &key.device,
            None => state
                .inherited_edge()
                .or(state.registration.as_ref()?.gateway.as_ref())?,
        };
        Some(DeviceKey::new(key.tenant, name.clone())).filter(|edge| directory.edges.contains_key(edge))
    }

    /// The contact with [`Self::edge_of`]. The watermark of a disconnected edge is 0.
    pub fn edge_contact(&self, key: &DeviceKey, state: &DeviceState) -> Option<EdgeContact> {
        let edge = self.edge_of(key, state)?;
        Some(self.edges.as_ref()?.contacts.get(&edge).copied().unwrap_or_default())
    }
}
