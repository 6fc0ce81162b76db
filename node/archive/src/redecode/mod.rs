//! Decodes archived payloads again after a tenant's decoders have changed (`docs/internals/adr/0128`).
//!
//! Each raw file records what decoded it. A file with another record is read, and is rewritten only if one of its
//! messages now has other rows.

mod catch_up;
mod message;
mod rewrite;
mod rollups;
mod sink;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use node_api::archive::{ArchiveWork, DecodingBacklog};
use node_objectstore::BlobStoreError;
use worker_protocol::file::DataFile;
use worker_protocol::schema::FieldKey;

use crate::error::{ArchiveError, Result};
use crate::manifest::Manifest;
use crate::policy::PolicySet;
use crate::tenant::TenantArchive;
pub(crate) use sink::{PreparedRows, RowSink};

/// Background work starts no further file after this time, so that other tenants and other maintenance get their turn.
const TURN: Duration = Duration::from_secs(30);

/// Decides which raw files may have other rows than the current decoders produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DecodingTarget {
    fingerprint: u64,
    /// Whether files that record no decoding may have decoded payloads or components.
    includes_unrecorded: bool,
}

impl DecodingTarget {
    pub fn is_outdated(self, file: &DataFile) -> bool {
        let differs = match &file.decoding {
            Some(decoding) => decoding.fingerprint != self.fingerprint,
            None => self.includes_unrecorded,
        };
        file.every_ms.is_none() && differs
    }

    /// Whether the planner must leave the file alone. Rolling it up or merging it first would be wasted work.
    pub fn postpones(self, file: &DataFile, policies: &PolicySet, now_ms: u64) -> bool {
        let has_expired = || {
            policies
                .named(&file.policy)
                .is_some_and(|it| it.has_expired(file, now_ms))
        };
        self.is_outdated(file) && policies.alias_columns.is_some() && !has_expired()
    }

    fn outdated_files(self, manifest: &Manifest) -> impl Iterator<Item = &DataFile> {
        let files = manifest.files.in_groups(move |group| {
            let (lowest, highest, has_unrecorded) = group.decoders;
            lowest < self.fingerprint || highest > self.fingerprint || (has_unrecorded && self.includes_unrecorded)
        });
        files.map(|file| &**file).filter(move |file| self.is_outdated(file))
    }
}

impl TenantArchive {
    pub(crate) fn decoding_target(&self, manifest: &Manifest, policies: &PolicySet) -> DecodingTarget {
        let fingerprint = policies.decoders.fingerprint();
        let has_models = !self.cluster().policy().get().rules.schemas(self.id).models.is_empty();
        // Below feature level 3, rows get no components.
        let may_have_components = policies.alias_columns.is_some() && (has_models || has_decoded_rows(manifest));
        DecodingTarget {
            fingerprint,
            includes_unrecorded: fingerprint != 0 || may_have_components,
        }
    }

    /// `None` if no file waits.
    pub(crate) fn decoding_backlog(&self, manifest: &Manifest, policies: &PolicySet) -> Option<DecodingBacklog> {
        let mut backlog = DecodingBacklog::default();
        for file in self.decoding_target(manifest, policies).outdated_files(manifest) {
            backlog.files += 1;
            backlog.rows += file.stats.rows;
            backlog.bytes += file.bytes;
        }
        (backlog.files > 0).then_some(backlog)
    }

    /// Processes the outdated files, newest first. Returns the failure of a file, which does not stop the others.
    /// Requires the maintenance lock.
    pub(crate) async fn redecode(&self, is_forced: bool, work: &mut ArchiveWork) -> Result<Option<ArchiveError>> {
        let (started, mut skipped, mut failure) = (Instant::now(), BTreeSet::new(), None);
        let rebuilds = self.pending_rebuilds(&*self.claim().await?, &self.policies()?);
        while is_forced || started.elapsed() < TURN {
            let manifest = self.claim().await?;
            let policies = self.policies()?;
            let Some(decoding) = policies.decoding() else { break };
            let outdated = self.decoding_target(&manifest, &policies).outdated_files(&manifest);
            let Some(file) = outdated
                .filter(|file| !skipped.contains(&file.path) && !rebuilds.postpones(file))
                .min_by_key(|file| Reverse(file.stats.time_max))
            else {
                break;
            };
            // Each file gets one attempt per run.
            skipped.insert(file.path.clone());
            match self.redecode_file(&manifest, &policies, decoding, file, work).await {
                Ok(()) | Err(ArchiveError::Conflict) => {}
                Err(
                    error @ (ArchiveError::Worker(_)
                    | ArchiveError::Store(BlobStoreError::Missing(_) | BlobStoreError::Damaged { .. })),
                ) => {
                    // Otherwise another node has replaced it in the meantime.
                    if self.manifest().await?.files.contains_key(&file.path) {
                        failure = Some(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(failure)
    }
}

fn has_decoded_rows(manifest: &Manifest) -> bool {
    let decoded = FieldKey::decoded();
    manifest.schema.columns.iter().any(|column| column.field == decoded)
}
