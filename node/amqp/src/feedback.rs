//! Delivery feedback for cloud-to-device messages, in the format that Azure applications read. It is meant for one
//! reader at a time, which resumes where the previous one stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::device::{DeliveryOutcome, Event};
use actors::feed::{DecodedFeedRecord, FeedId, FeedTopic};
use actors::id::{DeviceKey, ShardId, ShardMap, TenantId};
use actors::ports::CallError;
use cluster::api::{FeedCursor, FeedGroupKey, FeedQuery, FeedStart, FeedbackRow};
use futures::future::{join_all, select_all};
use node_auth::access::internal_group::FEEDBACK;
use node_backend::{Backend, FeedApi};
use node_base::rfc3339;
use serde_json::json;

use super::client::{AmqpClient, AmqpCompletion, AmqpLinkId, LinkPurpose};
use super::wire::performative::{Error, ACCEPTED};
use super::wire::{AmqpBody, AmqpMessage, AmqpProperties, AmqpValue, Attach};

const CONTENT_TYPE: &str = "application/vnd.microsoft.iothub.feedback.json";
/// Maximum bytes of records scanned per shard and read.
const PAGE_BYTES: u64 = 64 << 10;
const WAIT: Duration = Duration::from_secs(10);
const DEADLINE: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub struct FeedbackReader {
    pub tenant: TenantId,
    /// The next offset of each shard.
    next: BTreeMap<ShardId, u64>,
    /// A read is in progress or a batch is unsettled. The next reader would start before that batch.
    is_busy: bool,
}

/// The next batch of feedback.
pub struct FeedbackBatch {
    next: BTreeMap<ShardId, u64>,
    /// JSON array, or `None` if no message has reached a final state.
    body: Option<String>,
}

fn group(tenant: TenantId) -> FeedGroupKey {
    FeedGroupKey {
        tenant,
        name: FEEDBACK.to_owned(),
    }
}

impl AmqpClient {
    pub fn resolve_feedback_link(&mut self, (channel, attach): (u16, &Attach), tenant: TenantId) {
        let (backend, attach) = (self.shared.backend.clone(), Box::new(attach.clone()));
        self.completions.push(Box::pin(async move {
            let found = start_reader(&*backend, tenant).await;
            let found = found.map(|reader| LinkPurpose::Feedback(reader.into()));
            let busy = |_| Error::new("com.microsoft:server-busy", "some shards are unavailable; try again");
            AmqpCompletion::LinkResolved {
                channel,
                attach,
                purpose: found.map_err(busy),
            }
        }));
    }

    /// Starts a read for every feedback link with credit.
    pub fn poll_feedback(&mut self) {
        for (channel, session) in &mut self.sessions {
            for (handle, link) in &mut session.links {
                let (credit, at) = (link.available_credit(), (*channel, *handle));
                let LinkPurpose::Feedback(reader) = &mut link.purpose else {
                    continue;
                };
                if credit == 0 || reader.is_busy {
                    continue;
                }
                reader.is_busy = true;
                let (backend, tenant, next) = (self.shared.backend.clone(), reader.tenant, reader.next.clone());
                self.completions.push(Box::pin(async move {
                    let batch = read(&*backend, tenant, next).await;
                    AmqpCompletion::Feedback { at, batch }
                }));
            }
        }
    }

    pub fn on_feedback_batch(&mut self, at: AmqpLinkId, batch: FeedbackBatch) {
        let session = self.sessions.get_mut(&at.0);
        let link = session.and_then(|session| session.links.get_mut(&at.1));
        let Some(LinkPurpose::Feedback(reader)) = link.map(|link| &mut link.purpose) else {
            return;
        };
        reader.next = batch.next;
        let Some(body) = batch.body else {
            reader.is_busy = false;
            return;
        };
        let message = AmqpMessage {
            properties: AmqpProperties {
                content_type: Some(CONTENT_TYPE.to_owned()),
                content_encoding: Some("utf-8".to_owned()),
                ..AmqpProperties::default()
            },
            body: AmqpBody::Data(body.into_bytes()),
            ..AmqpMessage::default()
        };
        self.send(at, message, Some(0));
    }

    /// Handles the client's disposition. Accepted feedback is committed and not delivered again.
    pub fn on_feedback_disposition(&mut self, at: AmqpLinkId, state: &AmqpValue) {
        let session = self.sessions.get_mut(&at.0);
        let link = session.and_then(|session| session.links.get_mut(&at.1));
        let Some(LinkPurpose::Feedback(reader)) = link.map(|link| &mut link.purpose) else {
            return;
        };
        reader.is_busy = false;
        let is_accepted = matches!(state, AmqpValue::Described(code, _) if code.as_u64() == Some(ACCEPTED));
        let (backend, tenant, next) = (self.shared.backend.clone(), reader.tenant, reader.next.clone());
        if !is_accepted {
            let error = Error::new(
                "amqp:not-allowed",
                "the feedback was not accepted and will be redelivered to the next receiver",
            );
            return self.end_link(at, error);
        }
        let cursors = next
            .into_iter()
            .map(|(shard, next)| ((FeedTopic::Changes, shard), FeedCursor::at(next)));
        let cursors: BTreeMap<_, _> = cursors.collect();
        actix_rt::spawn(async move {
            // If the commit fails, the feedback is delivered again.
            let _ = backend.set_group_offsets(group(tenant), Some(cursors), DEADLINE).await;
        });
    }
}

fn query(tenant: TenantId, shard: ShardId, from: FeedStart, (bytes_max, wait): (u64, Duration)) -> FeedQuery {
    let topic = FeedTopic::Changes;
    FeedQuery {
        shard,
        feed: FeedId { tenant, topic },
        from,
        bytes_max,
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
    }
}

async fn start_reader(backend: &dyn FeedApi, tenant: TenantId) -> Result<FeedbackReader, CallError> {
    let committed = backend.feed_group(group(tenant), DEADLINE).await?.unwrap_or_default();
    let cursors = &committed.cursors;
    let starts = ShardMap::new(backend.shard_count()).shards().map(|shard| async move {
        let number = match cursors.get(&(FeedTopic::Changes, shard)) {
            Some(cursor) => cursor.next,
            None => {
                let end = query(tenant, shard, FeedStart::End, (0, Duration::ZERO));
                backend.feed(end, 0).await?.end
            }
        };
        Ok::<_, CallError>((shard, number))
    });
    let next = join_all(starts).await.into_iter().collect::<Result<_, _>>()?;
    Ok(FeedbackReader {
        tenant,
        next,
        is_busy: false,
    })
}

/// Waits for new change records, for up to `WAIT`.
async fn read(backend: &dyn Backend, tenant: TenantId, mut next: BTreeMap<ShardId, u64>) -> FeedbackBatch {
    let polls = next.iter().map(|(shard, number)| {
        let from = FeedStart::Number(*number);
        backend.feed(query(tenant, *shard, from, (1, WAIT)), 0)
    });
    let polls: Vec<_> = polls.collect();
    if !polls.is_empty() {
        let (first, _, others) = select_all(polls).await;
        drop(others);
        if first.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    let pages = next.iter().map(|(shard, number)| {
        let from = FeedStart::Number(*number);
        let query = query(tenant, *shard, from, (PAGE_BYTES, Duration::ZERO));
        async move { (*shard, backend.feed(query, 0).await) }
    });
    let mut items = Vec::new();
    for (shard, page) in join_all(pages).await {
        let Ok(page) = page else { continue };
        let mut after = page.next();
        for (number, bytes) in page.records() {
            let Ok(DecodedFeedRecord::Change(changed)) = DecodedFeedRecord::decode(FeedTopic::Changes, bytes) else {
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
                Ok(rows) => items.extend(
                    rows.rows
                        .into_iter()
                        .filter(|row| row.seq == feedback_seq)
                        .map(|row| item(&device, &row)),
                ),
                Err(CallError::Refused(_)) => {}
                Err(_) => {
                    // The rest of this shard is read next time.
                    after = number;
                    break;
                }
            }
        }
        next.insert(shard, after);
    }
    let body = (!items.is_empty()).then(|| serde_json::Value::Array(items).to_string());
    FeedbackBatch { next, body }
}

fn item(device: &DeviceKey, row: &FeedbackRow) -> serde_json::Value {
    let (code, description) = match row.outcome {
        DeliveryOutcome::Completed => ("Success", "Success"),
        DeliveryOutcome::Expired => ("Expired", "Message expired"),
        DeliveryOutcome::MaxDeliveries => ("DeliveryCountExceeded", "Message was delivered too often"),
        DeliveryOutcome::Rejected => ("Rejected", "Message was rejected by the device"),
        DeliveryOutcome::Purged => ("Purged", "Message was purged"),
    };
    json!({
        "originalMessageId": row.message_id,
        "enqueuedTimeUtc": rfc3339::text(row.at),
        "statusCode": code,
        "description": description,
        "deviceId": device.device.as_str(),
        "deviceGenerationId": "0",
    })
}
