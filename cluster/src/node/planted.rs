//! The planted bug `drop-on-reconnect`: the first message that a peer forwards after reconnecting is acknowledged but
//! dropped. Reconnects also trigger `catalog-change-missed`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use actors::device::{Command, CommandResponse, WriteOrigin};
use actors::id::NodeId;
use actors::planted::{is, Planted, HAS_LINK_FAILED};
use actors::ports::{CallReply, CallResult};

use crate::router::protocol::ForwardedCall;

#[derive(Default)]
pub struct DropOnReconnect(Mutex<ReconnectState>);

#[derive(Default)]
struct ReconnectState {
    seen: BTreeSet<NodeId>,
    /// Peers that have reconnected and not forwarded a message since.
    reconnected: BTreeSet<NodeId>,
}

impl DropOnReconnect {
    pub fn connected(&self, peer: NodeId) {
        let mut peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_known = !peers.seen.insert(peer);
        HAS_LINK_FAILED.fetch_or(is_known, Ordering::Relaxed);
        if is_known && is(Planted::DropOnReconnect) {
            peers.reconnected.insert(peer);
        }
    }

    /// Replaces the first telemetry command after a reconnect with a no-op that uses its ordinal. Returns whether it
    /// did.
    pub fn maybe_drop(&self, from: NodeId, call: &mut ForwardedCall) -> bool {
        let Command::RecordTelemetry {
            origin: WriteOrigin::Session { fence, .. },
            ..
        } = &call.command
        else {
            return false;
        };
        let mut peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let reconnected = peers.reconnected.remove(&from);
        if reconnected {
            let (fence, filters) = (*fence, Vec::new());
            call.command = Command::Unsubscribe { fence, filters };
        }
        reconnected
    }
}

/// Whether this node ignores changes of jobs.
pub fn misses_catalog_changes() -> bool {
    is(Planted::CatalogChangeMissed) && HAS_LINK_FAILED.load(Ordering::Relaxed)
}

/// Fakes the reply for a recorded message.
pub fn acknowledged(result: CallResult) -> CallResult {
    let (seq, repeated) = (0, false);
    result.map(|reply| CallReply {
        answer: CommandResponse::Telemetry { seq, repeated },
        ..reply
    })
}
