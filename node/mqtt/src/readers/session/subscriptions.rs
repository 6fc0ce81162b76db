//! Handles an application's SUBSCRIBE and UNSUBSCRIBE packets and determines the start offsets of a subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use actors::id::DeviceKey;
use actors::ports::CallError;
use cluster::api::{FeedCursor, FeedGroupKey, FeedPartition, FeedStart};
use futures::future::try_join_all;
use node_auth::access::operation::Operation;
use node_auth::consumer_auth::ConsumerRejection;
use node_base::clock::now;
use node_trace::rejections::RejectedOperation;
use rmqtt_codec::types::QoS;
use rmqtt_codec::v5::{SubscribeAckReason, UnsubscribeAckReason};

use super::{SubscriberSession, DEADLINE, RETRY_DELAY};
use crate::proto::SubscribePacket;
use crate::readers::claims::PartitionClaim;
use crate::readers::filter::{self, SubscriptionFilter};
use crate::readers::session_store;
use crate::readers::source::{cursor_of, PartitionState};
use crate::reasons::DisconnectCause;

/// Maximum number of subscriptions per client.
const FILTERS_MAX: usize = 64;
/// How long after connecting a further subscription of a persistent session starts at the session's stored offsets.
const RESUBSCRIBE_WINDOW: Duration = Duration::from_secs(30);

enum SubscribeError {
    /// Reported in the SUBACK.
    Rejected(SubscribeAckReason),
    /// Retryable; holds the cause for the log.
    Unavailable(String),
}

impl From<SubscribeAckReason> for SubscribeError {
    fn from(reason: SubscribeAckReason) -> Self {
        Self::Rejected(reason)
    }
}

impl SubscriberSession<'_> {
    pub(super) async fn subscribe(
        &mut self,
        request: SubscribePacket,
    ) -> Result<Vec<SubscribeAckReason>, DisconnectCause> {
        let mut status = Vec::with_capacity(request.filters.len());
        for (text, qos) in &request.filters {
            let requested = SubscriptionFilter {
                text: String::new(),
                at_least_once: *qos != QoS::AtMostOnce,
                id: NonZeroU32::new(request.identifier),
            };
            let granted = if requested.at_least_once {
                SubscribeAckReason::GrantedQos1
            } else {
                SubscribeAckReason::GrantedQos0
            };
            status.push(match self.add(text, requested).await {
                Ok(()) => granted,
                Err(SubscribeError::Rejected(code)) => {
                    let reason = match code {
                        SubscribeAckReason::TopicFilterInvalid => "invalid_filter",
                        SubscribeAckReason::NotAuthorized => "application_not_authorised",
                        _ => "application_limit",
                    };
                    self.reading
                        .report_rejection(RejectedOperation::Subscription, reason, text);
                    code
                }
                // Clients reconnect after a disconnection, but few repeat a failed SUBSCRIBE.
                Err(SubscribeError::Unavailable(error)) => {
                    tracing::info!(%error, "subscription failed because a shard is unavailable");
                    return Err(DisconnectCause::Unavailable);
                }
            });
        }
        Ok(status)
    }

    async fn add(&mut self, text: &str, requested: SubscriptionFilter) -> Result<(), SubscribeError> {
        let (filter, share) = filter::read(text)?;
        let operation = if share.is_some() || self.reading.is_persistent() {
            Operation::ConsumeInGroup
        } else {
            Operation::ReadFeed
        };
        if self.reading.principal.authorize(operation).is_err() {
            return Err(SubscribeAckReason::NotAuthorized.into());
        }
        if !self.backend().has_feeds() {
            tracing::warn!(
                "subscription rejected because feeds are unavailable: feed.retention is 0s, or the cluster is being \
                 upgraded"
            );
            return Err(SubscribeAckReason::ImplementationSpecificError.into());
        }
        let requested = SubscriptionFilter {
            text: filter.to_owned(),
            ..requested
        };
        let name = share.unwrap_or_default().to_owned();
        let count: usize = self.sources.values().map(|source| source.filters.len()).sum();
        let known = self.sources.get(&name);
        let is_known = known.is_some_and(|source| source.filters.iter().any(|known| known.text == requested.text));
        if count >= FILTERS_MAX && !is_known {
            return Err(SubscribeAckReason::QuotaExceeded.into());
        }
        if share.is_none() {
            self.authorize_session().await?;
        }
        let needed = self.partitions_of(&requested);
        if needed.is_empty() {
            self.reading
                .report_rejection(RejectedOperation::Subscription, "unmatchable_filter", text);
        }
        match share {
            Some(_) => self.join_group(&name, &needed).await,
            None => self.init_offsets(&needed).await,
        }
        .map_err(|error| SubscribeError::Unavailable(error.to_string()))?
        .then_some(())
        .ok_or(SubscribeAckReason::QuotaExceeded)?;
        if share.is_none() && !is_known && self.connected_at.elapsed() < RESUBSCRIBE_WINDOW {
            self.replay(&needed);
        }
        let source = self.sources.entry(name).or_default();
        source.filters.retain(|known| known.text != requested.text);
        source.filters.push(requested);
        Ok(())
    }

    /// Another token may have opened the session of this client id since the CONNECT.
    async fn authorize_session(&self) -> Result<(), SubscribeError> {
        let reading = &self.reading;
        let context = (self.shared, self.authenticator);
        match session_store::authorize(context, &reading.principal, &reading.client_id, reading.peer).await {
            Ok(()) => Ok(()),
            Err(ConsumerRejection::Denied(_)) => Err(SubscribeAckReason::NotAuthorized.into()),
            Err(error) => Err(SubscribeError::Unavailable(error.to_string())),
        }
    }

    /// Clients repeat their subscriptions one by one, and all share the session's offsets. So a further filter reads the
    /// records again that earlier filters have passed since the session resumed.
    fn replay(&mut self, needed: &BTreeSet<FeedPartition>) {
        let epoch = self.next_epoch();
        let Some(source) = self.sources.get_mut("") else {
            return;
        };
        for (at, part) in &mut source.parts {
            let Some(&resumed) = self.resumed.get(at) else { continue };
            if !needed.contains(at) || part.next <= resumed {
                continue;
            }
            let delivered = self.delivered.entry(*at).or_default();
            for filter in &source.filters {
                let until = delivered.entry(filter.text.clone()).or_default();
                *until = part.next.max(*until);
            }
            (part.next, part.epoch, part.is_fetching) = (resumed, epoch, false);
        }
    }

    fn partitions_of(&self, filter: &SubscriptionFilter) -> BTreeSet<FeedPartition> {
        let (backend, tenant) = (self.backend(), self.reading.principal.tenant);
        filter.partitions(backend.shard_count(), |device| {
            backend.shard_of(&DeviceKey::new(tenant, device))
        })
    }

    /// Sets the start of non-shared subscriptions: the stored offsets of a resumed session, or else the feed's end.
    /// `false`: there are too many groups.
    async fn init_offsets(&mut self, needed: &BTreeSet<FeedPartition>) -> Result<bool, CallError> {
        let group = self.store.group.clone();
        let known = self.sources.get("");
        let is_missing = |part: &&FeedPartition| known.is_none_or(|source| !source.parts.contains_key(part));
        let missing: Vec<FeedPartition> = needed.iter().filter(is_missing).copied().collect();
        if self.stored_cursors.is_none() {
            let stored = self.backend().feed_group(group.clone(), DEADLINE).await?;
            if stored.is_some() && (self.reading.is_clean || !self.reading.is_persistent()) {
                // A clean start discards the stored session. So does an expiry of 0, which resumes it one last time.
                drop(self.backend().set_group_offsets(group.clone(), None, DEADLINE).await?);
            }
            let stored = stored.filter(|_| !self.reading.is_clean);
            let cursors = stored.map(|stored| stored.cursors).unwrap_or_default();
            self.resumed = cursors.iter().map(|(part, cursor)| (*part, cursor.next)).collect();
            self.stored_cursors = Some(cursors);
        }
        let mut stored = self.stored_cursors.clone().unwrap_or_default();
        let mut start_offsets = self
            .end_offsets(missing.iter().filter(|part| !stored.contains_key(part)))
            .await?;
        let restored = missing
            .iter()
            .filter_map(|part| Some((*part, stored.remove(part)?.next)));
        start_offsets.extend(restored.collect::<Vec<_>>());
        self.stored_cursors = Some(stored);
        let epoch = self.next_epoch();
        if self.reading.is_persistent() && !start_offsets.is_empty() {
            let claim = PartitionClaim::new(self.member_id, now());
            let cursors = start_offsets
                .iter()
                .map(|(part, next)| (*part, cursor_of(*next, claim)));
            if !self.store.commit(cursors.collect()).await? {
                return Ok(false);
            }
        }
        let source = self.sources.entry(String::new()).or_default();
        source.group = self.reading.is_persistent().then_some(group);
        source.parts.extend(
            start_offsets
                .into_iter()
                .map(|(part, next)| (part, PartitionState::from(next, epoch))),
        );
        Ok(true)
    }

    /// Ensures that the group of a shared subscription exists and has an offset for each partition. Partitions are
    /// assigned when the group is polled. Returns `false` if there are too many groups.
    async fn join_group(&mut self, name: &str, needed: &BTreeSet<FeedPartition>) -> Result<bool, CallError> {
        let group = self.group(name);
        let known = self
            .backend()
            .feed_group(group.clone(), DEADLINE)
            .await?
            .unwrap_or_default();
        let missing = needed.iter().filter(|part| !known.cursors.contains_key(part));
        let end_offsets = self.end_offsets(missing).await?;
        if !end_offsets.is_empty() {
            let cursors = end_offsets
                .into_iter()
                .map(|(part, next)| (part, FeedCursor::at(next)))
                .collect();
            if self
                .backend()
                .set_group_offsets(group.clone(), Some(cursors), DEADLINE)
                .await?
                .is_err()
            {
                return Ok(false);
            }
        }
        let source = self.sources.entry(name.to_owned()).or_default();
        (source.group, source.is_shared) = (Some(group), true);
        self.next_poll_at = Instant::now();
        Ok(true)
    }

    fn group(&self, name: &str) -> FeedGroupKey {
        FeedGroupKey {
            tenant: self.reading.principal.tenant,
            name: name.to_owned(),
        }
    }

    /// Returns the end offset of each partition.
    async fn end_offsets(
        &self,
        parts: impl Iterator<Item = &FeedPartition>,
    ) -> Result<BTreeMap<FeedPartition, u64>, CallError> {
        let end_offsets = parts.map(|part| async move {
            let query = self.query(*part, FeedStart::End, (0, Duration::ZERO));
            let mut attempt = 0;
            loop {
                match self.backend().feed(query.clone(), attempt).await {
                    Ok(page) => return Ok((*part, page.end)),
                    Err(error) if attempt == 20 => return Err(error),
                    Err(_) => attempt += 1,
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
        try_join_all(end_offsets)
            .await
            .map(|end_offsets| end_offsets.into_iter().collect())
    }

    pub(super) fn unsubscribe(&mut self, text: &str) -> UnsubscribeAckReason {
        let none = UnsubscribeAckReason::NoSubscriptionExisted;
        let Ok((filter, share)) = filter::read(text) else {
            return none;
        };
        let name = share.unwrap_or_default();
        let Some(mut source) = self.sources.remove(name) else {
            return none;
        };
        let before = source.filters.len();
        source.filters.retain(|known| known.text != filter);
        let status = if source.filters.len() < before {
            UnsubscribeAckReason::Success
        } else {
            none
        };
        if source.filters.is_empty() {
            self.release_source(&source)
        } else {
            let needed = source.needed_partitions(|filter| self.partitions_of(filter));
            source.parts.retain(|part, _| source.is_shared || needed.contains(part));
            self.sources.insert(name.to_owned(), source);
        }
        status
    }
}
