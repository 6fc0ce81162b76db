//! Reads of a shard's rows: telemetry pages, device lists and counts, and receipts. The caller ensures freshness with a
//! barrier.

use std::io;
use std::sync::Arc;

use actors::device::{answer, device_view, Command, CommandResponse};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::{CallError, ReplyTo};
use actors::time::Timestamp;
use actors::wire::codec;
use actors::wire::receipt::Receipt;

use super::expiry::TelemetryExpiry;
use super::rows::invalid;
use super::search::{self, DeviceSearch, SearchContext};
use super::{messages, packs, rows};
use crate::api::{
    CountQuery, DeviceCount, DevicePage, DeviceQuery, FirstDevices, FoundDevice, FoundPage, ReceiptState, SortQuery,
    SortedPage, TelemetryPage, TelemetryQuery, TelemetryRow, WireSortQuery,
};
use crate::keys::{self, KeySpace};
use crate::raft::machine::{GroupMeta, GroupShared};
use crate::storage::StateView;

/// Maximum number of rows that one filtered request scans.
pub const SCAN_ROWS_MAX: usize = 20_000;
/// How far a message's timestamp may be behind an earlier message's, because of a leader change or a clock correction.
const CLOCK_SKEW_MAX_MS: u64 = 3 * 3_600_000;
/// Maximum bytes per page.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Lists telemetry after `query.after_seq` within the query's time range, ordered by seq.
pub fn telemetry(shared: &GroupShared, key: &DeviceKey, query: &TelemetryQuery) -> io::Result<TelemetryPage> {
    let (space, view) = shared.pinned()?;
    let retained = rows::load_telemetry_head(&*view, space, key)?;
    let limit = query.limit.clamp(1, 1000) as usize;
    let mut page = TelemetryPage {
        rows: Vec::new(),
        next: None,
    };
    let (mut bytes, mut scanned, mut last) = (0, 0, 0);
    let mut start = query.after_seq.saturating_add(1).max(retained.first_seq);
    if let Some(from) = query.from.map(|from| from.minus_millis(CLOCK_SKEW_MAX_MS)) {
        start = skip_older(&*view, space, key, (start, retained.last_seq), &|at| at < from)?;
    }
    let end = query.to.map(|to| to.plus_millis(CLOCK_SKEW_MAX_MS));
    packs::messages(&*view, space, key, start, &mut |row| {
        if page.rows.len() == limit || bytes > PAGE_BYTES_MAX || scanned == SCAN_ROWS_MAX {
            page.next = Some(last);
            return false;
        }
        (scanned, last) = (scanned + 1, row.seq);
        let at = row.enqueued_at;
        if end.is_some_and(|end| at >= end) {
            return false;
        }
        if query.from.is_none_or(|from| at >= from) && query.to.is_none_or(|to| at < to) {
            bytes += row.telemetry.bytes();
            page.rows.push(row);
        }
        true
    })?;
    Ok(page)
}

/// Advances the `first_seq` in the response to `ReadDevice` past the messages that have expired but are still stored.
pub fn hide_expired(shared: Arc<GroupShared>, key: DeviceKey, expiry: TelemetryExpiry, reply: ReplyTo) -> ReplyTo {
    let expiry = expiry.of_tenant(key.tenant);
    ReplyTo::new(move |result| {
        reply.send(result.and_then(|mut response| {
            match &mut response.answer {
                CommandResponse::Device(device) if expiry.has_expired(device.created_at) => {
                    let first = first_unexpired(&shared, &key, (device.first_seq, device.last_seq), &expiry);
                    device.first_seq = first.map_err(|_| CallError::Unknown)?;
                }
                _ => {}
            }
            Ok(response)
        }));
    })
}

fn first_unexpired(
    shared: &GroupShared,
    key: &DeviceKey,
    seqs: (u64, u64),
    expiry: &TelemetryExpiry,
) -> io::Result<u64> {
    let has_expired = |at| expiry.has_expired(at);
    let view = shared.store.view();
    let first = skip_older(&*view, shared.space(), key, seqs, &has_expired)?;
    if first > seqs.1 || row_of(&*view, shared.space(), key, first)?.is_some() {
        return Ok(first);
    }
    // All stored messages have expired, so buffered ones may have too.
    let (space, view) = shared.pinned()?;
    skip_older(&*view, space, key, (first, seqs.1), &has_expired)
}

/// Finds, by binary search, the first seq in `first..=last` whose time is not too old. Timestamps increase
/// with seq except for clock skew between leaders.
fn skip_older(
    view: &dyn StateView,
    space: KeySpace,
    key: &DeviceKey,
    (first, last): (u64, u64),
    is_too_old: &dyn Fn(Timestamp) -> bool,
) -> io::Result<u64> {
    let (mut low, mut high) = (first, last.saturating_add(1).max(first));
    while low < high {
        let middle = low + (high - low) / 2;
        let mut at = None;
        packs::messages(view, space, key, middle, &mut |row| {
            at = Some(row.enqueued_at);
            false
        })?;
        (low, high) = match at {
            Some(at) if is_too_old(at) => (middle + 1, high),
            _ => (low, middle),
        };
    }
    Ok(low)
}

/// Lists the devices of one shard, ordered by ID; `next` is the continuation cursor. The page ends early once the
/// search has cost as much as scanning `work_max` rows.
pub fn devices(shared: &GroupShared, query: &DeviceQuery, work_max: usize) -> io::Result<DevicePage> {
    devices_at(shared, query, work_max, None)
}

/// Like [`devices`], for a filter that may depend on the time.
pub fn devices_at(
    shared: &GroupShared,
    query: &DeviceQuery,
    work_max: usize,
    now: Option<actors::time::Timestamp>,
) -> io::Result<DevicePage> {
    let (space, view) = shared.pinned()?;
    find(
        SearchContext {
            now,
            ..search_context(shared, space, &*view)?
        },
        query,
        None,
        work_max,
    )
    .map(DevicePage::from)
}

/// Builds the search context for a view of the replica.
pub fn search_context<'a>(
    shared: &'a GroupShared,
    space: KeySpace,
    view: &'a dyn StateView,
) -> io::Result<SearchContext<'a>> {
    Ok(SearchContext {
        space,
        view,
        index: &shared.published().index,
        now: None,
        as_of: applied_in(view, space)?,
    })
}

/// Like [`devices`], optionally including twins up to about `twin_bytes` per page.
pub fn find(
    search_context: SearchContext<'_>,
    query: &DeviceQuery,
    twin_bytes: Option<usize>,
    work_max: usize,
) -> io::Result<FoundPage> {
    let SearchContext { space, view, as_of, .. } = search_context;
    let limit = query.limit.clamp(1, 1000) as usize;
    let search = DeviceSearch {
        tenant: query.tenant,
        after: query.after.as_ref(),
        filter: query.filter.as_ref(),
        by: &[],
        work_max,
    };
    let mut found = Vec::new();
    let next = search::search(search_context, &search, &mut |device| {
        found.push(device);
        found.len() < limit
    })?;
    let mut page = FoundPage {
        devices: Vec::with_capacity(found.len()),
        next,
        as_of: vec![as_of],
    };
    let mut bytes = 0;
    for device in found {
        if twin_bytes.is_some_and(|limit_bytes| bytes > limit_bytes) {
            page.next = page.devices.last().map(|device| device.view.id.clone());
            break;
        }
        let device = complete_device(view, space, device, twin_bytes.is_some())?;
        bytes += device.twin_bytes();
        page.devices.push(device);
    }
    Ok(page)
}

/// Reads those of the devices that exist.
pub fn named(
    search_context: SearchContext<'_>,
    tenant: TenantId,
    ids: Vec<DeviceId>,
    with_twins: bool,
) -> io::Result<FoundPage> {
    let SearchContext { space, view, as_of, .. } = search_context;
    let mut page = FoundPage {
        as_of: vec![as_of],
        ..FoundPage::default()
    };
    for id in ids {
        let key = DeviceKey::new(tenant, id);
        let Some(core) = view.get(&space.device(&key))? else {
            continue;
        };
        let (state, usage) = rows::decode_core(&core)?;
        let Some(device) = device_view(&key.device, &state) else {
            continue;
        };
        let found = search::DeviceMatch {
            key,
            view: device,
            usage,
            has_queue: state.messages.is_some(),
            labels: Vec::new(),
        };
        page.devices.push(complete_device(view, space, found, with_twins)?);
    }
    Ok(page)
}

/// Returns the first matching devices among those that the position and the budgets of `part` cover.
pub fn sort(search_context: SearchContext<'_>, query: &SortQuery, part: &WireSortQuery) -> io::Result<SortedPage> {
    let search = DeviceSearch {
        tenant: query.tenant,
        after: part.after.as_ref(),
        filter: query.filter.as_ref(),
        by: query.order.field.as_slice(),
        work_max: part.work as usize,
    };
    let mut first = FirstDevices::new(&query.order, query.limit);
    let next = search::search(search_context, &search, &mut |mut device| {
        let last_seen = device.view.last_telemetry_at.map(|at| at.0);
        let label = device.labels.pop();
        let json = label.unwrap_or_else(|| serde_json::Value::from(last_seen).to_string());
        first.add(device.key.device, &json, || json.clone());
        first.bytes() < part.bytes_max as usize
    })?;
    Ok(SortedPage {
        devices: first.into_sorted(),
        next,
        as_of: vec![search_context.as_of],
    })
}

/// Completes a search result with the data stored in other rows.
fn complete_device(
    view: &dyn StateView,
    space: KeySpace,
    found: search::DeviceMatch,
    with_twin: bool,
) -> io::Result<FoundDevice> {
    let search::DeviceMatch {
        key,
        view: mut device,
        has_queue,
        ..
    } = found;
    if has_queue {
        let waiting = messages::load_head(view, space, &key)?.queue.len();
        device.messages = u32::try_from(waiting).unwrap_or(u32::MAX);
    }
    let mut twin = None;
    if with_twin {
        let state = rows::load(view, space, &key)?;
        if let CommandResponse::Twin(twin_view) = answer(&key.device, &state, &state, &Command::ReadTwin, &[]) {
            twin = Some(*twin_view);
        }
    }
    Ok(FoundDevice { view: device, twin })
}

/// Counts the matching devices of one shard after `query.after`. `next` is the continuation cursor if `work_max` was
/// exhausted.
pub fn count(search_context: SearchContext<'_>, query: &CountQuery, work_max: usize) -> io::Result<DeviceCount> {
    let search = DeviceSearch {
        tenant: query.tenant,
        after: query.after.as_ref(),
        filter: query.filter.as_ref(),
        by: &query.by,
        work_max,
    };
    let mut tally = DeviceCount {
        as_of: vec![search_context.as_of],
        ..DeviceCount::default()
    };
    tally.next = search::search(search_context, &search, &mut |device| {
        tally.add(device.labels, 1);
        true
    })?;
    Ok(tally)
}

/// Returns the last log index that is applied in a view.
fn applied_in(view: &dyn StateView, space: KeySpace) -> io::Result<u64> {
    let Some(bytes) = view.get(&keys::meta(space.shard))? else {
        return Ok(0);
    };
    let meta: GroupMeta = codec::decode(&bytes).map_err(invalid)?;
    Ok(meta.applied_index())
}

/// Returns the receipt of a retained telemetry message.
pub fn receipt_of(shared: &GroupShared, key: &DeviceKey, seq: u64) -> io::Result<Option<Receipt>> {
    Ok(retained_row(shared, key, seq)?.map(|row| row.receipt))
}

pub(super) fn retained_row(shared: &GroupShared, key: &DeviceKey, seq: u64) -> io::Result<Option<TelemetryRow>> {
    // Most duplicates refer to messages written to the store long ago. If the device has since been deleted and
    // registered again, the store may still hold the old device's messages.
    let registered_at = shared.registered_at(key);
    let settled = row_of(&*shared.store.view(), shared.space(), key, seq)?;
    let settled = settled.filter(|row| registered_at.is_none_or(|at| row.enqueued_at > at));
    if settled.is_some() {
        return Ok(settled);
    }
    let (space, view) = shared.pinned()?;
    row_of(&*view, space, key, seq)
}

fn row_of(view: &dyn StateView, space: KeySpace, key: &DeviceKey, seq: u64) -> io::Result<Option<TelemetryRow>> {
    let mut found = None;
    packs::messages(view, space, key, seq, &mut |row| {
        found = (row.seq == seq).then_some(row);
        false
    })?;
    Ok(found)
}

/// Determines whether the receipt's index was applied in the receipt's term, in another term, or is not yet known.
pub fn receipt_state(shared: &GroupShared, receipt: &Receipt) -> ReceiptState {
    shared.with_meta(|meta| {
        if receipt.index == 0 || receipt.term == 0 {
            return ReceiptState::Absent;
        }
        if receipt.index > meta.applied_index() {
            // No entry of an older term can still be committed beyond the applied index.
            let current = meta.terms.last().map_or(0, |(term, _)| *term);
            return if receipt.term < current {
                ReceiptState::Absent
            } else {
                ReceiptState::Unknown
            };
        }
        match meta.term_at(receipt.index) {
            Some(term) if term == receipt.term => ReceiptState::Committed,
            Some(_) => ReceiptState::Absent,
            None => ReceiptState::Unknown,
        }
    })
}
