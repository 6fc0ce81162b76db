//! Client methods for the session and sign-in links.

use reqwest::Method;

use super::{ApiClient, ApiResponse, ClientError};
use crate::session::{SessionView, SignInLink};

impl ApiClient {
    /// Returns the caller's identity and permissions.
    pub async fn get_session(&self) -> Result<ApiResponse<SessionView>, ClientError> {
        self.get_as("/api/v1/session").await
    }

    /// Creates a single-use link to the console of the responding node.
    pub async fn create_sign_in_link(&self) -> Result<ApiResponse<SignInLink>, ClientError> {
        self.send_as(Method::POST, "/api/v1/session/link", None::<&()>).await
    }
}
