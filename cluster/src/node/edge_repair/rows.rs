//! Makes the remaining rows of an edge's shard consistent with each other. Any row may be lost, or be an older version.

use std::collections::BTreeSet;
use std::io;

use actors::device::{DeviceState, MessageQueueState, TwinSection};
use actors::id::DeviceKey;
use actors::wire::codec;

use crate::fatal::is_corruption;
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::shard::census::TenantDeviceCounts;
use crate::shard::renumbering::Renumbering;
use crate::shard::rows::{self, DeviceIndexEntries};
use crate::shard::{alarms, messages};
use crate::state_kinds::{KeyLayout, RowGroup, RowKind};
use crate::storage::{StateBatch, StateOp, StateStore, StateView};

/// What a repair keeps even if it keeps no copies of messages.
const ESSENTIAL_KINDS: [RowKind; 9] = [
    RowKind::OutboxRecords,
    RowKind::OutboxHeads,
    RowKind::Device,
    RowKind::Twin,
    RowKind::EdgeState,
    RowKind::RuleState,
    RowKind::MessageQueue,
    RowKind::Message,
    RowKind::GroupOffsets,
];

/// Differs from the era of every upstream.
const UNKNOWN_ERA: u64 = u64::MAX;

/// Removes what would fail when it is read. `stored` is the store below `state`, which resolves shared packs.
pub fn remove_unusable(
    stored: &dyn StateStore,
    state: &dyn StateStore,
    space: KeySpace,
    keeps_copies: bool,
) -> io::Result<()> {
    if !keeps_copies {
        stored.write(RowWriter::collect(space, |rows| {
            let kinds = RowGroup::Shard.kinds().filter(|kind| !ESSENTIAL_KINDS.contains(kind));
            kinds.for_each(|kind| rows.delete_range(space.range(kind)));
            rows.delete_range(space.internal_rows());
            Ok(())
        })?)?;
    }
    let view = state.view();
    let mut devices = BTreeSet::new();
    state.write(RowWriter::collect(space, |rows| {
        for key in keys_in(&*view, &space.devices(), |_| true)? {
            let device = keys::parse_device(&key);
            match device.as_ref().map(|device| repair_device(&*view, device, rows)) {
                Some(Ok(())) => devices.extend(device),
                Some(Err(error)) if !is_corruption(&error) => return Err(error),
                _ => rows.delete(key),
            }
        }
        Ok(())
    })?)?;
    // A device that is fetched again must not inherit them.
    let is_orphan = |key: &[u8]| keys::device_of(key).is_none_or(|device| !devices.contains(&device));
    for kind in RowGroup::Shard
        .kinds()
        .filter(|it| matches!(it.declaration().layout, KeyLayout::Device(_)))
    {
        state.write(deletion_of(keys_in(&*view, &space.range(kind), is_orphan)?))?;
    }
    let view = state.view();
    let is_dangling = |key: &[u8]| view.get(key).is_err_and(|error| is_corruption(&error));
    for kind in [RowKind::Telemetry, RowKind::FeedRecords] {
        stored.write(deletion_of(keys_in(&*view, &space.range(kind), is_dangling)?))?;
    }
    Ok(())
}

/// Removes the twin sections that an outdated core row does not know, because they would reappear once the versions are
/// renumbered. Empties the device's queue of messages if a part of it is lost; upstream still has them.
///
/// # Errors
/// `InvalidData` if the device cannot be loaded for another reason.
fn repair_device(view: &dyn StateView, device: &DeviceKey, rows: &mut RowWriter<'_>) -> io::Result<()> {
    let space = rows.space;
    let core = view.get(&space.device(device))?.unwrap_or_default();
    let (core, _) = rows::decode_core(&core)?;
    for section in TwinSection::ALL {
        if core.twin.section(section).version == 0 {
            rows.delete(space.twin(device, section as u8));
        }
    }
    if core.messages.is_some() {
        let is_stored = |row: u64| matches!(view.get(&space.message(device, row)), Ok(Some(_)));
        let is_complete = |head: MessageQueueState| {
            head.queue.iter().all(|it| is_stored(it.row)) && head.dead.iter().all(|it| is_stored(it.row))
        };
        if !messages::load_head(view, space, device).is_ok_and(is_complete) {
            rows.put(
                space.message_queue(device),
                codec::encode(&MessageQueueState::default()),
            );
            rows.delete_range(space.messages_of(device));
            rows.delete_range(space.feedback_of(device));
            let edge = view.get(&space.edge_state(device))?;
            if let Some(mut edge) = edge.and_then(|row| actors::edge::EdgeState::decode_row(&row).ok()) {
                let mirror = edge.mirror.get_or_insert_default();
                (mirror.messages, mirror.last_message) = Default::default();
                rows.put(space.edge_state(device), edge.encode_row());
            }
            return Ok(());
        }
    }
    rows::load(view, space, device).map(drop)
}

/// Rebuilds the rows that follow from the devices, and marks every device to be fetched again.
pub fn prepare_to_serve(state: &dyn StateStore, space: KeySpace, repairs: u64, has_lost_state: bool) -> io::Result<()> {
    let view = state.view();
    state.write(RowWriter::collect(space, |rows| {
        // The catalog may be older than the fence.
        for kind in [
            RowKind::DueIndex,
            RowKind::GatewayIndex,
            RowKind::Alarm,
            RowKind::DeviceCounts,
            RowKind::CatalogFence,
        ] {
            let stale = keys_in(&*view, &space.range(kind), |_| true)?;
            stale.into_iter().for_each(|key| rows.delete(key));
        }
        let mut counts = TenantDeviceCounts::default();
        let cores = keys_in(&*view, &space.devices(), |_| true)?;
        for key in cores.iter().filter_map(|key| keys::parse_device(key)) {
            let mut device = rows::load(&*view, space, &key)?;
            DeviceIndexEntries::of(&DeviceState::default()).update(&DeviceIndexEntries::of(&device), &key, rows);
            alarms::write_open(&device, &key, rows);
            if device.registration.is_some() && !actors::rules::is_group(&key.device) {
                counts.count(key.tenant, false, key.device.is_device());
                // Without a mirror, its messages would not be buffered. Its twin waits until the state is uploaded.
                let edge = device.edge.get_or_insert_default();
                if let Some(extension) = &mut edge.extension.mirror {
                    extension.is_repaired = true;
                }
                let mirror = edge.mirror.get_or_insert_default();
                (mirror.digest, mirror.last_proposal) = (0, device.version);
                // As after a restore upstream, the edge then sends its reports and the values of its rules again.
                if has_lost_state {
                    mirror.era = UNKNOWN_ERA;
                    for value in &mut edge.extension.local_values {
                        value.era = UNKNOWN_ERA;
                    }
                }
                rows::write_edge_state(&device, &key, rows);
            }
        }
        counts.drain(rows);
        // Lost rows may have used later sequence numbers, versions and feed offsets.
        Renumbering::request(rows, repairs);
        Ok(())
    })?)
}

/// Reads the rows as they are stored, so a broken reference does not end the scan.
fn keys_in(view: &dyn StateView, range: &KeyRange, is_selected: impl Fn(&[u8]) -> bool) -> io::Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    view.scan_stored(&range.from, &range.to, &mut |key, _| {
        keys.extend(is_selected(key).then(|| key.to_vec()));
        true
    })?;
    Ok(keys)
}

fn deletion_of(keys: Vec<Vec<u8>>) -> StateBatch {
    StateBatch {
        ops: keys.into_iter().map(|key| StateOp::Delete { key }).collect(),
    }
}

#[cfg(test)]
mod tests {
    use actors::id::{DeviceId, TenantId};

    use super::super::SHARD;
    use super::*;
    use crate::storage::memory::MemoryState;

    #[test]
    fn a_twin_section_that_is_newer_than_its_device_is_removed() {
        let space = KeySpace {
            shard: SHARD,
            generation: 0,
        };
        let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("pump").unwrap());
        let mut core = DeviceState::default();
        core.twin.section_mut(TwinSection::Tags).version = 1;
        let sections = [TwinSection::Tags, TwinSection::Desired].map(|it| space.twin(&device, it as u8));
        let state = MemoryState::new();
        let batch = RowWriter::collect(space, |rows| {
            rows.put(space.device(&device), rows::encode_core(&mut core, &Default::default()));
            for key in &sections {
                rows.put(key.clone(), b"{}".to_vec());
            }
            Ok(())
        });
        state.write(batch.unwrap()).unwrap();
        remove_unusable(&state, &state, space, true).unwrap();
        assert_eq!(
            sections.map(|key| state.view().get(&key).unwrap().is_some()),
            [true, false]
        );
    }
}
