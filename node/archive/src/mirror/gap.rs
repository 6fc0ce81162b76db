//! Tells operators and queries whether a stamp lacks archived history.

use actors::id::TenantId;
use cluster::catalog::stamps::{ReplicationPhase, TenantReplication};
use node_api::stamps::HistoryGapView;
use serde::{Deserialize, Serialize};

use super::peer::{PeerError, PeerRequest};
use super::plan::column_edits;
use crate::error::{ArchiveError, Result};
use crate::manifest::Manifest;
use crate::tenant::TenantArchive;
use crate::Archive;

const INCOMPLETE: &str = "the standby's archived history is incomplete";
/// Starts the reason if the archive is paused or its store fails. The other stamp compares it.
const UNUSABLE: &str = "the standby's archived history is incomplete: on the standby";
const GIVE_UP: &str = "if that stamp's archive is lost, confirm it with `holdfast archive adopt --yes`";

/// A standby's answer to [`PeerRequest::History`].
#[derive(Serialize, Deserialize)]
pub(super) struct StandbyHistory {
    /// The reason, and whether the gap closes by itself.
    gap: Option<(String, bool)>,
    column_edits: u64,
    /// The id of the archive that it last copied.
    source: Option<String>,
    /// Whether changes of the active stamp do not reach it.
    is_blocked: bool,
}

fn gap(reason: String, is_closing: bool) -> HistoryGapView {
    HistoryGapView { reason, is_closing }
}

impl Archive {
    /// Why the standby, or this stamp after a takeover, lacks archived history. `None` if nothing is missing. Without
    /// `asks_standby`, the active stamp reports only on itself.
    pub async fn history_gap(&self, tenant: TenantId, asks_standby: bool) -> Option<HistoryGapView> {
        let archive = self.tenant(tenant).ok().filter(|_| asks_standby || self.is_enabled())?;
        if !self.is_enabled() {
            return archive.standby_failure(false).await.map(|reason| gap(reason, false));
        }
        let unknown = |error| Some(gap(format!("failed to check the archived history: {error}"), false));
        archive.history_gap(asks_standby).await.unwrap_or_else(unknown)
    }

    /// Makes the standby read its store now, and returns why it cannot use it. `None` also if it does not answer.
    pub async fn standby_failure(&self, tenant: TenantId) -> Option<String> {
        self.tenant(tenant).ok()?.standby_failure(true).await
    }
}

impl TenantArchive {
    async fn standby_failure(&self, probes_store: bool) -> Option<String> {
        let history = match self.replication().filter(|_| self.can_mirror())?.phase {
            ReplicationPhase::Standby => self.standby_history(probes_store).await.ok()?,
            phase if phase.is_source() => self.call_peer(PeerRequest::History { probes_store }).await.ok()?,
            _ => return None,
        };
        let (reason, _) = history.gap?;
        reason.starts_with(UNUSABLE).then_some(reason)
    }

    async fn history_gap(&self, asks_standby: bool) -> Result<Option<HistoryGapView>> {
        let Some(record) = self.replication() else {
            return Ok(None);
        };
        if record.phase == ReplicationPhase::Standby && self.can_mirror() {
            let history = self.standby_history(false).await?;
            return Ok(history.gap.map(|(reason, is_closing)| gap(reason, is_closing)));
        }
        if !record.phase.accepts_writes() {
            return Ok(None);
        }
        let own = self.manifest().await?;
        let found = active_gap(&own, &record, asks_standby);
        if found.is_some() || !asks_standby {
            return Ok(found);
        }
        let answer = if self.can_mirror() {
            self.call_peer::<StandbyHistory>(PeerRequest::History { probes_store: false })
                .await
        } else {
            Err(PeerError::Unsupported)
        };
        let found = match answer {
            Ok(StandbyHistory { gap: Some(found), .. }) => Some(gap(found.0, found.1)),
            // The standby may not have noticed an adoption yet.
            Ok(history) if history.source.is_some() && history.source.as_ref() != own.mirror().map(|it| &it.id) => {
                let reason = format!("{INCOMPLETE}: it has not copied the adopted files");
                Some(gap(reason, !history.is_blocked))
            }
            Ok(history) => (history.column_edits != column_edits(&own.schema)).then(|| {
                gap(
                    "the standby's archive does not have the changed columns yet".to_owned(),
                    !history.is_blocked,
                )
            }),
            Err(PeerError::Unavailable(reason)) => return Err(ArchiveError::Unavailable(reason)),
            Err(error) => Some(gap(format!("{INCOMPLETE}: {}", ArchiveError::from(error)), false)),
        };
        Ok(found.filter(|gap| is_reported(gap, &own)))
    }

    /// The periodic check sets no `probes_store`, because stores charge for each listing.
    pub(super) async fn standby_history(&self, probes_store: bool) -> Result<StandbyHistory> {
        let (record, manifest) = (
            self.replication().ok_or(ArchiveError::Conflict)?,
            self.manifest().await?,
        );
        let mut found = standby_gap(&manifest, &record);
        let is_blocked = self.is_paused() || manifest.mirror().is_some_and(|state| state.obstacle.is_some());
        // After a rollback of its disks or a failure of its store, a standby still records a complete history.
        let has_failed = self.upkeep().has_failed_probe;
        if found.is_some() || is_blocked || probes_store || has_failed {
            let failure = self.check_ownership().await.err();
            let failure = failure.filter(|error| matches!(error, ArchiveError::Paused(_) | ArchiveError::Store(_)));
            self.upkeep().has_failed_probe = failure.is_some();
            found = failure
                .map(|error| gap(format!("{UNUSABLE}, {error}"), false))
                .or(found);
        }
        Ok(StandbyHistory {
            gap: found.map(|gap| (gap.reason, gap.is_closing)),
            column_edits: column_edits(&manifest.schema),
            source: manifest.mirror().and_then(|it| it.source.clone()).map(|(id, _)| id),
            is_blocked,
        })
    }

    /// The notice for a query that reads this manifest.
    pub(crate) fn history_notice(&self, manifest: &Manifest) -> Option<String> {
        let record = self
            .replication()
            .filter(|_| self.can_mirror() && self.url().is_some())?;
        query_notice(manifest, &record)
    }
}

/// While the active stamp has no files, the feeds have everything that the standby could lack. The standby must still be
/// able to archive them.
fn is_reported(gap: &HistoryGapView, active: &Manifest) -> bool {
    gap.is_closing || gap.reason.starts_with(UNUSABLE) || !active.files.is_empty()
}

pub(super) fn standby_gap(manifest: &Manifest, record: &TenantReplication) -> Option<HistoryGapView> {
    let state = manifest.mirror().cloned().unwrap_or_default();
    let staged: u64 = manifest.staged.values().map(|file| file.bytes).sum();
    let (detail, is_closing) = match state.obstacle.clone() {
        _ if state.is_synced(record) && !state.is_partial => return None,
        _ if state.is_synced(record) => ("the active stamp lacks a part of it too".to_owned(), false),
        Some(obstacle) => (obstacle, false),
        None if staged < state.transfer_bytes => {
            (format!("{staged} of {} bytes are copied", state.transfer_bytes), true)
        }
        None if super::has_pending_deletions(manifest) => ("the transfer waits for a deletion".to_owned(), true),
        None => ("the stamps are comparing their archives".to_owned(), true),
    };
    Some(gap(format!("{INCOMPLETE}: {detail}"), is_closing))
}

fn active_gap(manifest: &Manifest, record: &TenantReplication, has_standby: bool) -> Option<HistoryGapView> {
    let (state, peer) = (manifest.mirror()?, &record.peer);
    let partial = "this stamp took over without the whole archived history";
    let is_waiting = state.merged.is_none() && has_standby;
    Some(match &state.obstacle {
        Some(obstacle) if state.is_partial => gap(format!("{partial} of stamp {peer}: {obstacle}; {GIVE_UP}"), false),
        Some(obstacle) if is_waiting => gap(format!("failed to read the archive of stamp {peer}: {obstacle}"), false),
        _ if !state.is_partial => return None,
        _ if is_waiting => gap(format!("{partial}, and is fetching it from stamp {peer}"), true),
        _ => gap(format!("{partial}, which stamp {peer} had; {GIVE_UP}"), false),
    })
}

pub(super) fn query_notice(manifest: &Manifest, record: &TenantReplication) -> Option<String> {
    let (state, peer) = (manifest.mirror(), &record.peer);
    if state.map_or(record.phase.is_follower(), |state| state.is_partial) {
        Some(format!(
            "older messages may be missing, because this stamp does not have the whole archived history of stamp \
             {peer}; see `holdfast tenant replication NAME`"
        ))
    } else {
        (state?.was_fenced && record.phase != ReplicationPhase::Fenced).then(|| {
            format!(
                "messages from before the failover to stamp {peer} may appear twice until the archive is reconciled; \
                 see `holdfast tenant replication NAME`"
            )
        })
    }
}
