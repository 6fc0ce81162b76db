//! Compares the standby's store with that of the active stamp, a page at a time. This finds the files from before the
//! replication, and those that other programs have added or deleted. After a resharding, the new cluster completes
//! its first comparison, and only requests files.

use std::collections::BTreeSet;

use actors::time::Timestamp;
use cluster::catalog::stamps::ReplicationPhase;
use node_base::clock::now;

use super::decisions::{decide_difference, decide_ownership, Difference, FileOwnership, SurplusFile};
use super::folder::{FinishedComparison, MirrorState, RunningComparison};
use super::protocol::{ComparisonBasis, ListedFile, ListingPage, MirrorRequest};
use super::transfer::TenantCopy;
use super::Result;

impl TenantCopy<'_> {
    /// Returns whether a page was due.
    pub async fn compare(&self, state: &mut MirrorState, basis: ComparisonBasis) -> Result<bool> {
        let last = state.compared.clone().filter(|it| it.basis == basis);
        let interval_ms = self.mirror.comparison_interval.as_millis() as u64;
        if last.is_some() && self.phase != ReplicationPhase::Standby {
            return Ok(false);
        }
        let mut running = match state.comparing.clone().filter(|it| it.basis == basis) {
            Some(running) => running,
            None if last
                .as_ref()
                .is_some_and(|it| now() < it.last_at.plus_millis(interval_ms)) =>
            {
                return Ok(false)
            }
            None => RunningComparison {
                basis,
                ..RunningComparison::default()
            },
        };
        if running.after.is_empty() && self.folder.delete_stale_receipts(&self.peer).await? {
            return Ok(true);
        }
        match self.compare_page(state, &mut running).await? {
            Some(after) => state.comparing = Some(RunningComparison { after, ..running }),
            None => {
                let request = MirrorRequest::Compared(running.basis.clone());
                self.mirror.call::<()>(self.tenant, request).await?;
                state.comparing = None;
                state.compared = Some(FinishedComparison {
                    basis: running.basis,
                    first_at: last.map_or_else(now, |it| it.first_at),
                    last_at: now(),
                    deleted: running.deleted,
                    withheld: running.withheld,
                });
            }
        }
        Ok(true)
    }

    /// Returns the name at which the page ended, unless it was the last one.
    async fn compare_page(&self, state: &MirrorState, running: &mut RunningComparison) -> Result<Option<String>> {
        // This store first, so that each of its copies was listed before the file that it came from.
        let own = self.folder.list(&self.peer, &running.after).await?;
        let request = MirrorRequest::List {
            after: running.after.clone(),
            peer: state.store.clone(),
        };
        let theirs: ListingPage = self.mirror.call(self.tenant, request).await?;
        let end = own.end.iter().chain(&theirs.end).min();
        let names = own.files.keys().chain(theirs.files.keys());
        let names: BTreeSet<&String> = names.filter(|name| end.is_none_or(|end| *name <= end)).collect();
        // A new store of the active stamp needs every file.
        let joined = state.joined.as_ref().filter(|it| it.1 == self.peer).map(|it| it.0);
        let (mut wanted, mut surplus) = (Vec::new(), Vec::new());
        for name in names {
            let [standby, active] = [&own, &theirs].map(|page| page.files.get(name).copied().unwrap_or_default());
            match decide_difference(standby, active, joined) {
                Difference::Request if self.is_lost_upload(name, standby, active).await? => running.withheld += 1,
                Difference::Request => {
                    // The receipt would prevent the download.
                    if standby.received.is_some() && !standby.is_copy() {
                        self.folder.delete_receipt(&self.peer, name).await?;
                    }
                    wanted.push(name.clone());
                }
                _ if self.phase != ReplicationPhase::Standby => {}
                difference @ (Difference::None | Difference::Offer | Difference::Withhold) => {
                    match standby.file.filter(|_| active.file.is_none() && !standby.is_queued) {
                        Some((_, modified)) => surplus.push((name, modified, difference)),
                        None => running.withheld += u64::from(difference == Difference::Withhold),
                    }
                }
                Difference::DeletedHere => running.deleted += 1,
                Difference::ForgetReceipt => self.folder.delete_receipt(&self.peer, name).await?,
                Difference::DeleteCopy => {
                    // A device may have written the file since the listing.
                    let current = self.folder.version(name).await?;
                    if current.is_some_and(|it| Some(it.modified) <= standby.received) {
                        self.delete_copy(name).await?;
                    }
                }
            }
        }
        if !wanted.is_empty() {
            self.mirror
                .call::<()>(self.tenant, MirrorRequest::Enqueue(wanted))
                .await?;
        }
        running.withheld += self.resolve_surplus(&surplus, joined, state.has_lost_writes).await?;
        Ok(end.cloned())
    }

    /// Whether a restore has copied a later version of the active stamp's file, which was never replicated.
    async fn is_lost_upload(&self, name: &str, standby: ListedFile, active: ListedFile) -> Result<bool> {
        let Some((_, (_, theirs))) = standby.file.zip(active.file) else {
            return Ok(false);
        };
        let origin = self.folder.origin(name).await?;
        Ok(origin.is_some_and(|it| it.was_queued && it.modified > theirs))
    }

    /// Handles the files that only the standby has, and returns how many are withheld. An erasure has missed those that
    /// were restored, or were here between two replications.
    async fn resolve_surplus(
        &self,
        files: &[(&String, Timestamp, Difference)],
        joined: Option<Timestamp>,
        has_lost_writes: bool,
    ) -> Result<u64> {
        if files.is_empty() {
            return Ok(0);
        }
        let request = MirrorRequest::Erasures(files.iter().map(|it| it.0.clone()).collect());
        let erasures: Vec<Option<Timestamp>> = self.mirror.call(self.tenant, request).await?;
        let restore = self.mirror.cluster.definitions().borrow().restore();
        let mut withheld = 0;
        for (&(name, modified, difference), erased_until) in files.iter().zip(erasures) {
            let mut is_erased = false;
            if let Some(until) = erased_until {
                let file = SurplusFile {
                    modified,
                    original: self.folder.origin(name).await?.map(|it| it.modified),
                    predates_replication: difference == Difference::Withhold && Some(modified) <= joined,
                    has_lost_writes: has_lost_writes || restore.restored_to.is_some(),
                };
                is_erased = match decide_ownership(file, until) {
                    FileOwnership::Erased => true,
                    FileOwnership::ByRegistration => self.is_erased(name, modified).await?,
                    FileOwnership::Unknown => false,
                };
            }
            if is_erased {
                let current = self.folder.version(name).await?;
                if current.is_some_and(|it| it.modified <= modified) {
                    self.delete_copy(name).await?;
                }
            } else if difference == Difference::Offer {
                self.folder.enqueue(name).await?;
            } else {
                withheld += u64::from(difference == Difference::Withhold);
            }
        }
        Ok(withheld)
    }
}
