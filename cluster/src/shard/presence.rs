//! Finds devices whose gateway has been lost, using the gateway index, and closes their sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use actors::device::{CloseCause, Command};
use actors::id::{DeviceKey, GatewayId, TenantId};

use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::{GroupMeta, GroupShared};

/// Maximum number of devices marked offline per sweep.
const SWEEP_MAX: usize = 512;
/// Maximum number of gateways checked per sweep. A lost one counts once per tenant.
const GATEWAYS_MAX: usize = 256;

/// Liveness of a gateway's process as seen by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayLiveness {
    Alive,
    /// Unreachable. It may still be running behind a network partition.
    Unreachable,
    /// The process has exited: a later boot of the same node is known.
    Exited,
}

/// Tracks how long each gateway has been unreachable.
#[derive(Default)]
pub struct GatewayLossDetector {
    /// The tenants whose sessions are left open.
    pub skipped: BTreeSet<TenantId>,
    unreachable_since_ms: BTreeMap<GatewayId, u64>,
    /// An applied index, and all gateways that held sessions at it.
    found: Option<(u64, Vec<GatewayId>)>,
}

impl GatewayLossDetector {
    /// Returns commands that close the sessions of gateways that have exited or been unreachable beyond the grace
    /// period.
    pub fn sweep(
        &mut self,
        shared: &GroupShared,
        now_ms: u64,
        grace_ms: u64,
        liveness: &dyn Fn(GatewayId) -> GatewayLiveness,
    ) -> io::Result<Vec<(DeviceKey, Command)>> {
        let applied = shared.with_meta(GroupMeta::applied_index);
        let mut lost = Vec::new();
        let is_alive = |gateway: &GatewayId| liveness(*gateway) == GatewayLiveness::Alive;
        if matches!(&self.found, Some((at, all)) if *at == applied && all.iter().all(is_alive)) {
            self.unreachable_since_ms.clear();
            return Ok(lost);
        }
        let (space, view) = shared.pinned_index(KeySpace::gateways)?;
        let mut found = Vec::new();
        let mut unreachable = BTreeMap::new();
        let KeyRange { mut from, to } = space.gateways();
        let mut looked_at = 0;
        while looked_at < GATEWAYS_MAX && lost.len() < SWEEP_MAX {
            let mut first = None;
            view.scan(&from, &to, &mut |row, _| {
                first = keys::parse_gateway(row);
                false
            })?;
            let Some((gateway, device)) = first else { break };
            found.push(gateway);
            let KeyRange { from: start, to: end } = match liveness(gateway) {
                GatewayLiveness::Alive => space.gateway_of(gateway),
                _ => space.gateway_tenant(gateway, device.tenant),
            };
            if self.skipped.contains(&device.tenant) {
                from = end;
                continue;
            }
            looked_at += 1;
            let is_lost = match liveness(gateway) {
                GatewayLiveness::Alive => false,
                GatewayLiveness::Exited => true,
                GatewayLiveness::Unreachable => {
                    let since = *self.unreachable_since_ms.get(&gateway).unwrap_or(&now_ms);
                    unreachable.insert(gateway, since);
                    now_ms.saturating_sub(since) >= grace_ms
                }
            };
            if is_lost {
                view.scan(&start, &end, &mut |row, value| {
                    if let (Some((_, key)), Ok(generation)) = (keys::parse_gateway(row), <[u8; 8]>::try_from(value)) {
                        let generation = u64::from_be_bytes(generation);
                        lost.push((
                            key,
                            Command::CloseSession {
                                generation,
                                cause: CloseCause::GatewayLost,
                            },
                        ));
                    }
                    lost.len() < SWEEP_MAX
                })?;
            }
            from = end;
        }
        // The sweep may have ended before it reached them.
        if lost.len() >= SWEEP_MAX {
            let earlier = std::mem::take(&mut self.unreachable_since_ms).into_iter();
            unreachable.extend(earlier.filter(|(gateway, _)| liveness(*gateway) == GatewayLiveness::Unreachable));
        }
        self.unreachable_since_ms = unreachable;
        self.found = Some((applied, found));
        Ok(lost)
    }
}
