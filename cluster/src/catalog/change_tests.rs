//! Tests for catalog commands: node id assignment, replica holder tracking and epoch checks.

use super::*;

fn record(uuid: u128, port: u16) -> NodeRecord {
    NodeRecord {
        uuid,
        boot: 1,
        zone: "a".into(),
        version: "1".into(),
        mqtt: format!("127.0.0.1:{port}"),
        http: format!("127.0.0.1:{}", port + 1),
        peer: format!("127.0.0.1:{}", port + 2),
        draining: false,
        stage: NodeStage::Member,
    }
}

/// A catalog with three initial nodes and two shards.
fn initial_catalog() -> Catalog {
    let mut catalog = Catalog::default();
    let nodes = (1..=3)
        .map(|id| (id, record(u128::from(id), 100 * id as u16)))
        .collect();
    assert!(catalog.apply(CatalogCommand::InitPlacement {
        replication: 3,
        replication_wanted: 3,
        nodes,
        group: vec![1, 2, 3],
        shards: vec![vec![1, 2, 3]; 2],
    }));
    catalog
}

fn set_targets(catalog: &Catalog, shards: Vec<Vec<NodeId>>, leaving: Option<(NodeId, bool)>) -> CatalogCommand {
    CatalogCommand::SetTargets {
        epoch: catalog.epoch,
        at: Timestamp(1_000),
        replication: 3,
        replication_wanted: 3,
        shards,
        group: catalog.group.target.clone(),
        leaving,
    }
}

fn membership_report(shard: u16, index: u64, voters: &[NodeId], members: &[NodeId]) -> CatalogCommand {
    CatalogCommand::RecordMembership {
        shard: ShardId(shard),
        at: RaftPosition { term: 1, index },
        voters: voters.iter().copied().collect(),
        members: members.iter().copied().collect(),
    }
}

fn admit(uuid: u128, port: u16, requested_id: Option<NodeId>) -> CatalogCommand {
    admit_with_vacant(uuid, port, requested_id, &[])
}

fn admit_with_vacant(uuid: u128, port: u16, requested_id: Option<NodeId>, vacant: &[NodeId]) -> CatalogCommand {
    CatalogCommand::Admit {
        wanted: requested_id,
        record: record(uuid, port),
        vacant: vacant.iter().copied().collect(),
    }
}

/// A replacement may start on a failed node's host before the old node is removed.
#[test]
fn new_node_may_reuse_address_of_stopped_node() {
    let mut catalog = initial_catalog();
    assert!(
        !catalog.apply(admit_with_vacant(77, 200, None, &[1, 3])),
        "node 2 is running at that address"
    );
    assert!(catalog.apply(admit_with_vacant(77, 200, None, &[2])));
    assert_eq!(
        (catalog.stage(2), catalog.stage(4)),
        (Some(NodeStage::Member), Some(NodeStage::Joining))
    );
}

#[test]
fn node_id_is_bound_to_one_data_directory() {
    let mut catalog = initial_catalog();
    assert!(catalog.apply(admit(77, 400, None)));
    assert_eq!((catalog.stage(4), catalog.next_node), (Some(NodeStage::Joining), 5));
    let epoch = catalog.epoch;
    assert!(catalog.apply(admit(77, 400, None)), "a retry is accepted");
    assert!(catalog.apply(admit(77, 400, Some(4))));
    assert_eq!(catalog.epoch, epoch, "a retry is a no-op");
    assert!(!catalog.apply(admit(77, 400, Some(9))), "it is node 4");
    assert!(!catalog.apply(admit(78, 500, Some(3))), "id 3 is taken");
    assert!(!catalog.apply(admit(79, 100, None)), "node 1 listens there");
    assert!(catalog.apply(admit(80, 400, None)), "node 4 never registered");
    assert_eq!(
        (catalog.stage(4), catalog.stage(5)),
        (Some(NodeStage::Removed), Some(NodeStage::Joining))
    );
    assert!(!catalog.apply(admit(77, 600, None)), "node 4 is permanently removed");
}

/// Initial nodes may have any valid id.
#[test]
fn ids_continue_after_highest_assigned() {
    let mut catalog = initial_catalog();
    assert!(catalog.apply(admit(77, 400, Some(70_000))));
    assert!(catalog.apply(admit(78, 500, None)));
    assert_eq!(catalog.stage(70_001), Some(NodeStage::Joining));
    assert!(
        !catalog.apply(admit(79, 600, Some(NODE_ID_MAX + 1))),
        "the id is out of range"
    );
    assert!(catalog.apply(admit(80, 700, Some(NODE_ID_MAX))));
    assert!(!catalog.apply(admit(81, 800, None)), "ids are exhausted");
}

#[test]
fn register_requires_admitted_uuid() {
    let mut catalog = initial_catalog();
    catalog.apply(admit(77, 400, None));
    let register = |uuid| CatalogCommand::Register {
        node: 4,
        record: record(uuid, 400),
    };
    assert!(!catalog.apply(register(78)));
    assert!(catalog.apply(register(77)));
    assert_eq!(catalog.stage(4), Some(NodeStage::Member));
    let unknown_node = CatalogCommand::Register {
        node: 9,
        record: record(9, 900),
    };
    assert!(!catalog.apply(unknown_node), "the id was never assigned");
}

#[test]
fn target_from_stale_epoch_is_rejected() {
    let mut catalog = initial_catalog();
    let stale = set_targets(&catalog, vec![vec![1, 2, 3]; 2], None);
    catalog.apply(CatalogCommand::SetDraining {
        node: 1,
        draining: true,
    });
    assert!(!catalog.apply(stale));
}

/// A node that may have a replica remains a holder until the group's membership excludes it.
#[test]
fn holder_remains_until_membership_excludes_it() {
    let mut catalog = initial_catalog();
    let change = set_targets(&catalog, vec![vec![1, 2, 4], vec![1, 2, 3]], None);
    assert!(catalog.apply(change));
    assert_eq!(catalog.shards[0].holders, BTreeSet::from([1, 2, 3, 4]));
    assert_eq!(catalog.moving.map(|moving| moving.replicas), Some(1));
    catalog.apply(membership_report(0, 5, &[1, 2, 4], &[1, 2, 4]));
    assert_eq!(catalog.shards[0].voters, [1, 2, 4]);
    assert_eq!(catalog.shards[0].holders, BTreeSet::from([1, 2, 4]));
    assert_eq!(catalog.moving, None, "the rebalance is complete");
    // The target changes during a move: current voters remain holders.
    let change = set_targets(&catalog, vec![vec![5, 6, 7], vec![1, 2, 3]], None);
    catalog.apply(change);
    catalog.apply(membership_report(0, 6, &[1, 4, 5], &[1, 4, 5, 6]));
    let change = set_targets(&catalog, vec![vec![1, 2, 3], vec![1, 2, 3]], None);
    catalog.apply(change);
    assert!(catalog.shards[0]
        .holders
        .is_superset(&BTreeSet::from([1, 2, 3, 4, 5, 6])));
    assert!(
        !catalog.apply(membership_report(0, 5, &[1, 2, 4], &[1, 2, 4])),
        "stale report"
    );
}

#[test]
fn node_is_removed_only_when_unreferenced() {
    let mut catalog = initial_catalog();
    catalog.apply(admit(77, 400, None));
    catalog.apply(CatalogCommand::Register {
        node: 4,
        record: record(77, 400),
    });
    assert!(
        !catalog.apply(CatalogCommand::MarkRemoved { node: 3 }),
        "the node is not leaving"
    );
    let change = set_targets(&catalog, vec![vec![1, 2, 4]; 2], Some((3, false)));
    catalog.apply(change);
    assert_eq!(
        (catalog.stage(3), catalog.is_draining(3)),
        (Some(NodeStage::Leaving), true)
    );
    catalog.apply(membership_report(0, 5, &[1, 2, 4], &[1, 2, 4]));
    assert!(
        !catalog.apply(CatalogCommand::MarkRemoved { node: 3 }),
        "it has shard 1"
    );
    catalog.apply(membership_report(1, 5, &[1, 2, 4], &[1, 2, 4]));
    assert!(
        !catalog.apply(CatalogCommand::MarkRemoved { node: 3 }),
        "it votes for the catalog"
    );
    catalog.group.target = vec![1, 2, 4];
    catalog.apply(membership_report(u16::MAX, 5, &[1, 2, 4], &[1, 2, 3, 4]));
    assert!(catalog.apply(CatalogCommand::MarkRemoved { node: 3 }));
    assert_eq!(catalog.stage(3), Some(NodeStage::Removed));
    let register = CatalogCommand::Register {
        node: 3,
        record: record(3, 300),
    };
    assert!(!catalog.apply(register), "a removed node cannot register");
}

#[test]
fn join_tokens_are_limited_and_expire() {
    let mut catalog = initial_catalog();
    let add = |n: u64, created: u64| CatalogCommand::AddToken {
        id: n.to_string(),
        token: JoinToken {
            hash: [0; 32],
            created: Timestamp(created),
            expires: Timestamp(created + 10),
        },
    };
    for n in 0..super::super::token::TOKENS_MAX as u64 {
        assert!(catalog.apply(add(n, 0)));
    }
    assert!(!catalog.apply(add(999, 9)));
    assert!(catalog.apply(add(999, 10)), "the others have expired");
    assert_eq!(catalog.tokens.len(), 1);
    assert!(catalog.apply(CatalogCommand::RevokeToken { id: "999".into() }));
    assert!(!catalog.apply(CatalogCommand::RevokeToken { id: "999".into() }));
}

/// The oldest version limits the feature level. Lost and never-started nodes are ignored.
#[test]
fn feature_level_is_minimum_of_active_nodes() {
    let mut catalog = initial_catalog();
    let new = Level::MAX_SUPPORTED.tag_version("1.0");
    let set_version = |catalog: &mut Catalog, node: NodeId, version: &str| {
        catalog.nodes.get_mut(&node).expect("node exists").version = version.to_owned();
    };
    set_version(&mut catalog, 1, &new);
    set_version(&mut catalog, 2, &new);
    assert_eq!(
        catalog.common_level(),
        Level::FIRST,
        "node 3 runs a version without a level"
    );
    let mut gone = catalog.clone();
    gone.nodes.get_mut(&3).expect("node exists").stage = NodeStage::Lost;
    assert_eq!(gone.common_level(), Level::MAX_SUPPORTED);
    set_version(&mut catalog, 3, "");
    assert_eq!(catalog.common_level(), Level::MAX_SUPPORTED, "node 3 has never started");
    set_version(&mut catalog, 3, "9.0+level.9");
    assert_eq!(
        catalog.common_level(),
        Level::MAX_SUPPORTED,
        "higher levels of node 3 are ignored"
    );
}
