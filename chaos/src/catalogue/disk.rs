//! Faults of disks: leases in the storage seam, damage to files while a node is down, a full file
//! system, and the power cut.

use super::{
    FaultScope::{Cluster, Node},
    FaultSpec,
    Mechanism::{self, Files, Lease, Preload},
    Param, ParamType,
};

const LEASES: &str = "chaos.allow_drills in the node's configuration";
const LOCAL: &str =
    "chaos.allow_drills in the node's configuration, and a local cluster: the node has to be started again";
const EXPIRES: &str = "the lease is deleted, or expires inside the node";
const RESTARTS: &str = "the lease is deleted; a node that ended because its disk failed is started again";
const POWER: &str = "a cluster that the drill itself starts (cluster.power = true), and cc to compile the library";
const NEEDS_POWER_AND_PEERS: &str =
    "a cluster of the drill's own (cluster.power = true), cc, and two other nodes that are up and whole";
const NEEDS_LOCAL_FILES: &str =
    "the node's directory on this host (a local cluster), and two other nodes that are up and whole";
const REPAIRED: &str = "the node is started; it rebuilds its state, or `cluster repair` replaces it";

const fn disk(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    entry(id, does, Lease, LEASES, EXPIRES, params, "cluster/src/faults/tests.rs")
}

/// The node ends of it.
const fn fatal(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    entry(id, does, Lease, LOCAL, RESTARTS, params, "cluster/src/faults/tests.rs")
}

const fn file(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    entry(
        id,
        does,
        Files,
        NEEDS_LOCAL_FILES,
        REPAIRED,
        params,
        "chaos/src/corruption.rs",
    )
}

const fn entry(
    id: &'static str,
    does: &'static str,
    mechanism: Mechanism,
    needs: &'static str,
    heals: &'static str,
    params: &'static [Param],
    proof: &'static str,
) -> FaultSpec {
    FaultSpec {
        id,
        family: "disk",
        does,
        mechanism,
        scope: Node,
        needs,
        heals,
        params,
        proof,
    }
}

const PART: Param = Param {
    name: "part",
    sort: ParamType::Word(&["state", "log"]),
    default: Some("\"state\""),
    about: "which of the node's two stores",
};
const ON_WRITE: Param = Param {
    name: "on",
    sort: ParamType::Word(&["write", "sync"]),
    default: Some("\"sync\""),
    about: "which operation is slow",
};
const ON_ANY: Param = Param {
    name: "on",
    sort: ParamType::Word(&["read", "write", "sync"]),
    default: Some("\"sync\""),
    about: "which operation fails",
};
const PERCENT: Param = Param {
    name: "percent",
    sort: ParamType::Number(1, 100),
    default: Some("100"),
    about: "of the operations",
};

pub const FAULTS: &[FaultSpec] = &[
    disk(
        "disk.latency",
        "writes or syncs take longer",
        &[
            ON_WRITE,
            Param {
                name: "ms",
                sort: ParamType::Number(1, 60_000),
                default: Some("50"),
                about: "how much longer",
            },
        ],
    ),
    disk("disk.stall", "no write or no sync ends", &[ON_WRITE]),
    disk("disk.full", "the node sees no room left, and refuses telemetry", &[]),
    fatal(
        "disk.read_only",
        "writes fail as on a disk that was remounted read-only",
        &[],
    ),
    fatal(
        "disk.eio",
        "operations fail with an input/output error",
        &[ON_ANY, PERCENT],
    ),
    fatal("disk.sync_fails_once", "one sync fails, the next succeeds", &[]),
    entry(
        "disk.sync_lies",
        "syncs return at once and do nothing; then the power of the node goes",
        Preload,
        NEEDS_POWER_AND_PEERS,
        REPAIRED,
        &[],
        "chaos/drills/lying-disk.toml",
    ),
    entry(
        "disk.fill",
        "a file takes all the room there is",
        Files,
        "a small file system of the drill's own (cluster.disk_mib, root to mount it)",
        "the file is removed",
        &[],
        "tests/tests/fault_disk_full.rs",
    ),
    FaultSpec {
        id: "power.cut",
        family: "disk",
        does: "the power of all nodes at once: of what was not synced any part is gone, torn at any byte or sector",
        mechanism: Preload,
        scope: Cluster,
        needs: POWER,
        heals: "all nodes are started",
        params: &[Param {
            name: "unsynced",
            sort: ParamType::Word(&["lost", "torn"]),
            default: Some("\"torn\""),
            about: "what becomes of bytes that were written and not synced",
        }],
        proof: "tests/tests/fault_power.rs",
    },
    file(
        "file.bit_flip",
        "bits of the largest file change while the node is down",
        &[PART],
    ),
    file(
        "file.truncate",
        "the largest file loses its second half while the node is down",
        &[PART],
    ),
    file(
        "file.missing",
        "the largest file disappears while the node is down",
        &[PART],
    ),
    FaultSpec {
        proof: "tests/tests/chaos_faults.rs",
        ..file(
            "file.old_copy",
            "everything is as it was a while ago: an older copy put back",
            &[],
        )
    },
];
