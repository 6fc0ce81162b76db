//! What operators do, at bad moments. Through the same commands and the same API as people.

use super::{
    FaultScope::{self, Cluster, Node},
    FaultSpec,
    Mechanism::Operator,
    Param, ParamType,
};

const fn operation(
    id: &'static str,
    does: &'static str,
    scope: FaultScope,
    needs: &'static str,
    heals: &'static str,
    proof: &'static str,
) -> FaultSpec {
    FaultSpec {
        id,
        family: "operator",
        does,
        mechanism: Operator,
        scope,
        needs,
        heals,
        params: &[],
        proof,
    }
}

const TOKEN: &str = "the operator's token";
const LOCAL: &str = "a local cluster (its directory)";
const PROOF: &str = "tests/tests/chaos_faults.rs";

pub const FAULTS: &[FaultSpec] = &[
    operation(
        "operator.drain",
        "a node is drained",
        Node,
        TOKEN,
        "it is undrained",
        PROOF,
    ),
    operation(
        "operator.leader_shuffle",
        "leaderships are moved from node to node, again and again",
        Cluster,
        TOKEN,
        "no node is drained any more; leaders go back to where they are preferred",
        PROOF,
    ),
    operation(
        "operator.add_node",
        "a node is added, and replicas move to it",
        Cluster,
        LOCAL,
        "nothing to undo: the node stays; a move that was begun is finished by the cluster itself",
        "chaos/drills/membership-under-fire.toml",
    ),
    operation(
        "operator.remove_readd",
        "a node is removed and another is added in its place, under a new id",
        Node,
        "a local cluster of four nodes or more",
        "what is missing is added",
        "tests/tests/chaos_faults.rs",
    ),
    operation(
        "operator.two_changes",
        "two membership changes at once: a rebalance is begun while a node is added",
        Cluster,
        LOCAL,
        "nothing to undo: the cluster finishes or refuses each by itself",
        "tests/tests/chaos_faults.rs",
    ),
    operation(
        "operator.scrub",
        "every node reads everything it has stored, at a bad moment",
        Cluster,
        TOKEN,
        "it ends by itself",
        PROOF,
    ),
    FaultSpec {
        params: &[Param {
            name: "to",
            sort: ParamType::Word(&["this", "former"]),
            default: Some("\"this\""),
            about: "the program that drills, or the one of `--former`, with which the cluster began",
        }],
        ..operation(
            "operator.upgrade",
            "a node is drained, stopped, and started with another version of the program",
            Node,
            LOCAL,
            "nothing to undo: the node stays with that version",
            "chaos/drills/rolling-upgrade.toml",
        )
    },
    operation(
        "operator.snapshot_purge",
        "a node flushes its state and purges its log three times a second, so that whoever is behind needs a snapshot",
        Node,
        TOKEN,
        "it stops being asked",
        PROOF,
    ),
];
