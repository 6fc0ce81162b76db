//! Polls the consumer groups of an application's subscriptions and commits their offsets.

use std::collections::BTreeMap;
use std::time::Instant;

use cluster::api::{FeedCursor, FeedGroupKey, FeedPartition};
use futures::future::join_all;
use node_base::clock::now;

use super::shared_commit::{self, CommitCondition};
use super::{PolledGroups, SubscriberSession, DEADLINE, RETRY_DELAY};
use crate::readers::source::SubscriptionSource;
use crate::reasons::DisconnectCause;

impl SubscriberSession<'_> {
    pub(super) fn start_group_poll(&mut self) {
        let groups = self
            .sources
            .iter()
            .filter_map(|(name, source)| Some((name.clone(), source.group.clone()?)));
        let groups: Vec<_> = groups.collect();
        if self.group_poll.is_some() || groups.is_empty() {
            return;
        }
        let backend = self.backend().clone();
        self.group_poll = Some(Box::pin(async move {
            let requests = groups.into_iter().map(|(name, group)| {
                let backend = &backend;
                // A failed request is retried next time.
                async move { Some((name, backend.feed_group(group, DEADLINE).await.ok()??)) }
            });
            join_all(requests).await.into_iter().flatten().collect()
        }));
    }

    pub(super) fn reconcile_groups(&mut self, groups: &PolledGroups) -> Result<(), DisconnectCause> {
        for (name, group) in groups {
            let epoch = self.next_epoch();
            let Some(source) = self.sources.get_mut(name) else {
                continue;
            };
            let outcome = source.reconcile(self.member_id, now(), group, epoch);
            let key = source.group.clone();
            if outcome.is_taken_over {
                return Err(DisconnectCause::TakenOver);
            }
            if outcome.has_new_claims {
                self.next_poll_at = Instant::now() + RETRY_DELAY;
            }
            self.commit_offsets(key, outcome.cursors, CommitCondition::UnchangedSince(group.clone()));
        }
        Ok(())
    }

    /// Commits the final offsets of a source in the background, and releases its claims.
    pub(super) fn release_source(&self, source: &SubscriptionSource) {
        let condition = CommitCondition::ClaimedBy(self.member_id);
        self.commit_offsets(source.group.clone(), source.final_offsets(), condition);
    }

    /// Commits in the background. After a failure, the next commit or the next consumer covers these offsets.
    /// `condition` applies only to shared subscriptions.
    fn commit_offsets(
        &self,
        group: Option<FeedGroupKey>,
        cursors: BTreeMap<FeedPartition, FeedCursor>,
        condition: CommitCondition,
    ) {
        let (Some(group), false) = (group, cursors.is_empty()) else {
            return;
        };
        if group == self.store.group {
            return self.commit_session(cursors);
        }
        let backend = self.backend().clone();
        actix_rt::spawn(async move {
            match shared_commit::commit(&*backend, group, cursors, condition).await {
                Ok(true) => {}
                Ok(false) => {
                    tracing::debug!("failed to commit the offsets of a shared subscription: repeated conflicts")
                }
                Err(error) => tracing::debug!(%error, "failed to commit the offsets of a shared subscription"),
            }
        });
    }

    /// Commits in the background, and renews the session's lease.
    pub(super) fn commit_session(&self, cursors: BTreeMap<FeedPartition, FeedCursor>) {
        let store = self.store.clone();
        actix_rt::spawn(async move {
            if let Err(error) = store.commit(cursors).await {
                tracing::debug!(%error, "failed to commit the offsets of an MQTT session");
            }
        });
    }

    /// At the end of the connection.
    pub(super) fn commit_final_offsets(&mut self, end: &DisconnectCause) {
        let own = self.sources.remove("");
        for source in self.sources.values() {
            self.release_source(source);
        }
        let expiry_secs = match end {
            DisconnectCause::TakenOver => return,
            DisconnectCause::Goodbye { expiry_secs, .. } => *expiry_secs,
            _ => None,
        };
        let cursors = own.map(|source| source.final_offsets()).unwrap_or_default();
        let store = self.store.clone();
        actix_rt::spawn(async move {
            if let Err(error) = store.close(cursors, expiry_secs).await {
                tracing::debug!(%error, "failed to close an MQTT session");
            }
        });
    }
}
