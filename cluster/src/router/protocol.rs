//! Message kinds on the Device connection class (non-Raft traffic between nodes), and the messages that the router
//! sends.

use actors::device::{Command, CommandExtension, ResponseExtension};
use actors::id::{DeviceKey, ShardId};
use actors::level::Level;
use actors::ports::{CallError, CallResult};
use actors::wire::codec::{self, CodecError};
use serde::{Deserialize, Serialize};

/// A [`ForwardedCall`] for a device whose shard the receiver leads. The response is a `CallResult`.
pub const KIND_CALL: u8 = 32;
/// [`KIND_CALL`] from level 1 on: [`CommandExtension`] follows the call, and [`ResponseExtension`] follows the
/// response.
pub const KIND_CALL_EXTENDED: u8 = 42;
/// [`KIND_CALL_EXTENDED`] for a command that accepts the batching delay. Requires [`Level::DEFERRED_CALLS`].
pub const KIND_CALL_DEFERRED: u8 = 44;
/// An [`AnyRequest`](crate::requests::protocol::AnyRequest). The response is an `RpcResult`.
pub const KIND_REQUEST: u8 = 33;
/// [`KIND_REQUEST`] from level 1 on: a [`crate::requests::protocol::RpcResponseExtension`] follows the
/// response.
pub const KIND_REQUEST_EXTENDED: u8 = 43;
/// A `Downlink`. One-way.
pub const KIND_DOWNLINK: u8 = 34;
/// A `MethodCall`. The response is a `MethodResult`.
pub const KIND_METHOD: u8 = 40;
/// The shards that the sender leads. One-way.
pub const KIND_LEADERSHIPS: u8 = 35;
/// A [`crate::clock::TimeReport`]. One-way.
pub const KIND_TIME: u8 = 41;

/// A list of `NodeHealthIssue`: the reasons why the sender is unhealthy. One-way; healthy nodes do not send it.
pub const KIND_UNHEALTHY: u8 = 36;

/// Enough for the response to a telemetry message.
const RESULT_BYTES: usize = 48;

/// A node's periodic announcement to every peer.
#[derive(Debug, Serialize, Deserialize)]
pub struct LeadershipAnnouncement {
    /// Boot ID of the sender's process.
    pub boot: u64,
    /// Downlinks sent to this peer since the process started.
    pub downlinks_sent: u64,
    pub leads: Vec<ShardLeadership>,
}

/// A shard that the sender leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLeadership {
    pub shard: ShardId,
    pub term: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ForwardedCall {
    /// Epoch of the sender's shard map.
    pub epoch: u64,
    /// W3C `traceparent`, for the receiver's log.
    pub trace: Option<String>,
    pub key: DeviceKey,
    pub command: Command,
}

/// The encoding of requests and responses. The sender chooses it according to the cluster's feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireFormat {
    Original,
    Extended,
}

impl WireFormat {
    pub fn at(level: Level) -> Self {
        if level >= Level::GOODBYE {
            Self::Extended
        } else {
            Self::Original
        }
    }

    pub fn call_kind(self) -> u8 {
        match self {
            Self::Original => KIND_CALL,
            Self::Extended => KIND_CALL_EXTENDED,
        }
    }

    pub fn request_kind(self) -> u8 {
        match self {
            Self::Original => KIND_REQUEST,
            Self::Extended => KIND_REQUEST_EXTENDED,
        }
    }

    pub fn encode_call(self, out: &mut Vec<u8>, call: &ForwardedCall) {
        codec::encode_into(out, call);
        if self == Self::Extended {
            codec::encode_into(out, &CommandExtension::extract(&call.command));
        }
    }

    pub fn decode_call(self, bytes: &[u8]) -> Result<ForwardedCall, CodecError> {
        match self {
            Self::Original => codec::decode(bytes),
            Self::Extended => codec::decode(bytes).map(|(mut call, extension): (ForwardedCall, CommandExtension)| {
                extension.merge_into(&mut call.command);
                call
            }),
        }
    }

    pub fn encode_call_result(self, result: &CallResult) -> Vec<u8> {
        match (self, result) {
            (Self::Original, Err(CallError::Refused(refusal))) => {
                codec::encode::<CallResult>(&Err(CallError::Refused(refusal.downgraded())))
            }
            (Self::Original, _) => codec::encode(result),
            (Self::Extended, _) => {
                let mut out = Vec::with_capacity(RESULT_BYTES);
                codec::encode_into(&mut out, result);
                codec::encode_into(
                    &mut out,
                    &result
                        .as_ref()
                        .map(|done| ResponseExtension::extract(&done.answer))
                        .unwrap_or_default(),
                );
                out
            }
        }
    }

    pub fn decode_call_result(self, bytes: &[u8]) -> Result<CallResult, CodecError> {
        match self {
            Self::Original => codec::decode(bytes),
            Self::Extended => codec::decode(bytes).map(|(mut result, extension): (CallResult, ResponseExtension)| {
                if let Ok(done) = &mut result {
                    extension.merge_into(&mut done.answer);
                }
                result
            }),
        }
    }
}
