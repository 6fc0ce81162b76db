//! Test notifications for `holdfast destination test`. They use the same sender as real notifications and are not
//! retried.

use std::sync::Arc;

use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::rules::{Alarm, AlarmTransition, PendingNotification, Severity};
use futures::future::LocalBoxFuture;
use node_backend::Backend;
use node_base::clock::now;
use node_base::rfc3339;
use node_config::destinations::{Destination, DestinationTarget, WebhookFormat};
use serde_json::json;

use super::delivery::{DueNotification, NotificationBatch};
use super::mail::describe;
use super::sender::NotificationTransport;
use crate::sink::SinkError;

/// The rule and the device of a test alarm.
const NAME: &str = "holdfast-test";
const SUBJECT: &str = "Holdfast test notification";
const TEXT: &str = "This destination was tested by `holdfast destination test`. No alarm was raised.";

/// Sends one test notification. An alerting service also gets the event that resolves it. The error is the reason,
/// without secrets.
pub fn test_destination(
    backend: Arc<dyn Backend>,
    tenant: TenantId,
    destination: Arc<Destination>,
) -> LocalBoxFuture<'static, Result<(), String>> {
    Box::pin(async move {
        let sender = NotificationTransport::new(&destination)?;
        let mut build_test_batch = test_batch(tenant);
        if matches!(destination.target, DestinationTarget::Webhook(_)) && destination.format.is_none() {
            let body = json!({ "type": "test", "timestamp": rfc3339::text(now()), "text": SUBJECT, "data": {} });
            build_test_batch.body = Some(body.to_string());
        }
        let rejected = sender
            .send(&*backend, &build_test_batch)
            .await
            .map_err(SinkError::into_reason)?;
        if let Some(reason) = describe(&rejected.recipients) {
            return Err(reason);
        }
        if matches!(
            destination.format,
            Some(WebhookFormat::PagerDuty | WebhookFormat::Alertmanager)
        ) {
            let notification = &mut build_test_batch.notifications[0].notification;
            (notification.number, notification.at, notification.change) = (2, now(), AlarmTransition::Cleared);
            notification.alarm.ended_at = Some(notification.at);
            let resolved = sender.send(&*backend, &build_test_batch).await;
            resolved.map_err(|failure| format!("failed to resolve the test alert: {}", failure.into_reason()))?;
        }
        Ok(())
    })
}

fn test_batch(tenant: TenantId) -> NotificationBatch {
    let at = now();
    let alarm = Alarm {
        number: at.0,
        severity: Severity::Info,
        shadow: false,
        since: at,
        raised_at: Some(at),
        over_at: None,
        ended_at: None,
        acknowledged: None,
        snoozed_until: None,
        values: "{}".to_owned(),
        steps: Vec::new(),
        group: None,
        notified: Vec::new(),
    };
    let notification = PendingNotification {
        number: 1,
        at,
        rule: NAME.into(),
        revision: 0,
        action: 0,
        to: "".into(),
        change: AlarmTransition::Raised,
        alarm: Box::new(alarm),
        merged: 0,
    };
    let device = DeviceKey::new(tenant, DeviceId::parse(NAME).expect("the name is a valid device id"));
    NotificationBatch {
        subject: Some(SUBJECT.to_owned()),
        text: Some(TEXT.to_owned()),
        ..NotificationBatch::new(None, vec![DueNotification { device, notification }])
    }
}
