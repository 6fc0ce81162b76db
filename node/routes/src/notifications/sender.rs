//! Renders a notification batch in its destination's format and makes one attempt to send it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actors::audit::digest;
use actors::device::{Command, CommandResponse, Event, TwinSection};
use actors::feed::{ChangeRecord, DecodedFeedRecord, FeedTopic};
use actors::id::ShardId;
use actors::rules::AlarmChanged;
use futures::{stream, StreamExt as _};
use node_backend::{Backend, DeviceApi};
use node_base::clock::now;
use node_base::rfc3339;
use node_config::destinations::{Destination, DestinationTarget, WebhookFormat};
use node_kafka::records::RecordOrigin;
use node_live::alarm::AlarmNotification;
use node_live::record::change_to_json;
use serde_json::{json, Value};

use super::delivery::{tenant_name, DueNotification, NotificationBatch, CONCURRENCY_MAX, DEADLINE};
use super::labels::value_labels;
use super::mail::{Mailer, PartialDelivery};
use super::presets;
use crate::batch::{RouteBatch, RouteRecord};
use crate::email_template::{AlarmEmail, AlarmTemplateContext, AlarmTemplateData, LISTED_ALARMS_MAX};
use crate::sink::{unavailable_error, RouteIdentity, Sink, SinkError, SinkFactory, Webhook};

/// Maximum alarms listed in one request.
const ALARMS_MAX: usize = 1_000;

pub enum NotificationTransport {
    Webhook(Box<Webhook>),
    Mail(Box<Mailer>),
    /// Empty while its one connection is in use.
    Broker(Box<RefCell<Option<Sink>>>),
}

impl NotificationTransport {
    pub fn new(destination: &Arc<Destination>) -> Result<Self, String> {
        let identity = RouteIdentity {
            cluster: String::new(),
            route: String::new(),
            revision: 0,
        };
        Ok(match &destination.target {
            DestinationTarget::Mail { .. } => Self::Mail(Box::new(Mailer::new(destination.clone())?)),
            _ => match SinkFactory::new(destination.clone(), identity) {
                SinkFactory::Invalid(reason) => return Err(reason),
                SinkFactory::Webhook(webhook) => Self::Webhook(Box::new(webhook)),
                factory => Self::Broker(Box::new(RefCell::new(Some(factory.create_sink())))),
            },
        })
    }

    /// Whether batches are sent one at a time: a broker has one connection, and chat services allow about one message
    /// per second.
    pub fn is_sequential(&self) -> bool {
        match self {
            Self::Webhook(webhook) => matches!(webhook.format(), Some(WebhookFormat::Slack | WebhookFormat::Teams)),
            Self::Mail(_) => false,
            Self::Broker(_) => true,
        }
    }

    /// Returns the email recipients that were rejected while others were accepted.
    pub async fn send(
        &self,
        backend: &dyn Backend,
        notifications: &NotificationBatch,
    ) -> Result<PartialDelivery, SinkError> {
        match self {
            Self::Webhook(webhook) => {
                let body = webhook_body(backend, notifications, webhook.format()).await?;
                webhook.post(&id_of(notifications), body).await?;
            }
            Self::Mail(mailer) => {
                let render_message = render_text(backend, notifications, &notifications.notifications).await;
                return mailer.send(&id_of(notifications), render_message).await;
            }
            Self::Broker(sink) => {
                let open = sink.borrow_mut().take();
                let mut open = open.ok_or_else(|| unavailable_error("the connection is in use"))?;
                let sent = send_as_records(backend, notifications, &mut open).await;
                *sink.borrow_mut() = Some(open);
                sent?;
            }
        }
        Ok(PartialDelivery::default())
    }
}

async fn webhook_body(
    backend: &dyn Backend,
    notifications: &NotificationBatch,
    format: Option<WebhookFormat>,
) -> Result<String, SinkError> {
    let dues = &notifications.notifications;
    if let Some(template) = &notifications.body {
        return node_templates::json::render(template, &template_context(backend, notifications, dues).await)
            .map_err(SinkError::Rejected);
    }
    let tenant = &tenant_name(backend, dues[0].device.tenant);
    let body = match format {
        None => standard_body(backend, notifications).await,
        Some(WebhookFormat::Slack) => presets::slack(&render_text(backend, notifications, dues).await),
        Some(WebhookFormat::Teams) => presets::teams(&render_text(backend, notifications, dues).await),
        // The scheduler puts one alarm into each batch.
        Some(WebhookFormat::PagerDuty) => {
            presets::pagerduty(tenant, &dues[0], &render_text(backend, notifications, dues).await)
        }
        Some(WebhookFormat::Alertmanager) => {
            let alerts = stream::iter(dues.chunks(1)).map(|one| async move {
                presets::alerts(tenant, &one[0], &render_text(backend, notifications, one).await, now())
            });
            Value::Array(alerts.buffered(CONCURRENCY_MAX).concat().await)
        }
    };
    Ok(body.to_string())
}

/// The ID of a single notification, or a digest of the IDs of several.
fn id_of(notifications: &NotificationBatch) -> String {
    let mut ids = notifications
        .notifications
        .iter()
        .map(|due| due.notification.id(&due.device));
    match notifications.notifications.len() {
        1 => ids.next().unwrap_or_default(),
        _ => format!("msg_{}", digest(ids.collect::<Vec<_>>().join(",").as_bytes())),
    }
}

fn record(due: &DueNotification) -> DecodedFeedRecord {
    let notification = &due.notification;
    DecodedFeedRecord::Change(Box::new(ChangeRecord {
        device: due.device.device.clone(),
        version: notification.alarm.number,
        at: notification.at,
        term: 0,
        index: 0,
        position: (0, 0),
        event: Event::AlarmChanged(Box::new(AlarmChanged {
            rule: notification.rule.clone(),
            revision: notification.revision,
            change: notification.change,
            alarm: (*notification.alarm).clone(),
            notifications: vec![notification.clone()],
            is_retained: false,
        })),
    }))
}

/// The body with `type`, `timestamp` and `data`, as in the Standard Webhooks specification.
async fn standard_body(backend: &dyn Backend, notifications: &NotificationBatch) -> Value {
    let first = &notifications.notifications[0].notification;
    let notice = async |due: &DueNotification| {
        let labels = value_labels(backend, due).await;
        let notification = AlarmNotification::new(&due.device, &due.notification);
        json!(AlarmNotification { labels, ..notification })
    };
    let data = match notifications.notifications.as_slice() {
        [one] => notice(one).await,
        many => {
            let alarms: Vec<Value> = stream::iter(many)
                .take(ALARMS_MAX)
                .map(&notice)
                .buffered(CONCURRENCY_MAX)
                .collect()
                .await;
            json!({ "rule": first.rule, "count": many.len(), "alarms": alarms })
        }
    };
    json!({
        "type": format!("alarm.{}", first.change.name()), "timestamp": rfc3339::text(first.at), "data": data,
    })
}

async fn send_as_records(
    backend: &dyn DeviceApi,
    notifications: &NotificationBatch,
    sink: &mut Sink,
) -> Result<(), SinkError> {
    let mut by_shard: BTreeMap<ShardId, Vec<&DueNotification>> = BTreeMap::new();
    for due in &notifications.notifications {
        by_shard.entry(backend.shard_of(&due.device)).or_default().push(due);
    }
    for (shard, dues) in by_shard {
        let tenant = dues[0].device.tenant;
        let items = (0..).zip(dues).map(|(number, due)| {
            let record = record(due);
            let (kind, text) = change_to_json(shard, tenant, &record);
            RouteRecord {
                number,
                record,
                kind,
                text: Some(text),
            }
        });
        let mut batch = RouteBatch {
            source: RecordOrigin {
                tenant,
                topic: FeedTopic::Changes,
                shard,
            },
            items: items.collect(),
            next: 0,
            acknowledged: BTreeSet::new(),
            corrupt: 0,
            unevaluated: 0,
        };
        sink.send(&mut batch).await?;
    }
    Ok(())
}

/// Renders the subject and text for some alarms of the batch.
async fn render_text(backend: &dyn Backend, notifications: &NotificationBatch, dues: &[DueNotification]) -> AlarmEmail {
    let build_template_context = template_context(backend, notifications, dues).await;
    let write = if notifications.is_after {
        AlarmEmail::render_email
    } else {
        AlarmEmail::render_with_prefix
    };
    write(
        &build_template_context,
        notifications.subject.as_deref(),
        notifications.text.as_deref(),
    )
}

/// The context of the batch's templates. Twins are read only for templates that reference them.
async fn template_context(
    backend: &dyn Backend,
    notifications: &NotificationBatch,
    dues: &[DueNotification],
) -> AlarmTemplateContext {
    let mut templates = [&notifications.subject, &notifications.text, &notifications.body]
        .into_iter()
        .flatten();
    let needs_twins = templates.any(|text| text.contains("tags") || text.contains("reported"));
    let alarms = stream::iter(dues.iter().take(LISTED_ALARMS_MAX)).map(|due| async move {
        let mut about = AlarmTemplateData::new(&due.device.device, &due.notification);
        about.labels = value_labels(backend, due).await.unwrap_or_default();
        if !needs_twins {
            return about;
        }
        if let Ok(reply) = backend.call(&due.device, Command::ReadTwin, DEADLINE).await {
            if let CommandResponse::Twin(twin) = reply.answer {
                let read = |section: TwinSection| serde_json::from_str(&twin.sections[section as usize].json);
                about.tags = read(TwinSection::Tags).unwrap_or_default();
                about.reported = read(TwinSection::Reported).unwrap_or_default();
            }
        }
        about
    });
    let alarms: Vec<AlarmTemplateData> = alarms.buffered(CONCURRENCY_MAX).collect().await;
    let first = &dues[0].notification;
    AlarmTemplateContext {
        rule: first.rule.to_string(),
        change: first.change.name(),
        severity: first.alarm.severity.name(),
        count: dues.len(),
        first: alarms[0].clone(),
        alarms,
    }
}
