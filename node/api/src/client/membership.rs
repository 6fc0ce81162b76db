//! Requests that change the membership of the cluster and manage join tokens.

use reqwest::Method;

use super::{escape, ApiClient, ApiResponse, ClientError};
use crate::membership::{
    JoinTokenBody, JoinTokenList, JoinTokenView, RebalanceBody, RebalancingView, RemoveBody, RemovingView, ReplaceBody,
    ReplacingView,
};

impl ApiClient {
    /// Starts to move a node's replicas to other nodes and to remove it. Idempotent.
    pub async fn remove_node(&self, id: u64, body: &RemoveBody) -> Result<ApiResponse<RemovingView>, ClientError> {
        let path = format!("/api/v1/cluster/nodes/{id}/remove");
        self.send_as(Method::POST, &path, Some(body)).await
    }

    /// Lets the host of a stopped or removed node rejoin with an empty disk.
    pub async fn replace_node(&self, id: u64, body: &ReplaceBody) -> Result<ApiResponse<ReplacingView>, ClientError> {
        let path = format!("/api/v1/cluster/nodes/{id}/replace");
        self.send_as(Method::POST, &path, Some(body)).await
    }

    /// Starts to distribute the replicas evenly, optionally with a new replication factor.
    pub async fn rebalance(&self, body: &RebalanceBody) -> Result<ApiResponse<RebalancingView>, ClientError> {
        self.send_as(Method::POST, "/api/v1/cluster/rebalance", Some(body))
            .await
    }

    /// Creates a join token. Only this response contains its secret.
    pub async fn create_join_token(&self, body: &JoinTokenBody) -> Result<ApiResponse<JoinTokenView>, ClientError> {
        self.send_as(Method::POST, "/api/v1/cluster/tokens", Some(body)).await
    }

    /// Lists the valid join tokens.
    pub async fn join_tokens(&self) -> Result<ApiResponse<JoinTokenList>, ClientError> {
        self.get_as("/api/v1/cluster/tokens").await
    }

    pub async fn revoke_join_token(&self, id: &str) -> Result<ApiResponse<()>, ClientError> {
        let path = format!("/api/v1/cluster/tokens/{}", escape(id));
        self.send_as(Method::DELETE, &path, None::<&()>).await
    }
}
