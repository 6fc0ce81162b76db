//! Requests for the message queue of a device.

use reqwest::Method;

use super::{device_path, escape, query, ApiClient, ApiResponse, ClientError};
use crate::messages::{
    FeedbackList, MessageBody, MessageItem, MessageList, MessageStored, MessagesDropped, MessagesPurged, ReplayBody,
};

impl ApiClient {
    /// Queues a message for a device.
    pub async fn send_message(
        &self,
        device: &str,
        body: &MessageBody,
    ) -> Result<ApiResponse<MessageStored>, ClientError> {
        self.send_as(Method::POST, &path(device, "", None), Some(body)).await
    }

    /// Reads a queued message or a dead letter.
    pub async fn message(&self, device: &str, id: &str) -> Result<ApiResponse<MessageItem>, ClientError> {
        self.get_as(&path(device, "", Some(id))).await
    }

    /// Reads one page of the queue.
    pub async fn queued_messages(
        &self,
        device: &str,
        limit: u32,
        cursor: Option<u64>,
    ) -> Result<ApiResponse<MessageList>, ClientError> {
        self.get_as(&page_path(device, "", limit, cursor)).await
    }

    /// Reads one page of the dead letters of a device.
    pub async fn dead_messages(
        &self,
        device: &str,
        limit: u32,
        cursor: Option<u64>,
    ) -> Result<ApiResponse<MessageList>, ClientError> {
        self.get_as(&page_path(device, "/dead", limit, cursor)).await
    }

    /// Reads one page of message outcomes.
    pub async fn message_feedback(
        &self,
        device: &str,
        limit: u32,
        cursor: Option<u64>,
    ) -> Result<ApiResponse<FeedbackList>, ClientError> {
        self.get_as(&page_path(device, "/feedback", limit, cursor)).await
    }

    /// Moves one message, or all, from the queue to the dead letters.
    pub async fn purge_messages(
        &self,
        device: &str,
        id: Option<&str>,
    ) -> Result<ApiResponse<MessagesPurged>, ClientError> {
        self.send_as(Method::DELETE, &path(device, "", id), None::<&()>).await
    }

    /// Permanently deletes one dead letter, or all.
    pub async fn drop_dead_messages(
        &self,
        device: &str,
        id: Option<&str>,
    ) -> Result<ApiResponse<MessagesDropped>, ClientError> {
        self.send_as(Method::DELETE, &path(device, "/dead", id), None::<&()>)
            .await
    }

    /// Appends a dead letter to the queue.
    pub async fn replay_message(
        &self,
        device: &str,
        id: &str,
        body: Option<&ReplayBody>,
    ) -> Result<ApiResponse<MessageStored>, ClientError> {
        let path = format!("{}/replay", path(device, "/dead", Some(id)));
        self.send_as(Method::POST, &path, body).await
    }
}

fn path(device: &str, list: &str, id: Option<&str>) -> String {
    let message = id.map(|id| format!("/{}", escape(id))).unwrap_or_default();
    device_path(device, &format!("/messages{list}{message}"))
}

fn page_path(device: &str, list: &str, limit: u32, cursor: Option<u64>) -> String {
    let params = query(&[
        ("limit", Some(limit.to_string())),
        ("cursor", cursor.map(|cursor| cursor.to_string())),
    ]);
    format!("{}{params}", path(device, list, None))
}
