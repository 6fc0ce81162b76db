//! Compares the standby's store with that of the active stamp, a page at a time. This finds the files from before the
//! replication, and those that other programs have added or deleted.

use std::collections::BTreeSet;

use node_base::clock::now;

use super::decisions::{decide_difference, Difference};
use super::folder::{FinishedComparison, MirrorState, RunningComparison};
use super::protocol::{ComparisonBasis, ListingPage, MirrorRequest};
use super::transfer::TenantCopy;
use super::Result;

impl TenantCopy<'_> {
    /// Returns whether a page was due.
    pub async fn compare(&self, state: &mut MirrorState, basis: ComparisonBasis) -> Result<bool> {
        let last = state.compared.clone().filter(|it| it.basis == basis);
        let interval_ms = self.mirror.comparison_interval.as_millis() as u64;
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
        match self.compare_page(&state.store, &mut running).await? {
            Some(after) => state.comparing = Some(RunningComparison { after, ..running }),
            None => {
                state.comparing = None;
                state.compared = Some(FinishedComparison {
                    basis: running.basis,
                    first_at: last.map_or_else(now, |it| it.first_at),
                    last_at: now(),
                    deleted: running.deleted,
                });
            }
        }
        Ok(true)
    }

    /// Returns the name at which the page ended, unless it was the last one.
    async fn compare_page(&self, own_store: &str, running: &mut RunningComparison) -> Result<Option<String>> {
        // This store first, so that each of its copies was listed before the file that it came from.
        let own = self.folder.list(&self.peer, &running.after).await?;
        let request = MirrorRequest::List {
            after: running.after.clone(),
            peer: own_store.to_owned(),
        };
        let theirs: ListingPage = self.mirror.call(self.tenant, request).await?;
        let end = own.end.iter().chain(&theirs.end).min();
        let names = own.files.keys().chain(theirs.files.keys());
        let names: BTreeSet<&String> = names.filter(|name| end.is_none_or(|end| *name <= end)).collect();
        let mut wanted = Vec::new();
        for name in names {
            let [standby, active] = [&own, &theirs].map(|page| page.files.get(name).copied().unwrap_or_default());
            match decide_difference(standby, active) {
                Difference::None => {}
                Difference::Request => wanted.push(name.clone()),
                Difference::Offer => self.folder.enqueue(name).await?,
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
        Ok(end.cloned())
    }
}
