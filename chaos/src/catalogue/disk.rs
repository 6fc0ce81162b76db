//! Disk faults: leases in the storage layer, file corruption while a node is stopped, a full file system, and power
//! loss.

use super::{
    FaultScope::{Cluster, Node},
    FaultSpec,
    Mechanism::{self, Files, Lease, Preload},
    Param, ParamType,
};

const LEASES: &str = "chaos.allow_drills in the node's configuration";
const LOCAL: &str =
    "chaos.allow_drills in the node's configuration, and a local cluster, because the node must be restarted";
const EXPIRES: &str = "the lease is deleted, or expires inside the node";
const RESTARTS: &str = "the lease is deleted; a node that exited because of the disk failure is restarted";
const POWER: &str = "a cluster started by the drill (cluster.power = true), and cc to compile the library";
const NEEDS_POWER_AND_PEERS: &str =
    "a cluster started by the drill (cluster.power = true), cc, and two other running nodes with intact data";
const NEEDS_LOCAL_FILES: &str =
    "the node's directory on this host (a local cluster), and two other running nodes with intact data";
const REPAIRED: &str = "the node is started; it rebuilds its state, or `cluster repair` replaces it";

const fn disk(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    entry(
        id,
        does,
        Lease,
        LEASES,
        EXPIRES,
        params,
        "cluster/base/src/faults/tests.rs",
    )
}

/// A fault that makes the node exit.
const fn fatal(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    entry(
        id,
        does,
        Lease,
        LOCAL,
        RESTARTS,
        params,
        "cluster/base/src/faults/tests.rs",
    )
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
    about: "which of the node's two stores to corrupt",
};
const ON_WRITE: Param = Param {
    name: "on",
    sort: ParamType::Word(&["write", "sync"]),
    default: Some("\"sync\""),
    about: "the operation to delay",
};
const ON_ANY: Param = Param {
    name: "on",
    sort: ParamType::Word(&["read", "write", "sync"]),
    default: Some("\"sync\""),
    about: "the operation to fail",
};
const PERCENT: Param = Param {
    name: "percent",
    sort: ParamType::Number(1, 100),
    default: Some("100"),
    about: "percentage of operations",
};

pub const FAULTS: &[FaultSpec] = &[
    disk(
        "disk.latency",
        "writes or syncs are delayed",
        &[
            ON_WRITE,
            Param {
                name: "ms",
                sort: ParamType::Number(1, 60_000),
                default: Some("50"),
                about: "added latency",
            },
        ],
    ),
    disk("disk.stall", "writes or syncs hang", &[ON_WRITE]),
    disk(
        "disk.full",
        "the node sees no free disk space and rejects telemetry",
        &[],
    ),
    fatal(
        "disk.read_only",
        "writes fail as on a disk that was remounted read-only",
        &[],
    ),
    fatal("disk.eio", "operations fail with an I/O error", &[ON_ANY, PERCENT]),
    fatal("disk.sync_fails_once", "one sync fails, the next succeeds", &[]),
    entry(
        "disk.sync_lies",
        "syncs return immediately without persisting data; then the node loses power",
        Preload,
        NEEDS_POWER_AND_PEERS,
        REPAIRED,
        &[],
        "chaos/drills/lying-disk.toml",
    ),
    entry(
        "disk.fill",
        "a file fills all free disk space",
        Files,
        "a small file system created by the drill (cluster.disk_mib; mounting it requires root), or --agents",
        "the file is removed",
        &[],
        "tests/tests/fault_disk_full.rs",
    ),
    FaultSpec {
        id: "power.cut",
        family: "disk",
        does: "all nodes lose power simultaneously; any unsynced data may be lost or torn at any byte or sector",
        mechanism: Preload,
        scope: Cluster,
        needs: POWER,
        heals: "all nodes are started",
        params: &[Param {
            name: "unsynced",
            sort: ParamType::Word(&["lost", "torn"]),
            default: Some("\"torn\""),
            about: "outcome for data that was written but not synced",
        }],
        proof: "tests/tests/fault_power.rs",
    },
    file(
        "file.bit_flip",
        "bits in the largest file are flipped while the node is down",
        &[PART],
    ),
    file(
        "file.truncate",
        "the largest file is truncated to half its size while the node is down",
        &[PART],
    ),
    file(
        "file.missing",
        "the largest file is deleted while the node is down",
        &[PART],
    ),
    FaultSpec {
        proof: "tests/tests/chaos_faults.rs",
        ..file("file.old_copy", "the node's data is replaced with an older copy", &[])
    },
];
