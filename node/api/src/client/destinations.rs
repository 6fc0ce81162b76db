//! Client methods for the destinations of rules and routes.

use std::time::Duration;

use reqwest::Method;

use super::{escape, ApiClient, ApiResponse, ClientError};
use crate::destinations::{DestinationFailureList, DestinationList, DestinationTestResult};

const PATH: &str = "/api/v1/destinations";

impl ApiClient {
    /// Returns the destinations that the tenant may use.
    pub async fn list_destinations(&self) -> Result<ApiResponse<DestinationList>, ClientError> {
        self.get_as(PATH).await
    }

    /// Sends a test notification. The node waits up to `timeout` for the receiver; a failed delivery is not an error.
    pub async fn test_destination(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<ApiResponse<DestinationTestResult>, ClientError> {
        let path = format!("{PATH}/{}/test?timeout_ms={}", escape(name), timeout.as_millis());
        self.send_as(Method::POST, &path, None::<&()>).await
    }

    /// Returns the failing destinations of all tenants that the node finds within `timeout`.
    pub async fn list_destination_failures(
        &self,
        timeout: Duration,
    ) -> Result<ApiResponse<DestinationFailureList>, ClientError> {
        let path = format!(
            "/api/v1/cluster/destination-failures?timeout_ms={}",
            timeout.as_millis()
        );
        self.get_as(&path).await
    }
}
