//! Adds a problem to the status of an edge from which devices are [withheld](crate::withheld_device).
//!
//! Such an edge fetches those devices again and again, because their mirrors are incomplete, so one example suffices.

use std::collections::BTreeMap;
use std::sync::Mutex;

use actors::id::{DeviceId, DeviceKey};

use super::EdgeHub;
use crate::calls::read_state;
use crate::lock;
use crate::protocol::EdgeReport;
use crate::withheld_device::must_withhold;

const WITHHELD: &str = "the edge refuses devices with a password, profile or login";

/// For each edge, a device that was withheld from it.
pub(super) type WithheldDevices = Mutex<BTreeMap<DeviceKey, DeviceId>>;

impl EdgeHub {
    pub(super) fn note_withheld(&self, edge: &DeviceKey, device: DeviceId) {
        lock(&self.withheld).entry(edge.clone()).or_insert(device);
    }

    /// Returns whether the report has changed.
    pub(super) async fn flag_withheld_devices(&self, edge: &DeviceKey, report: &mut EdgeReport) -> bool {
        let mut device = lock(&self.withheld).get(edge).cloned();
        if let Some(id) = &device {
            if report.mirrors_children || !self.is_still_withheld(edge, id).await {
                lock(&self.withheld).remove(edge);
                device = None;
            }
        }
        let before = report.problems.clone();
        report.problems.retain(|problem| !problem.starts_with(WITHHELD));
        report.problems.extend(device.map(|device| {
            format!("{WITHHELD}, such as {device}; upgrade the edge, and run `holdfast cluster upgrade --finish` on it")
        }));
        report.problems != before
    }

    /// Also if the device cannot be read.
    async fn is_still_withheld(&self, edge: &DeviceKey, device: &DeviceId) -> bool {
        let key = DeviceKey::new(edge.tenant, device.clone());
        let state = read_state(&self.cluster, &key).await.ok();
        state.is_none_or(|it| it.is_in_scope(device, &edge.device) && must_withhold(&it))
    }
}
