//! Bootstrap data that a node needs before it has a catalog: its future ID, its peers' addresses, and whether it is a
//! shard's only voter.
//!
//! Stored in one file next to the stores and replaced atomically. It is a cache; the catalog is authoritative.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use actor_types::id::NodeId;
use actor_types::wire::codec;
use cluster_base::address::NodeAddress;
use serde::{Deserialize, Serialize};

use super::file;

pub const FILE: &str = "nodes";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeers {
    /// The UUID of a joining directory. A repeated join request with the same UUID gets the same node ID.
    pub joining_as: Option<u128>,
    /// The node ID and shard count assigned at admission.
    pub admitted: Option<(NodeId, u16)>,
    /// Last known peer addresses. Empty if none are known yet.
    pub peers: BTreeMap<NodeId, NodeAddress>,
    /// This node is the only voter of some shard, so data lost on this disk cannot be recovered from peers.
    pub sole: bool,
}

impl KnownPeers {
    /// Returns the default if the file does not exist.
    pub fn read(dir: &Path) -> io::Result<Self> {
        match file::read(&dir.join(FILE))? {
            Some(body) => codec::decode(&body).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string())),
            None => Ok(Self::default()),
        }
    }

    /// Whether some shard has its only voter in `dir`.
    pub fn is_sole(dir: &Path) -> bool {
        Self::read(dir).is_ok_and(|known| known.sole)
    }

    pub fn write(&self, dir: &Path) -> io::Result<()> {
        file::replace(&dir.join(FILE), &codec::encode(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_peers_round_trip_and_corrupt_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(KnownPeers::read(dir.path()).unwrap(), KnownPeers::default());
        let known = KnownPeers {
            joining_as: Some(7),
            admitted: Some((4, 16)),
            peers: BTreeMap::from([
                (1, "127.0.0.1:7400".parse().unwrap()),
                (2, "node-2:7400".parse().unwrap()),
            ]),
            sole: true,
        };
        assert!(!KnownPeers::is_sole(dir.path()));
        known.write(dir.path()).unwrap();
        assert_eq!(KnownPeers::read(dir.path()).unwrap(), known);
        assert!(KnownPeers::is_sole(dir.path()));
        std::fs::write(dir.path().join(FILE), b"nonsense").unwrap();
        assert_eq!(
            KnownPeers::read(dir.path()).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}
