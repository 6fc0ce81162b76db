//! Requests for the device registry, twins, credentials and method calls.

use reqwest::Method;
use serde::Serialize;
use serde_json::Value;

use super::{device_path, escape, json_body, ApiClient, ApiRequest, ApiResponse, ClientError, PageRange, ERASURE_WAIT};
use crate::credentials::{CredentialsBody, DeviceKeysView, RotateBody};
use crate::devices::{DeviceResource, DeviceUpdateBody};
use crate::erasures::ErasureView;
use crate::methods::{MethodRequest, MethodResponse};
use crate::query::{DeviceCountView, DeviceListParams, DeviceListView, QueryBody};
use crate::twins::{TwinResponse, TwinUpdateBody, TwinWritten};

const MERGE_PATCH: &str = "application/merge-patch+json";

impl ApiClient {
    /// Registers a device. Fails with 412 if it exists.
    pub async fn create_device(
        &self,
        id: &str,
        body: &DeviceUpdateBody,
    ) -> Result<ApiResponse<DeviceResource>, ClientError> {
        let path = device_path(id, "");
        let request = ApiRequest {
            path: &path,
            headers: vec![("if-none-match", "*".to_owned())],
            body: Some(json_body(body)?),
        };
        self.send(Method::PUT, request).await?.parse()
    }

    /// Registers a device, or replaces its registration.
    pub async fn put_device(
        &self,
        id: &str,
        body: &DeviceUpdateBody,
    ) -> Result<ApiResponse<DeviceResource>, ClientError> {
        self.send_as(Method::PUT, &device_path(id, ""), Some(body)).await
    }

    /// Reads the registration and connection state of a device.
    pub async fn device(&self, id: &str) -> Result<ApiResponse<DeviceResource>, ClientError> {
        self.get_as(&device_path(id, "")).await
    }

    /// Changes a registration, if it still has `etag`.
    pub async fn update_device(
        &self,
        id: &str,
        patch: &DeviceUpdateBody,
        etag: Option<String>,
    ) -> Result<ApiResponse<DeviceResource>, ClientError> {
        self.merge_patch(&device_path(id, ""), patch, etag).await?.parse()
    }

    /// Deletes a device, if it still has `etag`. With `erase`, the node also starts an erasure, waits for it up to
    /// [`ERASURE_WAIT`] and returns its report; older nodes only exclude the device from restores.
    pub async fn delete_device(
        &self,
        id: &str,
        erase: bool,
        etag: Option<String>,
    ) -> Result<ApiResponse<Option<ErasureView>>, ClientError> {
        let path = device_path(id, if erase { "?erase=true" } else { "" });
        let mut headers = if_match(etag);
        headers.extend(erase.then(|| ("prefer", format!("wait={}", ERASURE_WAIT.as_secs()))));
        let request = ApiRequest {
            path: &path,
            headers,
            body: None,
        };
        self.send(Method::DELETE, request).await?.parse()
    }

    /// Lists up to `limit` devices, from as many pages as necessary. `params.limit` is ignored.
    pub async fn list_devices(
        &self,
        params: DeviceListParams,
        limit: u32,
    ) -> Result<ApiResponse<DeviceListView>, ClientError> {
        let filters = [
            ("where", params.condition),
            ("filter", params.filter),
            ("select", params.select),
            ("sort", params.sort),
            ("last_seen", params.last_seen.then(|| "true".to_owned())),
            ("after", params.after),
            ("timeout_ms", params.timeout_ms),
        ];
        let range = PageRange {
            cursor: "cursor",
            from: params.cursor,
            limit,
        };
        self.get_pages("/api/v1/devices", &filters, range).await?.parse()
    }

    /// Runs a query that is a count.
    pub async fn count_devices(&self, body: &QueryBody) -> Result<ApiResponse<DeviceCountView>, ClientError> {
        self.send_as(Method::POST, "/api/v1/query", Some(body)).await
    }

    /// Reads all sections of a twin.
    pub async fn twin(&self, id: &str) -> Result<ApiResponse<TwinResponse>, ClientError> {
        self.get_as(&device_path(id, "/twin")).await
    }

    /// Patches a twin, if it still has `etag`. With `overrides`, settings that a configuration manages may change.
    pub async fn patch_twin(
        &self,
        id: &str,
        patch: &TwinUpdateBody,
        overrides: bool,
        etag: Option<String>,
    ) -> Result<ApiResponse<TwinWritten>, ClientError> {
        let path = device_path(id, if overrides { "/twin?override=true" } else { "/twin" });
        self.merge_patch(&path, patch, etag).await?.parse()
    }

    /// Replaces the tags of a twin.
    pub async fn put_tags(&self, id: &str, tags: &Value) -> Result<ApiResponse<TwinWritten>, ClientError> {
        self.send_as(Method::PUT, &device_path(id, "/twin/tags"), Some(tags))
            .await
    }

    /// Replaces the desired properties. With `overrides`, settings that a configuration manages may change.
    pub async fn put_desired(
        &self,
        id: &str,
        desired: &Value,
        overrides: bool,
    ) -> Result<ApiResponse<TwinWritten>, ClientError> {
        let path = device_path(
            id,
            if overrides {
                "/twin/desired?override=true"
            } else {
                "/twin/desired"
            },
        );
        self.send_as(Method::PUT, &path, Some(desired)).await
    }

    /// Reads the credentials of a device, including its secrets.
    pub async fn device_credentials(&self, id: &str) -> Result<ApiResponse<DeviceKeysView>, ClientError> {
        self.get_as(&device_path(id, "/credentials")).await
    }

    /// Replaces the credentials of a device.
    pub async fn put_device_credentials(
        &self,
        id: &str,
        body: &CredentialsBody,
    ) -> Result<ApiResponse<DeviceKeysView>, ClientError> {
        self.send_as(Method::PUT, &device_path(id, "/credentials"), Some(body))
            .await
    }

    /// Replaces one key of a device.
    pub async fn rotate_device_key(
        &self,
        id: &str,
        body: &RotateBody,
    ) -> Result<ApiResponse<DeviceKeysView>, ClientError> {
        self.send_as(Method::POST, &device_path(id, "/credentials/rotate"), Some(body))
            .await
    }

    /// Calls a method of a connected device. The client's deadline must exceed the timeout of the call.
    pub async fn invoke_method(
        &self,
        id: &str,
        name: &str,
        body: &MethodRequest,
    ) -> Result<ApiResponse<MethodResponse>, ClientError> {
        let path = device_path(id, &format!("/methods/{}", escape(name)));
        self.send_as(Method::POST, &path, Some(body)).await
    }

    async fn merge_patch(
        &self,
        path: &str,
        patch: &impl Serialize,
        etag: Option<String>,
    ) -> Result<ApiResponse, ClientError> {
        let (_, patch) = json_body(patch)?;
        let request = ApiRequest {
            path,
            headers: if_match(etag),
            body: Some((MERGE_PATCH, patch)),
        };
        self.send(Method::PATCH, request).await
    }
}

fn if_match(etag: Option<String>) -> Vec<(&'static str, String)> {
    let quoted = |etag: String| {
        if etag == "*" || etag.starts_with('"') {
            etag
        } else {
            format!("\"{etag}\"")
        }
    };
    etag.map(|etag| ("if-match", quoted(etag))).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etags_are_quoted_once() {
        assert_eq!(if_match(Some("3".into())), [("if-match", "\"3\"".to_owned())]);
        assert_eq!(if_match(Some("\"3\"".into())), [("if-match", "\"3\"".to_owned())]);
        assert_eq!(if_match(Some("*".into())), [("if-match", "*".to_owned())]);
        assert!(if_match(None).is_empty());
    }
}
