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
                // Whoever cannot be asked is asked next time.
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

    /// In the background; what does not arrive is repeated with the next look, or by who goes on.
    pub(super) fn save(&self, group: Option<FeedGroupKey>, cursors: BTreeMap<FeedPart, FeedCursor>) {
        let (Some(group), false) = (group, cursors.is_empty()) else {
            return;
        };
        let backend = self.backend().clone();
        actix_rt::spawn(async move {
            if let Err(error) = backend.move_group(group, Some(cursors), DEADLINE).await {
                tracing::debug!(%error, "how far a back end has come is not noted");
            }
        });
    }

    /// For whoever goes on, unless somebody does already.
    pub(super) fn say_how_far(&mut self, end: &End) {
        let ends_session = matches!(
            end,
            End::Goodbye {
                expiry_secs: Some(0),
                ..
            }
        );
        for (name, source) in std::mem::take(&mut self.sources) {
            let group = source.group.clone();
            match (name.is_empty(), end) {
                (true, End::TakenOver) => {}
                (true, _) if ends_session => {
                    let (backend, Some(group)) = (self.backend().clone(), group) else {
                        continue;
                    };
                    actix_rt::spawn(async move { drop(backend.move_group(group, None, DEADLINE).await) });
                }
                _ => self.save(group, source.farewell()),
            }
        }
    }
}
