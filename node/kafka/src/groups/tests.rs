//! Tests the rebalance protocol with a manual clock: every member gets its assignment, and departed members block no
//! rebalance.

use std::time::Duration;

use actors::time::Timestamp;
use tokio::sync::oneshot::Receiver;
use tokio::time::Instant;

use super::group::{JoinGroupRequest, JoinGroupResponse, KafkaGroup};
use super::{MemberIdentity, SyncGroupResult};
use crate::error::KafkaErrorCode;

const SECOND: Duration = Duration::from_secs(1);

struct RebalanceFixture {
    group: KafkaGroup,
    now: Instant,
}

impl RebalanceFixture {
    fn new() -> Self {
        Self {
            group: KafkaGroup::new(Timestamp(0)),
            now: Instant::now(),
        }
    }

    fn join(&mut self, member: &str) -> Receiver<JoinGroupResponse> {
        let join = JoinGroupRequest {
            member: member.to_owned(),
            session: 10 * SECOND,
            rebalance: 60 * SECOND,
            protocol_type: "consumer".into(),
            protocols: vec![("range".into(), member.as_bytes().to_vec())],
            ..JoinGroupRequest::default()
        };
        self.group.join(join, self.now).unwrap()
    }

    fn advance(&mut self, time: Duration) {
        self.now += time;
        self.group.tick(self.now);
    }

    fn sync(
        &mut self,
        joined: &JoinGroupResponse,
        assignments: &[(&JoinGroupResponse, &str)],
    ) -> Receiver<SyncGroupResult> {
        let assignments = assignments
            .iter()
            .map(|(to, part)| (to.member.clone(), part.as_bytes().to_vec()));
        self.group
            .sync(&identity(joined), assignments.collect(), self.now)
            .unwrap()
    }

    fn heartbeat(&mut self, joined: &JoinGroupResponse) -> KafkaErrorCode {
        self.group.heartbeat(&identity(joined), self.now)
    }
}

fn identity(joined: &JoinGroupResponse) -> MemberIdentity {
    MemberIdentity {
        generation: joined.generation,
        member: joined.member.clone(),
        instance: None,
    }
}

fn response<T>(mut receiver: Receiver<T>) -> T {
    receiver.try_recv().expect("a response was sent")
}

#[test]
fn concurrent_joins_cause_one_rebalance() {
    let mut fixture = RebalanceFixture::new();
    let (one, two) = (fixture.join(""), fixture.join(""));
    fixture.advance(SECOND);
    let (one, two) = (response(one), response(two));
    assert_eq!((one.code, one.generation), (None, two.generation));
    let (leader, other) = if one.leader == one.member {
        (&one, &two)
    } else {
        (&two, &one)
    };
    assert_eq!((leader.members.len(), other.members.len()), (2, 0));
    let pending = fixture.sync(other, &[]);
    let assignments = [(leader, "a"), (other, "b")];
    assert_eq!(response(fixture.sync(leader, &assignments)), Ok(b"a".to_vec()));
    assert_eq!(response(pending), Ok(b"b".to_vec()));
    assert_eq!(
        fixture.group.may_commit(&identity(other), fixture.now),
        KafkaErrorCode::None
    );

    // A third member joins, so all members must rejoin.
    let third = fixture.join("");
    assert_eq!(fixture.heartbeat(&one), KafkaErrorCode::RebalanceInProgress);
    assert_eq!(
        fixture.group.may_commit(&identity(&one), fixture.now),
        KafkaErrorCode::None,
        "progress made before the rebalance can be committed"
    );
    let again = [fixture.join(&one.member), fixture.join(&two.member)].map(response);
    assert_eq!(again[0].generation, one.generation + 1);
    assert_eq!(response(third).generation, one.generation + 1);
    assert_eq!(fixture.heartbeat(&one), KafkaErrorCode::IllegalGeneration);
}

#[test]
fn departed_members_do_not_block_rebalance() {
    let mut fixture = RebalanceFixture::new();
    let (one, two) = (fixture.join(""), fixture.join(""));
    fixture.advance(SECOND);
    let (one, two) = (response(one), response(two));
    let (leader, other) = if one.leader == one.member {
        (&one, &two)
    } else {
        (&two, &one)
    };
    let pending = fixture.sync(other, &[]);
    response(fixture.sync(leader, &[(leader, "a"), (other, "b")])).unwrap();
    response(pending).unwrap();
    // The leader stops sending heartbeats.
    for _ in 0..4 {
        fixture.advance(4 * SECOND);
        fixture.heartbeat(other);
    }
    assert_eq!(fixture.heartbeat(leader), KafkaErrorCode::UnknownMemberId);
    let alone = response(fixture.join(&other.member));
    assert_eq!((alone.leader.as_str(), alone.members.len()), (other.member.as_str(), 1));

    // A member that disconnects during a rebalance does not block it either.
    drop(fixture.join(""));
    fixture.advance(SECOND);
    assert_eq!(response(fixture.join(&other.member)).members.len(), 1);
    assert_eq!(
        fixture.group.leave(&other.member, None, fixture.now),
        KafkaErrorCode::None
    );
    assert!(fixture.group.is_empty());
}

#[test]
fn member_that_does_not_rejoin_is_removed_on_timeout() {
    let mut fixture = RebalanceFixture::new();
    let one = fixture.join("");
    fixture.advance(SECOND);
    let one = response(one);
    response(fixture.sync(&one, &[(&one, "a")])).unwrap();
    let mut two = fixture.join("");
    for _ in 0..7 {
        fixture.advance(9 * SECOND);
        // The member sends heartbeats but does not rejoin.
        fixture.heartbeat(&one);
    }
    assert_eq!(two.try_recv().unwrap().members.len(), 1);
}

#[test]
fn restarted_static_member_replaces_itself() {
    let mut fixture = RebalanceFixture::new();
    let join = |member: &str| JoinGroupRequest {
        member: member.to_owned(),
        instance: Some("press-7".into()),
        session: 10 * SECOND,
        rebalance: SECOND,
        protocols: vec![("range".into(), Vec::new())],
        ..JoinGroupRequest::default()
    };
    let first = fixture.group.join(join(""), fixture.now).unwrap();
    fixture.advance(SECOND);
    let first = response(first);
    let second = fixture.group.join(join(""), fixture.now).unwrap();
    fixture.advance(SECOND);
    assert_eq!(response(second).members.len(), 1);
    assert_eq!(fixture.heartbeat(&first), KafkaErrorCode::UnknownMemberId);
    assert_eq!(
        fixture.group.join(join(&first.member), fixture.now).err(),
        Some(KafkaErrorCode::FencedInstanceId)
    );
}

#[test]
fn incompatible_join_is_rejected() {
    let mut fixture = RebalanceFixture::new();
    drop(fixture.join(""));
    for (protocol, kind, session) in [
        ("sticky", "consumer", 10),
        ("range", "connect", 10),
        ("range", "consumer", 0),
    ] {
        let join = JoinGroupRequest {
            session: session * SECOND,
            protocol_type: kind.into(),
            protocols: vec![(protocol.into(), Vec::new())],
            ..JoinGroupRequest::default()
        };
        assert!(
            fixture.group.join(join, fixture.now).is_err(),
            "{protocol} {kind} {session}"
        );
    }
}
