//! Faults between nodes: network partitions and degraded links. All are implemented as leases inside the nodes.

use super::{
    FaultScope::{Cluster, Link},
    FaultSpec,
    Mechanism::Lease,
    Param, ParamType,
};

const LEASES: &str = "chaos.allow_drills in the configuration of every affected node";
const EXPIRES: &str = "the leases are deleted, or expire inside the nodes";
const PROOF: &str = "tests/tests/chaos_leases.rs";

const PEER: Param = Param {
    name: "peer",
    sort: ParamType::Peer,
    default: Some("\"*\""),
    about: "the peer: a node ID, or all other nodes",
};
pub(super) const DIRECTION: Param = Param {
    name: "direction",
    sort: ParamType::Word(&["in", "out", "both"]),
    default: Some("\"both\""),
    about: "relative to the node selected by `on`",
};
const PERCENT: Param = Param {
    name: "percent",
    sort: ParamType::Number(1, 100),
    default: Some("20"),
    about: "percentage of frames",
};

const fn link(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    FaultSpec {
        id,
        family: "network",
        does,
        mechanism: Lease,
        scope: Link,
        needs: LEASES,
        heals: EXPIRES,
        params,
        proof: PROOF,
    }
}

const fn partition(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    FaultSpec {
        id,
        family: "network",
        does,
        mechanism: Lease,
        scope: Cluster,
        needs: LEASES,
        heals: EXPIRES,
        params,
        proof: "via link faults: tests/tests/chaos_leases.rs",
    }
}

pub const FAULTS: &[FaultSpec] = &[
    partition(
        "partition.isolate",
        "one node is cut off from all others in both directions",
        &[],
    ),
    partition(
        "partition.one_way",
        "the node can send to the other nodes but not receive from them (or the reverse)",
        &[Param {
            name: "direction",
            sort: ParamType::Word(&["in", "out"]),
            default: Some("\"in\""),
            about: "the blocked direction, relative to the node",
        }],
    ),
    partition(
        "partition.halves",
        "the cluster is split into two halves; with an odd node count, one half has a quorum",
        &[],
    ),
    partition(
        "partition.majority_ring",
        "every node reaches a majority, but each a different one (requires at least four nodes)",
        &[],
    ),
    partition(
        "partition.bridge",
        "the cluster is split into two halves, and only one node reaches both",
        &[],
    ),
    partition(
        "partition.flapping",
        "a node is repeatedly isolated and reconnected",
        &[Param {
            name: "every_ms",
            sort: ParamType::Number(200, 60_000),
            default: Some("1000"),
            about: "duration of each state",
        }],
    ),
    link("link.cut", "all frames are dropped", &[PEER]),
    link(
        "link.drop",
        "a percentage of frames is dropped; 100 percent in one direction is a one-way partition",
        &[PEER, DIRECTION, PERCENT],
    ),
    link(
        "link.latency",
        "frames are delayed",
        &[
            PEER,
            Param {
                name: "ms",
                sort: ParamType::Number(1, 60_000),
                default: Some("100"),
                about: "added latency",
            },
            Param {
                name: "jitter_ms",
                sort: ParamType::Number(0, 60_000),
                default: Some("20"),
                about: "random variation of the delay",
            },
        ],
    ),
    link(
        "link.duplicate",
        "a percentage of frames is duplicated",
        &[PEER, PERCENT],
    ),
    link(
        "link.reorder",
        "a percentage of frames is delivered out of order",
        &[
            PEER,
            PERCENT,
            Param {
                name: "ms",
                sort: ParamType::Number(1, 60_000),
                default: Some("50"),
                about: "delay of the reordered frames",
            },
        ],
    ),
    link(
        "link.corrupt",
        "a percentage of frames has one bit flipped",
        &[PEER, PERCENT],
    ),
    link(
        "link.bandwidth",
        "bandwidth is limited",
        &[
            PEER,
            Param {
                name: "bytes_per_second",
                sort: ParamType::Number(1_000, 10_000_000_000),
                default: Some("200000"),
                about: "limit per peer",
            },
        ],
    ),
    link(
        "link.reset",
        "connections are reset in the middle of a frame",
        &[PEER, PERCENT],
    ),
    link(
        "link.half_open",
        "sent data is silently discarded while the connection appears to be open",
        &[PEER],
    ),
];
