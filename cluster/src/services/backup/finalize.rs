//! Prepares a restored Raft group for the new cluster: skips the terms that the original cluster may have used, and
//! removes erased devices.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use actors::id::{DeviceKey, ShardId};
use actors::time::Timestamp;
use bytes::Bytes;

use super::state_restore::GroupReplay;
use super::RaftPosition;
use crate::api::{ErasureSubject, ReplicaSection};
use crate::erasure::{search_rows, stored_identities, ErasureMatcher};
use crate::feed;
use crate::keys::KeyRange;
use crate::raft::machine::{GroupShared, RowWriter, PAYLOAD_BARRIER};
use crate::shard::aliases::read_aliases;
use crate::shard::batch::BatchBuilder;
use crate::shard::erased_device::deletion_events;
use crate::shard::renumbering::{Renumbering, TERMS_SKIPPED};
use crate::shard::rows;
use crate::state_kinds::{searched_sections, InBackup, RowGroup};

/// Summary of a Raft group after its restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredGroup {
    pub shard: ShardId,
    /// The position after which its log continues.
    pub position: RaftPosition,
    pub devices: u64,
    /// The number of devices in the backup that were deleted because of an erasure request.
    pub erased: u64,
}

pub(super) fn start_new_term(group: &mut GroupReplay) -> io::Result<()> {
    let term = group.at.term + TERMS_SKIPPED;
    group.apply_next(term, Some(Bytes::from_static(&[PAYLOAD_BARRIER])))
}

/// Deletes the rows that are valid only in the original cluster.
pub(crate) fn clear_rows(shared: &GroupShared) -> io::Result<()> {
    shared.write(RowWriter::collect(shared.space(), |rows| {
        let kinds = RowGroup::of(shared.shard).kinds();
        for kind in kinds.filter(|kind| kind.lifecycle().backup == InBackup::Cleared) {
            rows.delete_range(rows.space.range(kind));
        }
        Ok(())
    })?)
}

/// Deletes the erased devices and their modules as an operator would, except those that were registered again after the
/// erasure.
pub(super) fn erase(group: &mut GroupReplay, erased: &[(DeviceKey, Timestamp)]) -> io::Result<u64> {
    let mut identities = BTreeMap::<DeviceKey, Timestamp>::new();
    for (device, until) in erased {
        for key in group.with_modules(device)? {
            let last = identities.entry(key).or_default();
            *last = (*last).max(*until);
        }
    }
    let mut count = 0;
    for (key, at) in &identities {
        let (space, view) = group.shared.pinned()?;
        let state = rows::load(&*view, space, key)?;
        let (version, is_registered) = (state.version, state.registration.is_some());
        let Some(events) = deletion_events(key, state, *at) else {
            continue;
        };
        let mut batch = BatchBuilder::default();
        batch.push(key, version, *at, &events);
        group.apply_next(group.at.term, Some(batch.take()))?;
        count += u64::from(is_registered && !key.device.is_login());
    }
    let mut sections = searched_sections(RowGroup::of(group.shared.shard));
    sections.retain(|section| match section {
        ReplicaSection::JobExecutions | ReplicaSection::AuditChanges | ReplicaSection::AuditRefusals => true,
        // The deletion has removed these.
        ReplicaSection::Device | ReplicaSection::Messages | ReplicaSection::DeadLetters => false,
        // `prepare_shard` scans the feeds once for all devices, and a restored group has no log.
        ReplicaSection::TelemetryFeed | ReplicaSection::ChangeFeed | ReplicaSection::RaftLog => false,
    });
    for (device, until) in identities {
        let subject = ErasureSubject {
            device,
            until,
            messages: None,
        };
        group.erase_sections(subject, &sections)?;
    }
    Ok(count)
}

impl GroupReplay {
    /// Removes the messages that a partial erasure selects.
    pub fn erase_messages(&mut self, subject: ErasureSubject) -> io::Result<()> {
        self.end_replication()?;
        for device in self.with_modules(&subject.device)? {
            // The device's own search finds the records of its modules in the other sections.
            let mut sections = searched_sections(RowGroup::Shard);
            sections.retain(|section| device == subject.device || section.is_by_identity());
            let subject = ErasureSubject {
                device,
                ..subject.clone()
            };
            self.erase_sections(subject, &sections)?;
        }
        Ok(())
    }

    fn with_modules(&self, device: &DeviceKey) -> io::Result<Vec<DeviceKey>> {
        let mut ids = BTreeSet::from([device.device.clone()]);
        if self.shared.shard != ShardId::CATALOG {
            let jobs = self.shared.jobs_with_executions();
            let (space, view) = self.shared.pinned()?;
            ids.extend(stored_identities((space, &*view), &jobs, device)?);
        }
        Ok(ids.into_iter().map(|id| DeviceKey::new(device.tenant, id)).collect())
    }

    /// The login aliases that point to the devices, each with the time of its device.
    pub fn aliases_of(&self, erased: &[(DeviceKey, Timestamp)]) -> io::Result<Vec<(DeviceKey, Timestamp)>> {
        let (mut devices, mut found) = (BTreeMap::<DeviceKey, Timestamp>::new(), Vec::new());
        for (key, until) in erased {
            let last = devices.entry(key.clone()).or_default();
            *last = (*last).max(*until);
        }
        self.shared.write_back()?;
        let (space, view) = self.shared.pinned()?;
        for tenant in BTreeSet::from_iter(devices.keys().map(|key| key.tenant)) {
            let mut add = |alias, device| {
                let until = devices.get(&DeviceKey::new(tenant, device));
                found.extend(until.map(|until| (DeviceKey::new(tenant, alias), *until)));
            };
            let mut after = read_aliases((space, &*view), tenant, None, &mut add)?;
            while let Some(last) = after {
                after = read_aliases((space, &*view), tenant, Some(&last), &mut add)?;
            }
        }
        Ok(found)
    }

    fn erase_sections(&mut self, subject: ErasureSubject, sections: &[ReplicaSection]) -> io::Result<()> {
        let matcher = ErasureMatcher::new(subject).map_err(io::Error::other)?;
        for section in sections {
            let mut next = Some(0);
            while let Some(from) = next {
                let page = search_rows(&self.shared, &matcher, *section, from)?;
                page.step.map_or(Ok(()), |step| self.machine.erase(step))?;
                next = page.next;
            }
        }
        Ok(())
    }
}

/// Removes erased devices from the feeds, and marks the shard to be renumbered at its first start. Returns the number
/// of registered devices. `term` is the shard's first term after the restore.
pub(super) fn prepare_shard(shared: &GroupShared, erased: &[(DeviceKey, Timestamp)], term: u64) -> io::Result<u64> {
    let space = shared.space();
    feed::erase(shared, erased)?;
    shared.write(RowWriter::collect(space, |rows| {
        Renumbering::request(rows, term / TERMS_SKIPPED);
        Ok(())
    })?)?;
    let KeyRange { from, to } = space.devices();
    let mut devices = 0;
    shared.store.view().scan(&from, &to, &mut |key, row| {
        let is_device = crate::keys::parse_device(key).is_some_and(|key| key.device.is_device());
        // A deleted or erased device leaves a row without a registration.
        let state = rows::decode_core(row);
        devices += u64::from(is_device && state.is_ok_and(|(state, _)| state.registration.is_some()));
        true
    })?;
    Ok(devices)
}
