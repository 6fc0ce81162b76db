//! Applies the log of a damaged edge, in which entries may be missing, to rows that may be missing or outdated.

use std::io;

use actors::device::{apply, DeviceState, Event};

use super::{ItemOutcome, ShardApply};
use crate::raft::machine::{RaftPosition, RowWriter};
use crate::shard::batch::ShardBatchItem;
use crate::shard::outbox::OutboxWriter;
use crate::shard::rows;

impl ShardApply {
    #[must_use]
    pub fn for_salvage(self) -> Self {
        Self {
            is_salvaging: true,
            ..self.without_digests()
        }
    }

    pub fn outbox_mut(&mut self) -> &mut OutboxWriter {
        &mut self.tables.outbox
    }

    /// The records were acknowledged, so they are buffered whatever the state of their device is.
    pub(super) fn salvage_item(
        &mut self,
        at: (RaftPosition, u32),
        item: &ShardBatchItem,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<ItemOutcome> {
        self.tables.outbox.append(item, rows);
        let (store, space) = (&*self.store, rows.space);
        let fitted = self.tables.cache.with(
            &item.key,
            || rows::load_with_usage(store, space, &item.key),
            |cached| (fit(&mut cached.state, item), false),
        )?;
        let Some(item) = fitted else {
            return Ok(ItemOutcome::Mismatch);
        };
        let outcome = self.apply_to_device(at, &item, rows)?;
        self.audit(&item, rows).map(|()| outcome)
    }
}

/// Raises `state` to the version of the item, and returns the events that still apply, unless it has them already.
fn fit(state: &mut DeviceState, item: &ShardBatchItem) -> Option<ShardBatchItem> {
    let registers = item
        .events
        .iter()
        .any(|it| matches!(it, Event::DeviceRegistered { .. }));
    let is_lost = state.version < item.prev_version && state.registration.is_none() && !registers;
    if state.version > item.prev_version || is_lost {
        return None;
    }
    state.version = item.prev_version;
    let mut after = state.clone();
    let events = item.events.iter().filter_map(|event| {
        if apply(&mut after, event, item.at).is_ok() {
            return Some(event.clone());
        }
        let event = renumbered(event, &after)?;
        apply(&mut after, &event, item.at).is_ok().then_some(event)
    });
    Some(ShardBatchItem {
        key: item.key.clone(),
        events: events.collect(),
        ..*item
    })
}

/// The event as if it directly followed `state`, outside any session.
fn renumbered(event: &Event, state: &DeviceState) -> Option<Event> {
    let mut event = event.clone();
    match &mut event {
        Event::TelemetryRecorded(it) => (it.seq, it.ordinal, it.will) = (state.telemetry.last_seq + 1, 0, false),
        Event::TwinSectionChanged(it) => {
            (it.section_version, it.ordinal) = (state.twin.section(it.section).version + 1, 0)
        }
        _ => return None,
    }
    Some(event)
}
