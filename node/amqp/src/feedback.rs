//! What became of messages to devices, as programs written for Azure read it. One reader at a time is given everything
//! from where the last one stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::device::{Event, Outcome};
use actors::feed::{FeedId, Record, Topic};
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use cluster::api::{FeedCursor, FeedFrom, FeedGroupKey, FeedQuery, FeedbackRow};
use futures::future::{join_all, select_all};
use node_base::access::internal_group::FEEDBACK;
use node_base::backend::Backend;
use node_base::stamp;
use serde_json::json;

use super::client::{At, Client, Note, Use};
use super::wire::performative::{Error, ACCEPTED};
use super::wire::{Attach, Body, Message, Properties, Value};

const CONTENT_TYPE: &str = "application/vnd.microsoft.iothub.feedback.json";
/// Of records that are looked through at a time, of one shard.
const PAGE_BYTES: u64 = 64 << 10;
const WAIT: Duration = Duration::from_secs(10);
const DEADLINE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);

pub struct Outcomes {
    pub tenant: TenantId,
    /// The record of each shard that comes next.
    next: BTreeMap<ShardId, u64>,
    /// Sent, and not answered: whoever comes next goes on before it.
    is_busy: bool,
}

/// The next of them.
pub struct Told {
    next: BTreeMap<ShardId, u64>,
    /// JSON; `None`: nothing has ended.
    body: Option<String>,
}

fn group(tenant: TenantId) -> FeedGroupKey {
    FeedGroupKey {
        tenant,
        name: FEEDBACK.to_owned(),
    }
}

impl Client {
    pub fn find_feedback(&mut self, (channel, attach): (u16, &Attach), tenant: TenantId) {
        let (backend, attach) = (self.shared.backend.clone(), Box::new(attach.clone()));
        self.notes.push(Box::pin(async move {
            let found = begin(&*backend, tenant).await;
            let found = found.map(|outcomes| Use::Feedback(outcomes.into()));
            let busy = |_| Error::new("com.microsoft:server-busy", "not every shard answers; try again");
            Note::Found {
                channel,
                attach,
                found: found.map_err(busy),
            }
        }));
    }

    /// Looks for more where the client takes it.
    pub fn look_for_outcomes(&mut self) {
        for (channel, session) in &mut self.sessions {
            for (handle, link) in &mut session.links {
                let (room, at) = (link.room(), (*channel, *handle));
                let Use::Feedback(outcomes) = &mut link.what else {
                    continue;
                };
                if room == 0 || outcomes.is_busy {
                    continue;
                }
                outcomes.is_busy = true;
                let (backend, tenant, next) = (self.shared.backend.clone(), outcomes.tenant, outcomes.next.clone());
                self.notes.push(Box::pin(async move {
                    let told = read(&*backend, tenant, next).await;
                    Note::Outcomes { at, told }
                }));
            }
        }
    }

    pub fn take_outcomes(&mut self, at: At, told: Told) {
        let session = self.sessions.get_mut(&at.0);
        let link = session.and_then(|session| session.links.get_mut(&at.1));
        let Some(Use::Feedback(outcomes)) = link.map(|link| &mut link.what) else {
            return;
        };
        outcomes.next = told.next;
        let Some(body) = told.body else {
            outcomes.is_busy = false;
            return;
        };
        let message = Message {
            properties: Properties {
                content_type: Some(CONTENT_TYPE.to_owned()),
                content_encoding: Some("utf-8".to_owned()),
                ..Properties::default()
            },
            body: Body::Data(body.into_bytes()),
            ..Message::default()
        };
        self.send(at, message, Some(0));
    }

    /// The client has answered: what it took is not told again.
    pub fn outcomes_answered(&mut self, at: At, state: &Value) {
        let session = self.sessions.get_mut(&at.0);
        let link = session.and_then(|session| session.links.get_mut(&at.1));
        let Some(Use::Feedback(outcomes)) = link.map(|link| &mut link.what) else {
            return;
        };
        outcomes.is_busy = false;
        let is_taken = matches!(state, Value::Described(code, _) if code.as_u64() == Some(ACCEPTED));
        let (backend, tenant, next) = (self.shared.backend.clone(), outcomes.tenant, outcomes.next.clone());
        if !is_taken {
            let error = Error::new(
                "amqp:not-allowed",
                "feedback that is not accepted is told to who attaches next",
            );
            return self.end_link(at, error);
        }
        let cursor = |next| FeedCursor {
            next,
            note: String::new(),
        };
        let cursors = next
            .into_iter()
            .map(|(shard, next)| ((Topic::Changes, shard), cursor(next)));
        let cursors: BTreeMap<_, _> = cursors.collect();
        actix_rt::spawn(async move {
            // In doubt it is told again.
            let _ = backend.move_group(group(tenant), Some(cursors), DEADLINE).await;
        });
    }
}

fn query(tenant: TenantId, shard: ShardId, from: FeedFrom, (bytes_max, wait): (u64, Duration)) -> FeedQuery {
    let topic = Topic::Changes;
    FeedQuery {
        shard,
        feed: FeedId { tenant, topic },
        from,
        bytes_max,
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
    }
}

async fn begin(backend: &dyn Backend, tenant: TenantId) -> Result<Outcomes, CallError> {
    let known = backend.feed_group(group(tenant), DEADLINE).await?.unwrap_or_default();
    let cursors = &known.cursors;
    let starts = (0..backend.shard_count()).map(ShardId).map(|shard| async move {
        let number = match cursors.get(&(Topic::Changes, shard)) {
            Some(cursor) => cursor.next,
            None => {
                let end = query(tenant, shard, FeedFrom::End, (0, Duration::ZERO));
                backend.feed(end, 0).await?.end
            }
        };
        Ok::<_, CallError>((shard, number))
    });
    let next = join_all(starts).await.into_iter().collect::<Result<_, _>>()?;
    Ok(Outcomes {
        tenant,
        next,
        is_busy: false,
    })
}

/// Waits until something has ended, or for some seconds.
async fn read(backend: &dyn Backend, tenant: TenantId, mut next: BTreeMap<ShardId, u64>) -> Told {
    let parts = next.iter().map(|(shard, number)| {
        let from = FeedFrom::Number(*number);
        backend.feed(query(tenant, *shard, from, (1, WAIT)), 0)
    });
    let parts: Vec<_> = parts.collect();
    if !parts.is_empty() {
        let (first, _, others) = select_all(parts).await;
        drop(others);
        if first.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    }
    let pages = next.iter().map(|(shard, number)| {
        let from = FeedFrom::Number(*number);
        let query = query(tenant, *shard, from, (PAGE_BYTES, Duration::ZERO));
        async move { (*shard, backend.feed(query, 0).await) }
    });
    let mut told = Vec::new();
    for (shard, page) in join_all(pages).await {
        let Ok(page) = page else { continue };
        let mut after = page.next();
        for (number, bytes) in page.records() {
            let Ok(Record::Changed(changed)) = Record::read(Topic::Changes, bytes) else {
                continue;
            };
            let Event::MessageEnded { feedback_seq, .. } = changed.event else {
                continue;
            };
            let device = DeviceKey::new(tenant, changed.device.clone());
            match backend
                .feedback(&device, (feedback_seq.saturating_sub(1), 1), DEADLINE)
                .await
            {
                Ok(rows) => told.extend(
                    rows.rows
                        .into_iter()
                        .filter(|row| row.seq == feedback_seq)
                        .map(|row| item(&device, &row)),
                ),
                Err(CallError::Refused(_)) => {}
                Err(_) => {
                    // The rest of this shard comes with the next question.
                    after = number;
                    break;
                }
            }
        }
        next.insert(shard, after);
    }
    let body = (!told.is_empty()).then(|| serde_json::Value::Array(told).to_string());
    Told { next, body }
}

fn item(device: &DeviceKey, row: &FeedbackRow) -> serde_json::Value {
    let (code, description) = match row.outcome {
        Outcome::Completed => ("Success", "Success"),
        Outcome::Expired => ("Expired", "Message expired"),
        Outcome::MaxDeliveries => ("DeliveryCountExceeded", "Message was delivered too often"),
        Outcome::Rejected => ("Rejected", "Message was rejected by the device"),
        Outcome::Purged => ("Purged", "Message was purged"),
    };
    json!({
        "originalMessageId": row.message_id,
        "enqueuedTimeUtc": stamp::text(row.at),
        "statusCode": code,
        "description": description,
        "deviceId": device.device.as_str(),
        "deviceGenerationId": "0",
    })
}
