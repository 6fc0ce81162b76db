//! The consumer group coordinator.
//!
//! The leader of a group's shard coordinates the group and keeps its membership in memory, so members rejoin once after
//! a failover. Committed offsets are replicated and stored elsewhere. [`group`] implements the rebalance protocol.

mod group;
mod requests;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use cluster::active_consumers::ConsumerPosition;
use cluster::api::{FeedGroupKey, GROUP_NAME_BYTES_MAX};
use cluster::quota::{Resource, SharedLimit};
use node_backend::Backend;
use tokio::sync::{oneshot, Notify};
use tokio::time::Instant;

use super::error::KafkaErrorCode;
pub use group::{JoinGroupRequest, JoinGroupResponse, MemberIdentity, SyncGroupResult};
use group::{KafkaGroup, KafkaGroupDescription};
pub use requests::{delete, describe, find, heartbeat, join, leave, list, sync};

/// Maximum number of non-empty groups that this node coordinates, across all tenants.
const GROUPS_MAX: usize = 10_000;
/// Interval between timeout checks while any group has members.
const TICK: Duration = Duration::from_millis(100);

pub struct GroupCoordinator {
    backend: Arc<dyn Backend>,
    groups: RefCell<BTreeMap<FeedGroupKey, KafkaGroup>>,
    member_joined: Notify,
}

impl GroupCoordinator {
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        Self {
            backend,
            groups: RefCell::default(),
            member_joined: Notify::new(),
        }
    }

    /// Applies timeouts and drops groups that another node now coordinates.
    pub async fn run(&self) {
        loop {
            if self.groups.borrow().is_empty() {
                self.member_joined.notified().await;
            }
            tokio::time::sleep(TICK).await;
            let now = Instant::now();
            self.groups.borrow_mut().retain(|key, group| {
                if !self.is_coordinator(key) {
                    group.fail_pending(KafkaErrorCode::NotCoordinator);
                    return false;
                }
                group.tick(now);
                !group.is_empty()
            });
        }
    }

    fn is_coordinator(&self, key: &FeedGroupKey) -> bool {
        self.backend.leader(self.backend.shard_of_group(key)) == Some(self.backend.node())
    }

    fn check(&self, key: &FeedGroupKey) -> Result<(), KafkaErrorCode> {
        if !(1..=GROUP_NAME_BYTES_MAX).contains(&key.name.len()) {
            return Err(KafkaErrorCode::InvalidGroupId);
        }
        if !self.is_coordinator(key) {
            return Err(KafkaErrorCode::NotCoordinator);
        }
        Ok(())
    }

    /// Calls `action` on the group. Fails if the group is unknown or this node is not its coordinator.
    fn with_group<T>(
        &self,
        key: &FeedGroupKey,
        action: impl FnOnce(&mut KafkaGroup) -> T,
    ) -> Result<T, KafkaErrorCode> {
        self.check(key)?;
        let mut groups = self.groups.borrow_mut();
        groups.get_mut(key).map(action).ok_or(KafkaErrorCode::UnknownMemberId)
    }

    pub fn join(
        &self,
        key: &FeedGroupKey,
        join: JoinGroupRequest,
    ) -> Result<oneshot::Receiver<JoinGroupResponse>, KafkaErrorCode> {
        // Not in `check`: a group of this name from an earlier version can still be described and deleted.
        if key.is_dot_segment() {
            return Err(KafkaErrorCode::InvalidGroupId);
        }
        self.check(key)?;
        let mut groups = self.groups.borrow_mut();
        if !groups.contains_key(key) {
            let tenants = self.backend.tenants().borrow().clone();
            let usage = groups.keys().map(|other| (other.tenant, 1));
            let limit = SharedLimit::new(GROUPS_MAX as u64);
            if groups.len() >= GROUPS_MAX || !limit.admit(Resource::KafkaGroups, &tenants, (key.tenant, 1), usage) {
                return Err(KafkaErrorCode::GroupMaxSizeReached);
            }
        }
        let now = Instant::now();
        let group = groups
            .entry(key.clone())
            .or_insert_with(|| KafkaGroup::new(node_base::clock::now()));
        self.member_joined.notify_one();
        group.join(join, now)
    }

    pub fn sync(
        &self,
        key: &FeedGroupKey,
        identity: &MemberIdentity,
        assignments: Vec<(String, Vec<u8>)>,
    ) -> Result<oneshot::Receiver<SyncGroupResult>, KafkaErrorCode> {
        self.with_group(key, |group| -> Result<_, KafkaErrorCode> {
            let synced = group.sync(identity, assignments, Instant::now())?;
            if group.is_leader(&identity.member) {
                let position = ConsumerPosition::Subscribed(group.subscribed_topics());
                group.registration = Some(self.backend.active_consumers().register(key.clone(), position));
            }
            Ok(synced)
        })?
    }

    pub fn heartbeat(&self, key: &FeedGroupKey, identity: &MemberIdentity) -> KafkaErrorCode {
        match self.with_group(key, |group| group.heartbeat(identity, Instant::now())) {
            Ok(code) => code,
            // A member of the previous coordinator. This code makes it finish its records, commit and rejoin.
            Err(KafkaErrorCode::UnknownMemberId) if !identity.member.is_empty() => KafkaErrorCode::RebalanceInProgress,
            Err(code) => code,
        }
    }

    pub fn leave(&self, key: &FeedGroupKey, member: &str, instance: Option<&str>) -> KafkaErrorCode {
        self.with_group(key, |group| group.leave(member, instance, Instant::now()))
            .unwrap_or_else(|code| code)
    }

    /// Whether this member may commit offsets for the group.
    pub fn may_commit(&self, key: &FeedGroupKey, identity: &MemberIdentity) -> KafkaErrorCode {
        match self.with_group(key, |group| group.may_commit(identity, Instant::now())) {
            Ok(code) => code,
            // No partitions were assigned here yet: the group has no members, or only those of the previous
            // coordinator.
            Err(KafkaErrorCode::UnknownMemberId) => KafkaErrorCode::None,
            Err(code) => code,
        }
    }

    /// As [`Self::may_commit`], but only for a member that this coordinator knows. After a failover it rejoins first.
    pub fn may_member_commit(&self, key: &FeedGroupKey, identity: &MemberIdentity) -> KafkaErrorCode {
        self.with_group(key, |group| group.may_commit(identity, Instant::now()))
            .unwrap_or_else(|code| code)
    }

    pub fn describe_group(&self, key: &FeedGroupKey) -> Result<Option<KafkaGroupDescription>, KafkaErrorCode> {
        self.check(key)?;
        Ok(self.groups.borrow().get(key).map(KafkaGroup::describe))
    }

    /// Names and protocol types of a tenant's groups that have members on this node.
    pub fn names(&self, tenant: TenantId) -> Vec<(String, String)> {
        let groups = self.groups.borrow();
        let of_tenant = groups.iter().filter(|(key, _)| key.tenant == tenant);
        of_tenant
            .map(|(key, group)| (key.name.clone(), group.describe().protocol_type))
            .collect()
    }
}
