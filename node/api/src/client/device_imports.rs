//! Client methods for importing and exporting devices.

use std::time::Duration;

use reqwest::header::HeaderMap;
use reqwest::Method;

use super::{query, ApiClient, ApiResponse, ClientError, EncodedRequest, JSON};
use crate::device_imports::{DeviceExportPage, DeviceImportBody, DeviceImportView};

/// Subtracted from the client's deadline, so that the node's response arrives in time.
const RESPONSE_MARGIN: Duration = Duration::from_secs(5);

impl ApiClient {
    /// Imports one batch. The request succeeds even if some of its devices fail.
    pub async fn import_devices(&self, body: &DeviceImportBody) -> Result<ApiResponse<DeviceImportView>, ClientError> {
        let path = format!("/api/v1/device-imports{}", query(&[self.node_timeout()]));
        let json = serde_json::to_string(body).map_err(|error| ClientError::InvalidRequest {
            reason: error.to_string(),
        })?;
        let request = EncodedRequest {
            path: &path,
            headers: HeaderMap::new(),
            body: Some((JSON, json.into())),
        };
        self.send_checked(Method::POST, request).await?.parse()
    }

    /// Reads one page, which can be empty although more devices follow. Also returns whether it is complete: a node of
    /// an earlier version exports neither modules nor issued certificates.
    pub async fn export_devices(
        &self,
        condition: Option<String>,
        credentials: bool,
        cursor: Option<String>,
    ) -> Result<(ApiResponse<DeviceExportPage>, bool), ClientError> {
        let path = |is_complete: bool| {
            let params = query(&[
                ("where", condition.clone()),
                ("credentials", Some(credentials.to_string())),
                ("complete", is_complete.then(|| "true".to_owned())),
                ("cursor", cursor.clone()),
                ("limit", Some("1000".to_owned())),
                self.node_timeout(),
            ]);
            format!("/api/v1/device-exports{params}")
        };
        match self.get(&path(true)).await {
            // A node of an earlier version rejects the parameter.
            Err(error) if error.status() == Some(400) => Ok((self.get(&path(false)).await?.parse_exact()?, false)),
            response => Ok((response?.parse_exact()?, true)),
        }
    }

    fn node_timeout(&self) -> (&'static str, Option<String>) {
        let millis = self.deadline.saturating_sub(RESPONSE_MARGIN).as_millis();
        ("timeout_ms", Some(millis.clamp(100, 60_000).to_string()))
    }
}
