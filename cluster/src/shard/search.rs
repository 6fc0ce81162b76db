//! Looks through the devices of a shard in the order of their ids.
//!
//! Cores and twins are read side by side, some hundred at a time: reading the twin of one device alone costs as much as
//! passing over twenty. Most devices are ruled out by the index, before anything is read, and most others by the bytes
//! of their twins, before anything is decoded.

use std::io;
use std::ops::Range;

use actors::device::{device_view, DeviceState, DeviceView, TwinSection};
use actors::expr::{DeviceFacts, Expr, FieldPath, Fingerprint, Prefilter, TwinProjection};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::wire::codec;
use serde_json::Value as Json;

use super::rows::invalid;
use crate::skip_index::{CandidateRange, SkipIndex};
use crate::storage::keys::{self, KeyRange, KeySpace};
use crate::storage::StateView;

/// Devices whose rows are read together: at first, and at most.
const BATCH_DEVICES: Range<usize> = 64..512;
/// Bytes of rows after which no further devices are read with them.
const BATCH_BYTES: usize = 1024 * 1024;
/// Bytes of documents that are passed over, or read through by a condition, while one row is looked at.
const BYTES_PER_ROW_COST: usize = 4 * 1024;
/// What it costs to read a document as JSON, in rows.
const PARSE_COST: usize = 1;

/// Where devices are looked for.
#[derive(Clone, Copy)]
pub struct SearchContext<'a> {
    pub space: KeySpace,
    pub view: &'a dyn StateView,
    pub index: &'a SkipIndex,
    /// The last entry of the log that the view knows of.
    pub as_of: u64,
}

/// Which devices are looked for, and what is wanted to be known of each.
pub struct DeviceSearch<'a> {
    pub tenant: TenantId,
    /// Exclusive.
    pub after: Option<&'a DeviceId>,
    pub filter: Option<&'a Expr>,
    /// Names whose values are told of each device.
    pub by: &'a [FieldPath],
    /// Rows to look at, at most; documents count by their size.
    pub work_max: usize,
}

/// A device for which the condition is true.
pub struct DeviceMatch {
    pub key: DeviceKey,
    pub view: DeviceView,
    /// It was ever sent a message: those that wait lie in other rows, and are not counted in the view.
    pub has_queue: bool,
    /// Values of [`DeviceSearch::by`], as [`FieldPath::label`] tells them.
    pub labels: Vec<String>,
}

/// Tells `each` of the devices that are found until it wants no more. Comes back with the last one that was looked at if
/// there are others behind it.
///
/// # Errors
/// The disk failed or holds damaged bytes.
pub fn search(
    context: SearchContext<'_>,
    search: &DeviceSearch<'_>,
    each: &mut dyn FnMut(DeviceMatch) -> bool,
) -> io::Result<Option<DeviceId>> {
    let SearchContext {
        space, index, as_of, ..
    } = context;
    let prefix = search.filter.map(Expr::id_prefix).unwrap_or_default();
    let mut range = space.devices_of(search.tenant, search.after, &prefix);
    let evaluator = SearchEvaluator::new(search);
    let (mut rows, mut batch_size) = (RowBatch::default(), BATCH_DEVICES.start);
    let (mut work, mut wants_more) = (0, true);
    // Its key.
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
                let last = keys::parse_device(&last).ok_or_else(|| invalid("device key cannot be read"))?;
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
}

impl<'a> SearchEvaluator<'a> {
    fn new(search: &DeviceSearch<'a>) -> Self {
        Self {
            filter: search.filter,
            prefilter: search.filter.and_then(Expr::prefilter),
            by: search.by,
            members: TwinProjection::from_names(search.filter, search.by),
            weight: search.filter.map_or(0, Expr::weight) + search.by.len(),
        }
    }

    /// The device, if it is one of those that are looked for, and what it cost to find that out.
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
        let key = key.ok_or_else(|| invalid("device key cannot be read"))?;
        let state: DeviceState = codec::decode(&rows.bytes[device.core.clone()]).map_err(invalid)?;
        let Some(view) = device_view(&key.device, &state) else {
            return Ok((None, work));
        };
        let mut read = |section: TwinSection| -> io::Result<Json> {
            // Only its version is left of a section that went with a former device of this name.
            let Some(json) = documents[section as usize] else {
                return Ok(Json::Null);
            };
            work += PARSE_COST + json.len() * self.weight / BYTES_PER_ROW_COST;
            self.members.read(section, json.as_bytes()).map_err(invalid)
        };
        let mut facts = DeviceFacts::new(&view);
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
            has_queue: state.messages.is_some(),
            labels,
        };
        Ok((Some(found), work))
    }
}

/// Rows of some devices, copied behind one another.
#[derive(Default)]
struct RowBatch {
    bytes: Vec<u8>,
    devices: Vec<DeviceRowOffsets>,
}

/// Where the rows of a device lie.
struct DeviceRowOffsets {
    key: Range<usize>,
    core: Range<usize>,
    /// Those that are looked at, in the order of [`TwinSection::ALL`].
    documents: [Option<Range<usize>>; 3],
    /// Of all its documents.
    bytes: usize,
}

impl RowBatch {
    /// The first devices of `range`, as many as `together` unless their rows are large, with these sections of their
    /// twins. Says whether there are no others.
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

    /// Says whether it came to the last device; those that it did not come to are dropped.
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
                // What is known of those before is whole.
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
        match is_corrupt {
            true => Err(invalid("a section of a twin cannot be read")),
            false => Ok(is_complete),
        }
    }

    /// Where to go on behind what was read: ids hold no 0, so this is before the next one there may be.
    fn end(&self) -> Vec<u8> {
        let last = self.devices.last().map(|device| &self.bytes[device.key.clone()]);
        [last.unwrap_or_default(), &[0]].concat()
    }

    /// Tells the index of the devices that were read of `part`, with all of their twins.
    fn update_index(&self, index: &SkipIndex, part: &KeyRange, is_complete: bool, as_of: u64) -> io::Result<()> {
        let range = KeyRange {
            from: part.from.clone(),
            to: if is_complete { part.to.clone() } else { self.end() },
        };
        let mut devices = Vec::with_capacity(self.devices.len());
        for device in &self.devices {
            let state: DeviceState = codec::decode(&self.bytes[device.core.clone()]).map_err(invalid)?;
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

    /// As [`keys::core_of`] says it.
    fn name(&self, at: usize) -> Option<&[u8]> {
        keys::core_of(&self.bytes[self.devices.get(at)?.key.clone()])
    }

    fn text(&self, span: Option<&Range<usize>>) -> Option<&str> {
        std::str::from_utf8(&self.bytes[span?.clone()]).ok()
    }
}
