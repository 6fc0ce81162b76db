//! Runs the [`EdgeOperation`]s that operators request upstream.

use cluster::api::{DeviceMethodResponse, MethodError, MethodResult};
use serde_json::{json, Value};

use super::EdgeUplink;
use crate::protocol::EdgeOperation;
use crate::Result;

impl EdgeUplink {
    pub(super) async fn run_operation(&self, payload: &str) -> MethodResult {
        let operation = serde_json::from_str(payload).map_err(|error| MethodError::NotDelivered {
            reason: error.to_string(),
        })?;
        Ok(DeviceMethodResponse {
            status: 200,
            payload: json!(self.operate(operation).await).to_string(),
        })
    }

    /// Returns the response that the operation names, as JSON.
    pub async fn operate(&self, operation: EdgeOperation) -> Result<Value> {
        Ok(match operation {
            EdgeOperation::Report => Value::Null,
            EdgeOperation::ReadLog(query) => json!(self.read_log(query).await?),
            EdgeOperation::Configure(settings) => self.accept_settings(settings).await.map(|()| Value::Null)?,
            EdgeOperation::Erase(erasure) => json!(self.erase(*erasure).await?),
            EdgeOperation::Replay { device, discard } => json!(self.replay(device.as_ref(), discard).await),
        })
    }
}
