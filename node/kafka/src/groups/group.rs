//! The rebalance state machine of one consumer group: members join, the group leader assigns partitions, and each
//! member receives its assignment.
//!
//! ```text
//! Stable              -> PreparingRebalance   a member joins or leaves
//! PreparingRebalance  -> CompletingRebalance  all members have rejoined, or the timeout expires
//! CompletingRebalance -> Stable               the leader sends the assignments
//! ```
//! The caller supplies the time. Pending requests receive their response through a channel.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::feed::FeedTopic;
use actors::time::Timestamp;
use cluster::active_consumers::ConsumerRegistration;
use rand::Rng as _;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::KafkaErrorCode;
use crate::parse;
use crate::wire::KafkaReader;

pub const MEMBERS_MAX: usize = 256;
/// Range of session timeouts that clients may request.
const SESSION_TIMEOUT_RANGE: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 60);
/// Delay of a new group's first rebalance, so that consumers that start one after another join the same generation.
const INITIAL_REBALANCE_DELAY: Duration = Duration::from_millis(500);
/// Maximum time that a rebalance waits for members to rejoin.
const REBALANCE_TIMEOUT_MAX: Duration = Duration::from_secs(5 * 60);

/// The member identity that a request states.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberIdentity {
    pub generation: i32,
    pub member: String,
    pub instance: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub struct JoinGroupRequest {
    /// Empty for a new member.
    pub member: String,
    /// Instance ID of a static member, which keeps its membership across restarts.
    pub instance: Option<String>,
    pub session: Duration,
    pub rebalance: Duration,
    /// The protocol type, such as `consumer`.
    pub protocol_type: String,
    /// Assignment strategies in order of preference, each with its metadata for the group leader.
    pub protocols: Vec<(String, Vec<u8>)>,
    pub client: String,
    pub host: String,
}

/// The response that a member receives when the join phase completes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinGroupResponse {
    pub code: Option<i16>,
    pub generation: i32,
    pub protocol: String,
    pub leader: String,
    pub member: String,
    /// For the leader only: each member's ID, instance ID and metadata for the chosen protocol.
    pub members: Vec<(String, Option<String>, Vec<u8>)>,
}

pub type SyncGroupResult = Result<Vec<u8>, KafkaErrorCode>;

struct KafkaGroupMember {
    join: JoinGroupRequest,
    assignment: Vec<u8>,
    last_seen: Instant,
    joining: Option<oneshot::Sender<JoinGroupResponse>>,
    syncing: Option<oneshot::Sender<SyncGroupResult>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RebalanceState {
    /// Completes no earlier than `from` and no later than `until`.
    PreparingRebalance {
        from: Instant,
        until: Instant,
    },
    CompletingRebalance,
    Stable,
}

pub struct KafkaGroup {
    generation: i32,
    stage: RebalanceState,
    protocol: String,
    leader: String,
    members: BTreeMap<String, KafkaGroupMember>,
    /// Gives the group a lag series before its first commit.
    pub registration: Option<ConsumerRegistration>,
}

/// The state of a group, as DescribeGroups reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KafkaGroupDescription {
    pub state: &'static str,
    pub protocol_type: String,
    pub protocol: String,
    pub members: Vec<KafkaMemberDescription>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KafkaMemberDescription {
    pub id: String,
    pub instance: Option<String>,
    pub client: String,
    pub host: String,
    pub metadata: Vec<u8>,
    pub assignment: Vec<u8>,
}

impl KafkaGroup {
    /// The first generation derives from the time, so that it exceeds those of a previous coordinator.
    pub fn new(now: Timestamp) -> Self {
        let seconds = now.0 / 1_000 % (i32::MAX as u64 / 2);
        Self {
            generation: i32::try_from(seconds).unwrap_or(0),
            stage: RebalanceState::Stable,
            protocol: String::new(),
            leader: String::new(),
            members: BTreeMap::new(),
            registration: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn is_leader(&self, member: &str) -> bool {
        self.leader == member
    }

    /// The topics to which any member subscribes.
    pub fn subscribed_topics(&self) -> Vec<FeedTopic> {
        let members = self.members.values();
        let topics = members.flat_map(|member| member.join.topics(&self.protocol));
        topics.collect::<BTreeSet<FeedTopic>>().into_iter().collect()
    }

    pub fn join(
        &mut self,
        join: JoinGroupRequest,
        now: Instant,
    ) -> Result<oneshot::Receiver<JoinGroupResponse>, KafkaErrorCode> {
        if !SESSION_TIMEOUT_RANGE.contains(&join.session) {
            return Err(KafkaErrorCode::InvalidSessionTimeout);
        }
        let others = self
            .members
            .iter()
            .filter(|(id, _)| **id != join.member)
            .map(|(_, member)| &member.join);
        let others: Vec<&JoinGroupRequest> = others.collect();
        let is_common = |(name, _): &(String, Vec<u8>)| others.iter().all(|other| other.has(name));
        let is_kind = others.iter().all(|other| other.protocol_type == join.protocol_type);
        if join.protocols.is_empty() || !is_kind || !join.protocols.iter().any(is_common) {
            return Err(KafkaErrorCode::InconsistentGroupProtocol);
        }
        let same_instance = |(id, member): (&String, &KafkaGroupMember)| {
            let is_same = join.instance.is_some() && member.join.instance == join.instance;
            (is_same && *id != join.member).then(|| id.clone())
        };
        if let Some(former) = self.members.iter().find_map(same_instance) {
            if !join.member.is_empty() {
                return Err(KafkaErrorCode::FencedInstanceId);
            }
            // The same consumer after a restart.
            if let Some(former) = self.members.remove(&former) {
                former.fail_pending(KafkaErrorCode::FencedInstanceId);
            }
        }
        let is_new = !self.members.contains_key(&join.member);
        if is_new && self.members.len() >= MEMBERS_MAX {
            return Err(KafkaErrorCode::GroupMaxSizeReached);
        }
        // A member of the previous coordinator keeps its ID.
        let id = if join.member.is_empty() {
            format!("{}-{:032x}", join.client, rand::rng().random::<u128>())
        } else {
            join.member.clone()
        };
        let (sender, receiver) = oneshot::channel();
        let is_unchanged = self
            .members
            .get(&id)
            .is_some_and(|member| member.join.protocols == join.protocols);
        if self.stage == RebalanceState::Stable && is_unchanged && id != self.leader {
            let joined = self.joined(&id);
            let _ = sender.send(joined);
            return Ok(receiver);
        }
        let is_first = self.members.is_empty();
        let assignment = self
            .members
            .remove(&id)
            .map(|member| member.assignment)
            .unwrap_or_default();
        let member = KafkaGroupMember {
            join,
            assignment,
            last_seen: now,
            joining: Some(sender),
            syncing: None,
        };
        self.members.insert(id, member);
        self.prepare_rebalance(now, is_first);
        self.try_complete_join(now);
        Ok(receiver)
    }

    /// Starts a rebalance: every member must rejoin.
    fn prepare_rebalance(&mut self, now: Instant, is_first: bool) {
        if matches!(self.stage, RebalanceState::PreparingRebalance { .. }) {
            return;
        }
        let timeout = self.members.values().map(|member| member.join.rebalance).max();
        self.stage = RebalanceState::PreparingRebalance {
            from: now
                + if is_first {
                    INITIAL_REBALANCE_DELAY
                } else {
                    Duration::ZERO
                },
            until: now + timeout.unwrap_or_default().min(REBALANCE_TIMEOUT_MAX),
        };
        for member in self.members.values_mut() {
            if let Some(syncing) = member.syncing.take() {
                let _ = syncing.send(Err(KafkaErrorCode::RebalanceInProgress));
            }
        }
    }

    fn try_complete_join(&mut self, now: Instant) {
        let RebalanceState::PreparingRebalance { from, until } = self.stage else {
            return;
        };
        // Removes members that disconnected while waiting.
        let disconnected = |member: &KafkaGroupMember| member.joining.as_ref().is_some_and(oneshot::Sender::is_closed);
        self.members.retain(|_, member| !disconnected(member));
        let has_rejoined = |member: &KafkaGroupMember| member.joining.is_some();
        if now < until && (now < from || !self.members.values().all(has_rejoined)) {
            return;
        }
        self.members.retain(|_, member| has_rejoined(member));
        let Some(first) = self.members.keys().next().cloned() else {
            self.stage = RebalanceState::Stable;
            return;
        };
        self.generation += 1;
        if !self.members.contains_key(&self.leader) {
            self.leader = first;
        }
        let preferred = &self.members[&self.leader].join.protocols;
        let common = preferred
            .iter()
            .find(|(name, _)| self.members.values().all(|member| member.join.has(name)));
        self.protocol = common.map(|(name, _)| name.clone()).unwrap_or_default();
        self.stage = RebalanceState::CompletingRebalance;
        let responses: Vec<(String, JoinGroupResponse)> =
            self.members.keys().map(|id| (id.clone(), self.joined(id))).collect();
        for (id, joined) in responses {
            let member = self
                .members
                .get_mut(&id)
                .expect("the ID was just read from the member map");
            (member.last_seen, member.assignment) = (now, Vec::new());
            if let Some(joining) = member.joining.take() {
                let _ = joining.send(joined);
            }
        }
    }

    fn joined(&self, id: &str) -> JoinGroupResponse {
        let describe_member = |(id, member): (&String, &KafkaGroupMember)| {
            let metadata = member.join.metadata(&self.protocol);
            (id.clone(), member.join.instance.clone(), metadata)
        };
        let members = if id == self.leader {
            self.members.iter().map(describe_member).collect()
        } else {
            Vec::new()
        };
        JoinGroupResponse {
            code: None,
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            member: id.to_owned(),
            members,
        }
    }

    fn validate_member(
        &mut self,
        identity: &MemberIdentity,
        now: Instant,
    ) -> Result<&mut KafkaGroupMember, KafkaErrorCode> {
        let generation = self.generation;
        let member = self
            .members
            .get_mut(&identity.member)
            .ok_or(KafkaErrorCode::UnknownMemberId)?;
        if identity.generation != generation {
            return Err(KafkaErrorCode::IllegalGeneration);
        }
        member.last_seen = now;
        Ok(member)
    }

    pub fn sync(
        &mut self,
        identity: &MemberIdentity,
        assignments: Vec<(String, Vec<u8>)>,
        now: Instant,
    ) -> Result<oneshot::Receiver<SyncGroupResult>, KafkaErrorCode> {
        let (stage, is_leader) = (self.stage, identity.member == self.leader);
        let member = self.validate_member(identity, now)?;
        let (sender, receiver) = oneshot::channel();
        match stage {
            RebalanceState::PreparingRebalance { .. } => return Err(KafkaErrorCode::RebalanceInProgress),
            RebalanceState::Stable => drop(sender.send(Ok(member.assignment.clone()))),
            RebalanceState::CompletingRebalance => member.syncing = Some(sender),
        }
        if stage == RebalanceState::CompletingRebalance && is_leader {
            for (id, assignment) in assignments {
                if let Some(member) = self.members.get_mut(&id) {
                    member.assignment = assignment;
                }
            }
            self.stage = RebalanceState::Stable;
            for member in self.members.values_mut() {
                if let Some(syncing) = member.syncing.take() {
                    member.last_seen = now;
                    let _ = syncing.send(Ok(member.assignment.clone()));
                }
            }
        }
        Ok(receiver)
    }

    pub fn heartbeat(&mut self, identity: &MemberIdentity, now: Instant) -> KafkaErrorCode {
        let is_preparing = matches!(self.stage, RebalanceState::PreparingRebalance { .. });
        match self.validate_member(identity, now) {
            Ok(_) if is_preparing => KafkaErrorCode::RebalanceInProgress,
            Ok(_) => KafkaErrorCode::None,
            Err(code) => code,
        }
    }

    pub fn leave(&mut self, member: &str, instance: Option<&str>, now: Instant) -> KafkaErrorCode {
        let matching_id = |(id, candidate): (&String, &KafkaGroupMember)| {
            let by_instance = instance.is_some() && candidate.join.instance.as_deref() == instance;
            (id == member || by_instance).then(|| id.clone())
        };
        let Some(id) = self.members.iter().find_map(matching_id) else {
            return KafkaErrorCode::UnknownMemberId;
        };
        self.remove(&id, KafkaErrorCode::UnknownMemberId);
        self.prepare_rebalance(now, false);
        self.try_complete_join(now);
        KafkaErrorCode::None
    }

    pub fn may_commit(&mut self, identity: &MemberIdentity, now: Instant) -> KafkaErrorCode {
        let is_completing = self.stage == RebalanceState::CompletingRebalance;
        if identity.generation < 0 {
            // A commit from outside the group is allowed only while the group has no members.
            return if self.is_empty() {
                KafkaErrorCode::None
            } else {
                KafkaErrorCode::UnknownMemberId
            };
        }
        match self.validate_member(identity, now) {
            Ok(_) if is_completing => KafkaErrorCode::RebalanceInProgress,
            Ok(_) => KafkaErrorCode::None,
            Err(code) => code,
        }
    }

    pub fn tick(&mut self, now: Instant) {
        let is_expired = |member: &KafkaGroupMember| {
            let waits = member.joining.as_ref().is_some_and(|joining| !joining.is_closed())
                || member.syncing.as_ref().is_some_and(|syncing| !syncing.is_closed());
            !waits && now.saturating_duration_since(member.last_seen) > member.join.session
        };
        let expired = self
            .members
            .iter()
            .filter(|(_, member)| is_expired(member))
            .map(|(id, _)| id.clone());
        let expired: Vec<String> = expired.collect();
        for id in &expired {
            self.remove(id, KafkaErrorCode::UnknownMemberId);
        }
        if !expired.is_empty() {
            self.prepare_rebalance(now, false);
        }
        self.try_complete_join(now);
    }

    fn remove(&mut self, id: &str, code: KafkaErrorCode) {
        if let Some(member) = self.members.remove(id) {
            member.fail_pending(code);
        }
    }

    /// Removes all members and fails their pending requests with `code`.
    pub fn fail_pending(&mut self, code: KafkaErrorCode) {
        for (_, member) in std::mem::take(&mut self.members) {
            member.fail_pending(code);
        }
    }

    pub fn describe(&self) -> KafkaGroupDescription {
        let describe_member = |(id, member): (&String, &KafkaGroupMember)| KafkaMemberDescription {
            id: id.clone(),
            instance: member.join.instance.clone(),
            client: member.join.client.clone(),
            host: member.join.host.clone(),
            metadata: member.join.metadata(&self.protocol),
            assignment: member.assignment.clone(),
        };
        KafkaGroupDescription {
            state: match self.stage {
                _ if self.is_empty() => "Empty",
                RebalanceState::PreparingRebalance { .. } => "PreparingRebalance",
                RebalanceState::CompletingRebalance => "CompletingRebalance",
                RebalanceState::Stable => "Stable",
            },
            protocol_type: self
                .members
                .values()
                .next()
                .map(|member| member.join.protocol_type.clone())
                .unwrap_or_default(),
            protocol: self.protocol.clone(),
            members: self.members.iter().map(describe_member).collect(),
        }
    }
}

impl JoinGroupRequest {
    fn has(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|(name, _)| name == protocol)
    }

    /// The subscribed topics; none if the metadata is malformed.
    fn topics(&self, protocol: &str) -> Vec<FeedTopic> {
        let metadata = self.metadata(protocol);
        let names = parse::subscription(&mut KafkaReader::new(&metadata)).unwrap_or_default();
        names.iter().filter_map(|name| FeedTopic::from_name(name)).collect()
    }

    fn metadata(&self, protocol: &str) -> Vec<u8> {
        let own = self.protocols.iter().find(|(name, _)| name == protocol);
        own.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }
}

impl KafkaGroupMember {
    fn fail_pending(self, code: KafkaErrorCode) {
        if let Some(joining) = self.joining {
            let _ = joining.send(JoinGroupResponse {
                code: Some(code as i16),
                ..JoinGroupResponse::default()
            });
        }
        if let Some(syncing) = self.syncing {
            let _ = syncing.send(Err(code));
        }
    }
}
