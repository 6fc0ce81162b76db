//! Polls the consumer groups of a back end's subscriptions, and commits their offsets.

use std::collections::BTreeMap;
use std::time::Instant;

use cluster::api::{FeedCursor, FeedGroupKey, FeedPart};
use futures::future::join_all;
use node_base::clock::now;

use super::{Seen, Session, DEADLINE, PAUSE};
use crate::reasons::End;

impl Session<'_> {
    pub(super) fn begin_look(&mut self) {
        let groups = self
            .sources
            .iter()
            .filter_map(|(name, source)| Some((name.clone(), source.group.clone()?)));
        let groups: Vec<_> = groups.collect();
        if self.look.is_some() || groups.is_empty() {
            return;
        }
        let backend = self.backend().clone();
        self.look = Some(Box::pin(async move {
            let looks = groups.into_iter().map(|(name, group)| {
                let backend = &backend;
                // A failed request is retried next time.
                async move { Some((name, backend.feed_group(group, DEADLINE).await.ok()??)) }
            });
            join_all(looks).await.into_iter().flatten().collect()
        }));
    }

    pub(super) fn tend(&mut self, seen: &Seen) -> Result<(), End> {
        for (name, group) in seen {
            let leap = self.leap();
            let Some(source) = self.sources.get_mut(name) else {
                continue;
            };
            let tended = source.tend(self.me, now(), group, leap);
            let key = source.group.clone();
            if tended.is_lost {
                return Err(End::TakenOver);
            }
            if tended.is_growing {
                self.look_at = Instant::now() + PAUSE;
            }
            self.save(key, tended.cursors);
        }
        Ok(())
    }

    /// Commits in the background. After a failure, the next commit or the next consumer covers these offsets.
    pub(super) fn save(&self, group: Option<FeedGroupKey>, cursors: BTreeMap<FeedPart, FeedCursor>) {
        let (Some(group), false) = (group, cursors.is_empty()) else {
            return;
        };
        if group == self.store.group {
            return self.commit_session(cursors);
        }
        let backend = self.backend().clone();
        actix_rt::spawn(async move {
            if let Err(error) = backend.move_group(group, Some(cursors), DEADLINE).await {
                tracing::debug!(%error, "failed to commit the offsets of a shared subscription");
            }
        });
    }

    /// Commits in the background, and renews the session's lease.
    pub(super) fn commit_session(&self, cursors: BTreeMap<FeedPart, FeedCursor>) {
        let store = self.store.clone();
        actix_rt::spawn(async move {
            if let Err(error) = store.commit(cursors).await {
                tracing::debug!(%error, "failed to commit the offsets of an MQTT session");
            }
        });
    }

    /// At the end of the connection.
    pub(super) fn commit_final_offsets(&mut self, end: &End) {
        let own = self.sources.remove("");
        for source in self.sources.values() {
            self.save(source.group.clone(), source.farewell());
        }
        let expiry_secs = match end {
            End::TakenOver => return,
            End::Goodbye { expiry_secs, .. } => *expiry_secs,
            _ => None,
        };
        let cursors = own.map(|source| source.farewell()).unwrap_or_default();
        let store = self.store.clone();
        actix_rt::spawn(async move {
            if let Err(error) = store.close(cursors, expiry_secs).await {
                tracing::debug!(%error, "failed to close an MQTT session");
            }
        });
    }
}
