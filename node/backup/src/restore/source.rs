//! Selects the objects that a restore reads, and falls back to others when one is corrupt or missing.

use std::collections::BTreeSet;

use actors::id::ShardId;
use node_base::rfc3339;
use node_objectstore::BlobStoreError;

use super::{group, BackupRestoreRequest, RestoreError};
use crate::inventory::{check_object, survey, BackupInventory, BackupScanScope, RestorePlan};
use crate::layout::FullBackupName;
use crate::progress_file;

pub(super) struct RestoreSource {
    request: BackupRestoreRequest,
    /// Whether a fallback must reach the same restore point, because parts of it are already in use.
    pub is_pinned: bool,
    pub survey: BackupInventory,
    pub plan: RestorePlan,
    /// Objects that were verified, with either result.
    verified: BTreeSet<String>,
    /// Objects that failed verification.
    failed: Vec<BlobStoreError>,
}

impl RestoreSource {
    pub async fn open(request: &BackupRestoreRequest) -> Result<Self, RestoreError> {
        let mut found = survey(
            &request.store,
            &request.history,
            BackupScanScope::RestorePoint(request.to),
        )
        .await?;
        let expected = request.to.or(progress_file::restorable(&found.reached));
        // The objects that lead past a gap may be older than those that an intact backup needs.
        if !found.plan(request.to).is_ok_and(|plan| Some(plan.at) >= expected) {
            found = survey(&request.store, &request.history, BackupScanScope::All).await?;
        }
        Ok(Self {
            request: request.clone(),
            is_pinned: false,
            plan: found.plan(request.to)?,
            survey: found,
            verified: BTreeSet::new(),
            failed: Vec::new(),
        })
    }

    /// Handles the failure of an attempt to restore the plan, or `only` one shard of it: verifies the plan's objects and
    /// replaces it until all of them are intact. Every success excludes an object, so retries end.
    ///
    /// # Errors
    /// `error`, unless it is about one object and the backup can be restored without that object.
    pub async fn fall_back(&mut self, error: RestoreError, only: Option<ShardId>) -> Result<(), RestoreError> {
        let is_lost = matches!(&error, RestoreError::Store(error) if error.lost_object().is_some());
        if !is_lost || !self.verify_plan(only).await? {
            return Err(error);
        }
        self.survey = survey(&self.request.store, &self.request.history, BackupScanScope::All).await?;
        loop {
            for error in &self.failed {
                self.survey.exclude_damage(&self.request.store, error.clone()).await?;
            }
            let to = self.is_pinned.then_some(self.plan.at).or(self.request.to);
            match self.survey.plan(to) {
                Ok(plan) => self.plan = plan,
                Err(_) => return Err(self.failed.first().cloned().map_or(error, RestoreError::Store)),
            }
            if !self.verify_plan(only).await? {
                return Ok(());
            }
        }
    }

    /// Returns whether an object failed.
    async fn verify_plan(&mut self, only: Option<ShardId>) -> Result<bool, BlobStoreError> {
        let mut objects = BTreeSet::new();
        for plan in self
            .plan
            .shards
            .iter()
            .filter(|plan| only.is_none_or(|shard| shard == plan.shard))
        {
            let check = self
                .request
                .check
                .then(|| group::ReplayVerification::for_plan(&self.survey, plan))
                .flatten();
            for plan in std::iter::once(plan).chain(check.as_ref().map(|check| &check.from)) {
                objects.insert(plan.base.object.clone());
                objects.extend(plan.logs.iter().cloned());
            }
        }
        objects.retain(|object| !self.verified.contains(object));
        let failed_before = self.failed.len();
        for object in objects {
            match check_object(&self.request.store, &object).await {
                Ok(()) => {}
                Err(error) if error.lost_object() == Some(object.as_str()) => self.failed.push(error),
                Err(error) => return Err(error),
            }
            self.verified.insert(object);
        }
        Ok(self.failed.len() > failed_before)
    }

    /// Warnings about how the restore differs from that of an intact backup. Corruption that does not affect it is
    /// omitted.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for error in &self.survey.damaged {
            let object = error.lost_object().unwrap_or_default();
            let replacement = FullBackupName::parse(object).and_then(|lost| {
                let used = self.plan.shards.iter().find(|plan| plan.shard == lost.shard)?.base.name;
                (used.at < lost.at && lost.at <= self.plan.at).then_some(used)
            });
            if let Some(used) = replacement {
                warnings.push(format!(
                    "{error}; shard {} was restored from the older full backup of {} and the log after it",
                    used.shard,
                    rfc3339::text(used.at)
                ));
            } else if object.starts_with(&self.request.history.progress_folder()) && !self.survey.assumed.is_empty() {
                warnings.push(format!(
                    "{error}; without this progress file the restore cannot confirm that the newest log objects are \
                     present"
                ));
            } else if self.failed.iter().any(|failed| failed.lost_object() == Some(object)) {
                warnings.push(format!("{error}; the restore did not use the corrupt data"));
            }
        }
        let reported = progress_file::restorable(&self.survey.reached);
        if let Some(reported) = reported.filter(|reported| self.request.to.is_none() && self.plan.at < *reported) {
            warnings.push(format!(
                "the backup was written until {}, but objects are missing or corrupt: changes after {} are not \
                 restored",
                rfc3339::text(reported),
                rfc3339::text(self.plan.at)
            ));
        }
        warnings
    }
}
