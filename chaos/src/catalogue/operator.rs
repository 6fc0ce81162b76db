//! Administrative operations performed under load, through the same CLI commands and API that operators use.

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

const TOKEN: &str = "an operator token";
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
        "shard leadership is repeatedly transferred between nodes",
        Cluster,
        TOKEN,
        "all nodes are undrained; leadership returns to the preferred leaders",
        PROOF,
    ),
    operation(
        "operator.add_node",
        "a node is added, and replicas move to it",
        Cluster,
        LOCAL,
        "no cleanup needed: the node stays, and the cluster completes any replica move in progress",
        "chaos/drills/membership-under-fire.toml",
    ),
    operation(
        "operator.remove_readd",
        "a node is removed and replaced by a node with a new ID",
        Node,
        "a local cluster of at least four nodes",
        "the missing node is added",
        "tests/tests/chaos_faults.rs",
    ),
    operation(
        "operator.replace",
        "a node is killed, and an empty node with a new ID copies its replicas from the others",
        Node,
        "a local cluster of at least three nodes",
        "no cleanup needed: the new node stays",
        "chaos/drills/node-replacement.toml",
    ),
    operation(
        "operator.two_changes",
        "two concurrent membership changes: a rebalance starts while a node is being added",
        Cluster,
        LOCAL,
        "no cleanup needed: the cluster completes or rejects each change",
        "tests/tests/chaos_faults.rs",
    ),
    operation(
        "operator.scrub",
        "every node scrubs all of its stored data under load",
        Cluster,
        TOKEN,
        "no cleanup needed: the scrub finishes on its own",
        PROOF,
    ),
    FaultSpec {
        params: &[Param {
            name: "to",
            sort: ParamType::Word(&["this", "former"]),
            default: Some("\"this\""),
            about: "the binary that runs the drill, or the `--old-binary` that the cluster was started with",
        }],
        ..operation(
            "operator.upgrade",
            "a node is drained, stopped and restarted with another version of the binary",
            Node,
            LOCAL,
            "no cleanup needed: the node stays on that version",
            "chaos/drills/rolling-upgrade.toml",
        )
    },
    operation(
        "operator.snapshot_purge",
        "a node flushes its state and purges its log three times a second, so lagging followers need a snapshot",
        Node,
        TOKEN,
        "the purge requests stop",
        PROOF,
    ),
];
