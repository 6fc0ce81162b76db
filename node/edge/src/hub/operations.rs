//! Asks a connected edge to run an [`EdgeOperation`]. It travels as a method call of the device that represents the
//! edge, which the API does not accept from users.

use std::time::Duration;

use actors::id::DeviceKey;
use cluster::api::MethodError;
use cluster::edge_links::EdgeMethodCall;
use serde::de::DeserializeOwned;

use super::EdgeHub;
use crate::protocol::{EdgeError, EdgeOperation};
use crate::{millis, Result};

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

impl EdgeHub {
    /// Makes a connected edge of any version poll again, and so send its status. Does not wait for a slow one.
    pub async fn request_report(&self, edge: &DeviceKey) {
        let report = self.operate::<serde::de::IgnoredAny>(edge, &EdgeOperation::Report);
        let _ = tokio::time::timeout(REPORT_TIMEOUT, report).await;
    }

    pub async fn operate<T: DeserializeOwned>(&self, edge: &DeviceKey, operation: &EdgeOperation) -> Result<T> {
        self.check_exists(edge)?;
        let name = &edge.device;
        let call = EdgeMethodCall {
            device: name.clone(),
            name: "operation".to_owned(),
            payload: serde_json::json!(operation).to_string(),
            timeout_ms: millis(OPERATION_TIMEOUT),
        };
        match self.cluster.rpc().invoke_through_edge(edge.clone(), call).await {
            Ok(response) => serde_json::from_str::<Result<T>>(&response.payload)
                .map_err(|error| EdgeError::Invalid(format!("the response of the edge {name} is invalid: {error}")))?,
            Err(MethodError::NotConnected) => Err(EdgeError::Invalid(format!(
                "the edge {name} is not connected; try again when it is"
            ))),
            Err(error @ (MethodError::Unknown | MethodError::Overloaded { .. })) => Err(EdgeError::Unavailable(
                format!("the request to the edge {name} failed: {error}"),
            )),
            Err(error) => Err(EdgeError::Invalid(format!(
                "the edge {name} does not support this request; upgrade it ({error})"
            ))),
        }
    }
}
