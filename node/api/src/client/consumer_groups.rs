//! Client methods for consumer groups.

use reqwest::Method;

use super::{escape, ApiClient, ApiResponse, ClientError};
use crate::consumer_groups::{ConsumerGroupListView, GroupView, OffsetResetBody};

const PATH: &str = "/api/v1/groups";

impl ApiClient {
    /// Lists the tenant's consumer groups by name.
    pub async fn list_consumer_groups(&self) -> Result<ApiResponse<ConsumerGroupListView>, ClientError> {
        self.get_as(PATH).await
    }

    /// Returns a group's offsets and lag.
    pub async fn get_consumer_group(&self, name: &str) -> Result<ApiResponse<GroupView>, ClientError> {
        self.get_as(&path(name)).await
    }

    /// Sets a group's offsets, and creates the group if it does not exist.
    pub async fn reset_consumer_group(
        &self,
        name: &str,
        offsets: &OffsetResetBody,
    ) -> Result<ApiResponse<GroupView>, ClientError> {
        let path = format!("{}/cursors", path(name));
        self.send_as(Method::POST, &path, Some(offsets)).await
    }

    /// Deletes a group and its offsets.
    pub async fn delete_consumer_group(&self, name: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &path(name), None::<&()>).await
    }
}

fn path(name: &str) -> String {
    format!("{PATH}/{}", escape(name))
}
