//! Executes the planner's rollups, expiries and merges.

use std::collections::BTreeSet;

use node_api::archive::ArchiveWork;
use node_objectstore::BlobStoreError;
use worker_protocol::deletion::DeviceRange;
use worker_protocol::file::DataFile;
use worker_protocol::task::FileTask;

use crate::columns::{carry_values, mark_rollups_current, total_values};
use crate::deletions::UnfinishedRewrites;
use crate::error::{ArchiveError, Result};
use crate::manifest::{FileCommit, Manifest};
use crate::planner::{self, MaintenanceAction, MaintenanceStep, PlanningRules};
use crate::task::TaskInput;
use crate::tenant::TenantArchive;

/// A pass plans on the results of the previous one. The limit ends a run that new files keep feeding.
const PASSES_MAX: usize = 16;

impl TenantArchive {
    /// A damaged file or a failed task is reported after the other files have been processed.
    pub(crate) async fn maintain(&self, is_forced: bool) -> Result<ArchiveWork> {
        let failed_deletion = self.tend_deletions(is_forced).await?;
        let _maintenance = match self.maintenance_lock.try_lock() {
            Ok(guard) => guard,
            Err(_) if is_forced => self.maintenance_lock.lock().await,
            // Other tenants do not wait for this one's deletions.
            Err(_) => return failed_deletion.map_or(Ok(ArchiveWork::default()), Err),
        };
        if !is_forced && self.follows_active_stamp() {
            self.tend_index(false).await?;
            self.publish().await?;
            return failed_deletion.map_or(Ok(ArchiveWork::default()), Err);
        }
        let (mut work, mut skipped) = (ArchiveWork::default(), BTreeSet::new());
        let mut failure = self.rebuild_rollups(is_forced, &mut work).await?.or(failed_deletion);
        if !self.has_conditional_erasure(&self.cached_manifest()) {
            failure = self.redecode(is_forced, &mut work).await?.or(failure);
        }
        failure = self.add_late_columns(is_forced, &mut work).await?.or(failure);
        for _ in 0..PASSES_MAX {
            let manifest = self.claim().await?;
            if !self.cluster().clock().is_settled() {
                return Err(ArchiveError::Unavailable("this node's clock is not settled".into()));
            }
            let mut steps = self.plan(&manifest, &skipped, is_forced)?;
            self.hold_rollups(&manifest, &mut steps, is_forced).await?;
            if steps.is_empty() {
                break;
            }
            // Expire first, while the policies are current.
            steps.sort_by_key(|(action, _)| *action != MaintenanceAction::Expire);
            for (action, inputs) in steps {
                let Err(error) = self.execute(&manifest, action, inputs.clone(), &mut work).await else {
                    continue;
                };
                match &error {
                    ArchiveError::Conflict => break,
                    ArchiveError::Store(BlobStoreError::Missing(object) | BlobStoreError::Damaged { object, .. }) => {
                        let path = object.split_once('/').map_or("", |(_tenant, path)| path).to_owned();
                        // Otherwise another node has replaced it in the meantime.
                        if self.manifest().await?.files.contains_key(&path) {
                            skipped.insert(path);
                            failure = Some(error);
                        }
                    }
                    ArchiveError::Worker(_) => {
                        skipped.extend(inputs.into_iter().map(|file| file.path));
                        failure = Some(error);
                    }
                    _ => return Err(error),
                }
            }
        }
        match self.tend_index(is_forced).await {
            Ok(()) | Err(ArchiveError::Conflict) => {}
            Err(error) => failure = failure.or(Some(error)),
        }
        self.publish().await?;
        failure.map_or(Ok(work), Err)
    }

    /// Costs an idle archive one listing, which also shows whether this cluster still owns it.
    pub(crate) async fn needs_maintenance(&self) -> Result<bool> {
        let (manifest, policies) = (self.claim().await?, self.policies()?);
        Ok(!self.is_published(&manifest)
            || !self.deletions(&manifest).is_empty()
            || self.has_index_work(&manifest)
            || self.decoding_backlog(&manifest, &policies).is_some()
            || !self.pending_rebuilds(&manifest, &policies).is_empty()
            || !self.files_without_late_columns(&manifest, &policies).is_empty()
            || !self.plan(&manifest, &BTreeSet::new(), false)?.is_empty())
    }

    fn plan(&self, manifest: &Manifest, skipped: &BTreeSet<String>, is_forced: bool) -> Result<Vec<MaintenanceStep>> {
        let (policies, now_ms) = (self.policies()?, self.now_ms());
        let decoding = self.decoding_target(manifest, &policies);
        let pending = self.pending_rebuilds(manifest, &policies);
        let rules = PlanningRules {
            policies: &policies,
            is_available: &|file| {
                !skipped.contains(&file.path)
                    && !pending.postpones(file)
                    && !decoding.postpones(file, &policies, now_ms)
            },
            now_ms,
            is_forced,
            merges_days: self.has_large_archives(),
        };
        let mut steps = planner::plan(&manifest.files, rules);
        let rewrites = UnfinishedRewrites::new(&self.deletions(manifest), &policies);
        for (action, files) in &mut steps {
            match action {
                MaintenanceAction::RollUp(_) => files.retain(|file| !rewrites.may_have_written(file)),
                MaintenanceAction::Expire => files.retain(|file| !rewrites.may_need_rows_of(file)),
                MaintenanceAction::Merge => {}
            }
        }
        steps.retain(|(_, files)| !files.is_empty());
        Ok(steps)
    }

    async fn execute(
        &self,
        manifest: &Manifest,
        action: MaintenanceAction,
        inputs: Vec<DataFile>,
        work: &mut ArchiveWork,
    ) -> Result<()> {
        let mut commit = FileCommit::replace(manifest, inputs.clone(), Vec::new());
        match action {
            MaintenanceAction::Expire => {}
            MaintenanceAction::Merge => {
                let (schema, rows) = (manifest.schema.clone(), inputs.iter().map(|file| file.stats.rows).sum());
                let is_raw = inputs.iter().all(|file| file.every_ms.is_none());
                let mut output = self
                    .run_task(FileTask::Merge { schema, inputs }, TaskInput::Files)
                    .await?;
                if is_raw {
                    output.expect_rows(rows)?;
                    carry_values(&mut output.files, total_values(&commit.remove));
                }
                commit.add = output.files;
            }
            MaintenanceAction::RollUp(widths) => commit.add = self.with_rollups(manifest, inputs, &widths).await?,
        }
        self.commit_work(commit, work).await
    }

    /// Returns new rollups of raw files of one day, and the updated records of those files.
    pub(crate) async fn with_rollups(
        &self,
        manifest: &Manifest,
        inputs: Vec<DataFile>,
        widths: &[u64],
    ) -> Result<Vec<DataFile>> {
        let (mut files, mut counted) = (Vec::new(), inputs.clone());
        for every_ms in widths {
            let rollups = self.roll_up(manifest, &inputs, *every_ms, None).await?;
            carry_values(&mut counted, total_values(&rollups));
            files.extend(rollups);
        }
        for mut file in counted {
            if self.has_stable_fields() && file.rolled_up_ms.is_empty() {
                mark_rollups_current(&mut file);
            }
            file.rolled_up_ms.extend(widths);
            file.rolled_up_ms.sort_unstable();
            files.push(file);
        }
        Ok(files)
    }

    pub(crate) async fn roll_up(
        &self,
        manifest: &Manifest,
        inputs: &[DataFile],
        every_ms: u64,
        only: Option<DeviceRange>,
    ) -> Result<Vec<DataFile>> {
        let (schema, inputs) = (manifest.schema.clone(), inputs.to_vec());
        Ok(self
            .run_task(
                FileTask::RollUp {
                    schema,
                    inputs,
                    every_ms,
                    only,
                    is_by_stream: self.has_stable_fields(),
                },
                TaskInput::Files,
            )
            .await?
            .files)
    }
}
