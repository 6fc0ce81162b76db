//! Faults in the TLS certificates that nodes use to authenticate each other.

use super::{FaultScope, FaultScope::Cluster, FaultScope::Node, FaultSpec, Mechanism::Files};

const fn certificate(
    id: &'static str,
    does: &'static str,
    scope: FaultScope,
    needs: &'static str,
    heals: &'static str,
) -> FaultSpec {
    FaultSpec {
        id,
        family: "certificates",
        does,
        mechanism: Files,
        scope,
        needs,
        heals,
        params: &[],
        proof: "tests/tests/chaos_faults.rs",
    }
}

pub const FAULTS: &[FaultSpec] = &[
    certificate(
        "certificate.rotate",
        "the root CA and all node certificates are rotated under load, and trust in the old root is removed",
        Cluster,
        "a local cluster; clients with a copy of its ca.pem need the new one afterwards",
        "no cleanup needed: all nodes trust each other's certificates at every step",
    ),
    certificate(
        "certificate.foreign",
        "a node presents a certificate from a root CA that no other node trusts, as after a faulty rollout",
        Node,
        "a local cluster with TLS between nodes",
        "the node gets a new certificate from the cluster's root CA and reloads it without a restart",
    ),
];
