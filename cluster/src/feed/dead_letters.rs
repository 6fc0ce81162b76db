//! The dead-letter lists of routes in one shard, identical on every replica (`docs/internals/adr/0072`).
//!
//! A dead letter has two rows, its header and a copy of its record, so it outlives the feed's retention. Headers are
//! also kept in memory, where they decide evictions.

use std::collections::BTreeMap;
use std::io;

use actors::feed::{DecodedFeedRecord, FeedTopic};
use actors::id::{DeviceKey, TenantId};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use crate::api::{
    DeadLetterChange, DeadLetterCount, DeadLetterHeader, DeadLetterId, DeadLetterPage, DeadLetterQuery,
    DeadLetterRecord, RouteKey, DEAD_LETTERS_MAX, DEAD_LETTER_BYTES_MAX,
};
use crate::keys::{KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::state_kinds::RowKind;
use crate::storage::{StateStore, StateView};

type HeaderRow = (RouteKey, DeadLetterId, DeadLetterHeader);

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct DeadLetterSummary {
    revision: u64,
    dropped: u64,
}

#[derive(Debug, Default)]
struct DeadLetterList {
    summary: DeadLetterSummary,
    headers: BTreeMap<DeadLetterId, DeadLetterHeader>,
}

#[derive(Debug, Default)]
pub struct DeadLetters {
    lists: BTreeMap<RouteKey, DeadLetterList>,
}

impl DeadLetters {
    pub fn read(store: &dyn StateStore, space: KeySpace) -> io::Result<Self> {
        let (view, mut lists) = (store.view(), BTreeMap::<RouteKey, DeadLetterList>::new());
        scan(&*view, space.range(RowKind::DeadLetterSummary), |(route, summary)| {
            lists.entry(route).or_default().summary = summary;
            true
        })?;
        scan(
            &*view,
            space.range(RowKind::DeadLetterHeader),
            |(route, id, header): HeaderRow| {
                lists.entry(route).or_default().headers.insert(id, header);
                true
            },
        )?;
        Ok(Self { lists })
    }

    /// Returns whether the list or dead letter that `change` names existed.
    pub fn apply(&mut self, route: &RouteKey, change: DeadLetterChange, rows: &mut RowWriter<'_>) -> bool {
        match change {
            DeadLetterChange::Add { revision, letter } => {
                self.add(route, revision, letter, rows);
                true
            }
            DeadLetterChange::Replay(id) => self.update(route, id, rows, |header| header.is_replaying = true),
            DeadLetterChange::ReplayFailed { id, at, reason } => self.update(route, Some(id), rows, |header| {
                (header.is_replaying, header.rejected_at) = (false, at);
                header.reason.clone_from(&reason);
            }),
            DeadLetterChange::Purge(Some(id)) => self.remove(route, id, rows),
            DeadLetterChange::Purge(None) => self.remove_list(route, rows),
            DeadLetterChange::RouteRemoved { version } => {
                let list = self.lists.get(route);
                list.is_some_and(|list| list.summary.revision <= version) && self.remove_list(route, rows)
            }
        }
    }

    /// Removes the dead letters of a deleted device from every route.
    pub fn remove_device(&mut self, key: &DeviceKey, rows: &mut RowWriter<'_>) {
        let mut found = Vec::new();
        for (route, list) in self.of_tenant(key.tenant) {
            let own = list.headers.iter().filter(|(_, header)| header.device == key.device);
            found.extend(own.map(|(id, _)| (route.clone(), *id)));
        }
        for (route, id) in found {
            self.remove(&route, id, rows);
        }
    }

    pub fn counts(&self) -> Vec<DeadLetterCount> {
        let count = |(route, list): (&RouteKey, &DeadLetterList)| DeadLetterCount {
            route: route.clone(),
            revision: list.summary.revision,
            records: list.headers.len() as u64,
            replaying: list.headers.values().filter(|header| header.is_replaying).count() as u64,
            dropped: list.summary.dropped,
        };
        self.lists.iter().map(count).collect()
    }

    fn of_tenant(&self, tenant: TenantId) -> impl Iterator<Item = (&RouteKey, &DeadLetterList)> {
        let lists = self.lists.range((tenant, String::new())..);
        lists.take_while(move |(route, _)| route.0 == tenant)
    }

    fn add(&mut self, route: &RouteKey, revision: u64, letter: DeadLetterRecord, rows: &mut RowWriter<'_>) {
        let DeadLetterRecord { id, header, record } = letter;
        let list = self.lists.entry(route.clone()).or_default();
        list.summary.revision = list.summary.revision.max(revision);
        write_summary(route, list.summary, rows);
        write_header(route, id, &header, rows);
        rows.put(letter_key(rows.space, RowKind::DeadLetterRecord, route, id), record);
        list.headers.insert(id, header);
        while let Some((route, id)) = self.next_eviction(route.0) {
            if let Some(list) = self.lists.get_mut(&route) {
                list.summary.dropped += 1;
                write_summary(&route, list.summary, rows);
            }
            self.remove(&route, id, rows);
        }
    }

    /// If the tenant exceeds a limit, returns the oldest dead letter of the route that uses the most of it.
    fn next_eviction(&self, tenant: TenantId) -> Option<(RouteKey, DeadLetterId)> {
        let records: fn(&DeadLetterList) -> u64 = |list| list.headers.len() as u64;
        let bytes: fn(&DeadLetterList) -> u64 = |list| list.headers.values().map(|header| header.bytes).sum();
        let (usage, _) = [(records, DEAD_LETTERS_MAX as u64), (bytes, DEAD_LETTER_BYTES_MAX)]
            .into_iter()
            .find(|(usage, limit)| self.of_tenant(tenant).map(|(_, list)| usage(list)).sum::<u64>() > *limit)?;
        let (route, list) = self.of_tenant(tenant).max_by_key(|(_, list)| usage(list))?;
        let (id, _) = list.headers.iter().min_by_key(|(_, header)| header.stored_at)?;
        Some((route.clone(), *id))
    }

    fn update(
        &mut self,
        route: &RouteKey,
        only: Option<DeadLetterId>,
        rows: &mut RowWriter<'_>,
        change: impl Fn(&mut DeadLetterHeader),
    ) -> bool {
        let headers = self.lists.get_mut(route).into_iter().flat_map(|list| &mut list.headers);
        let mut is_found = false;
        for (id, header) in headers.filter(|(id, _)| only.is_none_or(|only| only == **id)) {
            change(header);
            write_header(route, *id, header, rows);
            is_found = true;
        }
        is_found
    }

    fn remove(&mut self, route: &RouteKey, id: DeadLetterId, rows: &mut RowWriter<'_>) -> bool {
        let Some(list) = self.lists.get_mut(route) else {
            return false;
        };
        if list.headers.remove(&id).is_none() {
            return false;
        }
        delete_letter(route, id, rows);
        if list.headers.is_empty() && list.summary.dropped == 0 {
            self.remove_list(route, rows);
        }
        true
    }

    fn remove_list(&mut self, route: &RouteKey, rows: &mut RowWriter<'_>) -> bool {
        let Some(list) = self.lists.remove(route) else {
            return false;
        };
        list.headers.into_keys().for_each(|id| delete_letter(route, id, rows));
        rows.delete(rows.space.key_with(RowKind::DeadLetterSummary, &[&list_name(route)]));
        true
    }
}

/// Reads one page of a route's list. Blocks.
pub fn page(view: &dyn StateView, space: KeySpace, query: &DeadLetterQuery) -> io::Result<DeadLetterPage> {
    let mut range = space.range_with(RowKind::DeadLetterHeader, &[&list_name(&query.route)]);
    range.from = letter_key(
        space,
        RowKind::DeadLetterHeader,
        &query.route,
        query.from.unwrap_or((FeedTopic::Telemetry, 0)),
    );
    let mut letters = Vec::new();
    scan(view, range, |(_, id, header): HeaderRow| {
        if header.is_replaying || !query.only_replaying {
            let record = Vec::new();
            letters.push(DeadLetterRecord { id, header, record });
        }
        letters.len() < query.limit as usize
    })?;
    for letter in letters.iter_mut().filter(|_| query.with_records) {
        let record = view.get(&letter_key(space, RowKind::DeadLetterRecord, &query.route, letter.id))?;
        letter.record = record.ok_or_else(corrupt)?;
    }
    Ok(DeadLetterPage(letters))
}

/// Lists the dead letters of the selected devices whose records satisfy `matches`. Blocks.
pub fn find(
    view: &dyn StateView,
    space: KeySpace,
    tenant: TenantId,
    selects: impl Fn(&actors::id::DeviceId) -> bool,
    matches: impl Fn(&DecodedFeedRecord) -> bool,
) -> io::Result<Vec<(RouteKey, DeadLetterId)>> {
    let (mut own, mut found) = (Vec::new(), Vec::new());
    let range = space.range_with(RowKind::DeadLetterHeader, &[&tenant.0.to_be_bytes()]);
    scan(view, range, |(route, id, header): HeaderRow| {
        own.extend(selects(&header.device).then_some((route, id)));
        true
    })?;
    for (route, id) in own {
        let bytes = view
            .get(&letter_key(space, RowKind::DeadLetterRecord, &route, id))?
            .ok_or_else(corrupt)?;
        if matches(&DecodedFeedRecord::decode(id.0, &bytes).map_err(|_| corrupt())?) {
            found.push((route, id));
        }
    }
    Ok(found)
}

/// The device of a dead letter's row. `None` for any other row.
pub fn device_of_row(key: &[u8], value: &[u8]) -> Option<actors::id::DeviceId> {
    if crate::keys::after_kind(key, RowKind::DeadLetterHeader).is_some() {
        return Some(codec::decode::<HeaderRow>(value).ok()?.2.device);
    }
    crate::keys::after_kind(key, RowKind::DeadLetterRecord)?;
    Some(codec::decode_prefix(value).ok()?.0)
}

fn scan<T: serde::de::DeserializeOwned>(
    view: &dyn StateView,
    KeyRange { from, to }: KeyRange,
    mut visit: impl FnMut(T) -> bool,
) -> io::Result<()> {
    let mut result = Ok(());
    view.scan(&from, &to, &mut |_, value| match codec::decode(value) {
        Ok(row) => visit(row),
        Err(_) => {
            result = Err(corrupt());
            false
        }
    })?;
    result
}

fn corrupt() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a dead letter of a route is corrupt")
}

fn write_summary(route: &RouteKey, summary: DeadLetterSummary, rows: &mut RowWriter<'_>) {
    let key = rows.space.key_with(RowKind::DeadLetterSummary, &[&list_name(route)]);
    rows.put(key, codec::encode(&(route, summary)));
}

fn write_header(route: &RouteKey, id: DeadLetterId, header: &DeadLetterHeader, rows: &mut RowWriter<'_>) {
    let key = letter_key(rows.space, RowKind::DeadLetterHeader, route, id);
    rows.put(key, codec::encode(&(route, id, header)));
}

fn delete_letter(route: &RouteKey, id: DeadLetterId, rows: &mut RowWriter<'_>) {
    for kind in [RowKind::DeadLetterHeader, RowKind::DeadLetterRecord] {
        rows.delete(letter_key(rows.space, kind, route, id));
    }
}

fn list_name((tenant, route): &RouteKey) -> Vec<u8> {
    [&tenant.0.to_be_bytes()[..], route.as_bytes(), &[0]].concat()
}

fn letter_key(space: KeySpace, kind: RowKind, route: &RouteKey, (topic, number): DeadLetterId) -> Vec<u8> {
    space.key_with(kind, &[&list_name(route), &[topic as u8], &number.to_be_bytes()])
}

#[cfg(test)]
#[path = "dead_letters_tests.rs"]
mod tests;
