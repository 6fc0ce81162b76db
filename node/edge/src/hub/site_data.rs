//! Reads the logs of an edge, and erases its copies of device data.

use std::collections::BTreeSet;

use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use actors::time::Timestamp;
use node_base::observe::log_tail::printable_tail;

use super::EdgeHub;
use crate::calls::read_state;
use crate::protocol::{EdgeError, EdgeOperation};
use crate::remote::{EdgeErasure, LogQuery};
use crate::Result;

/// A child's gateway may be assigned to an edge.
const GATEWAY_LEVELS_MAX: usize = 2;
/// An erasure travels in the response to a poll, which must arrive in time.
const ERASURE_BYTES_MAX: usize = 256 * 1024;

impl EdgeHub {
    /// Returns printable lines.
    pub async fn read_log(&self, edge: &DeviceKey, query: LogQuery) -> Result<String> {
        self.check_upgraded(edge).await?;
        let lines = query.lines;
        let text: String = self.operate(edge, &EdgeOperation::ReadLog(query)).await?;
        Ok(printable_tail(&text, lines))
    }

    /// The edges to which a device is or was assigned. `None` if that is unknown, because the device is deleted.
    pub async fn edges_of(&self, device: &DeviceKey) -> Result<Option<BTreeSet<DeviceId>>, CallError> {
        let owner = device.device.as_str().split_once("/modules/");
        let owner = owner.and_then(|(owner, _)| DeviceId::parse(owner).ok());
        let mut next = owner.or_else(|| Some(device.device.clone()));
        let mut edges = BTreeSet::new();
        for level in 0..=GATEWAY_LEVELS_MAX {
            let Some(id) = next else { break };
            let state = read_state(&self.cluster, &DeviceKey::new(device.tenant, id.clone())).await?;
            if level == 0 && state.registration.is_none() {
                return Ok(None);
            }
            edges.extend(state.edge_identity().map(|_| id));
            edges.extend(
                state
                    .edge
                    .iter()
                    .flat_map(|it| &it.former_edges)
                    .map(|it| it.name.clone()),
            );
            next = state.registration.and_then(|it| it.gateway);
        }
        Ok(Some(edges))
    }

    /// `None` unless the edge is connected.
    pub fn connected_at(&self, edge: &DeviceKey) -> Option<Timestamp> {
        let link = self.cluster.edge_links().summary(edge)?;
        link.is_connected.then_some(link.contact.connected_at)
    }

    /// Starts the erasure on the edge if it is new there, and returns whether it has finished there.
    pub async fn erase(&self, edge: &DeviceKey, erasure: EdgeErasure) -> Result<bool> {
        self.check_upgraded(edge).await?;
        if serde_json::json!(erasure).to_string().len() > ERASURE_BYTES_MAX {
            return Err(EdgeError::Invalid(format!(
                "the erasure and its decoders have more than {ERASURE_BYTES_MAX} bytes"
            )));
        }
        self.operate(edge, &EdgeOperation::Erase(Box::new(erasure))).await
    }

    pub async fn check_upgraded(&self, edge: &DeviceKey) -> Result<()> {
        self.check_exists(edge)?;
        match self.last_report(edge).await? {
            Some(report) if report.settings.is_none() => Err(EdgeError::Invalid(format!(
                "the edge {} does not support this request; upgrade it",
                edge.device
            ))),
            _ => Ok(()),
        }
    }
}
