//! Faults between clients and nodes. The fault agent runs a TCP proxy in front of each node's MQTT port, and the
//! drill's fleet connects through it. Other clients are not affected.

use super::{FaultScope::Clients, FaultSpec, Mechanism::Proxy, Param, ParamType};

const PROOF: &str = "chaos/src/proxy/tests.rs";

const fn client(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    FaultSpec {
        id,
        family: "clients",
        does,
        mechanism: Proxy,
        scope: Clients,
        needs: "an MQTT-over-TCP fleet run by the drill",
        heals: "the proxy resumes normal forwarding; it exits with the fault agent",
        params,
        proof: PROOF,
    }
}

const PERCENT: Param = Param {
    name: "percent",
    sort: ParamType::Number(1, 100),
    default: Some("10"),
    about: "percentage of forwarded chunks",
};
const MS: Param = Param {
    name: "ms",
    sort: ParamType::Number(1, 60_000),
    default: Some("200"),
    about: "delay",
};
const RATE: Param = Param {
    name: "bytes_per_second",
    sort: ParamType::Number(10, 1_000_000_000),
    default: Some("2000"),
    about: "limit per connection",
};

pub const FAULTS: &[FaultSpec] = &[
    client(
        "client.latency",
        "traffic is delayed in both directions",
        &[
            MS,
            Param {
                name: "jitter_ms",
                sort: ParamType::Number(0, 60_000),
                default: Some("50"),
                about: "random variation of the delay",
            },
        ],
    ),
    client(
        "client.loss",
        "a percentage of the traffic stalls, simulating TCP retransmission",
        &[PERCENT, MS],
    ),
    client(
        "client.reset",
        "connections are reset in the middle of a packet",
        &[PERCENT],
    ),
    client("client.half_open", "data from clients is silently discarded", &[]),
    client(
        "client.black_hole",
        "all traffic is dropped in both directions; new connections are accepted but get no response",
        &[],
    ),
    client("client.bandwidth", "bandwidth is limited in both directions", &[RATE]),
    client(
        "client.slow_reader",
        "bandwidth from the node to clients is limited, simulating slow readers",
        &[RATE],
    ),
    client(
        "client.corrupt",
        "a percentage of the packets from clients starts with a byte that is invalid in MQTT",
        &[PERCENT],
    ),
];
