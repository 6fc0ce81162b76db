//! Direct method calls to connected devices: the request to the gateway that holds the connection, and its result.

use actors::device::Refusal;
use actors::id::{DeviceKey, GatewayId};
use serde::{Deserialize, Serialize};

/// Maximum size of the payload of a call or of its response.
pub const METHOD_BYTES_MAX: usize = 128 * 1024;

/// A call addressed to the gateway that holds the device's connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MethodCall {
    pub gateway: GatewayId,
    pub key: DeviceKey,
    /// The session generation. A connection of another generation rejects the call.
    pub generation: u64,
    pub name: String,
    /// JSON.
    pub payload: String,
    /// Relative to now.
    pub timeout_ms: u64,
    /// W3C `traceparent`, for the receiver's log.
    pub trace: Option<String>,
}

/// The device's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMethodResponse {
    pub status: i32,
    /// JSON.
    pub payload: String,
}

/// The reason why a call failed. Only with `Unknown` and `InvalidResponse` may the call have reached the device.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum MethodError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the device is not connected")]
    NotConnected,
    #[error("the device has not subscribed to its methods")]
    NotSubscribed,
    #[error("overloaded: a limit was reached ({what})")]
    Overloaded { what: String },
    /// The connection is not on this node, or no longer is. Look it up again and retry.
    #[error("the device is not connected to this node")]
    NotHere,
    #[error("{reason}")]
    NotDelivered { reason: String },
    /// The call was sent, but no response arrived.
    #[error("the device did not respond")]
    Unknown,
    /// The device sent a malformed response.
    #[error("{reason}")]
    InvalidResponse { reason: String },
}

impl MethodError {
    /// The label value in `holdfast_method_calls_total`.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Refused(_) => "refused",
            Self::NotConnected => "not_connected",
            Self::NotSubscribed => "not_subscribed",
            Self::Overloaded { .. } => "overloaded",
            Self::NotHere | Self::NotDelivered { .. } => "not_delivered",
            Self::Unknown => "unknown",
            Self::InvalidResponse { .. } => "bad_answer",
        }
    }
}

pub type MethodResult = Result<DeviceMethodResponse, MethodError>;

/// Completes a call exactly once. If dropped, it reports `Unknown` if the call was sent, and `NotHere` otherwise.
pub struct MethodReply {
    callback: Option<Box<dyn FnOnce(MethodResult) + Send>>,
    sent: bool,
}

impl MethodReply {
    pub fn new(callback: impl FnOnce(MethodResult) + Send + 'static) -> Self {
        Self {
            callback: Some(Box::new(callback)),
            sent: false,
        }
    }

    /// Marks the call as sent: the device may now have received it.
    pub fn sent(&mut self) {
        self.sent = true;
    }

    pub fn send(mut self, result: MethodResult) {
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl Drop for MethodReply {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(if self.sent {
                MethodError::Unknown
            } else {
                MethodError::NotHere
            }));
        }
    }
}

impl std::fmt::Debug for MethodReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MethodReply")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_on_drop(sent: bool) -> MethodError {
        let (tx, rx) = std::sync::mpsc::channel();
        let mut reply = MethodReply::new(move |result| tx.send(result).unwrap());
        if sent {
            reply.sent();
        }
        drop(reply);
        rx.recv().unwrap().unwrap_err()
    }

    /// A call that was not sent may be retried; one that was sent may not.
    #[test]
    fn dropped_call_reports_whether_it_was_sent() {
        assert_eq!(error_on_drop(false), MethodError::NotHere);
        assert_eq!(error_on_drop(true), MethodError::Unknown);
    }
}
