//! Faults of the network itself: what the kernel does to packets, where TCP has to cope. Leases in
//! the nodes and proxies work above it and need no root.

use super::network::DIRECTION;
use super::{FaultScope::Link, FaultSpec, Mechanism::Kernel, Param, ParamType};

const NEEDS: &str = "a cluster that the drill itself starts (cluster.network = true), root, nftables and tc";
const NETEM: &str = "the same, and a kernel with netem (sch_netem)";
const HEALS: &str = "the rules are removed; they vanish with the drill's network namespace in any case";

const fn packets(id: &'static str, does: &'static str, needs: &'static str, params: &'static [Param]) -> FaultSpec {
    FaultSpec {
        id,
        family: "packets",
        does,
        mechanism: Kernel,
        scope: Link,
        needs,
        heals: HEALS,
        params,
        proof: "chaos/tests/packets.rs",
    }
}

const fn untested(entry: FaultSpec) -> FaultSpec {
    FaultSpec {
        proof: "no test yet",
        ..entry
    }
}

const PEER: Param = Param {
    name: "peer",
    sort: ParamType::End,
    default: Some("\"*\""),
    about: "the other end: a node's id, all other nodes, or the clients",
};
const PERCENT: Param = Param {
    name: "percent",
    sort: ParamType::Number(1, 100),
    default: Some("10"),
    about: "of the packets",
};
const MS: Param = Param {
    name: "ms",
    sort: ParamType::Number(1, 60_000),
    default: Some("100"),
    about: "how much later",
};

pub const FAULTS: &[FaultSpec] = &[
    packets(
        "packet.loss",
        "a share of the packets is lost, and TCP sends them again; 100 percent is a partition",
        NEEDS,
        &[PEER, DIRECTION, PERCENT],
    ),
    packets(
        "packet.refuse",
        "packets are answered with a reset, as by a firewall that lost its table",
        NEEDS,
        &[PEER, DIRECTION, PERCENT],
    ),
    packets(
        "packet.rate",
        "the link takes no more than so many bytes a second, each way",
        NEEDS,
        &[
            PEER,
            DIRECTION,
            Param {
                name: "bytes_per_second",
                sort: ParamType::Number(1_000, 1_000_000_000),
                default: Some("200000"),
                about: "to each other end",
            },
        ],
    ),
    untested(packets(
        "packet.delay",
        "packets take longer",
        NETEM,
        &[
            PEER,
            DIRECTION,
            MS,
            Param {
                name: "jitter_ms",
                sort: ParamType::Number(0, 60_000),
                default: Some("20"),
                about: "give or take; packets may overtake each other",
            },
        ],
    )),
    untested(packets(
        "packet.duplicate",
        "a share of the packets arrives twice",
        NETEM,
        &[PEER, DIRECTION, PERCENT],
    )),
    untested(packets(
        "packet.reorder",
        "a share of the packets is overtaken by later ones",
        NETEM,
        &[PEER, DIRECTION, PERCENT, MS],
    )),
    untested(packets(
        "packet.corrupt",
        "a share of the packets has a wrong bit, for checksums to find",
        NETEM,
        &[PEER, DIRECTION, PERCENT],
    )),
];
