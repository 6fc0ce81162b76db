//! Faults in a node's wall clock. Fault leases expire on a separate clock that these faults do not affect.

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
        proof: "cluster/base/src/faults/tests.rs",
    }
}

const MS: Param = Param {
    name: "ms",
    sort: ParamType::Number(-365 * 86_400_000, 365 * 86_400_000),
    default: Some("60000"),
    about: "offset; negative values move the clock back",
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
            about: "parts per million; negative values slow the clock down",
        }],
    ),
    clock(
        "clock.strobe",
        "the clock jumps back and forth",
        &[
            MS,
            Param {
                name: "period_ms",
                sort: ParamType::Number(10, 60_000),
                default: Some("200"),
                about: "interval between jumps",
            },
        ],
    ),
    clock("clock.freeze", "the clock stops", &[]),
    FaultSpec {
        id: "clock.at_start",
        family: "clock",
        does: "the node is restarted with a clock offset that applies to its entire process",
        mechanism: Preload,
        scope: Node,
        needs: "a cluster started by the drill (cluster.clocks = {}), and cc to compile the library",
        heals: "the clock is corrected while the node runs; a node that failed to start is started again",
        params: &[Param {
            name: "ms",
            sort: ParamType::Number(-3_650 * 86_400_000, 3_650 * 86_400_000),
            default: Some("-7200000"),
            about: "offset; negative values move the clock back",
        }],
        proof: "chaos/src/clocks.rs",
    },
];
