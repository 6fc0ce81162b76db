//! Client methods for erasures. Creating and verifying one searches the archive, which can take minutes.

use reqwest::Method;

use super::{escape, ApiClient, ApiResponse, ClientError, PageRange};
use crate::erasures::{CreateErasureBody, ErasureList, ErasureVerification, ErasureView};

const PATH: &str = "/api/v1/erasures";

impl ApiClient {
    /// Starts an erasure, or only counts the matching data in a dry run.
    pub async fn create_erasure(&self, body: &CreateErasureBody) -> Result<ApiResponse<ErasureView>, ClientError> {
        self.send_as(Method::POST, PATH, Some(body)).await
    }

    pub async fn erasure(&self, id: &str) -> Result<ApiResponse<ErasureView>, ClientError> {
        self.get_as(&format!("{PATH}/{}", escape(id))).await
    }

    /// Lists up to `limit` erasures, newest first.
    pub async fn list_erasures(
        &self,
        cursor: Option<String>,
        limit: u32,
    ) -> Result<ApiResponse<ErasureList>, ClientError> {
        let range = PageRange {
            cursor: "cursor",
            from: cursor,
            limit,
        };
        self.get_pages(PATH, &[], range).await?.parse()
    }

    /// Searches every storage tier for the erased data.
    pub async fn verify_erasure(&self, id: &str) -> Result<ApiResponse<ErasureVerification>, ClientError> {
        let path = format!("{PATH}/{}/verify", escape(id));
        self.send_as(Method::POST, &path, None::<&()>).await
    }
}
