//! Faults of a node's wall clock. Leases themselves run on a clock that none of these touches.

use super::{FaultScope::Node, FaultSpec, Mechanism::Lease, Mechanism::Preload, Param, ParamType};

const fn clock(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    FaultSpec {
        id,
        family: "clock",
        does,
        mechanism: Lease,
        scope: Node,
        needs: "chaos.allow_drills in the node's configuration",
        heals: "the lease is deleted, or expires inside the node",
        params,
        proof: "cluster/src/faults/tests.rs",
    }
}

const MS: Param = Param {
    name: "ms",
    sort: ParamType::Number(-365 * 86_400_000, 365 * 86_400_000),
    default: Some("60000"),
    about: "forwards, or backwards below 0",
};

pub const FAULTS: &[FaultSpec] = &[
    clock("clock.step", "the clock jumps", &[MS]),
    clock(
        "clock.drift",
        "the clock runs fast or slow",
        &[Param {
            name: "ppm",
            sort: ParamType::Number(-500_000, 500_000),
            default: Some("50000"),
            about: "millionths; below 0 it is slow",
        }],
    ),
    clock(
        "clock.strobe",
        "the clock jumps to and fro",
        &[
            MS,
            Param {
                name: "period_ms",
                sort: ParamType::Number(10, 60_000),
                default: Some("200"),
                about: "from one jump to the next",
            },
        ],
    ),
    clock("clock.freeze", "the clock stands still", &[]),
    FaultSpec {
        id: "clock.at_start",
        family: "clock",
        does: "the node is stopped, and starts with a clock that is wrong for the whole of its process",
        mechanism: Preload,
        scope: Node,
        needs: "a cluster that the drill itself starts (cluster.clocks = {}), and cc to compile the library",
        heals: "the clock is put right while the node runs; one that would not start is started",
        params: &[Param {
            name: "ms",
            sort: ParamType::Number(-3_650 * 86_400_000, 3_650 * 86_400_000),
            default: Some("-7200000"),
            about: "forwards, or backwards below 0",
        }],
        proof: "chaos/src/clocks.rs",
    },
];
