//! Client methods for firmware images.

use bytes::Bytes;
use reqwest::Method;

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::artifacts::{ArtifactList, ArtifactUploadParams, ArtifactView, LinkBody, LinkView};

const PATH: &str = "/api/v1/artifacts";

impl ApiClient {
    /// Uploads an image. `open` is called for each attempt.
    pub async fn upload_artifact<B, E>(
        &self,
        params: ArtifactUploadParams,
        open: impl Fn() -> Result<B, E>,
    ) -> Result<ApiResponse<ArtifactView>, E>
    where
        E: From<ClientError>,
        B: http_body::Body<Data = Bytes, Error = std::io::Error> + Send + Sync + 'static,
    {
        let query = query(&[
            ("name", params.name),
            ("sha256", params.sha256),
            ("timeout_ms", params.timeout_ms),
        ]);
        let response = self.upload(&format!("{PATH}{query}"), open).await?;
        response.parse().map_err(E::from)
    }

    /// Returns all images, newest first.
    pub async fn list_artifacts(&self) -> Result<ApiResponse<ArtifactList>, ClientError> {
        self.get_as(PATH).await
    }

    /// Returns the image with this digest.
    pub async fn artifact(&self, id: &str) -> Result<ApiResponse<ArtifactView>, ClientError> {
        self.get_as(&artifact_path(id)).await
    }

    /// Creates an expiring download link.
    pub async fn create_artifact_link(&self, id: &str, body: &LinkBody) -> Result<ApiResponse<LinkView>, ClientError> {
        let path = format!("{}/link", artifact_path(id));
        self.send_as(Method::POST, &path, Some(body)).await
    }

    /// Deletes an image, unless a running job uses it.
    pub async fn delete_artifact(&self, id: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &artifact_path(id), None::<&()>).await
    }
}

fn artifact_path(id: &str) -> String {
    format!("{PATH}/{}", escape(id))
}
