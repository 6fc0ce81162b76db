//! The committed offsets of consumer groups, and the sessions that own some of them. Identical on every replica.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use actors::id::TenantId;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::de::DeserializeOwned;

use crate::api::{
    ConditionalCommit, ConsumerSession, FeedCursor, FeedGroup, FeedGroupKey, FeedPartition, SessionAction,
    SessionCommit, FEED_GROUPS_MAX,
};
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::state_kinds::RowKind;
use crate::storage::StateStore;

/// A group without a commit for this long is evicted when a new group needs its slot.
const INACTIVE_MS: u64 = 7 * 24 * 3600 * 1000;
/// Twice the routes of a tenant: a failed request can leave a group without a route.
const ROUTE_GROUPS_MAX: usize = 200;

/// The groups of a tenant that share a limit.
#[derive(Clone, Copy)]
enum SlotClass {
    /// Below [`actors::level::Level::ROUTE_GROUP_SLOTS`].
    All,
    Consumers,
    Routes,
}

impl SlotClass {
    fn of(key: &FeedGroupKey) -> Self {
        if key.is_route() {
            Self::Routes
        } else {
            Self::Consumers
        }
    }

    fn contains(self, key: &FeedGroupKey) -> bool {
        match self {
            Self::All => true,
            Self::Consumers => !key.is_route(),
            Self::Routes => key.is_route(),
        }
    }

    fn limit(self) -> usize {
        match self {
            Self::All | Self::Consumers => FEED_GROUPS_MAX,
            Self::Routes => ROUTE_GROUPS_MAX,
        }
    }
}

#[derive(Debug, Default)]
pub struct ConsumerGroupStore {
    groups: BTreeMap<FeedGroupKey, FeedGroup>,
    /// Every key is also in `groups`.
    sessions: BTreeMap<FeedGroupKey, ConsumerSession>,
    /// Groups whose rows are out of date.
    changed: BTreeSet<FeedGroupKey>,
}

impl ConsumerGroupStore {
    pub fn read(store: &dyn StateStore, space: KeySpace) -> io::Result<Self> {
        Ok(Self {
            groups: read_rows(store, space, RowKind::GroupOffsets)?,
            sessions: read_rows(store, space, RowKind::GroupSession)?,
            changed: BTreeSet::new(),
        })
    }

    /// Like [`Self::commit`], with one shared limit for routes and consumers.
    pub fn advance(
        &mut self,
        key: FeedGroupKey,
        at: Timestamp,
        cursors: BTreeMap<FeedPartition, FeedCursor>,
        rows: &mut RowWriter<'_>,
    ) -> bool {
        self.store(SlotClass::All, key, at, cursors, rows)
    }

    /// Stores offsets. Returns `false` if the group is new and the tenant has no free slot.
    pub fn commit(
        &mut self,
        key: FeedGroupKey,
        at: Timestamp,
        cursors: BTreeMap<FeedPartition, FeedCursor>,
        rows: &mut RowWriter<'_>,
    ) -> bool {
        self.store(SlotClass::of(&key), key, at, cursors, rows)
    }

    /// Like [`Self::commit`], but also returns `false` if an offset differs from the expected one.
    pub fn commit_if_unchanged(
        &mut self,
        key: FeedGroupKey,
        at: Timestamp,
        commit: ConditionalCommit,
        rows: &mut RowWriter<'_>,
    ) -> bool {
        let mut stored = self.groups.get(&key).cloned().unwrap_or_default();
        // Readers do not see these either.
        stored.remove_unset_cursors();
        let is_unchanged = |partition: &FeedPartition| stored.cursors.get(partition) == commit.expected.get(partition);
        commit.cursors.keys().all(is_unchanged) && self.commit(key, at, commit.cursors, rows)
    }

    /// Returns `false` if there is no free slot for a new session, or the connection does not own the session.
    pub fn commit_session(
        &mut self,
        key: FeedGroupKey,
        at: Timestamp,
        commit: SessionCommit,
        rows: &mut RowWriter<'_>,
    ) -> bool {
        let holder = self.sessions.get(&key).and_then(|session| session.connection);
        if commit.action != SessionAction::Open && holder != Some(commit.connection) {
            return false;
        }
        let is_closed = commit.action == SessionAction::Close;
        if is_closed && commit.ttl_secs == Some(0) {
            return self.delete(&key, rows);
        }
        if !self.commit(key.clone(), at, commit.cursors, rows) {
            return false;
        }
        let session = ConsumerSession {
            owner: commit.owner,
            connection: (!is_closed).then_some(commit.connection),
            ttl_secs: commit.ttl_secs,
        };
        self.sessions.insert(key, session);
        true
    }

    fn store(
        &mut self,
        class: SlotClass,
        key: FeedGroupKey,
        at: Timestamp,
        cursors: BTreeMap<FeedPartition, FeedCursor>,
        rows: &mut RowWriter<'_>,
    ) -> bool {
        if !self.groups.contains_key(&key) && !self.free_slot(key.tenant, class, at, rows) {
            return false;
        }
        let group = self.groups.entry(key.clone()).or_default();
        group.at = group.at.max(at);
        group.cursors.extend(cursors);
        self.changed.insert(key);
        true
    }

    fn free_slot(&mut self, tenant: TenantId, class: SlotClass, now: Timestamp, rows: &mut RowWriter<'_>) -> bool {
        let members: Vec<_> = self.for_tenant(tenant).filter(|(key, _)| class.contains(key)).collect();
        if members.len() < class.limit() {
            return true;
        }
        let inactive = members
            .into_iter()
            .filter(|(_, group)| group.at.plus_millis(INACTIVE_MS) < now)
            .min_by_key(|(_, group)| group.at)
            .map(|(key, _)| key.clone());
        inactive.is_some_and(|key| self.delete(&key, rows))
    }

    /// Sessions whose TTL has passed since their last commit, or since `counted_from` if that is later.
    pub fn expired_sessions(&self, now: Timestamp, counted_from: Timestamp) -> Vec<FeedGroupKey> {
        let expired = self.sessions.iter().filter_map(|(key, session)| {
            let start = self.groups.get(key)?.at.max(counted_from);
            (start.plus_millis(session.ttl_secs?.saturating_mul(1_000)) <= now).then(|| key.clone())
        });
        expired.collect()
    }

    pub fn session(&self, key: &FeedGroupKey) -> Option<&ConsumerSession> {
        self.sessions.get(key)
    }

    /// Deletes a group and returns whether it existed.
    pub fn delete(&mut self, key: &FeedGroupKey, rows: &mut RowWriter<'_>) -> bool {
        self.changed.remove(key);
        let existed = self.groups.remove(key).is_some();
        if existed {
            rows.delete(row(rows.space, RowKind::GroupOffsets, key));
        }
        if self.sessions.remove(key).is_some() {
            rows.delete(row(rows.space, RowKind::GroupSession, key));
        }
        existed
    }

    pub fn get(&self, key: &FeedGroupKey) -> Option<&FeedGroup> {
        self.groups.get(key)
    }

    /// A tenant's groups, sorted by name.
    pub fn for_tenant(&self, tenant: TenantId) -> impl Iterator<Item = (&FeedGroupKey, &FeedGroup)> {
        let first = FeedGroupKey {
            tenant,
            name: String::new(),
        };
        self.groups
            .range(first..)
            .take_while(move |(key, _)| key.tenant == tenant)
    }

    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        for key in std::mem::take(&mut self.changed) {
            rows.put(
                row(rows.space, RowKind::GroupOffsets, &key),
                codec::encode(&self.groups[&key]),
            );
            if let Some(session) = self.sessions.get(&key) {
                rows.put(row(rows.space, RowKind::GroupSession, &key), codec::encode(session));
            }
        }
    }
}

fn row(space: KeySpace, kind: RowKind, key: &FeedGroupKey) -> Vec<u8> {
    space.key_with(kind, &[&codec::encode(key)])
}

fn read_rows<T: DeserializeOwned>(
    store: &dyn StateStore,
    space: KeySpace,
    kind: RowKind,
) -> io::Result<BTreeMap<FeedGroupKey, T>> {
    let KeyRange { from, to } = space.range(kind);
    let mut all = BTreeMap::new();
    let mut is_corrupt = false;
    store.view().scan(&from, &to, &mut |key, value| {
        let name = keys::after_kind(key, kind).and_then(|name| codec::decode::<FeedGroupKey>(name).ok());
        match (name, codec::decode::<T>(value)) {
            (Some(name), Ok(value)) => drop(all.insert(name, value)),
            _ => is_corrupt = true,
        }
        !is_corrupt
    })?;
    if is_corrupt {
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "failed to decode a row of a consumer group",
        ))
    } else {
        Ok(all)
    }
}
