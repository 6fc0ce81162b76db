//! Decides how much of a changed peer certificate and CA file a node can use without losing a peer.
//!
//! Open connections outlive a change, so a mistake would otherwise show only at the next reconnect.

use std::collections::BTreeSet;

use actors::id::NodeId;
use cluster::transport::tls::PeerIdentity;
use rustls::pki_types::UnixTime;

/// Limits the roots that several unfinished changes accumulate.
const ROOTS_MAX: usize = 64;

/// Tries a TLS handshake with every other member, and returns those with which it fails.
pub type PeerHandshakes<'a> = &'a dyn Fn(&PeerIdentity) -> BTreeSet<NodeId>;

pub(crate) struct PeerRenewalStep {
    pub identity: PeerIdentity,
    /// Why that is not the identity in the files.
    pub obstacle: Option<String>,
}

/// A peer that is unreachable with `current` too does not count.
///
/// Until all peers have the new files, the node trusts the old roots as well as the new ones. Nodes that all get a new
/// CA at once therefore converge, instead of waiting for each other.
pub(crate) fn next_step(current: &PeerIdentity, new: PeerIdentity, failures: PeerHandshakes<'_>) -> PeerRenewalStep {
    let step = |identity, obstacle| PeerRenewalStep { identity, obstacle };
    if is_same(current, &new) {
        return step(new, None);
    }
    let now = UnixTime::now();
    if let (Ok(()), Err(error)) = (current.verify(now), new.verify(now)) {
        let obstacle = format!("peers with these roots would reject the certificate: {error}");
        return step(current.clone(), Some(obstacle));
    }
    let failed = failures(&new);
    if failed.is_empty() {
        return step(new, None);
    }
    let unreachable = failures(current);
    let Some(peer) = failed.difference(&unreachable).next() else {
        return step(new, None);
    };
    let added = new.roots.iter().filter(|root| !current.roots.contains(root));
    let roots = current.roots.iter().chain(added).take(ROOTS_MAX).cloned().collect();
    let mut both = PeerIdentity { key: new.key, roots };
    let obstacle = match failures(&both).difference(&unreachable).next() {
        Some(peer) => {
            both.key = current.key.clone();
            format!("node {peer} does not accept the new certificate; add its root to tls.peer_ca_file on that node")
        }
        None => format!(
            "the CA file lacks the root of node {peer}, so the previous roots stay trusted; renew the \
             certificate of that node"
        ),
    };
    step(both, Some(obstacle))
}

pub(crate) fn is_same(one: &PeerIdentity, other: &PeerIdentity) -> bool {
    one.key.cert == other.key.cert && one.roots == other.roots
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, SystemTime};

    use node_auth::tls::ca::{CertificateSubject, RootCa, Validity};
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use rustls::sign::CertifiedKey;

    use super::*;

    fn validity(hours: u64) -> Validity {
        Validity {
            start: SystemTime::now(),
            lifetime: Duration::from_secs(hours * 3_600),
        }
    }

    fn identity(issuer: &RootCa, roots: &[&RootCa]) -> PeerIdentity {
        let (names, addresses) = (&[], &[]);
        let subject = CertificateSubject::Node {
            id: 1,
            names,
            addresses,
        };
        let issued = issuer.issue(subject, validity(1)).unwrap();
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let key = PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap();
        let provider = rustls::crypto::ring::default_provider();
        PeerIdentity {
            key: Arc::new(CertifiedKey::from_der(vec![der(&issued.certificate_pem)], key, &provider).unwrap()),
            roots: roots.iter().map(|root| der(root.certificate_pem())).collect(),
        }
    }

    fn connects(one: &PeerIdentity, other: &PeerIdentity) -> bool {
        let accepts = |verifier: &PeerIdentity, shown: &PeerIdentity| {
            let (key, roots) = (shown.key.clone(), verifier.roots.clone());
            PeerIdentity { key, roots }.verify(UnixTime::now()).is_ok()
        };
        accepts(one, other) && accepts(other, one)
    }

    /// Runs the watchers of two nodes, which must stay connected. Returns whether each has loaded its files.
    fn converge(mut active: [PeerIdentity; 2], files: &[PeerIdentity; 2]) -> [bool; 2] {
        let mut is_loaded = [false; 2];
        for own in [0, 1, 0, 1, 0, 1] {
            // Node 9 is down.
            let failures = |tried: &PeerIdentity| {
                BTreeSet::from_iter((!connects(tried, &active[1 - own])).then_some(2).into_iter().chain([9]))
            };
            let step = next_step(&active[own], files[own].clone(), &failures);
            is_loaded[own] = step.obstacle.is_none();
            assert_eq!(is_loaded[own], is_same(&step.identity, &files[own]));
            active[own] = step.identity;
            assert!(connects(&active[0], &active[1]));
        }
        is_loaded
    }

    #[test]
    fn no_change_of_the_files_disconnects_two_nodes() {
        let [old, new] = [(); 2].map(|()| RootCa::new("test", validity(2)).unwrap());
        let (only_old, both, only_new) = (&[&old][..], &[&old, &new][..], &[&new][..]);
        for (own, other, expected) in [
            ((&old, only_old), (&old, only_old), [true, true]),
            ((&old, only_new), (&old, only_old), [false, true]),
            ((&new, both), (&old, only_old), [false, true]),
            ((&new, only_new), (&old, only_old), [false, true]),
            ((&new, only_new), (&old, both), [false, true]),
            ((&new, both), (&old, both), [true, true]),
            ((&new, only_new), (&new, only_new), [true, true]),
        ] {
            let files = [own, other].map(|(issuer, roots)| identity(issuer, roots));
            assert_eq!(converge([(); 2].map(|()| identity(&old, only_old)), &files), expected);
        }
    }
}
