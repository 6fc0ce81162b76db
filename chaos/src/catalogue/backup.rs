//! Backup faults: failures of a node's access to the backup store, loss of backup objects, and loss of the whole
//! cluster.

use super::{
    FaultScope::{Cluster, Node},
    FaultSpec,
    Mechanism::{Files, Lease},
    Param, ParamType,
};

const fn store_fault(id: &'static str, does: &'static str, params: &'static [Param]) -> FaultSpec {
    FaultSpec {
        id,
        family: "backup",
        does,
        mechanism: Lease,
        scope: Node,
        needs:
            "chaos.allow_drills in the node's configuration, and a backup store (the fault has no effect without one)",
        heals: "the lease is deleted, or expires inside the node",
        params,
        proof: "node/backup/src/store_faults.rs",
    }
}

pub const FAULTS: &[FaultSpec] = &[
    store_fault("depot.unreachable", "the node cannot reach the backup store", &[]),
    store_fault(
        "depot.slow",
        "the node's requests to the backup store are delayed",
        &[Param {
            name: "ms",
            sort: ParamType::Number(1, 60_000),
            default: Some("1000"),
            about: "added latency",
        }],
    ),
    store_fault("depot.full", "the backup store rejects writes from the node", &[]),
    FaultSpec {
        id: "backup.objects_lost",
        family: "backup",
        does: "every full backup is deleted from the store",
        mechanism: Files,
        scope: Cluster,
        needs: "a cluster started by the drill (cluster.backup = true)",
        heals: "the nodes detect the loss and write new full backups",
        params: &[],
        proof: "tests/tests/chaos_disaster.rs",
    },
    FaultSpec {
        id: "cluster.lost",
        family: "backup",
        does: "all nodes are killed simultaneously (kill -9) and their data directories are lost",
        mechanism: Files,
        scope: Cluster,
        needs: "a cluster started by the drill (cluster.backup = true)",
        heals: "a new cluster is restored from the backup store, on the same ports",
        params: &[],
        proof: "tests/tests/chaos_disaster.rs",
    },
];
