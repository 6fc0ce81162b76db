//! Test notifications, for `holdfast destination test`. They use the sender of real ones, and are not retried.

use std::sync::Arc;

use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::rules::{Alarm, Change, Owed, Severity};
use futures::future::LocalBoxFuture;
use node_base::backend::Backend;
use node_base::clock::now;
use node_base::destinations::{Destination, Place, WebhookFormat};
use node_base::stamp;
use serde_json::json;

use super::mail::describe;
use super::post::{Due, Parcel};
use super::sender::Sender;
use crate::outlet::Failure;

/// The rule and the device of a test alarm.
const NAME: &str = "holdfast-test";
const SUBJECT: &str = "Holdfast test notification";
const TEXT: &str = "This destination was tested with `holdfast destination test`. No alarm was raised.";

/// Sends one test notification. An alerting service also gets the event that resolves it. The error is the reason,
/// without secrets.
pub fn test_destination(
    backend: Arc<dyn Backend>,
    tenant: TenantId,
    destination: Arc<Destination>,
) -> LocalBoxFuture<'static, Result<(), String>> {
    Box::pin(async move {
        let sender = Sender::new(&destination)?;
        let mut parcel = parcel(tenant);
        if matches!(destination.place, Place::Webhook(_)) && destination.format.is_none() {
            let body = json!({ "type": "test", "timestamp": stamp::text(now()), "text": SUBJECT, "data": {} });
            parcel.body = Some(body.to_string());
        }
        let rejected = sender.send(&*backend, &parcel).await.map_err(Failure::into_reason)?;
        if let Some(reason) = describe(&rejected.recipients) {
            return Err(reason);
        }
        if matches!(
            destination.format,
            Some(WebhookFormat::PagerDuty | WebhookFormat::Alertmanager)
        ) {
            let owed = &mut parcel.dues[0].owed;
            (owed.number, owed.at, owed.change) = (2, now(), Change::Cleared);
            owed.alarm.ended_at = Some(owed.at);
            let resolved = sender.send(&*backend, &parcel).await;
            resolved.map_err(|failure| format!("failed to resolve the test alert: {}", failure.into_reason()))?;
        }
        Ok(())
    })
}

fn parcel(tenant: TenantId) -> Parcel {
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
        told: Vec::new(),
    };
    let owed = Owed {
        number: 1,
        at,
        rule: NAME.into(),
        revision: 0,
        action: 0,
        to: "".into(),
        change: Change::Raised,
        alarm: Box::new(alarm),
        merged: 0,
    };
    let device = DeviceKey::new(tenant, DeviceId::parse(NAME).expect("the name is a valid device id"));
    Parcel {
        subject: Some(SUBJECT.to_owned()),
        text: Some(TEXT.to_owned()),
        ..Parcel::of(None, vec![Due { device, owed }])
    }
}
