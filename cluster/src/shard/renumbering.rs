//! Moves the counters of a restored shard to numbers that no earlier cluster has used, before the shard first serves.
//!
//! The restore only marks the shard. Its first leader proposes the time from which the numbers are derived, so all
//! replicas agree although each machine restored itself, and two restores of one backup differ
//! (`docs/internals/adr/0069`).

use std::io;
use std::time::Duration;

use actors::device::{after_restore, DeviceState};
use actors::id::DeviceKey;
use actors::time::{Clock, Timestamp};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::cache::StateCache;
use super::messages;
use super::rows::{self, invalid, DeviceIndexEntries};
use crate::feed::FeedWriter;
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::group::RaftGroup;
use crate::raft::machine::{GroupShared, RowWriter};
use crate::state_kinds::RowKind;
use crate::storage::{StateStore, StateView};

/// The number of terms to skip, because the original cluster may have used them after the restore point. Receipts from
/// those terms are reported as absent.
pub(crate) const TERMS_SKIPPED: u64 = 1 << 20;
/// Devices renumbered by one log entry.
const DEVICES_MAX: usize = 2_048;

/// Progress of the renumbering, equal on every replica.
#[derive(Debug, Serialize, Deserialize)]
pub struct Renumbering {
    /// The first device that is not renumbered yet; `None` if renumbering has not started.
    next: Option<DeviceKey>,
    /// The restores in the cluster's lineage, including this one.
    pub(super) restores: u64,
}

impl Renumbering {
    /// Marks a restored shard.
    pub fn request(rows: &mut RowWriter<'_>, restores: u64) {
        rows.put(
            rows.space.key(RowKind::Renumbering),
            codec::encode(&Self { next: None, restores }),
        );
    }

    /// Returns `None` if no renumbering is pending.
    pub fn read(store: &dyn StateStore, space: KeySpace) -> io::Result<Option<Self>> {
        let row = store.get(&space.key(RowKind::Renumbering))?;
        row.map(|bytes| codec::decode(&bytes).map_err(invalid)).transpose()
    }

    pub(super) fn is_first_step(&self) -> bool {
        self.next.is_none()
    }

    /// Renumbers the next batch of devices, and in the first step also the feeds. Returns the remaining work.
    pub(super) fn step(
        self,
        now: Timestamp,
        (store, cache, feeds): (&dyn StateStore, &mut StateCache, &mut FeedWriter),
        rows: &mut RowWriter<'_>,
    ) -> io::Result<Option<Self>> {
        let (space, view, restores) = (rows.space, store.view(), self.restores);
        let KeyRange { mut from, to } = space.devices();
        match &self.next {
            Some(next) => from = space.device(next),
            None => feeds.renumber(now, rows),
        }
        // The shard has not served yet, so the store contains every device, regardless of what this replica has
        // buffered.
        let mut devices = Vec::new();
        view.scan(&from, &to, &mut |row, _| {
            devices.extend(keys::parse_device(row));
            devices.len() <= DEVICES_MAX
        })?;
        let next = (devices.len() > DEVICES_MAX).then(|| devices.pop()).flatten();
        for key in &devices {
            let load = || rows::load_with_usage(store, space, key);
            cache.with(key, load, |cached| {
                (renumber(&*view, key, &mut cached.state, (now, restores), rows), true)
            })??;
        }
        let remaining = next.map(|next| Self {
            next: Some(next),
            restores,
        });
        match &remaining {
            Some(remaining) => rows.put(space.key(RowKind::Renumbering), codec::encode(remaining)),
            None => rows.delete(space.key(RowKind::Renumbering)),
        }
        Ok(remaining)
    }
}

/// Whether this replica has yet to apply the last step. A disk error counts as `false`; it has its own health issue.
pub fn is_pending(shared: &GroupShared) -> bool {
    let is_marked = || matches!(Renumbering::read(&*shared.store, shared.space()), Ok(Some(_)));
    is_marked() && shared.write_back().is_ok() && is_marked()
}

/// Renumbers the shard if a restore marked it. Returns `false` if this node is not the leader or its disk failed.
pub async fn complete(group: &RaftGroup, clock: &dyn Clock) -> bool {
    match Renumbering::read(&*group.shared.store, group.shared.space()) {
        Ok(None) => return true,
        Ok(Some(_)) => {}
        Err(error) => {
            tracing::error!(shard = %group.shard, %error, "failed to read whether the shard was restored");
            return false;
        }
    }
    // Numbers are derived from whole seconds, and an earlier restore may have served in this one.
    tokio::time::sleep(Duration::from_millis(1_000 - clock.now().0 % 1_000)).await;
    let now = clock.now();
    loop {
        match group.renumber(now).await {
            Ok(committed) if committed.mismatched.is_empty() => {}
            outcome => return outcome.is_ok(),
        }
    }
}

fn renumber(
    view: &dyn StateView,
    key: &DeviceKey,
    state: &mut DeviceState,
    (now, restores): (Timestamp, u64),
    rows: &mut RowWriter<'_>,
) -> io::Result<()> {
    let before = DeviceIndexEntries::of(state);
    state.restored(now, restores);
    before.update(&DeviceIndexEntries::of(state), key, rows);
    let Some(queue) = state.messages.as_deref_mut().filter(|queue| queue.last_feedback > 0) else {
        return Ok(());
    };
    // A reader that continues at its old position gets all retained feedback again, under new numbers.
    let shift = after_restore(queue.last_feedback, now) - queue.trimmed_feedback;
    let space = rows.space;
    let KeyRange { from, to } = space.feedback_of(key);
    view.scan(&from, &to, &mut |row, value| {
        if let Some(seq) = keys::parse_feedback_seq(row) {
            rows.delete(row.to_vec());
            rows.put(space.feedback(key, seq + shift), value.to_vec());
        }
        true
    })?;
    queue.last_feedback += shift;
    queue.trimmed_feedback += shift;
    messages::write_head(state, key, rows);
    Ok(())
}
