//! Client methods for shared access policies.

use reqwest::Method;

use super::{escape, ApiClient, ApiResponse, ClientError};
use crate::credentials::RotateBody;
use crate::policies::{NewPolicy, PolicyList, PolicyView};

const PATH: &str = "/api/v1/policies";

impl ApiClient {
    /// Creates a policy and returns it with its keys.
    pub async fn create_policy(&self, name: &str, policy: &NewPolicy) -> Result<ApiResponse<PolicyView>, ClientError> {
        self.send_as(Method::PUT, &path(name), Some(policy)).await
    }

    /// Lists the tenant's policies, without their keys.
    pub async fn list_policies(&self) -> Result<ApiResponse<PolicyList>, ClientError> {
        self.get_as(PATH).await
    }

    /// Returns a policy with its keys. The node records the request in the audit log.
    pub async fn get_policy_keys(&self, name: &str) -> Result<ApiResponse<PolicyView>, ClientError> {
        self.get_as(&format!("{}/keys", path(name))).await
    }

    /// Replaces one key and returns the policy with its keys.
    pub async fn rotate_policy_key(
        &self,
        name: &str,
        key: &RotateBody,
    ) -> Result<ApiResponse<PolicyView>, ClientError> {
        let path = format!("{}/rotate", path(name));
        self.send_as(Method::POST, &path, Some(key)).await
    }

    pub async fn delete_policy(&self, name: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &path(name), None::<&()>).await
    }
}

fn path(name: &str) -> String {
    format!("{PATH}/{}", escape(name))
}
