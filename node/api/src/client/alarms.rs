//! Client methods for alarms. An alarm id has the form `RULE:DEVICE`.

use reqwest::Method;

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::alarms::{AcknowledgeBody, AlarmList, AlarmParams, SnoozeBody};

const PATH: &str = "/api/v1/alarms";

impl ApiClient {
    /// Returns one page of alarms.
    pub async fn list_alarms(&self, params: AlarmParams) -> Result<ApiResponse<AlarmList>, ClientError> {
        let query = query(&[
            ("state", params.state),
            ("severity", params.severity),
            ("rule", params.rule),
            ("where", params.condition),
            ("from", params.from),
            ("limit", params.limit),
            ("cursor", params.cursor),
            ("timeout_ms", params.timeout_ms),
        ]);
        self.get_as(&format!("{PATH}{query}")).await
    }

    /// Acknowledges an open alarm.
    pub async fn acknowledge_alarm(&self, id: &str, body: &AcknowledgeBody) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::POST, &action_path(id, "acknowledge"), Some(body))
            .await
    }

    /// Suppresses the notifications of an open alarm temporarily.
    pub async fn snooze_alarm(&self, id: &str, body: &SnoozeBody) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::POST, &action_path(id, "snooze"), Some(body)).await
    }

    /// Clears an open alarm.
    pub async fn clear_alarm(&self, id: &str, body: &AcknowledgeBody) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::POST, &action_path(id, "clear"), Some(body)).await
    }
}

fn action_path(id: &str, action: &str) -> String {
    format!("{PATH}/{}/{action}", escape(id))
}
