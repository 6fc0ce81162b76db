//! Renders a parcel in its destination's format and makes one attempt to send it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actors::audit::digest;
use actors::device::{Answer, Command, Event, Section};
use actors::feed::{Changed, Record, Topic};
use actors::id::ShardId;
use actors::rules::AlarmChanged;
use futures::{stream, StreamExt as _};
use node_base::backend::Backend;
use node_base::clock::now;
use node_base::destinations::{Destination, Place, WebhookFormat};
use node_base::letter::{About, Letter, Scene, TOLD_MAX};
use node_base::view::alarm::AlarmNotice;
use node_base::{json_template, stamp};
use node_kafka::records::Source;
use node_live::record::told;
use serde_json::{json, Value};

use super::mail::{Mailer, PartialDelivery};
use super::post::{tenant_name, Due, Parcel, AT_ONCE, DEADLINE};
use super::presets;
use crate::batch::{Batch, Item};
use crate::outlet::{away, Failure, Naming, Outlet, Way, Webhook};

/// Alarms that one request lists.
const ALARMS_MAX: usize = 1_000;

pub enum Sender {
    Webhook(Box<Webhook>),
    Mail(Box<Mailer>),
    /// Empty while its one connection is in use.
    Broker(Box<RefCell<Option<Outlet>>>),
}

impl Sender {
    /// # Errors
    /// The destination's certificates or addresses are unusable.
    pub fn new(destination: &Arc<Destination>) -> Result<Self, String> {
        let naming = Naming {
            cluster: String::new(),
            route: String::new(),
            revision: 0,
        };
        Ok(match &destination.place {
            Place::Mail { .. } => Self::Mail(Box::new(Mailer::new(destination.clone())?)),
            _ => match Way::to(destination.clone(), naming) {
                Way::Nowhere(reason) => return Err(reason),
                Way::Webhook(webhook) => Self::Webhook(Box::new(webhook)),
                way => Self::Broker(Box::new(RefCell::new(Some(way.outlet())))),
            },
        })
    }

    /// Whether parcels are sent one at a time: a broker has one connection, and chat services allow about one message
    /// per second.
    pub fn is_sequential(&self) -> bool {
        match self {
            Self::Webhook(webhook) => matches!(webhook.format(), Some(WebhookFormat::Slack | WebhookFormat::Teams)),
            Self::Mail(_) => false,
            Self::Broker(_) => true,
        }
    }

    /// Returns the mail recipients that were rejected while others were accepted.
    ///
    /// # Errors
    /// The destination did not accept the parcel.
    pub async fn send(&self, backend: &dyn Backend, parcel: &Parcel) -> Result<PartialDelivery, Failure> {
        match self {
            Self::Webhook(webhook) => {
                let body = webhook_body(backend, parcel, webhook.format()).await?;
                webhook.post(&id_of(parcel), body).await?;
            }
            Self::Mail(mailer) => {
                let letter = letter(backend, parcel, &parcel.dues).await;
                return mailer.send(&id_of(parcel), letter).await;
            }
            Self::Broker(outlet) => {
                let open = outlet.borrow_mut().take();
                let mut open = open.ok_or_else(|| away("the connection is in use"))?;
                let sent = as_records(backend, parcel, &mut open).await;
                *outlet.borrow_mut() = Some(open);
                sent?;
            }
        }
        Ok(PartialDelivery::default())
    }
}

async fn webhook_body(
    backend: &dyn Backend,
    parcel: &Parcel,
    format: Option<WebhookFormat>,
) -> Result<String, Failure> {
    let dues = &parcel.dues;
    if let Some(template) = &parcel.body {
        return json_template::render(template, &scene(backend, parcel, dues).await).map_err(Failure::Refused);
    }
    let tenant = &tenant_name(backend, dues[0].device.tenant);
    let body = match format {
        None => standard_body(parcel),
        Some(WebhookFormat::Slack) => presets::slack(&letter(backend, parcel, dues).await),
        Some(WebhookFormat::Teams) => presets::teams(&letter(backend, parcel, dues).await),
        // The scheduler puts one alarm into each parcel.
        Some(WebhookFormat::PagerDuty) => presets::pagerduty(tenant, &dues[0], &letter(backend, parcel, dues).await),
        Some(WebhookFormat::Alertmanager) => {
            let alerts = stream::iter(dues.chunks(1))
                .map(|one| async move { presets::alerts(tenant, &one[0], &letter(backend, parcel, one).await, now()) });
            Value::Array(alerts.buffered(AT_ONCE).concat().await)
        }
    };
    Ok(body.to_string())
}

/// Of one notice its own; of several one that names them all.
fn id_of(parcel: &Parcel) -> String {
    let mut ids = parcel.dues.iter().map(|due| due.owed.id(&due.device));
    match parcel.dues.len() {
        1 => ids.next().unwrap_or_default(),
        _ => format!("msg_{}", digest(ids.collect::<Vec<_>>().join(",").as_bytes())),
    }
}

fn record(due: &Due) -> Record {
    let owed = &due.owed;
    Record::Changed(Box::new(Changed {
        device: due.device.device.clone(),
        version: owed.alarm.number,
        at: owed.at,
        term: 0,
        index: 0,
        place: (0, 0),
        event: Event::AlarmChanged(Box::new(AlarmChanged {
            rule: owed.rule.clone(),
            revision: owed.revision,
            change: owed.change,
            alarm: (*owed.alarm).clone(),
            owed: vec![owed.clone()],
            is_kept: false,
        })),
    }))
}

/// `type`, `timestamp` and `data`, as the Standard Webhooks specification has them.
fn standard_body(parcel: &Parcel) -> Value {
    let first = &parcel.dues[0].owed;
    let notice = |due: &Due| json!(AlarmNotice::new(&due.device, &due.owed));
    let data = match parcel.dues.as_slice() {
        [one] => notice(one),
        many => {
            let alarms: Vec<Value> = many.iter().take(ALARMS_MAX).map(notice).collect();
            json!({ "rule": first.rule, "count": many.len(), "alarms": alarms })
        }
    };
    json!({
        "type": format!("alarm.{}", first.change.name()), "timestamp": stamp::text(first.at), "data": data,
    })
}

async fn as_records(backend: &dyn Backend, parcel: &Parcel, outlet: &mut Outlet) -> Result<(), Failure> {
    let mut by_shard: BTreeMap<ShardId, Vec<&Due>> = BTreeMap::new();
    for due in &parcel.dues {
        by_shard.entry(backend.shard_of(&due.device)).or_default().push(due);
    }
    for (shard, dues) in by_shard {
        let tenant = dues[0].device.tenant;
        let items = (0..).zip(dues).map(|(number, due)| {
            let record = record(due);
            let (kind, text) = told(shard, tenant, &record);
            Item {
                number,
                record,
                kind,
                text: Some(text),
            }
        });
        let mut batch = Batch {
            source: Source {
                tenant,
                topic: Topic::Changes,
                shard,
            },
            items: items.collect(),
            next: 0,
            taken: BTreeSet::new(),
            corrupt: 0,
            unevaluated: 0,
        };
        outlet.send(&mut batch).await?;
    }
    Ok(())
}

/// Subject and text for some alarms of the parcel.
async fn letter(backend: &dyn Backend, parcel: &Parcel, dues: &[Due]) -> Letter {
    let scene = scene(backend, parcel, dues).await;
    let write = if parcel.is_after {
        Letter::write
    } else {
        Letter::write_marked
    };
    write(&scene, parcel.subject.as_deref(), parcel.text.as_deref())
}

/// The context of the parcel's templates. Twins are read only for templates that name them.
async fn scene(backend: &dyn Backend, parcel: &Parcel, dues: &[Due]) -> Scene {
    let mut templates = [&parcel.subject, &parcel.text, &parcel.body].into_iter().flatten();
    let needs_twins = templates.any(|text| text.contains("tags") || text.contains("reported"));
    let alarms = stream::iter(dues.iter().take(TOLD_MAX)).map(|due| async move {
        let mut about = About::new(&due.device.device, &due.owed);
        if !needs_twins {
            return about;
        }
        if let Ok(reply) = backend.call(&due.device, Command::ReadTwin, DEADLINE).await {
            if let Answer::Twin(twin) = reply.answer {
                let read = |section: Section| serde_json::from_str(&twin.sections[section as usize].json);
                about.tags = read(Section::Tags).unwrap_or_default();
                about.reported = read(Section::Reported).unwrap_or_default();
            }
        }
        about
    });
    let alarms: Vec<About> = alarms.buffered(AT_ONCE).collect().await;
    let first = &dues[0].owed;
    Scene {
        rule: first.rule.to_string(),
        change: first.change.name(),
        severity: first.alarm.severity.name(),
        count: dues.len(),
        first: alarms[0].clone(),
        alarms,
    }
}
