//! Calls to connected devices: what goes to the gateway that holds the connection, and what comes back.

use actors::device::Refusal;
use actors::id::{DeviceKey, GatewayId};
use serde::{Deserialize, Serialize};

/// Bytes of a call's payload, and of its answer's.
pub const METHOD_BYTES_MAX: usize = 128 * 1024;

/// A call on its way to the gateway that holds the device's connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MethodCall {
    pub gateway: GatewayId,
    pub key: DeviceKey,
    /// Of the session; a connection of another one does not take it.
    pub generation: u64,
    pub name: String,
    /// JSON.
    pub payload: String,
    /// From now on.
    pub timeout_ms: u64,
    /// W3C `traceparent`, for the receiver's log.
    pub trace: Option<String>,
}

/// What the device said.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMethodResponse {
    pub status: i32,
    /// JSON.
    pub payload: String,
}

/// Why there is no answer. Only `Unknown` and `InvalidResponse` may have reached the device.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum MethodError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the device is not connected")]
    NotConnected,
    #[error("the device has not subscribed to its methods")]
    NotSubscribed,
    #[error("too much is waiting already ({what})")]
    Overloaded { what: String },
    /// The connection is not held here, or not any more; ask again where it is.
    #[error("the connection is not held here")]
    NotHere,
    #[error("{reason}")]
    NotDelivered { reason: String },
    /// It was sent, and no answer came.
    #[error("no answer came")]
    Unknown,
    /// The device answered with something that is no answer.
    #[error("{reason}")]
    InvalidResponse { reason: String },
}

impl MethodError {
    /// As `holdfast_method_calls_total` names it.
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

/// Answers a call exactly once. Dropped, it says `Unknown` if the call was sent, else `NotHere`.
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

    /// From now on the device may have got it.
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

    /// What was not sent may be tried again; what was sent may not.
    #[test]
    fn dropped_call_reports_whether_it_was_sent() {
        assert_eq!(error_on_drop(false), MethodError::NotHere);
        assert_eq!(error_on_drop(true), MethodError::Unknown);
    }
}
