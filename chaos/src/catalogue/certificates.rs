//! Faults of certificates, by which nodes know each other.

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
        "a new root, new certificates for every node, and the former root is trusted no longer, all under load",
        Cluster,
        "a local cluster; clients that keep a copy of its ca.pem need the new one afterwards",
        "nothing to undo: at each step every node trusts what the others show",
    ),
    certificate(
        "certificate.foreign",
        "a node shows a certificate by a root that no other node trusts, as after a mistake in a rollout",
        Node,
        "a local cluster whose nodes speak TLS to each other",
        "it gets a new certificate by the cluster's own root, which it takes over while it runs",
    ),
];
