//! Detects that this node has lost data that its peers know it had. Peers compare its directory and run with the last
//! ones they saw, and leaders compare its log with the entries it acknowledged. A node without known peers compares its
//! catalog with those of nodes that dial it.
//!
//! This catches what checksums cannot: a truncated log or an older copy of the data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use actors::id::{host_of, NodeId, ShardId};
use actors::shell::supervisor::{StopSignal, TaskError};
use actors::wire::codec;
use tokio::time::Instant;

use super::bootstrap::INITIAL_LISTEN_TIME;
use super::replicas::ReplicaManager;
use crate::catalog::{on_disk, Catalog, CatalogCommand};
use crate::keys;
use crate::payload::PAYLOAD_APP;
use crate::raft::log::{self, GroupLog};
use crate::raft::machine::GroupMeta;
use crate::raft::types::{EntryPayload, RaftEntry};
use crate::requests::replicas::{AckedEntry, ListAckedEntries};
use crate::storage::StateStore;
use crate::transport::HandshakeRejection;

/// How long a starting node waits for unreachable peers before it opens its replicas.
const FIRST_CONTACT: Duration = Duration::from_millis(600);
const POLL: Duration = Duration::from_millis(10);
/// Interval for checking with newly connected peers.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// Rejections by nodes from another history are counted over this time, in which each of them dials at least once.
const REJECTION_WINDOW: Duration = Duration::from_secs(2);

/// The boot id of each peer at its last check.
type CheckedPeers = BTreeMap<NodeId, u64>;

impl ReplicaManager {
    /// Checks with the reachable peers before any replica starts. Returns the reason if this node must be quarantined.
    pub async fn first_contact(&self) -> io::Result<Option<String>> {
        let others: Vec<NodeId> = self.others();
        let alone = others.is_empty();
        let deadline = Instant::now() + if alone { INITIAL_LISTEN_TIME } else { FIRST_CONTACT };
        loop {
            if let Some(reason) = self.quarantine_reason()? {
                return Ok(Some(reason));
            }
            let all = !alone && others.iter().all(|id| self.peers.is_connected(*id));
            if all || Instant::now() >= deadline {
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        match self.outnumbered() {
            Some(reason) => Ok(Some(reason)),
            None => self.compare(&mut CheckedPeers::new()).await,
        }
    }

    /// Keeps checking with peers that connect after startup.
    pub async fn watch_for_stale_data(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        if self.rpc.service.quarantine.is_some() {
            // Already quarantined.
            return Ok(());
        }
        let (mut checked, mut counted_at) = (CheckedPeers::new(), Instant::now());
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = crate::aligned_tick::sleep(CHECK_INTERVAL) => {}
            }
            // An empty directory is checked during bootstrap.
            if !self.peers.is_confirmed() {
                continue;
            }
            let mut reason = self.quarantine_reason()?;
            if reason.is_none() && counted_at.elapsed() >= REJECTION_WINDOW {
                counted_at = Instant::now();
                reason = self.outnumbered();
            }
            let reason = match reason {
                Some(reason) => Some(reason),
                None => self.compare(&mut checked).await?,
            };
            if let Some(reason) = reason {
                self.damage_handler.quarantine("directory", reason);
            }
        }
    }

    /// The reason this directory must be quarantined, according to authenticated peers.
    fn quarantine_reason(&self) -> io::Result<Option<String>> {
        match self.peer_rejection() {
            Some(reason) => Ok(Some(reason)),
            None => self.detect_pre_growth_copy(),
        }
    }

    /// Detects a directory that a majority has rejected because of a restore, since the last call.
    fn outnumbered(&self) -> Option<String> {
        is_majority(&self.transport.take_other_histories(), &self.others()).then(|| {
            format!(
                "node {} is registered with a different data directory than {}: this one is from before a restore, or \
                 from another restore than those of the other nodes",
                self.peers.me.node,
                self.env.config.data_dir.display()
            )
        })
    }

    /// Detects a copy from before the cluster grew, which knows no peers and would form a quorum alone. Its run number
    /// may look valid, but the unknown nodes that dial it have a newer catalog.
    fn detect_pre_growth_copy(&self) -> io::Result<Option<String>> {
        let Some(unknown_peer) = self.peers.unknown_peer().filter(|_| self.others().is_empty()) else {
            return Ok(None);
        };
        let log = GroupLog::open(ShardId::CATALOG, self.log.clone())?;
        let known = latest_catalog(&log, &*self.state)?;
        let alone = known.present().all(|(id, _)| id == self.peers.me.node);
        if !alone || unknown_peer.epoch <= known.epoch {
            return Ok(None);
        }
        // With an empty ledger, the node would exit instead of being quarantined.
        self.ledger
            .learn(std::iter::once((unknown_peer.node, unknown_peer.uuid)));
        Ok(Some(format!(
            "{} is an older copy of the data directory of node {}: it knows of no other node, and node {} has a later \
             catalog; the copy lacks writes acknowledged since",
            self.env.config.data_dir.display(),
            self.peers.me.node,
            unknown_peer.node
        )))
    }

    /// The reason a peer permanently rejects this node, if any.
    pub fn peer_rejection(&self) -> Option<String> {
        let by_peer = |reason| self.transport.counters().refused_by_authenticated_peer_for(reason) > 0;
        let (node, dir) = (self.peers.me.node, self.env.config.data_dir.display());
        if by_peer(HandshakeRejection::Ledger) {
            return Some(format!(
                "node {node} is registered with a different data directory than {dir}; this one lacks its Raft log"
            ));
        }
        by_peer(HandshakeRejection::OlderCopy).then(|| {
            format!(
                "{dir} is an older copy (or a copy) of the data directory of node {node}: peers have seen a later \
                 run, and the copy lacks writes acknowledged since"
            )
        })
    }

    async fn compare(&self, checked: &mut CheckedPeers) -> io::Result<Option<String>> {
        for peer in self.others() {
            let Some(link) = self.peers.link(peer) else { continue };
            if checked.get(&peer) == Some(&link.boot) {
                continue;
            }
            let request = ListAckedEntries {
                node: self.peers.me.node,
            };
            if let Ok(known) = self.rpc.node(peer, request, REQUEST_TIMEOUT).await {
                checked.insert(peer, link.boot);
                for acked in known {
                    if let Some(reason) = self.missing_acked_entry(peer, &acked)? {
                        return Ok(Some(reason));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Describes an entry that this node acknowledged to a leader but no longer has.
    fn missing_acked_entry(&self, leader: NodeId, acked: &AckedEntry) -> io::Result<Option<String>> {
        let AckedEntry { shard, term, at } = *acked;
        let applied = || applied_on_disk(&*self.state, shard);
        if log::contains_entry(&*self.log, shard, at.term, at.index)? != Some(false) || applied()? >= at.index {
            return Ok(None);
        }
        let discarded = crate::raft::retire::retired(&*self.log, shard)?.and_then(|retired| retired.floor);
        if discarded >= Some(log::log_id(at.term, at.index)) {
            return Ok(None);
        }
        let watermark = log::watermark(&*self.log, shard)?;
        // A later leader may have truncated the entry. The term only grows, so read it after the log.
        if watermark.term > term {
            return Ok(None);
        }
        Ok(Some(format!(
            "this node acknowledged entry {} of term {} to node {leader}, the leader of shard {shard}, but its log \
             ends at {}: the log was truncated, or an older copy was restored",
            at.index, at.term, watermark.last
        )))
    }

    fn others(&self) -> Vec<NodeId> {
        self.transport.peers()
    }
}

/// Whether the rejecting nodes are a majority of a node's peers. Fewer prove nothing, and neither do former members: old
/// disks would otherwise quarantine a whole restored cluster. Two halves reject each other, so that they do not both
/// acknowledge writes. Hosts are compared, because a restore gives a host that had rejoined its configured id again.
fn is_majority(rejecting: &BTreeSet<NodeId>, peers: &[NodeId]) -> bool {
    let rejecting: BTreeSet<NodeId> = rejecting.iter().copied().map(host_of).collect();
    let peers: BTreeSet<NodeId> = peers.iter().copied().map(host_of).collect();
    if peers.is_empty() {
        // The node may have been restored into a cluster that has grown.
        return rejecting.len() > 1;
    }
    rejecting.intersection(&peers).count() * 2 > peers.len()
}

fn applied_on_disk(state: &dyn StateStore, shard: ShardId) -> io::Result<u64> {
    let Some(bytes) = state.get(&keys::meta(shard))? else {
        return Ok(0);
    };
    let meta: GroupMeta =
        codec::decode(&bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))?;
    Ok(meta.applied_index())
}

/// The stored catalog, with the highest epoch that it could reach once its whole log is applied.
fn latest_catalog(log: &GroupLog, state: &dyn StateStore) -> io::Result<Catalog> {
    // Read in this order, so that concurrently applied entries are counted twice rather than missed.
    let applied = applied_on_disk(state, ShardId::CATALOG)?;
    let ahead = log.entries(applied + 1, u64::MAX, usize::MAX)?;
    let mut catalog = on_disk(state)?;
    catalog.epoch += ahead.iter().filter(|entry| may_raise_epoch(entry)).count() as u64;
    Ok(catalog)
}

/// Whether the entry may change the catalog itself and increment its epoch. Memberships, barriers, audit records and
/// separately stored state do not.
fn may_raise_epoch(entry: &RaftEntry) -> bool {
    let EntryPayload::Normal(payload) = &entry.payload else {
        return false;
    };
    let Some((&PAYLOAD_APP, command)) = payload.0.split_first() else {
        return false;
    };
    let command = match codec::decode(command) {
        Ok(CatalogCommand::Audited { command, .. }) => *command,
        Ok(command) => command,
        // Assume that an unknown command does.
        Err(_) => return true,
    };
    !matches!(
        command,
        CatalogCommand::Access(_)
            | CatalogCommand::Tenants(_)
            | CatalogCommand::UseRoot(_)
            | CatalogCommand::RaiseLevel(_)
            | CatalogCommand::Jobs(_)
            | CatalogCommand::Erasures(_)
            | CatalogCommand::GroupWindows(_)
            | CatalogCommand::Images(_)
            | CatalogCommand::Definitions(_)
            | CatalogCommand::AuditNotes { .. }
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use actors::audit::{AuditOrigin, AuditRetention};
    use actors::level::Level;
    use actors::time::Timestamp;
    use bytes::Bytes;
    use openraft::storage::{IOFlushed, RaftLogStorage as _};

    use super::*;
    use crate::audit::AuditContext;
    use crate::catalog::AccessChange;
    use crate::keys::KeySpace;
    use crate::raft::machine::PAYLOAD_BARRIER;
    use crate::raft::types::TypeConfig;
    use crate::storage::memory::{MemoryLog, MemoryState};
    use crate::storage::{StateBatch, StateOp};
    use crate::testing::{log_id, normal, run};

    const KEEP: AuditRetention = AuditRetention {
        records_max: 1,
        age_secs: 1,
    };

    fn drain() -> CatalogCommand {
        CatalogCommand::SetDraining {
            node: 1,
            draining: true,
        }
    }

    fn revoke() -> CatalogCommand {
        CatalogCommand::Access(AccessChange::RevokeToken { id: "ci".into() })
    }

    fn audited(command: CatalogCommand) -> CatalogCommand {
        let checked = AuditContext {
            by: AuditOrigin::default(),
            at: Timestamp(1),
            keep: KEEP,
        };
        CatalogCommand::Audited {
            asked: Box::new(checked),
            command: Box::new(command),
        }
    }

    fn payload(command: &CatalogCommand) -> Bytes {
        let mut payload = vec![PAYLOAD_APP];
        codec::encode_into(&mut payload, command);
        Bytes::from(payload)
    }

    /// The epoch that a catalog at epoch 4, applied up to entry 6, could reach with these further commands.
    fn epoch_with(commands: &[CatalogCommand]) -> u64 {
        // Applied entries are not counted again.
        let applied = (0..=6).map(|_| payload(&drain()));
        let barrier = Bytes::from_static(&[PAYLOAD_BARRIER]);
        let payloads = applied.chain(commands.iter().map(payload)).chain([barrier]);
        let entries = (0..).zip(payloads).map(|(index, payload)| normal(1, index, payload));
        let entries: Vec<RaftEntry> = entries.collect();
        let shard = ShardId::CATALOG;
        let mut log = GroupLog::open(shard, Arc::new(MemoryLog::new())).unwrap();
        run(async { log.append(entries, IOFlushed::<TypeConfig>::noop()).await.unwrap() });

        let state = MemoryState::new();
        let meta = GroupMeta {
            applied: Some(log_id(1, 6)),
            ..GroupMeta::default()
        };
        let catalog = Catalog {
            epoch: 4,
            ..Catalog::default()
        };
        let row = KeySpace { shard, generation: 0 }.key(crate::state_kinds::RowKind::Catalog);
        let rows = [
            (keys::meta(shard), codec::encode(&meta)),
            (row, codec::encode(&catalog)),
        ];
        let ops = rows.map(|(key, value)| StateOp::Put { key, value }).into();
        state.write(StateBatch { ops }).unwrap();
        latest_catalog(&log, &state).unwrap().epoch
    }

    #[test]
    fn only_a_majority_from_another_history_outnumbers_a_node() {
        let cases: [(&[NodeId], &[NodeId], bool); 13] = [
            (&[2], &[2], true),
            (&[2], &[2, 3, 4], false),
            (&[2, 3], &[2, 3, 4], true),
            (&[2], &[], false),
            (&[2, 3], &[], true),
            (&[3], &[2, 3], false),
            (&[2, 3], &[2, 3], true),
            (&[4, 5], &[2, 3], false),
            (&[4, 5], &[2, 3, 4, 5], false),
            (&[3, 4, 5], &[2, 3, 4, 5], true),
            (&[2, 3], &[3, 1_000_002], true),
            (&[3, 1_000_002], &[2, 3], true),
            (&[2, 1_000_002], &[2, 3], false),
        ];
        for (rejecting, peers, expected) in cases {
            let rejecting: BTreeSet<NodeId> = rejecting.iter().copied().collect();
            assert_eq!(is_majority(&rejecting, peers), expected, "{rejecting:?}, {peers:?}");
        }
    }

    /// A node killed right after admitting its first peer has that change only in its log.
    #[test]
    fn latest_epoch_counts_unapplied_entries() {
        assert_eq!(epoch_with(&[]), 4);
        assert_eq!(epoch_with(&[drain(), audited(drain()), drain()]), 7);
    }

    /// Otherwise unrelated entries would make an older copy appear current.
    #[test]
    fn unrelated_entries_do_not_raise_epoch() {
        let noted = CatalogCommand::AuditNotes {
            at: Timestamp(1),
            keep: KEEP,
            notes: Vec::new(),
        };
        assert_eq!(epoch_with(&[noted, revoke(), audited(revoke()), drain()]), 5);
        assert_eq!(epoch_with(&[CatalogCommand::RaiseLevel(Level::JOBS)]), 4);
    }
}
