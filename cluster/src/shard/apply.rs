//! Applies a shard's log to its devices, the same way on every replica.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use actors::audit::Audited;
use actors::device::jobs::Counts;
use actors::device::{apply, DeviceState, Event, JobId, Section, VersionFloor};
use actors::expr::Print;
use actors::feed::FeedId;
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;

use super::alarms;
use super::batch::Item;
use super::batch_reader::Reader;
use super::cache::{Bounds, Held, StateCache};
use super::census::Census;
use super::messages;
use super::packs::{self, OpenPack};
use super::renumbering::Renumbering;
use super::rows::{self, Indexed};
use super::shares;
use super::tallies::Tallies;
use super::tombstones::VersionFloors;
use crate::api::{ConsumerSession, DeadLetterChange, DeadLetterCount, FeedGroup, FeedGroupKey, RouteKey};
use crate::audit::chains::Chains;
use crate::audit::{Kind, Lane, Record};
use crate::feed::dead_letters::DeadLetters;
use crate::feed::{FeedChange, Feeds, Groups};
use crate::raft::machine::{Apply, FeedEnd, GroupShared, Position, Rows, Telling};
use crate::raft::types::Applied;
use crate::skip_index::SkipIndex;
use crate::storage::keys::{KeyRange, Space};
use crate::storage::StateStore;

/// What one shard keeps decoded of the applied state of its devices.
const CACHED_MAX: Bounds = Bounds {
    devices: 8192,
    bytes: 64 * 1024 * 1024,
};

/// How an item met its device.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fit {
    Fits,
    /// Another version than expected, or a quarantined device: nothing changed.
    Mismatch,
    /// An event could not be applied, and the device is quarantined now.
    Quarantined,
}

pub struct ShardApply {
    store: Arc<dyn StateStore>,
    cache: StateCache,
    chains: Chains,
    census: Census,
    tallies: Tallies,
    floors: VersionFloors,
    /// See [`Apply::tombstones_written`].
    tombstones_written: u64,
    feeds: Feeds,
    groups: Groups,
    renumbering: Option<Renumbering>,
    dead_letters: DeadLetters,
    index: Arc<SkipIndex>,
    shard: ShardId,
}

impl ShardApply {
    /// # Errors
    /// The disk failed or holds damaged bytes.
    pub fn new(shared: &GroupShared) -> io::Result<Self> {
        Ok(Self {
            store: shared.store.clone(),
            cache: StateCache::new(CACHED_MAX),
            chains: Chains::new(shared.store.clone(), shared.shard),
            census: Census::read(&*shared.store, shared.space())?,
            tallies: Tallies::read(&*shared.store, shared.space())?,
            floors: VersionFloors::read(&*shared.store, shared.space())?,
            tombstones_written: 0,
            feeds: Feeds::read(&*shared.store, shared.space())?,
            groups: Groups::read(&*shared.store, shared.space())?,
            renumbering: Renumbering::read(&*shared.store, shared.space())?,
            dead_letters: DeadLetters::read(&*shared.store, shared.space())?,
            index: shared.index.clone(),
            shard: shared.shard,
        })
    }

    /// `position`: of the item within its entry.
    fn apply_item(&mut self, (at, position): (Position, u32), item: &Item, rows: &mut Rows<'_>) -> io::Result<Fit> {
        let (store, space) = (&*self.store, rows.space);
        let (census, tallies, feeds) = (&mut self.census, &mut self.tallies, &mut self.feeds);
        let index = &self.index;
        let (floors, tombstones_written) = (&mut self.floors, &mut self.tombstones_written);
        let fit = self.cache.with(
            &item.key,
            || rows::load(store, space, &item.key),
            |held| {
                let before = held.state.registration.is_some();
                let prints = is_more_than_telemetry(item).then(|| Print::of_state(&held.state));
                let purged = matches!(item.events[..], [Event::TombstonePurged]).then(|| VersionFloor::of(&held.state));
                let fit = change(held, (at, position), item, (tallies, feeds, rows));
                census.count(item.key.tenant, before, held.state.registration.is_some());
                if let Some(floor) = purged.filter(|_| fit == Fit::Fits) {
                    floors.raise(item.key.tenant, &floor);
                }
                let is_inherited = matches!(item.events[..], [Event::VersionsInherited(_)]);
                if held.state.is_tombstone() && (before || held.state.rules.is_none()) && !is_inherited {
                    *tombstones_written += 1;
                }
                if let Some(prints) = prints {
                    tell_index(index, at.index, item, (prints, &held.state), space);
                }
                (fit, fit != Fit::Mismatch)
            },
        )?;
        if let (Fit::Fits, Some(Event::Audited(audited))) = (fit, item.events.last()) {
            self.record(item, audited, rows)?;
        }
        if fit == Fit::Fits && item.events.iter().any(|event| matches!(event, Event::DeviceDeleted)) {
            self.dead_letters.remove_device(&item.key, rows);
        }
        Ok(fit)
    }

    /// The feed retains the records of a deleted device, but they do not become dead letters: nothing would remove them.
    fn change_dead_letters(
        &mut self,
        route: &RouteKey,
        change: DeadLetterChange,
        rows: &mut Rows<'_>,
    ) -> io::Result<bool> {
        if let DeadLetterChange::Add { letter, .. } = &change {
            let key = DeviceKey::new(route.0, letter.header.device.clone());
            let (store, space) = (&*self.store, rows.space);
            let is_registered = self.cache.with(
                &key,
                || rows::load(store, space, &key),
                |held| (held.state.registration.is_some(), false),
            )?;
            // The alarms of groups belong to devices that are never registered.
            if !is_registered && !actors::rules::is_group(&key.device) {
                return Ok(false);
            }
        }
        Ok(self.dead_letters.apply(route, change, rows))
    }

    /// In the same write as what it tells of, or not at all.
    fn record(&mut self, item: &Item, audited: &Audited, rows: &mut Rows<'_>) -> io::Result<()> {
        let kind = if item.events.len() > 1 {
            Kind::Changed
        } else {
            Kind::Read
        };
        let object = format!("device {}", item.key.device);
        let told = (object, audited.before.clone(), audited.after.clone());
        let record = Record::of(kind, audited.by.clone(), item.at, told);
        self.chains
            .append((item.key.tenant, Lane::Changes), record, audited.keep, rows)
    }
}

fn is_of_rules(event: &Event) -> bool {
    matches!(
        event,
        Event::RuleMoved(_)
            | Event::AlarmChanged(_)
            | Event::NoticesSettled(_)
            | Event::DeviceDeleted
            | Event::TombstonePurged
    )
}

/// Most items hold telemetry and what rules gather from it, and nothing else.
fn is_more_than_telemetry(item: &Item) -> bool {
    !item
        .events
        .iter()
        .all(|event| matches!(event, Event::TelemetryRecorded(_) | Event::RuleMoved(_)))
}

/// What the device has become by the item, and was not before.
fn tell_index(index: &SkipIndex, at: u64, item: &Item, (before, after): ([Print; 4], &DeviceState), space: Space) {
    let documents = || {
        item.events.iter().filter_map(|event| match event {
            Event::TwinSectionChanged(change) => Some(change),
            _ => None,
        })
    };
    let after = Print::of_state(after);
    if before == after && documents().next().is_none() {
        return;
    }
    index.add(at, || {
        let mut prints = after.to_vec();
        for change in documents() {
            // A document that cannot be read is found by nobody.
            let _ = Print::of_document(change.section, &change.json, &mut prints);
        }
        (space.device(&item.key), prints)
    });
}

type Written<'a, 'r> = (&'a mut Tallies, &'a mut Feeds, &'a mut Rows<'r>);

fn change(
    held: &mut Held,
    (at, position): (Position, u32),
    item: &Item,
    (tallies, feeds, rows): Written<'_, '_>,
) -> Fit {
    if held.state.quarantined || held.state.version != item.prev_version {
        metrics::counter!("holdfast_apply_mismatch_total").increment(1);
        return Fit::Mismatch;
    }
    let before = Indexed::of(&held.state);
    let mut fit = Fit::Fits;
    let mut queue_changed = false;
    for (number, event) in (0u32..).zip(&item.events) {
        let first_seq = held.state.telemetry.first_seq;
        let effect = messages::effect(&held.state, event);
        let share = shares::before(&held.state, event);
        let forgotten = held
            .state
            .rules
            .as_deref()
            .and_then(|tracks| tracks.gives_way_to(event));
        held.has_new_rejections |= match event {
            Event::DeviceDeleted => held.state.rejections.is_some(),
            event => matches!(event, Event::Rejections(_)),
        };
        if let Err(reason) = apply(&mut held.state, event, item.at) {
            // Every replica sees the same event and the same state, and does the same.
            tracing::error!(device = %item.key, index = at.index, %reason, "device quarantined");
            metrics::counter!("holdfast_devices_quarantined_total").increment(1);
            held.state.quarantined = true;
            fit = Fit::Quarantined;
            break;
        }
        project(at, item, event, first_seq, &mut held.pack, (feeds, rows));
        feeds.changed(&item.key, held.state.version, (item.at, at, (position, number)), event);
        #[cfg(feature = "planted")]
        again(at, item, event, held, (feeds, rows));
        if let Some(effect) = effect {
            effect.write((item.at, at), &item.key, rows);
            queue_changed = true;
        }
        held.has_new_tracks |= is_of_rules(event);
        if let Event::AlarmChanged(changed) = event {
            alarms::write(changed, forgotten, &item.key, rows);
        }
        if let Event::ShareChanged(after) = event {
            shares::write((share.as_ref(), after), at, &item.key, rows);
            tallies.count((item.key.tenant, after.job), share.map(|share| share.why), after.why);
        }
    }
    if is_more_than_telemetry(item) || held.has_new_tracks {
        held.measure();
    }
    if item.events.iter().any(shares::is_in_head) {
        shares::write_head(&held.state, &item.key, rows);
    }
    if queue_changed {
        messages::write_head(&held.state, &item.key, rows);
    }
    before.update(&Indexed::of(&held.state), &item.key, rows);
    fit
}

/// The same message once more, as the next one.
#[cfg(feature = "planted")]
fn again(at: Position, item: &Item, event: &Event, held: &mut Held, (feeds, rows): (&mut Feeds, &mut Rows<'_>)) {
    use actors::planted::{is, Planted};
    let Event::TelemetryRecorded(recorded) = event else {
        return;
    };
    if !at.index.is_multiple_of(64) || !is(Planted::ApplyTwice) {
        return;
    }
    let mut twice = recorded.clone();
    (twice.seq, twice.ordinal, twice.will) = (recorded.seq + 1, 0, false);
    let twice = Event::TelemetryRecorded(twice);
    let first_seq = held.state.telemetry.first_seq;
    if apply(&mut held.state, &twice, item.at).is_ok() {
        project(at, item, &twice, first_seq, &mut held.pack, (feeds, rows));
    }
}

/// What an event writes besides the device's core row.
fn project(
    at: Position,
    item: &Item,
    event: &Event,
    first_seq: u64,
    pack: &mut OpenPack,
    (feeds, rows): (&mut Feeds, &mut Rows<'_>),
) {
    let (space, key) = (rows.space, &item.key);
    match event {
        Event::TelemetryRecorded(recorded) => {
            let (seq, place) = (recorded.seq, (recorded.seq, item.at, at, recorded.will));
            let feed = |encoded: &[u8]| feeds.sent(key, seq, item.at, encoded);
            pack.push(key, place, &recorded.telemetry, rows, feed);
        }
        Event::TelemetryTrimmed { before_seq, .. } => {
            pack.forget_below(*before_seq);
            let from = space.telemetry(key, first_seq);
            rows.delete_range(KeyRange {
                from,
                to: space.telemetry(key, *before_seq),
            });
        }
        Event::TwinSectionChanged(change) => {
            rows.put(space.twin(key, change.section as u8), change.json.as_bytes().to_vec())
        }
        Event::DeviceDeleted => {
            *pack = OpenPack::default();
            rows.delete_range(space.telemetry_of(key));
            rows.delete_range(space.alarms_of_one(key, true));
            for section in Section::ALL {
                rows.delete(space.twin(key, section as u8));
            }
        }
        // The cache deletes the core row and the row of rule state.
        Event::TombstonePurged => rows.delete(space.shares(key)),
        _ => {}
    }
}

impl Apply for ShardApply {
    fn apply(&mut self, at: Position, payload: &Bytes, rows: &mut Rows<'_>) -> io::Result<Applied> {
        let mut applied = Applied::default();
        let mut items = Reader::new(payload);
        for position in 0u32.. {
            let Some(item) = items.read() else { break };
            let fit = match item {
                Ok(item) => self.apply_item((at, position), item, rows)?,
                Err(error) => {
                    // Past the log's checksums, so every replica skips the same bytes.
                    tracing::error!(index = at.index, %error, "rest of a batch cannot be read");
                    Fit::Mismatch
                }
            };
            match fit {
                Fit::Fits => {}
                Fit::Mismatch => applied.mismatched.push(position),
                Fit::Quarantined => applied.quarantined.push(position),
            }
        }
        Ok(applied)
    }

    /// Feeds hold telemetry a second time: they shall not have devices written twice as often.
    fn held_bytes(&self) -> usize {
        self.cache.held_bytes().max(self.feeds.held_bytes())
    }

    fn drain(&mut self, rows: &mut Rows<'_>) {
        self.cache.drain(rows);
        self.chains.drain(rows);
        self.census.drain(rows);
        self.tallies.drain(rows);
        self.floors.drain(rows);
        self.feeds.drain(rows);
        self.groups.drain(rows);
    }

    fn rest(&mut self) {
        self.cache.rest();
        self.feeds.rest();
    }

    fn device(&self, key: &DeviceKey) -> Option<DeviceState> {
        self.cache.get(key).cloned()
    }

    fn registered_at(&self, key: &DeviceKey) -> Option<Timestamp> {
        let registration = self.cache.get(key)?.registration.as_ref()?;
        Some(registration.created_at)
    }

    fn census(&self) -> BTreeMap<TenantId, u64> {
        self.census.counts().clone()
    }

    fn version_floor(&self, tenant: TenantId) -> Option<VersionFloor> {
        self.floors.of(tenant)
    }

    fn tombstones_written(&self) -> u64 {
        self.tombstones_written
    }

    fn tally(&self, tenant: TenantId, job: JobId) -> Counts {
        self.tallies.of(tenant, job)
    }

    fn tallied(&self) -> Vec<(TenantId, JobId)> {
        self.tallies.jobs().collect()
    }

    fn forget(&mut self, (tenant, job): (TenantId, JobId), rows: &mut Rows<'_>) {
        self.tallies.forget((tenant, job), rows);
        rows.delete_range(rows.space.shares_of(tenant, job, None));
        rows.delete_range(rows.space.turns_below(tenant, job, u64::MAX));
    }

    fn change_feeds(&mut self, payload: &[u8], rows: &mut Rows<'_>) -> io::Result<bool> {
        Ok(match codec::decode(payload) {
            Ok(FeedChange::Begin) => {
                self.feeds.begin(rows);
                true
            }
            Ok(FeedChange::Advance { group, at, cursors }) => self.groups.advance(group, at, cursors, rows),
            Ok(FeedChange::Commit { group, at, cursors }) => self.groups.commit(group, at, cursors, rows),
            Ok(FeedChange::CommitSession { group, at, commit }) => self.groups.commit_session(group, at, commit, rows),
            Ok(FeedChange::ExpireSessions { now, counted_from }) => {
                self.groups.expire_sessions(now, counted_from, rows);
                true
            }
            Ok(FeedChange::Forget { group }) => self.groups.forget(&group, rows),
            Ok(FeedChange::DeadLetters { route, change }) => self.change_dead_letters(&route, change, rows)?,
            Err(error) => {
                tracing::error!(shard = %self.shard, %error, "a change of feeds cannot be read");
                false
            }
        })
    }

    fn dead_letter_counts(&self) -> Vec<DeadLetterCount> {
        self.dead_letters.counts()
    }

    fn renumber(&mut self, now: Timestamp, rows: &mut Rows<'_>) -> io::Result<bool> {
        if let Some(pending) = self.renumbering.take() {
            if pending.is_first_step() {
                self.floors.restored(now, pending.restores);
            }
            self.renumbering = pending.step(now, (&*self.store, &mut self.cache, &mut self.feeds), rows)?;
        }
        Ok(self.renumbering.is_some())
    }

    fn has_feeds(&self) -> bool {
        self.feeds.has_begun()
    }

    fn feed_end(&self, feed: FeedId, from: u64, bytes_max: usize) -> FeedEnd {
        self.feeds.end(feed, from, bytes_max)
    }

    fn take_feed_news(&mut self) -> bool {
        self.feeds.take_news()
    }

    fn feed_groups(&self, tenant: TenantId) -> Vec<(FeedGroupKey, FeedGroup)> {
        let groups = self.groups.of(tenant);
        groups.map(|(key, group)| (key.clone(), group.clone())).collect()
    }

    fn feed_group(&self, key: &FeedGroupKey) -> Option<FeedGroup> {
        self.groups.get(key).cloned()
    }

    fn consumer_session(&self, key: &FeedGroupKey) -> Option<ConsumerSession> {
        self.groups.session(key).cloned()
    }

    fn expired_sessions(&self, now: Timestamp, counted_from: Timestamp) -> Vec<FeedGroupKey> {
        self.groups.expired_sessions(now, counted_from)
    }

    fn telling(&self) -> Telling {
        packs::tell
    }

    fn replaced(&mut self, generation: u32) -> io::Result<()> {
        self.cache.clear();
        self.chains.clear();
        self.index.clear();
        let shard = self.shard;
        self.census = Census::read(&*self.store, Space { shard, generation })?;
        self.tallies = Tallies::read(&*self.store, Space { shard, generation })?;
        self.floors = VersionFloors::read(&*self.store, Space { shard, generation })?;
        self.feeds = Feeds::read(&*self.store, Space { shard, generation })?;
        self.groups = Groups::read(&*self.store, Space { shard, generation })?;
        self.renumbering = Renumbering::read(&*self.store, Space { shard, generation })?;
        self.dead_letters = DeadLetters::read(&*self.store, Space { shard, generation })?;
        Ok(())
    }
}
