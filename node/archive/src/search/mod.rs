//! Searches the archive for the data of an erasure, independently of how deletions find it (`docs/internals/adr/0130`).
//!
//! A verification reads every Parquet object in the tenant's folder. It ignores pending deletions and the manifest's
//! statistics, and includes the objects that the manifest does not list.

mod evidence;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actors::time::Timestamp;
use cluster::api::ErasureTargets;
use cluster::ErasureMatcher;
use node_objectstore::BlobStoreError;
use worker_protocol::file::DataFile;
use worker_protocol::task::FileTask;

use crate::error::{ArchiveError, Result};
use crate::manifest::Manifest;
use crate::task::TaskInput;
use crate::tenant::TenantArchive;
use crate::Archive;
pub(crate) use evidence::SearchEvidence;

/// A search starts again if a compaction deletes one of its files.
const ATTEMPTS_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchPurpose {
    /// Reads every object.
    Verify,
    /// Reads the current files that may have rows of the devices.
    Count,
    /// Like `Count`, but stops once it has found something of every device.
    FindEach,
    /// Like `Count`, but stops once it has found something.
    FindAny,
}

/// The result for raw files, or for rollup files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableFindings {
    pub found: u64,
    /// Rows about which the search cannot decide.
    pub undecidable: u64,
    pub unreadable_files: u64,
    /// Why the first of them could not be read.
    pub read_error: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveFindings {
    pub raw: TableFindings,
    pub rollups: TableFindings,
    /// The devices and modules with selected rows.
    pub devices: BTreeSet<String>,
}

impl Archive {
    pub async fn search(&self, targets: ErasureTargets, purpose: SearchPurpose) -> Result<ArchiveFindings> {
        let tenant = targets.tenant;
        let matcher = Arc::new(ErasureMatcher::new(targets).map_err(ArchiveError::Invalid)?);
        self.run(tenant, move |archive| async move {
            for _ in 1..ATTEMPTS_MAX {
                match archive.search(&matcher, purpose).await {
                    Err(ArchiveError::Conflict) => {}
                    result => return result,
                }
            }
            archive.search(&matcher, purpose).await
        })
        .await
    }
}

/// Whether the file may have rows of the device or of its modules.
pub(crate) fn may_have_device(file: &DataFile, id: &str) -> bool {
    id <= file.stats.device_max.as_str() && file.stats.device_min < format!("{id}0")
}

struct SearchedFile {
    file: DataFile,
    /// Whether the manifest has it as a current file.
    is_listed: bool,
}

impl TenantArchive {
    async fn search(&self, matcher: &Arc<ErasureMatcher>, purpose: SearchPurpose) -> Result<ArchiveFindings> {
        let (manifest, _lease) = self.leased_manifest().await?;
        if self.context.settings.store.is_none() && manifest.header.is_none() {
            return Ok(ArchiveFindings::default());
        }
        let devices: BTreeSet<String> = matcher.targets.devices.keys().map(ToString::to_string).collect();
        let mut evidence = SearchEvidence::new(matcher.clone());
        for mut files in self
            .files_by_month(&manifest, &devices, purpose)
            .await?
            .into_values()
            .rev()
        {
            // Rollups are compared with the raw rows of their policy and month.
            files.sort_by_key(|searched| searched.file.every_ms.is_some());
            for SearchedFile { file, is_listed } in files {
                evidence.start_file(is_listed);
                let task = FileTask::Search {
                    input: file.clone(),
                    is_listed,
                    devices: devices.clone(),
                };
                if let Err(error) = self.run_task(task, TaskInput::Search(&mut evidence)).await {
                    if let Some(reason) = self.unreadable(&file, is_listed, error).await? {
                        evidence.add_unreadable(file.every_ms.is_some(), reason);
                    }
                }
                let found = &evidence.findings.devices;
                let has_rows = |device: &String| {
                    let modules = format!("{device}/")..format!("{device}0");
                    found.contains(device) || found.range(modules).next().is_some()
                };
                let is_answered = match purpose {
                    SearchPurpose::Verify | SearchPurpose::Count => false,
                    SearchPurpose::FindEach => devices.iter().all(has_rows),
                    SearchPurpose::FindAny => !found.is_empty(),
                };
                if is_answered {
                    return Ok(evidence.findings);
                }
            }
            evidence.finish_month();
        }
        Ok(evidence.findings)
    }

    /// The keys are months, as in `2026-03`, and policies.
    async fn files_by_month(
        &self,
        manifest: &Manifest,
        devices: &BTreeSet<String>,
        purpose: SearchPurpose,
    ) -> Result<BTreeMap<(String, String), Vec<SearchedFile>>> {
        let (mut months, is_complete) = (BTreeMap::<_, Vec<_>>::new(), purpose == SearchPurpose::Verify);
        let may_have_rows = |file: &DataFile| devices.iter().any(|id| may_have_device(file, id));
        for file in manifest.files.values() {
            if is_complete || may_have_rows(file) {
                let time = node_base::rfc3339::text(Timestamp(file.stats.time_min.max(0) as u64));
                let (file, is_listed) = (DataFile::clone(file), true);
                let month = months.entry((format!("{time:.7}"), file.policy.clone()));
                month.or_default().push(SearchedFile { file, is_listed });
            }
        }
        if !is_complete {
            return Ok(months);
        }
        for object in self.folder().await?.list_objects("").await? {
            if !object.name.ends_with(".parquet") || manifest.files.contains_key(&object.name) {
                continue;
            }
            // TABLE/data/POLICY/DAY/NAME
            let part = |index| object.name.split('/').nth(index).unwrap_or_default();
            let month = months.entry((format!("{:.7}", part(3)), part(2).to_owned()));
            let file = DataFile {
                path: object.name.clone(),
                bytes: object.bytes,
                // The search only distinguishes rollups from raw rows.
                every_ms: part(0).starts_with("telemetry_").then_some(0),
                ..DataFile::default()
            };
            month.or_default().push(SearchedFile { file, is_listed: false });
        }
        Ok(months)
    }

    /// Why a file leaves the result open. `None` if it is gone and had no rows of its own.
    async fn unreadable(&self, file: &DataFile, is_listed: bool, error: ArchiveError) -> Result<Option<String>> {
        match &error {
            ArchiveError::Store(BlobStoreError::Missing(_)) => {
                let is_current = self.manifest().await?.files.contains_key(&file.path);
                match (is_listed, is_current) {
                    (false, false) => Ok(None),
                    // Its rows are in a file that this search does not know.
                    (true, false) => Err(ArchiveError::Conflict),
                    (_, true) => Ok(Some(error.to_string())),
                }
            }
            ArchiveError::Store(BlobStoreError::Damaged { .. }) | ArchiveError::Worker(_) => {
                Ok(Some(error.to_string()))
            }
            _ => Err(error),
        }
    }
}
