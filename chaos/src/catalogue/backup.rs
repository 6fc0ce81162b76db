//! Faults of the backup: the depot as a node reaches it, and the day on which nothing but the backup is left.

use super::{
    Entry,
    Mechanism::{Files, Lease},
    Param,
    Scope::{Cluster, Node},
    Sort,
};

const fn depot(id: &'static str, does: &'static str, params: &'static [Param]) -> Entry {
    Entry {
        id,
        family: "backup",
        does,
        mechanism: Lease,
        scope: Node,
        needs: "chaos.allow_drills in the node's configuration, and a depot: without one nobody asks for it",
        heals: "the lease is deleted, or expires inside the node",
        params,
        proof: "node/backup/src/depot/fault.rs",
    }
}

pub const FAULTS: &[Entry] = &[
    depot(
        "depot.unreachable",
        "the node does not reach the depot of the backups",
        &[],
    ),
    depot(
        "depot.slow",
        "each request of the node to the depot takes longer",
        &[Param {
            name: "ms",
            sort: Sort::Number(1, 60_000),
            default: Some("1000"),
            about: "how much longer",
        }],
    ),
    depot("depot.full", "the depot takes nothing more from the node", &[]),
    Entry {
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
    Entry {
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
