//! Device queries that need more time than the node allows by default.

use std::time::Duration;

use reqwest::Method;
use serde::de::DeserializeOwned;

use super::{ApiClient, ApiResponse, ClientError};
use crate::query::QueryBody;

impl ApiClient {
    /// Runs a query for up to `timeout`. `T` is [`crate::query::DeviceCountView`] for a count, and otherwise one page,
    /// [`crate::query::DeviceListView`]. The client's own deadline also applies.
    pub async fn query_devices<T: DeserializeOwned>(
        &self,
        body: &QueryBody,
        timeout: Duration,
    ) -> Result<ApiResponse<T>, ClientError> {
        let path = format!("/api/v1/query?timeout_ms={}", timeout.as_millis());
        self.send_as(Method::POST, &path, Some(body)).await
    }
}
