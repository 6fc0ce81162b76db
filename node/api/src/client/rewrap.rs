//! The request that rewraps keys after a root key rotation.

use reqwest::Method;

use super::{query, ApiClient, ApiResponse, ClientError};
use crate::rewrap::RewrapReport;

impl ApiClient {
    /// Rewraps the keys of up to `limit` devices. `cursor` is the `next` value of the previous response.
    pub async fn rewrap_keys(
        &self,
        limit: usize,
        cursor: Option<String>,
    ) -> Result<ApiResponse<RewrapReport>, ClientError> {
        let params = query(&[("limit", Some(limit.to_string())), ("cursor", cursor)]);
        let path = format!("/api/v1/keys/rewrap{params}");
        self.send_as(Method::POST, &path, None::<&()>).await
    }
}
