//! Scans the devices of a shard in ID order.
//!
//! Core rows and twins are read in batches of a few hundred, because a point read of one twin costs as much as scanning
//! twenty. The skip index excludes most devices before anything is read, and a byte-level prefilter on twins excludes
//! most others before anything is decoded.

use std::io;
use std::ops::Range;

use actors::device::{device_view, DeviceView, TwinSection};
use actors::expr::{DeviceFacts, Expr, FieldPath, Fingerprint, Prefilter, TwinProjection};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::time::Timestamp;
use serde_json::Value as Json;

use super::rows::{decode_core, invalid};
use crate::keys::{self, KeyRange, KeySpace};
use crate::skip_index::{CandidateRange, SkipIndex};
use crate::storage::StateView;

/// Initial and maximum number of devices per read batch.
const BATCH_DEVICES: Range<usize> = 64..512;
/// Byte limit of a read batch.
const BATCH_BYTES: usize = 1024 * 1024;
/// Number of document bytes, scanned or evaluated, that cost as much as one row.
const BYTES_PER_ROW_COST: usize = 4 * 1024;
/// Cost of parsing a document as JSON, in rows.
const PARSE_COST: usize = 1;

/// The view and index in which a search runs.
#[derive(Clone, Copy)]
pub struct SearchContext<'a> {
    pub space: KeySpace,
    pub view: &'a dyn StateView,
    pub index: &'a SkipIndex,
    /// The last log index applied in the view.
    pub as_of: u64,

    /// Without it, fields that depend on the time are null.
    pub now: Option<Timestamp>,
}

/// Selects the devices to find and the values to return for each.
pub struct DeviceSearch<'a> {
    pub tenant: TenantId,
    /// Exclusive.
    pub after: Option<&'a DeviceId>,
    pub filter: Option<&'a Expr>,
    /// Attributes whose values are returned for each device.
    pub by: &'a [FieldPath],
    /// Maximum cost in rows. Documents count according to their size.
    pub work_max: usize,
}

/// A device that matches the filter.
pub struct DeviceMatch {
    pub key: DeviceKey,
    pub view: DeviceView,
    pub usage: actors::usage::DeviceUsage,
    /// Whether the device has a message queue. Queued messages are stored in other rows and are not counted in `view`.
    pub has_queue: bool,
    /// Values of [`DeviceSearch::by`], formatted by [`FieldPath::label`].
    pub labels: Vec<String>,
}

/// Calls `each` with the matching devices until it returns `false`. Returns the last device scanned if more follow.
pub fn search(
    context: SearchContext<'_>,
    search: &DeviceSearch<'_>,
    each: &mut dyn FnMut(DeviceMatch) -> bool,
) -> io::Result<Option<DeviceId>> {
    let SearchContext {
        space, index, as_of, ..
    } = context;
    let prefix = search.filter.map(Expr::stored_id_prefix).unwrap_or_default();
    let mut range = space.devices_of(search.tenant, search.after, &prefix);
    let evaluator = SearchEvaluator::new(search, context.now);
    let (mut rows, mut batch_size) = (RowBatch::default(), BATCH_DEVICES.start);
    let (mut work, mut wants_more) = (0, true);
    // Key of the last device scanned.
    let mut last = Vec::new();
    while range.from < range.to {
        let candidates = match &evaluator.prefilter {
            Some(prefilter) => index.next(&range, prefilter, as_of),
            None => Some(CandidateRange::all(&range)),
        };
        let Some(CandidateRange {
            range: part,
            needs_indexing,
        }) = candidates
        else {
            return Ok(None);
        };
        let sections = TwinSection::ALL.map(|section| needs_indexing || evaluator.members.has(section));
        let is_complete = rows.read(context, &part, batch_size, sections)?;
        if needs_indexing {
            rows.update_index(index, &part, is_complete, as_of)?;
        }
        for device in &rows.devices {
            if !wants_more || work >= search.work_max.max(1) {
                let last = keys::parse_device(&last).ok_or_else(|| invalid("failed to decode a device key"))?;
                return Ok(Some(last.device));
            }
            let (found, cost) = evaluator.evaluate(&rows, device)?;
            work += cost;
            wants_more = found.is_none_or(&mut *each);
            last.clear();
            last.extend_from_slice(&rows.bytes[device.key.clone()]);
        }
        range.from = if is_complete { part.to } else { rows.end() };
        batch_size = (batch_size * 2).min(BATCH_DEVICES.end);
    }
    Ok(None)
}

struct SearchEvaluator<'a> {
    filter: Option<&'a Expr>,
    prefilter: Option<Prefilter>,
    by: &'a [FieldPath],
    members: TwinProjection,
    weight: usize,
    now: Option<Timestamp>,
    only_devices: bool,
}

impl<'a> SearchEvaluator<'a> {
    fn new(search: &DeviceSearch<'a>, now: Option<Timestamp>) -> Self {
        Self {
            filter: search.filter,
            prefilter: search.filter.and_then(Expr::prefilter),
            by: search.by,
            now,
            only_devices: !search.filter.is_some_and(Expr::names_identity_kind),
            members: TwinProjection::from_names(search.filter, search.by),
            weight: search.filter.map_or(0, Expr::weight) + search.by.len(),
        }
    }

    /// Returns the device if it matches, and the cost of the evaluation.
    fn evaluate(&self, rows: &RowBatch, device: &DeviceRowOffsets) -> io::Result<(Option<DeviceMatch>, usize)> {
        let documents = device.documents.each_ref().map(|span| rows.text(span.as_ref()));
        let mut work = 1 + device.bytes / BYTES_PER_ROW_COST;
        if self
            .prefilter
            .as_ref()
            .is_some_and(|prefilter| !prefilter.may_match(&documents))
        {
            return Ok((None, work));
        }
        let key = keys::parse_device(&rows.bytes[device.key.clone()]);
        let key = key.ok_or_else(|| invalid("failed to decode a device key"))?;
        let (state, usage) = decode_core(&rows.bytes[device.core.clone()])?;
        let is_listed = key.device.is_device() || !(self.only_devices || key.device.is_login());
        let Some(view) = device_view(&key.device, &state).filter(|_| is_listed) else {
            return Ok((None, work));
        };
        let mut read = |section: TwinSection| -> io::Result<Json> {
            // A section deleted with an earlier device of the same ID has a version but no document.
            let Some(json) = documents[section as usize] else {
                return Ok(Json::Null);
            };
            work += PARSE_COST + json.len() * self.weight / BYTES_PER_ROW_COST;
            self.members.read(section, json.as_bytes()).map_err(invalid)
        };
        let mut facts = DeviceFacts::new(&view).at(self.now).with_usage(usage);
        if let Some(filter) = self.filter {
            if !facts.evaluate_lazily(&mut read, |facts| filter.matches(facts))? {
                return Ok((None, work));
            }
        }
        let labels = self
            .by
            .iter()
            .map(|name| facts.evaluate_lazily(&mut read, |facts| name.label(facts)));
        let labels = labels.collect::<io::Result<_>>()?;
        let found = DeviceMatch {
            key,
            view,
            usage,
            has_queue: state.messages.is_some(),
            labels,
        };
        Ok((Some(found), work))
    }
}

/// The rows of a batch of devices, copied into one buffer.
#[derive(Default)]
struct RowBatch {
    bytes: Vec<u8>,
    devices: Vec<DeviceRowOffsets>,
}

/// Offsets of a device's rows in the buffer.
struct DeviceRowOffsets {
    key: Range<usize>,
    core: Range<usize>,
    /// The requested documents, in the order of [`TwinSection::ALL`].
    documents: [Option<Range<usize>>; 3],
    /// Total size of the device's documents.
    bytes: usize,
}

impl RowBatch {
    /// Reads up to `batch_size` devices from the start of `range` (fewer if their rows are large), with the given twin
    /// sections. Returns whether the range is exhausted.
    fn read(
        &mut self,
        context: SearchContext<'_>,
        range: &KeyRange,
        batch_size: usize,
        sections: [bool; 3],
    ) -> io::Result<bool> {
        let SearchContext { space, view, .. } = context;
        let mut is_complete = true;
        self.bytes.clear();
        self.devices.clear();
        view.scan(&range.from, &range.to, &mut |key, value| {
            let device = DeviceRowOffsets {
                key: self.append(key),
                core: self.append(value),
                documents: [None, None, None],
                bytes: 0,
            };
            self.devices.push(device);
            is_complete = self.devices.len() < batch_size && self.bytes.len() < BATCH_BYTES;
            is_complete
        })?;
        let has_twins = sections != [false; 3];
        Ok((!has_twins || self.read_twins(view, space, sections)?) && is_complete)
    }

    /// Returns whether the twins of all devices were read. Devices that were not reached are dropped from the batch.
    fn read_twins(&mut self, view: &dyn StateView, space: KeySpace, requested: [bool; 3]) -> io::Result<bool> {
        let (Some(first), Some(last)) = (self.devices.first(), self.devices.last()) else {
            return Ok(true);
        };
        let core_of = |device: &DeviceRowOffsets| keys::core_of(&self.bytes[device.key.clone()]).unwrap_or_default();
        let range = space.twins_between(core_of(first), core_of(last));
        let (mut at, mut scanned_bytes, mut is_corrupt, mut is_complete) = (0, 0, false, true);
        view.scan(&range.from, &range.to, &mut |key, json| {
            let (Some((owner, section)), Ok(_)) = (keys::parse_twin(key), std::str::from_utf8(json)) else {
                is_corrupt = true;
                return false;
            };
            let before = at;
            while self.name(at).is_some_and(|device| device < owner) {
                at += 1;
            }
            if at > before && scanned_bytes > BATCH_BYTES {
                // The devices before this one are complete.
                is_complete = at >= self.devices.len();
                self.devices.truncate(at);
                return false;
            }
            if self.name(at) != Some(owner) {
                return true;
            }
            scanned_bytes += json.len();
            self.devices[at].bytes += json.len();
            let section = usize::from(section);
            if requested.get(section) == Some(&true) {
                self.devices[at].documents[section] = Some(self.append(json));
            }
            true
        })?;
        if is_corrupt {
            Err(invalid("failed to decode a twin section"))
        } else {
            Ok(is_complete)
        }
    }

    /// Returns the key at which to resume. IDs contain no zero byte, so it precedes every later key.
    fn end(&self) -> Vec<u8> {
        let last = self.devices.last().map(|device| &self.bytes[device.key.clone()]);
        [last.unwrap_or_default(), &[0]].concat()
    }

    /// Adds the devices read from `part` to the index. All their twin sections must have been read.
    fn update_index(&self, index: &SkipIndex, part: &KeyRange, is_complete: bool, as_of: u64) -> io::Result<()> {
        let range = KeyRange {
            from: part.from.clone(),
            to: if is_complete { part.to.clone() } else { self.end() },
        };
        let mut devices = Vec::with_capacity(self.devices.len());
        for device in &self.devices {
            let (state, _) = decode_core(&self.bytes[device.core.clone()])?;
            let mut fingerprints = Fingerprint::of_state(&state).to_vec();
            for (section, span) in TwinSection::ALL.into_iter().zip(&device.documents) {
                if let Some(json) = self.text(span.as_ref()) {
                    Fingerprint::of_document(section, json, &mut fingerprints).map_err(invalid)?;
                }
            }
            devices.push((&self.bytes[device.key.clone()], fingerprints));
        }
        index.index_range(&range, &devices, as_of);
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    /// Returns the device's name in the form of [`keys::core_of`].
    fn name(&self, at: usize) -> Option<&[u8]> {
        keys::core_of(&self.bytes[self.devices.get(at)?.key.clone()])
    }

    fn text(&self, span: Option<&Range<usize>>) -> Option<&str> {
        std::str::from_utf8(&self.bytes[span?.clone()]).ok()
    }
}
