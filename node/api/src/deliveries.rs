//! Alarm notifications that are pending or dead-lettered: `/api/v1/deliveries`.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::alias::field_aliases;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
pub struct DeliveryView {
    /// Number and device, such as `3:pump-7`.
    pub id: String,
    /// The id that the receiver sees as `webhook-id`, `Message-ID` or `notice`.
    pub notification_id: String,
    /// The former name of `notification_id`, with the same content.
    pub notice: String,
    /// `waiting` or `dead`.
    pub state: String,
    pub device: String,
    pub rule: String,
    /// `raised`, `cleared`, `woke` or `reminded`.
    pub change: String,
    /// The target: a destination, such as `webhook/pager`; a job, such as `job/3fa9…`; empty for a device method; or
    /// `device/action` for a device action that is paused after a restore.
    pub to: String,
    pub since: String,
    /// When the notification was dead-lettered; null while it is pending.
    pub dead_lettered_at: Option<String>,
    /// The former name of `dead_lettered_at`, with the same content.
    pub died_at: Option<String>,
    /// Why the notification was dead-lettered, or why the last attempt to reach its destination failed.
    pub reason: Option<String>,
}

field_aliases!(DeliveryView: notification_id = notice, dead_lettered_at = died_at);

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeliveryList {
    /// Oldest first within each shard.
    pub items: Vec<DeliveryView>,
    /// Whether there are more results.
    pub has_more: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeliveryParams {
    /// `waiting` or `dead`. Default: both.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// 1 to 1000, default 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<String>,
}
