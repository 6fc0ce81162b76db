//! Admits nodes that joined the cluster while this node was unreachable.
//!
//! Such a node is missing from the local catalog, and it may be the catalog leader, the only source of a newer one.
//! When it is rejected as unknown, it therefore sends its address. It is then a peer until the local catalog is
//! current, and from then on only if that catalog lists it as a member. The announced epoch alone admits no node, since
//! a removed node could claim any.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

use actor_types::id::NodeId;
use cluster_base::address::NodeAddress;

use super::TransportShared;

/// The address of an authenticated node that has a newer catalog than this one.
#[derive(Clone, Debug)]
pub struct Introduction {
    pub node: NodeId,
    pub address: NodeAddress,
    /// The epoch of its catalog.
    pub epoch: u64,
}

impl TransportShared {
    pub(super) fn accept_introduction(self: &Arc<Self>, introduction: Introduction) {
        let mut introductions = self.introductions.lock().unwrap_or_else(PoisonError::into_inner);
        // A cluster of one node cannot grow without it, so this is an older copy of the data directory.
        let is_alone = self.peers.read().unwrap_or_else(PoisonError::into_inner).is_empty();
        if is_alone || self.is_peer(introduction.node) || !self.handler.may_have_joined(introduction.node) {
            return;
        }
        let Introduction { node, address, epoch } = introduction.clone();
        tracing::info!(peer = node, %address, epoch, "connecting to a node that joined while this node was unreachable");
        introductions.insert(node, introduction);
        self.add_peers(BTreeMap::from([(node, address)]));
    }
}
