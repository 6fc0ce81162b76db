//! Client methods for pending and dead-lettered alarm notifications.

use reqwest::Method;

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::deliveries::{DeliveryList, DeliveryParams};

const PATH: &str = "/api/v1/deliveries";

impl ApiClient {
    /// Returns pending and dead-lettered notifications.
    pub async fn list_deliveries(&self, params: DeliveryParams) -> Result<ApiResponse<DeliveryList>, ClientError> {
        let query = query(&[
            ("state", params.state),
            ("limit", params.limit),
            ("timeout_ms", params.timeout_ms),
        ]);
        self.get_as(&format!("{PATH}{query}")).await
    }

    /// Queues a dead-lettered notification for another attempt.
    pub async fn replay_delivery(&self, id: &str) -> Result<ApiResponse<()>, ClientError> {
        let path = format!("{}/replay", delivery_path(id));
        self.send_as(Method::POST, &path, None::<&()>).await
    }

    /// Deletes a dead-lettered notification.
    pub async fn delete_delivery(&self, id: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &delivery_path(id), None::<&()>).await
    }
}

fn delivery_path(id: &str) -> String {
    format!("{PATH}/{}", escape(id))
}
