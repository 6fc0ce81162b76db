//! Faults of a node's process.

use super::{FaultScope::Node, FaultSpec, Mechanism::Files, Mechanism::Lease, Mechanism::Signal, Param, ParamType};

const NEEDS_LOCAL_PROCESS: &str = "the node's process on this host (a local cluster)";
const RESTARTED: &str = "the node is started again with the same id, ports and data";
const LEASES: &str = "chaos.allow_drills in the node's configuration";
const EXPIRES: &str = "the lease is deleted, or expires inside the node";
const LOCAL: &str =
    "chaos.allow_drills in the node's configuration, and a local cluster: the node may have to be started again";
const RESTARTS: &str = "the lease is deleted; a node that ended of it is started again";

pub const FAULTS: &[FaultSpec] = &[
    FaultSpec {
        id: "process.kill",
        family: "process",
        does: "kill -9: what the kernel has not written stays, what the process held is gone",
        mechanism: Signal,
        scope: Node,
        needs: NEEDS_LOCAL_PROCESS,
        heals: RESTARTED,
        params: &[],
        proof: "tests/tests/chaos_faults.rs",
    },
    FaultSpec {
        id: "process.stop",
        family: "process",
        does: "a graceful stop (SIGTERM), as an upgrade does it",
        mechanism: Signal,
        scope: Node,
        needs: NEEDS_LOCAL_PROCESS,
        heals: RESTARTED,
        params: &[],
        proof: "tests/tests/chaos_faults.rs",
    },
    FaultSpec {
        id: "process.pause",
        family: "process",
        does: "SIGSTOP: it holds its sockets and answers nothing; on SIGCONT it believes no time has passed",
        mechanism: Signal,
        scope: Node,
        needs: NEEDS_LOCAL_PROCESS,
        heals: "SIGCONT",
        params: &[],
        proof: "tests/tests/chaos_injector.rs",
    },
    FaultSpec {
        id: "process.crash_loop",
        family: "process",
        does: "killed, started, and killed again as soon as it has run for a moment",
        mechanism: Signal,
        scope: Node,
        needs: NEEDS_LOCAL_PROCESS,
        heals: RESTARTED,
        params: &[Param {
            name: "every_ms",
            sort: ParamType::Number(200, 60_000),
            default: Some("1500"),
            about: "how long it may run each time",
        }],
        proof: "tests/tests/chaos_faults.rs",
    },
    FaultSpec {
        id: "process.slow_start",
        family: "process",
        does: "killed, and stopped in its tracks again and again while it starts",
        mechanism: Signal,
        scope: Node,
        needs: NEEDS_LOCAL_PROCESS,
        heals: "it is continued and left alone",
        params: &[Param {
            name: "pause_ms",
            sort: ParamType::Number(100, 60_000),
            default: Some("1000"),
            about: "how long each stop lasts; it runs for 100 ms between two",
        }],
        proof: "tests/tests/chaos_faults.rs",
    },
    FaultSpec {
        id: "process.double_start",
        family: "process",
        does: "a second process is started on the directory of one that runs; it must refuse",
        mechanism: Signal,
        scope: Node,
        needs: NEEDS_LOCAL_PROCESS,
        heals: "the second process is ended, if it did not end by itself",
        params: &[],
        proof: "tests/tests/chaos_faults.rs",
    },
    FaultSpec {
        id: "process.empty_disk",
        family: "process",
        does: "killed, its data moved away, and started with an empty directory under its old id; it must refuse",
        mechanism: Files,
        scope: Node,
        needs: NEEDS_LOCAL_PROCESS,
        heals: "the data is moved back and the node started",
        params: &[],
        proof: "tests/tests/chaos_faults.rs",
    },
    FaultSpec {
        id: "memory.squeeze",
        family: "process",
        does: "holds memory inside the node, so that its own bounds are reached",
        mechanism: Lease,
        scope: Node,
        needs: LOCAL,
        heals: RESTARTS,
        params: &[Param {
            name: "bytes",
            sort: ParamType::Number(1 << 20, 4 << 30),
            default: Some("268435456"),
            about: "how much to hold",
        }],
        proof: "cluster/src/faults/tests.rs",
    },
    FaultSpec {
        id: "descriptors.exhaust",
        family: "process",
        does: "holds file descriptors inside the node until few are left",
        mechanism: Lease,
        scope: Node,
        needs: LOCAL,
        heals: RESTARTS,
        params: &[Param {
            name: "leave",
            sort: ParamType::Number(0, 100_000),
            default: Some("16"),
            about: "how many to leave",
        }],
        proof: "cluster/src/faults/tests.rs",
    },
    FaultSpec {
        id: "cpu.hog",
        family: "process",
        does: "threads inside the node that only burn CPU",
        mechanism: Lease,
        scope: Node,
        needs: LEASES,
        heals: EXPIRES,
        params: &[Param {
            name: "threads",
            sort: ParamType::Number(1, 64),
            default: Some("2"),
            about: "how many",
        }],
        proof: "cluster/src/faults/tests.rs",
    },
];
