//! One group: members join, the first of them says who reads what, and each learns its part.
//!
//! ```text
//!            somebody joins or leaves                 all are there, or time is up
//! stable ──────────────────────────────► gathering ──────────────────────────────► dividing
//!    ▲                                       ▲                                         │
//!    └───────────── the leader has said who reads what ────────────────────────────────┘
//! ```
//! Time is handed in; whoever waits has a channel on which the answer comes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::feed::Topic;
use actors::time::Timestamp;
use cluster::active_consumers::ConsumerRegistration;
use rand::Rng as _;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::Code;
use crate::wire::Reader;

pub const MEMBERS_MAX: usize = 256;
/// Silence after which a member is gone, as clients may ask for it.
const SESSION: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 60);
/// Consumers of a new group are started one after the other: all of them shall be there when parts are given out.
const FIRST_GATHERING: Duration = Duration::from_millis(500);
/// The longest that a group waits for members who do not come back.
const GATHERING_MAX: Duration = Duration::from_secs(5 * 60);

/// Who somebody says they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    pub generation: i32,
    pub member: String,
    pub instance: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Join {
    /// Empty: a new member.
    pub member: String,
    /// Of a member that keeps its place while it restarts.
    pub instance: Option<String>,
    pub session: Duration,
    pub rebalance: Duration,
    /// What kind of group it is meant to be.
    pub kind: String,
    /// Ways to divide the work, the best first, each with what the one who divides must know.
    pub protocols: Vec<(String, Vec<u8>)>,
    pub client: String,
    pub host: String,
}

/// What a member learns once all are there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joined {
    pub code: Option<i16>,
    pub generation: i32,
    pub protocol: String,
    pub leader: String,
    pub member: String,
    /// Only for the leader: everybody's id, instance, and what they said with this protocol.
    pub members: Vec<(String, Option<String>, Vec<u8>)>,
}

pub type Synced = Result<Vec<u8>, Code>;

struct Member {
    join: Join,
    assignment: Vec<u8>,
    seen: Instant,
    joining: Option<oneshot::Sender<Joined>>,
    syncing: Option<oneshot::Sender<Synced>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// `until` at the latest, and not before `from`.
    Gathering {
        from: Instant,
        until: Instant,
    },
    Dividing,
    Stable,
}

pub struct Group {
    generation: i32,
    stage: Stage,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    /// Gives the group a lag series before its first commit.
    pub registration: Option<ConsumerRegistration>,
}

/// For whoever asks how a group is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub state: &'static str,
    pub kind: String,
    pub protocol: String,
    pub members: Vec<StandingMember>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StandingMember {
    pub id: String,
    pub instance: Option<String>,
    pub client: String,
    pub host: String,
    pub metadata: Vec<u8>,
    pub assignment: Vec<u8>,
}

impl Group {
    /// Generations go on from the time: later ones than those that a former coordinator gave.
    pub fn new(now: Timestamp) -> Self {
        let seconds = now.0 / 1_000 % (i32::MAX as u64 / 2);
        Self {
            generation: i32::try_from(seconds).unwrap_or(0),
            stage: Stage::Stable,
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
    pub fn subscribed_topics(&self) -> Vec<Topic> {
        let members = self.members.values();
        let topics = members.flat_map(|member| member.join.topics(&self.protocol));
        topics.collect::<BTreeSet<Topic>>().into_iter().collect()
    }

    pub fn join(&mut self, join: Join, now: Instant) -> Result<oneshot::Receiver<Joined>, Code> {
        if !SESSION.contains(&join.session) {
            return Err(Code::InvalidSessionTimeout);
        }
        let others = self
            .members
            .iter()
            .filter(|(id, _)| **id != join.member)
            .map(|(_, member)| &member.join);
        let others: Vec<&Join> = others.collect();
        let shares = |(name, _): &(String, Vec<u8>)| others.iter().all(|other| other.has(name));
        let is_kind = others.iter().all(|other| other.kind == join.kind);
        if join.protocols.is_empty() || !is_kind || !join.protocols.iter().any(shares) {
            return Err(Code::InconsistentGroupProtocol);
        }
        let same_instance = |(id, member): (&String, &Member)| {
            let is_same = join.instance.is_some() && member.join.instance == join.instance;
            (is_same && *id != join.member).then(|| id.clone())
        };
        if let Some(former) = self.members.iter().find_map(same_instance) {
            if !join.member.is_empty() {
                return Err(Code::FencedInstanceId);
            }
            // The same consumer after a restart.
            if let Some(former) = self.members.remove(&former) {
                former.end(Code::FencedInstanceId);
            }
        }
        let is_new = !self.members.contains_key(&join.member);
        if is_new && self.members.len() >= MEMBERS_MAX {
            return Err(Code::GroupMaxSizeReached);
        }
        // Of a member that the former coordinator knew, the id is as good as any.
        let id = match join.member.is_empty() {
            true => format!("{}-{:032x}", join.client, rand::rng().random::<u128>()),
            false => join.member.clone(),
        };
        let (answer, answered) = oneshot::channel();
        let is_unchanged = self
            .members
            .get(&id)
            .is_some_and(|member| member.join.protocols == join.protocols);
        if self.stage == Stage::Stable && is_unchanged && id != self.leader {
            let joined = self.joined(&id);
            let _ = answer.send(joined);
            return Ok(answered);
        }
        let begins = self.members.is_empty();
        let assignment = self
            .members
            .remove(&id)
            .map(|member| member.assignment)
            .unwrap_or_default();
        let member = Member {
            join,
            assignment,
            seen: now,
            joining: Some(answer),
            syncing: None,
        };
        self.members.insert(id, member);
        self.gather(now, begins);
        self.divide_if_all_are_there(now);
        Ok(answered)
    }

    /// Everybody has to come again.
    fn gather(&mut self, now: Instant, begins: bool) {
        if matches!(self.stage, Stage::Gathering { .. }) {
            return;
        }
        let patience = self.members.values().map(|member| member.join.rebalance).max();
        self.stage = Stage::Gathering {
            from: now + if begins { FIRST_GATHERING } else { Duration::ZERO },
            until: now + patience.unwrap_or_default().min(GATHERING_MAX),
        };
        for member in self.members.values_mut() {
            if let Some(syncing) = member.syncing.take() {
                let _ = syncing.send(Err(Code::RebalanceInProgress));
            }
        }
    }

    fn divide_if_all_are_there(&mut self, now: Instant) {
        let Stage::Gathering { from, until } = self.stage else {
            return;
        };
        // Whoever hung up while it waited is gone.
        let hung_up = |member: &Member| member.joining.as_ref().is_some_and(oneshot::Sender::is_closed);
        self.members.retain(|_, member| !hung_up(member));
        let is_there = |member: &Member| member.joining.is_some();
        if now < until && (now < from || !self.members.values().all(is_there)) {
            return;
        }
        self.members.retain(|_, member| is_there(member));
        let Some(first) = self.members.keys().next().cloned() else {
            self.stage = Stage::Stable;
            return;
        };
        self.generation += 1;
        if !self.members.contains_key(&self.leader) {
            self.leader = first;
        }
        let wishes = &self.members[&self.leader].join.protocols;
        let common = wishes
            .iter()
            .find(|(name, _)| self.members.values().all(|member| member.join.has(name)));
        self.protocol = common.map(|(name, _)| name.clone()).unwrap_or_default();
        self.stage = Stage::Dividing;
        let answers: Vec<(String, Joined)> = self.members.keys().map(|id| (id.clone(), self.joined(id))).collect();
        for (id, joined) in answers {
            let member = self.members.get_mut(&id).expect("it was just there");
            (member.seen, member.assignment) = (now, Vec::new());
            if let Some(joining) = member.joining.take() {
                let _ = joining.send(joined);
            }
        }
    }

    fn joined(&self, id: &str) -> Joined {
        let told = |(id, member): (&String, &Member)| {
            let metadata = member.join.metadata(&self.protocol);
            (id.clone(), member.join.instance.clone(), metadata)
        };
        let members = if id == self.leader {
            self.members.iter().map(told).collect()
        } else {
            Vec::new()
        };
        Joined {
            code: None,
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            member: id.to_owned(),
            members,
        }
    }

    fn known(&mut self, claim: &Claim, now: Instant) -> Result<&mut Member, Code> {
        let generation = self.generation;
        let member = self.members.get_mut(&claim.member).ok_or(Code::UnknownMemberId)?;
        if claim.generation != generation {
            return Err(Code::IllegalGeneration);
        }
        member.seen = now;
        Ok(member)
    }

    pub fn sync(
        &mut self,
        claim: &Claim,
        assignments: Vec<(String, Vec<u8>)>,
        now: Instant,
    ) -> Result<oneshot::Receiver<Synced>, Code> {
        let (stage, is_leader) = (self.stage, claim.member == self.leader);
        let member = self.known(claim, now)?;
        let (answer, answered) = oneshot::channel();
        match stage {
            Stage::Gathering { .. } => return Err(Code::RebalanceInProgress),
            Stage::Stable => drop(answer.send(Ok(member.assignment.clone()))),
            Stage::Dividing => member.syncing = Some(answer),
        }
        if stage == Stage::Dividing && is_leader {
            for (id, assignment) in assignments {
                if let Some(member) = self.members.get_mut(&id) {
                    member.assignment = assignment;
                }
            }
            self.stage = Stage::Stable;
            for member in self.members.values_mut() {
                if let Some(syncing) = member.syncing.take() {
                    member.seen = now;
                    let _ = syncing.send(Ok(member.assignment.clone()));
                }
            }
        }
        Ok(answered)
    }

    pub fn heartbeat(&mut self, claim: &Claim, now: Instant) -> Code {
        let is_gathering = matches!(self.stage, Stage::Gathering { .. });
        match self.known(claim, now) {
            Ok(_) if is_gathering => Code::RebalanceInProgress,
            Ok(_) => Code::None,
            Err(code) => code,
        }
    }

    pub fn leave(&mut self, member: &str, instance: Option<&str>, now: Instant) -> Code {
        let is_it = |(id, known): (&String, &Member)| {
            let by_instance = instance.is_some() && known.join.instance.as_deref() == instance;
            (id == member || by_instance).then(|| id.clone())
        };
        let Some(id) = self.members.iter().find_map(is_it) else {
            return Code::UnknownMemberId;
        };
        self.remove(&id, Code::UnknownMemberId);
        self.gather(now, false);
        self.divide_if_all_are_there(now);
        Code::None
    }

    pub fn may_commit(&mut self, claim: &Claim, now: Instant) -> Code {
        let is_dividing = self.stage == Stage::Dividing;
        if claim.generation < 0 {
            // Somebody who divides the work without us, while members are at it.
            return if self.is_empty() {
                Code::None
            } else {
                Code::UnknownMemberId
            };
        }
        match self.known(claim, now) {
            Ok(_) if is_dividing => Code::RebalanceInProgress,
            Ok(_) => Code::None,
            Err(code) => code,
        }
    }

    pub fn tick(&mut self, now: Instant) {
        let is_gone = |member: &Member| {
            let waits = member.joining.as_ref().is_some_and(|joining| !joining.is_closed())
                || member.syncing.as_ref().is_some_and(|syncing| !syncing.is_closed());
            !waits && now.saturating_duration_since(member.seen) > member.join.session
        };
        let gone = self
            .members
            .iter()
            .filter(|(_, member)| is_gone(member))
            .map(|(id, _)| id.clone());
        let gone: Vec<String> = gone.collect();
        for id in &gone {
            self.remove(id, Code::UnknownMemberId);
        }
        if !gone.is_empty() {
            self.gather(now, false);
        }
        self.divide_if_all_are_there(now);
    }

    fn remove(&mut self, id: &str, code: Code) {
        if let Some(member) = self.members.remove(id) {
            member.end(code);
        }
    }

    /// Whoever waits learns that it is in vain.
    pub fn end(&mut self, code: Code) {
        for (_, member) in std::mem::take(&mut self.members) {
            member.end(code);
        }
    }

    pub fn standing(&self) -> Standing {
        let told = |(id, member): (&String, &Member)| StandingMember {
            id: id.clone(),
            instance: member.join.instance.clone(),
            client: member.join.client.clone(),
            host: member.join.host.clone(),
            metadata: member.join.metadata(&self.protocol),
            assignment: member.assignment.clone(),
        };
        Standing {
            state: match self.stage {
                _ if self.is_empty() => "Empty",
                Stage::Gathering { .. } => "PreparingRebalance",
                Stage::Dividing => "CompletingRebalance",
                Stage::Stable => "Stable",
            },
            kind: self
                .members
                .values()
                .next()
                .map(|member| member.join.kind.clone())
                .unwrap_or_default(),
            protocol: self.protocol.clone(),
            members: self.members.iter().map(told).collect(),
        }
    }
}

impl Join {
    fn has(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|(name, _)| name == protocol)
    }

    /// Every version of the consumer protocol's metadata begins with its version and the subscribed topics.
    fn topics(&self, protocol: &str) -> Vec<Topic> {
        let metadata = self.metadata(protocol);
        let mut reader = Reader::new(&metadata);
        let names = reader.i16().and_then(|_| reader.list(Reader::text)).unwrap_or_default();
        names.iter().filter_map(|name| Topic::named(name)).collect()
    }

    fn metadata(&self, protocol: &str) -> Vec<u8> {
        let own = self.protocols.iter().find(|(name, _)| name == protocol);
        own.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }
}

impl Member {
    fn end(self, code: Code) {
        if let Some(joining) = self.joining {
            let _ = joining.send(Joined {
                code: Some(code as i16),
                ..Joined::default()
            });
        }
        if let Some(syncing) = self.syncing {
            let _ = syncing.send(Err(code));
        }
    }
}
