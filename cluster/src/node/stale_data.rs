//! Detects that this node lacks data that its peers remember: peers compare its directory and run with the last
//! ones they met, and leaders compare its log with the entries it has acknowledged. A node that knows no peers is
//! compared with the catalog of the nodes that dial it.
//!
//! Catches what no checksum can: a log whose end is missing, and an older copy of a directory.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::shell::supervisor::{StopSignal, TaskError};
use actors::wire::codec;

use super::bootstrap::INITIAL_LISTEN_TIME;
use super::replicas::ReplicaManager;
use crate::catalog::{on_disk, Catalog, CatalogCommand};
use crate::raft::log::{self, GroupLog};
use crate::raft::machine::{GroupMeta, PAYLOAD_APP};
use crate::raft::types::{EntryPayload, RaftEntry};
use crate::requests::replicas::{AckedEntry, ListAckedEntries};
use crate::storage::{keys, StateStore};
use crate::transport::HandshakeRejection;

/// How long a starting node waits for peers that do not answer, before it opens its replicas.
const FIRST_CONTACT: Duration = Duration::from_millis(600);
const POLL: Duration = Duration::from_millis(10);
/// How often peers that have come since are asked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// By peer: the run that was asked last.
type CheckedPeers = BTreeMap<NodeId, u64>;

impl ReplicaManager {
    /// Before any replica takes part: hears what the peers that can be reached remember of this
    /// node. Returns why it must not take part, if so.
    ///
    /// # Errors
    /// The own log cannot be read.
    pub async fn first_contact(&self) -> io::Result<Option<String>> {
        let others: Vec<NodeId> = self.others();
        let alone = others.is_empty();
        let deadline = tokio::time::Instant::now() + if alone { INITIAL_LISTEN_TIME } else { FIRST_CONTACT };
        loop {
            if let Some(reason) = self.quarantine_reason()? {
                return Ok(Some(reason));
            }
            let all = !alone && others.iter().all(|id| self.peers.is_connected(*id));
            if all || tokio::time::Instant::now() >= deadline {
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        self.compare(&mut CheckedPeers::new()).await
    }

    /// Goes on asking peers that were not there at the start, for as long as the node runs.
    ///
    /// # Errors
    /// The own log cannot be read.
    pub async fn watch_for_stale_data(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        if self.rpc.service.quarantine.is_some() {
            // It takes no part already.
            return Ok(());
        }
        let mut checked = CheckedPeers::new();
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = crate::aligned_tick::sleep(CHECK_INTERVAL) => {}
            }
            let reason = match self.quarantine_reason()? {
                // A directory that never took part is judged where it waits to.
                Some(reason) => Some(reason),
                None => self.compare(&mut checked).await?,
            };
            if let Some(reason) = reason {
                self.damage_handler.quarantine("directory", reason);
            }
        }
    }

    /// Why this directory must not take part, by the word of nodes that have proven themselves.
    fn quarantine_reason(&self) -> io::Result<Option<String>> {
        match self.peer_rejection() {
            Some(reason) => Ok(Some(reason)),
            None => self.detect_pre_growth_copy(),
        }
    }

    /// A copy from before the cluster grew knows nobody, and would be a majority by itself. Its run may
    /// pass for the node's next one; but those that it does not know have a later catalog.
    fn detect_pre_growth_copy(&self) -> io::Result<Option<String>> {
        let Some(unknown_peer) = self.peers.stranger().filter(|_| self.others().is_empty()) else {
            return Ok(None);
        };
        let log = GroupLog::open(ShardId::CATALOG, self.log.clone())?;
        let known = latest_catalog(&log, &*self.state)?;
        let alone = known.present().all(|(id, _)| id == self.peers.me.node);
        if !alone || unknown_peer.epoch <= known.epoch {
            return Ok(None);
        }
        // A node that has met nobody ends instead of being quarantined.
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

    /// Why peers refuse this node for good, if one does.
    pub fn peer_rejection(&self) -> Option<String> {
        let by_peer = |reason| self.transport.counters().disowned_for(reason) > 0;
        let (node, dir) = (self.peers.me.node, self.env.config.data_dir.display());
        if by_peer(HandshakeRejection::Ledger) {
            return Some(format!(
                "node {node} is registered with a different data directory than {dir}; this one lacks its Raft log"
            ));
        }
        by_peer(HandshakeRejection::OlderCopy).then(|| {
            format!(
                "{dir} is an older copy (or a copy) of the data directory of node {node}: peers have met a later run, \
                 and the copy lacks writes acknowledged since"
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

    /// What a leader knows to be on this disk, and is not.
    fn missing_acked_entry(&self, leader: NodeId, acked: &AckedEntry) -> io::Result<Option<String>> {
        let AckedEntry { shard, term, at } = *acked;
        let applied = || applied_on_disk(&*self.state, shard);
        if log::contains_entry(&*self.log, shard, at.term, at.index)? != Some(false) || applied()? >= at.index {
            return Ok(None);
        }
        let watermark = log::watermark(&*self.log, shard)?;
        // A later leader may have cut what an earlier one had sent. Read after the log: it only grows.
        if watermark.term > term {
            return Ok(None);
        }
        Ok(Some(format!(
            "node {leader}, the leader of shard {shard}, has this node's word for entry {} of term {}, but its log \
             ends at {}: its end was lost, or an older copy was put back",
            at.index, at.term, watermark.last
        )))
    }

    fn others(&self) -> Vec<NodeId> {
        self.transport.peers()
    }
}

fn applied_on_disk(state: &dyn StateStore, shard: ShardId) -> io::Result<u64> {
    let Some(bytes) = state.get(&keys::meta(shard))? else {
        return Ok(0);
    };
    let meta: GroupMeta =
        codec::decode(&bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e.to_string()))?;
    Ok(meta.applied_index())
}

/// The catalog as it lies here, but of the latest epoch that it can have once all of its log is applied.
fn latest_catalog(log: &GroupLog, state: &dyn StateStore) -> io::Result<Catalog> {
    // In this order: what is applied meanwhile is counted twice, not left out.
    let applied = applied_on_disk(state, ShardId::CATALOG)?;
    let ahead = log.entries(applied + 1, u64::MAX, usize::MAX)?;
    let mut catalog = on_disk(state)?;
    catalog.epoch += ahead.iter().filter(|entry| may_raise_epoch(entry)).count() as u64;
    Ok(catalog)
}

/// Whether the entry may change the catalog itself, which raises its epoch by one. Most do not: memberships
/// and barriers, what the audit log is told, and the documents beside the catalog.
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
        // Nobody can say what it does.
        Err(_) => return true,
    };
    !matches!(
        command,
        CatalogCommand::Access(_)
            | CatalogCommand::Tenants(_)
            | CatalogCommand::UseRoot(_)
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
    use actors::time::Timestamp;
    use bytes::Bytes;
    use openraft::storage::{IOFlushed, RaftLogStorage as _};

    use super::*;
    use crate::audit::AuditContext;
    use crate::catalog::AccessChange;
    use crate::raft::machine::PAYLOAD_BARRIER;
    use crate::raft::types::TypeConfig;
    use crate::storage::keys::KeySpace;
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

    /// The epoch that a catalog of epoch 4, applied up to the entry 6, can have with these after it.
    fn epoch_with(commands: &[CatalogCommand]) -> u64 {
        // What is applied counts no more, whatever it was.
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
        let row = KeySpace { shard, generation: 0 }.extra(b"catalog");
        let rows = [
            (keys::meta(shard), codec::encode(&meta)),
            (row, codec::encode(&catalog)),
        ];
        let ops = rows.map(|(key, value)| StateOp::Put { key, value }).into();
        state.write(StateBatch { ops }).unwrap();
        latest_catalog(&log, &state).unwrap().epoch
    }

    /// A node that was killed right after it had let in the first other one knows it from its log only.
    #[test]
    fn latest_epoch_counts_unapplied_entries() {
        assert_eq!(epoch_with(&[]), 4);
        assert_eq!(epoch_with(&[drain(), audited(drain()), drain()]), 7);
    }

    /// Or an older copy would pass for as late as the others' catalog, by what was noted in it.
    #[test]
    fn unrelated_entries_do_not_raise_epoch() {
        let noted = CatalogCommand::AuditNotes {
            at: Timestamp(1),
            keep: KEEP,
            notes: Vec::new(),
        };
        assert_eq!(epoch_with(&[noted, revoke(), audited(revoke()), drain()]), 5);
    }
}
