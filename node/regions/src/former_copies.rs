//! Carries erasures to the linked stamps that no longer replicate a tenant but still have a copy of it, as the old
//! cluster has after an online resharding. Runs on the catalog's leader.

use std::collections::BTreeMap;

use actors::id::TenantId;
use actors::level::Level;
use cluster::api::{ErasureQuery, ErasureRecord};
use cluster::catalog::stamps::{ReplicationPhase, Stamps};

use crate::protocol::{LinkRequest, StampStatus};
use crate::{lock, Result, StampError, StampService};

/// From a stamp's last status.
pub(crate) struct PeerCopies {
    /// This stamp's [`Stamps::version`] when it requested the status.
    version: u64,
    phases: BTreeMap<TenantId, ReplicationPhase>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyAction {
    Skip,
    Erase,
    /// The copy is being deleted, or an operator has to delete it.
    AwaitDeletion(ReplicationPhase),
    AwaitContact,
}

/// `phase` is `None` if the stamp has not answered since the tenant's record changed. An unreachable stamp delays an
/// erasure only if the tenant may have moved away from it, because a lost region must not delay all of them.
fn copy_action(phase: Option<ReplicationPhase>, is_down: bool, may_be_origin: bool) -> CopyAction {
    match phase {
        None if is_down && !may_be_origin => CopyAction::Skip,
        // It deletes its copy when it returns.
        Some(phase) if is_down && (phase.is_follower() || phase == ReplicationPhase::Removing) => CopyAction::Skip,
        None => CopyAction::AwaitContact,
        Some(ReplicationPhase::Moved) => CopyAction::Erase,
        Some(phase) if phase.accepts_writes() || phase.is_transient() => CopyAction::Skip,
        Some(phase) => CopyAction::AwaitDeletion(phase),
    }
}

impl StampService {
    pub(crate) fn note_copies(&self, peer: &str, stamps: &Stamps, status: &StampStatus) {
        let phases = status.tenants.iter().map(|(tenant, it)| (*tenant, it.record.phase));
        let copies = PeerCopies {
            version: stamps.version,
            phases: phases.collect(),
        };
        let mut known = lock(&self.peer_copies);
        known.retain(|name, _| stamps.peers.contains_key(name));
        known.insert(peer.to_owned(), copies);
    }

    /// Starts the erasure on those stamps. Returns what it waits for, or `None` once it has finished on all of them.
    pub async fn erase_former_copies(&self, erasure: &ErasureRecord) -> Option<String> {
        let (stamps, tenant) = (self.stamps(), erasure.subject.device.tenant);
        let (record, name) = (stamps.tenants.get(&tenant)?, self.tenant_name(tenant));
        let mut waits = Vec::new();
        for (peer, linked) in &stamps.peers {
            if *peer == record.peer && record.phase != ReplicationPhase::Unreplicated {
                continue;
            }
            let phase = lock(&self.peer_copies)
                .get(peer)
                .filter(|it| it.version >= record.revision)
                .map(|it| *it.phases.get(&tenant).unwrap_or(&ReplicationPhase::Unreplicated));
            let is_down = lock(&self.report).links.get(peer).is_some_and(|it| it.error.is_some());
            let is_witness = record.witness.as_ref().is_some_and(|it| it.stamp == *peer);
            let may_be_origin = record.epoch > 0 && linked.profile.shards < self.cluster.shard_count() && !is_witness;
            let unlink = format!("start that stamp, or run `holdfast stamp unlink {peer}` if it will not return");
            let delete = format!("delete that copy with `holdfast tenant replicate {name} --stop --force` there");
            waits.push(match copy_action(phase, is_down, may_be_origin) {
                CopyAction::Skip => continue,
                CopyAction::AwaitContact => {
                    format!("stamp {peer} may keep a copy of the tenant, and has not answered; {unlink}")
                }
                CopyAction::AwaitDeletion(phase) => {
                    format!("stamp {peer} keeps a copy in the state {}; {delete}", phase.name())
                }
                CopyAction::Erase => match self.erase_moved_copy(peer, erasure).await {
                    Ok(Some(true)) => continue,
                    Ok(Some(false)) => {
                        format!("the erasure is running on stamp {peer}; see `holdfast erase list` there")
                    }
                    Ok(None) => format!(
                        "stamp {peer} cannot erase from its copy of the tenant; finish its upgrade, or {delete}"
                    ),
                    Err(error) => format!("stamp {peer} keeps a copy of the tenant: {error}; {unlink}"),
                },
            });
        }
        (!waits.is_empty()).then(|| waits.join("; "))
    }

    /// Returns whether the erasure has finished there. `None` for an earlier version, which would keep the rows.
    async fn erase_moved_copy(&self, peer: &str, erasure: &ErasureRecord) -> Result<Option<bool>> {
        match self.call_peer::<Level>(peer, LinkRequest::FeatureLevel).await {
            Ok(level) if level >= Level::ARCHIVE_DELETIONS => {}
            Ok(_) | Err(StampError::Conflict(_)) => return Ok(None),
            Err(error) => return Err(error),
        }
        let request = LinkRequest::Erase(Box::new(erasure.clone()));
        self.call_peer(peer, request).await.map(Some)
    }

    /// A stamp from which the tenant has moved no longer passes its erasures on.
    pub(crate) async fn check_erasures_finished(&self, tenant: TenantId, peer: &str) -> Result<()> {
        let query = ErasureQuery {
            tenant,
            id_max: u64::MAX,
            only_unfinished: true,
            limit: 1,
        };
        if self.cluster.read_erasures(query).await?.is_empty() {
            return Ok(());
        }
        Err(StampError::Conflict(format!(
            "an erasure has not finished, and would not reach stamp {peer} after the switchover; see `holdfast erase \
             list`, or add --force and repeat the erasure there"
        )))
    }
}

#[cfg(test)]
mod tests {
    use cluster::catalog::stamps::ReplicationPhase::{Active, Fenced, Moved, Removing, Standby, Unreplicated};

    use super::CopyAction::{AwaitContact, AwaitDeletion, Erase, Skip};
    use super::*;

    #[test]
    fn an_erasure_waits_for_every_stamp_that_may_keep_a_copy() {
        // The stamp's phase, whether it is down, and whether the tenant may have moved away from it.
        for (phase, is_down, may_be_origin, expected) in [
            (Some(Moved), false, true, Erase),
            (Some(Moved), true, false, Erase),
            (Some(Unreplicated), true, true, Skip),
            (Some(Active), false, false, Skip),
            (Some(Fenced), false, false, AwaitDeletion(Fenced)),
            (Some(Removing), false, true, AwaitDeletion(Removing)),
            (Some(Removing), true, false, Skip),
            (Some(Standby), true, false, Skip),
            (Some(Fenced), true, false, AwaitDeletion(Fenced)),
            (None, true, true, AwaitContact),
            (None, false, false, AwaitContact),
            (None, true, false, Skip),
        ] {
            assert_eq!(copy_action(phase, is_down, may_be_origin), expected, "{phase:?}");
        }
    }
}
