//! Recognizes a message on both stamps, although recovery gives it a new `seq` and arrival time.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use actors::time::Timestamp;
use worker_protocol::deletion::DeviceRange;
use worker_protocol::row::MessageRow;
use xxhash_rust::xxh3::Xxh3;

use super::rollups::{files_with_expired_rows, DaySpan};
use super::CLOCK_SKEW_MS_MAX;
use crate::error::Result;
use crate::folder::name_number;
use crate::planner::day;
use crate::tenant::TenantArchive;
use crate::ErasureScope;

/// Marks a recovered message. Its value is the second in which the message was first stored.
const RECOVERED_PROPERTY: &str = "hf-recovered";
/// Once this many recovered rows are known, their originals are removed before the search continues.
const IDENTITIES_MAX: usize = 1 << 20;

pub(super) fn first_stored(row: &MessageRow) -> Option<&String> {
    let property = row.properties.iter().rfind(|(name, _)| name == RECOVERED_PROPERTY);
    property.map(|(_, value)| value)
}

/// When the message first arrived on one of the stamps. For a recovered one, that is rounded down to a second.
pub(super) fn first_arrival_ms(row: &MessageRow) -> i64 {
    let stored = first_stored(row).and_then(|text| node_base::rfc3339::parse(text));
    stored.map_or(row.enqueued_at, |time| time.0 as i64)
}

/// Equal for a row and its recovered copy, whose device time is the original arrival time if it had none.
pub(super) fn row_identity(row: &MessageRow) -> u128 {
    let arrival = || Timestamp(row.enqueued_at.max(0) as u64).to_string();
    let (stored, mut hasher) = (first_stored(row).cloned().unwrap_or_else(arrival), Xxh3::new());
    let parts: [&[u8]; 7] = [
        row.device.as_bytes(),
        stored.as_bytes(),
        &row.device_time.unwrap_or(row.enqueued_at).to_le_bytes(),
        &row.item.to_le_bytes(),
        row.stream.as_bytes(),
        row.message_id.as_deref().unwrap_or_default().as_bytes(),
        &row.payload,
    ];
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.digest128()
}

/// Recovered rows.
#[derive(Default)]
pub(super) struct RecoveredRows {
    identities: HashSet<u128>,
    devices: BTreeSet<String>,
    /// The earliest value of the property. Such times sort like their text.
    earliest: Option<String>,
    days: Option<DaySpan>,
}

impl RecoveredRows {
    /// Ignores other rows.
    pub fn add(&mut self, row: &MessageRow) {
        let Some(stored) = first_stored(row) else { return };
        self.identities.insert(row_identity(row));
        self.devices.insert(row.device.clone());
        self.days = DaySpan::union(self.days, Some(DaySpan(day(row.time), day(row.time))));
        if self.earliest.as_ref().is_none_or(|earliest| stored < earliest) {
            self.earliest = Some(stored.clone());
        }
    }

    /// Selects the rows of which these are copies.
    pub fn originals(self) -> ErasureScope {
        let earliest = self.earliest.and_then(|text| node_base::rfc3339::parse(&text));
        let (identities, from_ms) = (self.identities, earliest.map_or(0, |time| time.0 as i64));
        ErasureScope {
            devices: self.devices,
            matches: Arc::new(move |row| first_stored(row).is_none() && identities.contains(&row_identity(row))),
            // Only the buckets of the removed rows are computed again.
            time: from_ms..from_ms,
        }
    }
}

impl TenantArchive {
    /// Removes the unreplicated messages that this stamp has archived, and has received again as recovered ones. A
    /// standby that copies the active stamp's files does not need that.
    pub(super) async fn remove_originals(&self, written_from_ms: u64) -> Result<()> {
        self.flush_all().await?;
        let (manifest, mut recovered) = (self.manifest().await?, RecoveredRows::default());
        // The rollups may have both an original and its copy, while neither row is left.
        if let Some(state) = manifest.mirror().filter(|state| state.was_fenced) {
            let files = files_with_expired_rows(&manifest).into_iter();
            self.note_inexact(DaySpan::of(files.filter(|file| state.unshared.includes(file))))
                .await?;
        }
        let from_ms = written_from_ms.saturating_sub(CLOCK_SKEW_MS_MAX);
        let raw = manifest.files.values().filter(|file| file.every_ms.is_none());
        let intact = raw.filter(|file| !manifest.faults.files.contains_key(&file.path));
        for file in intact.filter(|file| name_number(&file.path).is_none_or(|written| written >= from_ms)) {
            let mut done = 0;
            while done < file.stats.rows {
                let mut collect = |row: &MessageRow| {
                    let has_room = recovered.identities.len() < IDENTITIES_MAX;
                    if has_room {
                        recovered.add(row);
                    }
                    has_room
                };
                done += self.scan_some_rows(file, done, &mut collect).await?;
                if recovered.identities.len() >= IDENTITIES_MAX {
                    self.remove_originals_of(std::mem::take(&mut recovered)).await?;
                }
            }
        }
        if !recovered.identities.is_empty() {
            self.remove_originals_of(recovered).await?;
        }
        self.change_mirror(|state| (state.unchecked_from_ms, state.was_fenced) = (None, false))
            .await
    }

    /// An original that was rolled up leaves its bucket exactly only if the bucket still has all raw rows.
    async fn remove_originals_of(&self, recovered: RecoveredRows) -> Result<()> {
        let (manifest, days, scope) = (self.manifest().await?, recovered.days, recovered.originals());
        let (all, mut inexact) = (DeviceRange::all_devices(i64::MIN..i64::MAX), Vec::new());
        for file in files_with_expired_rows(&manifest) {
            let is_unshared = manifest.mirror().is_some_and(|state| state.unshared.includes(file));
            let is_readable = !file.rolled_up_ms.is_empty() && !manifest.faults.files.contains_key(&file.path);
            if (is_unshared && DaySpan::overlap(days, DaySpan::of([file])))
                || (is_readable && self.count_rows(file, &all, &mut |row| (scope.matches)(row)).await? > 0)
            {
                inexact.push(file);
            }
        }
        self.note_inexact(DaySpan::of(inexact)).await?;
        self.remove_messages(&scope).await
    }
}
