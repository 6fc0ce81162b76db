//! Client methods for profiles.

use reqwest::Method;

use super::{escape, ApiClient, ApiResponse, ClientError};
use crate::profiles::{ProfileBody, ProfileList, ProfileTestBody, ProfileTestView, ProfileView};

const PATH: &str = "/api/v1/profiles";

impl ApiClient {
    pub async fn list_profiles(&self) -> Result<ApiResponse<ProfileList>, ClientError> {
        self.get_as(PATH).await
    }

    pub async fn profile(&self, name: &str) -> Result<ApiResponse<ProfileView>, ClientError> {
        self.get_as(&format!("{PATH}/{}", escape(name))).await
    }

    pub async fn put_profile(&self, name: &str, body: &ProfileBody) -> Result<ApiResponse<ProfileView>, ClientError> {
        self.send_as(Method::PUT, &format!("{PATH}/{}", escape(name)), Some(body))
            .await
    }

    /// Fails with 409 if devices have the profile, unless `force` is set.
    pub async fn delete_profile(&self, name: &str, force: bool) -> Result<ApiResponse<()>, ClientError> {
        let path = format!("{PATH}/{}{}", escape(name), if force { "?force=true" } else { "" });
        self.send_as(Method::DELETE, &path, None::<&()>).await
    }

    pub async fn test_profile(&self, body: &ProfileTestBody) -> Result<ApiResponse<ProfileTestView>, ClientError> {
        self.send_as(Method::POST, "/api/v1/profile-tests", Some(body)).await
    }
}
