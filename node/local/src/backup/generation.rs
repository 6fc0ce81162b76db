//! Decides whether a restored node bootstraps a new cluster or joins the one that the other machines have started.
//!
//! Node uuids are derived from the restored state and a salt: the names of the backups with this cluster id. A restored
//! cluster adds a backup when it starts, so a second restore gets different uuids. A machine that is restored late must
//! exclude that backup to derive the uuids that its peers expect.

use std::time::Duration;

use actors::id::NodeId;
use actors::time::Timestamp;
use cluster::services::backup::{node_uuid, RestoredGroup};
use node_backup::inventory::histories;
use node_backup::restore::BackupRestoreRequest;
use node_backup::{progress_file, BackupHistory};
use node_base::clock;
use node_command::failure::{CliError, Exit};
use node_command::progress;
use node_config::NodeConfig;
use tokio::net::TcpStream;

use super::selection::written_at;
use super::store::store_failure;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A backup without progress for this many intervals is not being written by a running cluster.
const ACTIVE_INTERVALS: u32 = 6;

pub struct RestoreGeneration {
    pub salt: String,
    /// The other machines are already running.
    pub joins: bool,
}

impl RestoreGeneration {
    /// Determines the salt and whether this node joins running peers.
    pub async fn determine(
        config: &NodeConfig,
        request: &BackupRestoreRequest,
        groups: &[RestoredGroup],
    ) -> Result<Self, CliError> {
        let backups = histories(&request.store, Some(&config.cluster.id))
            .await
            .map_err(store_failure)?;
        let new = Self {
            salt: salt(&backups, None),
            joins: false,
        };
        let members = &config.cluster.members;
        let (Some(me), Some(first), 2..) = (
            config.node.id,
            members.iter().map(|member| member.id).min(),
            members.len(),
        ) else {
            return Ok(new);
        };
        let peer = running_peer(config).await;
        if let Some(started) = started_from(&backups, (&config.cluster.id, first), groups) {
            let own_progress = progress_file::read_for_nodes(&request.store, started, &[me])
                .await
                .map_err(store_failure)?;
            match (own_progress.is_empty(), peer) {
                (true, Some(_)) => {
                    return Ok(Self {
                        salt: salt(&backups, Some(started)),
                        joins: true,
                    })
                }
                (true, None) => return Err(peers_are_down(started)),
                (false, _) => {}
            }
        }
        let Some(peer) = peer else { return Ok(new) };
        let active_since = before_now(config.backup.interval * ACTIVE_INTERVALS);
        for backup in backups.iter().filter(|backup| **backup != request.history) {
            if written_at(&request.store, backup).await? > Some(active_since) {
                return Err(would_be_rejected(me, peer, backup));
            }
        }
        progress::warn(&format!(
            "warning: node {peer} is running; it accepts this node only if it was restored to the same time. A node \
             of a running cluster is replaced with `holdfast cluster repair {me}`, not restored"
        ));
        Ok(new)
    }
}

fn before_now(duration: Duration) -> Timestamp {
    clock::now().minus_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

fn salt(backups: &[BackupHistory], without: Option<&BackupHistory>) -> String {
    let counted = backups.iter().filter(|backup| Some(*backup) != without);
    counted
        .map(|backup| backup.folder.as_str())
        .collect::<Vec<_>>()
        .join(" ")
}

/// The backup of the cluster that was started from this same restore. Its name contains its first node's uuid.
fn started_from<'a>(
    backups: &'a [BackupHistory],
    (cluster_id, first): (&str, NodeId),
    groups: &[RestoredGroup],
) -> Option<&'a BackupHistory> {
    backups.iter().find(|backup| {
        let uuid = format!(
            "{:032x}",
            node_uuid(cluster_id, &salt(backups, Some(backup)), first, groups)
        );
        backup.folder == format!("{cluster_id}-{}", &uuid[..8])
    })
}

/// Another member that accepts connections on its peer port.
async fn running_peer(config: &NodeConfig) -> Option<NodeId> {
    for member in config
        .cluster
        .members
        .iter()
        .filter(|member| Some(member.id) != config.node.id)
    {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(member.peer.to_string())).await;
        if matches!(connected, Ok(Ok(_))) {
            return Some(member.id);
        }
    }
    None
}

fn peers_are_down(started: &BackupHistory) -> CliError {
    CliError::new(Exit::Unavailable, "no other node of the cluster is running")
        .because(format!(
            "other machines were restored to this time and started without this one; their backup is {}",
            started.folder
        ))
        .advise("start the other nodes (restore them first if they lost their data), then run this command again")
}

fn would_be_rejected(me: NodeId, peer: NodeId, backup: &BackupHistory) -> CliError {
    CliError::new(Exit::BadInput, "the running cluster would reject this node")
        .because(format!(
            "node {peer} is running and backup {} is being written; that cluster was restored to another state, or \
             this node was part of it before",
            backup.folder
        ))
        .advise(format!(
            "use the same --to as on the other machines, or replace this node with `holdfast cluster repair {me}`"
        ))
}

#[cfg(test)]
mod tests {
    use actors::id::ShardId;
    use cluster::services::backup::RaftPosition;

    use super::*;

    fn state(index: u64) -> [RestoredGroup; 1] {
        [RestoredGroup {
            shard: ShardId(0),
            position: RaftPosition { term: 1, index },
            devices: 0,
            erased: 0,
        }]
    }

    /// Adds the backup of a cluster that is restored to `state(7)` and started.
    fn start(backups: &mut Vec<BackupHistory>) -> BackupHistory {
        let uuid = format!("{:032x}", node_uuid("plant", &salt(backups, None), 1, &state(7)));
        let started = BackupHistory::named(&format!("plant-{}", &uuid[..8]));
        backups.push(started.clone());
        backups.sort();
        started
    }

    #[test]
    fn late_node_finds_cluster_restored_to_same_state() {
        let mut backups = vec![BackupHistory::named("plant-0a1b2c3d")];
        assert_eq!(started_from(&backups, ("plant", 1), &state(7)), None);
        for _ in 0..3 {
            let started = start(&mut backups);
            assert_eq!(started_from(&backups, ("plant", 1), &state(7)), Some(&started));
            assert_eq!(started_from(&backups, ("plant", 1), &state(8)), None);
        }
    }
}
