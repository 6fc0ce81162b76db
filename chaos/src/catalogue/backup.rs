//! Faults of the backup: the depot as a node reaches it, and the day on which nothing but the backup is left.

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
        needs: "chaos.allow_drills in the node's configuration, and a depot: without one nobody asks for it",
        heals: "the lease is deleted, or expires inside the node",
        params,
        proof: "node/backup/src/blob_store/fault.rs",
    }
}

pub const FAULTS: &[FaultSpec] = &[
    store_fault(
        "depot.unreachable",
        "the node does not reach the depot of the backups",
        &[],
    ),
    store_fault(
        "depot.slow",
        "each request of the node to the depot takes longer",
        &[Param {
            name: "ms",
            sort: ParamType::Number(1, 60_000),
            default: Some("1000"),
            about: "how much longer",
        }],
    ),
    store_fault("depot.full", "the depot takes nothing more from the node", &[]),
    FaultSpec {
        id: "backup.objects_lost",
        family: "backup",
        does: "every full backup is deleted from the store",
        mechanism: Files,
        scope: Cluster,
        needs: "a cluster that the drill itself starts (cluster.backup = true)",
        heals: "the nodes detect the loss and write new full backups",
        params: &[],
        proof: "tests/tests/chaos_disaster.rs",
    },
    FaultSpec {
        id: "cluster.lost",
        family: "backup",
        does: "kill -9 of all nodes at once, and all their directories are gone",
        mechanism: Files,
        scope: Cluster,
        needs: "a cluster that the drill itself starts (cluster.backup = true)",
        heals: "a new cluster is restored from the depot, on the same ports",
        params: &[],
        proof: "tests/tests/chaos_disaster.rs",
    },
];
