//! The planted bug `drop-on-reconnect`: the first message that a peer forwards after it came back is
//! acknowledged and dropped.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use actors::device::{Command, CommandResponse, WriteOrigin};
use actors::id::NodeId;
use actors::planted::{is, Planted};
use actors::ports::{CallReply, CallResult};

use crate::router::protocol::ForwardedCall;

#[derive(Default)]
pub struct DropOnReconnect(Mutex<ReconnectState>);

#[derive(Default)]
struct ReconnectState {
    seen: BTreeSet<NodeId>,
    /// Came back, and have forwarded nothing since.
    reconnected: BTreeSet<NodeId>,
}

impl DropOnReconnect {
    pub fn connected(&self, peer: NodeId) {
        let mut peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !peers.seen.insert(peer) && is(Planted::DropOnReconnect) {
            peers.reconnected.insert(peer);
        }
    }

    /// Takes the message out of the first such command; its turn passes.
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

/// As if the message had been recorded.
pub fn acknowledged(result: CallResult) -> CallResult {
    let (seq, repeated) = (0, false);
    result.map(|reply| CallReply {
        answer: CommandResponse::Telemetry { seq, repeated },
        ..reply
    })
}
