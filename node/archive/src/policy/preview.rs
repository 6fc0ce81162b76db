//! What storing a retention policy would delete, and where the messages that it selects remain.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::level::Level;
use actors::wire::duration;
use node_api::retention::ExpiryPreview;
use worker_protocol::row::MessageRow;

use super::{PolicySet, RetentionPolicy, FOREVER};
use crate::completeness::incomplete_days;
use crate::deletions::{PolicyChange, Selector};
use crate::error::{ArchiveError, Result};
use crate::manifest::{Manifest, ManifestHeader};
use crate::tenant::TenantArchive;

/// The options of a request to store a policy.
#[derive(Clone, Copy, Debug)]
pub struct PolicyOptions {
    /// Also applies it to the rows that are archived under other policies.
    pub includes_archived: bool,
    pub is_dry_run: bool,
    /// Counts that need longer are omitted.
    pub count_timeout: Option<Duration>,
}

#[derive(Clone, Debug)]
pub struct PolicyPreview {
    pub expires: ExpiryPreview,
    /// One sentence for each place.
    pub remains: Vec<String>,
    /// What the rollups will lack.
    pub warnings: Vec<String>,
    policy: String,
    change: Option<PolicyChange>,
}

impl TenantArchive {
    pub(crate) async fn preview_policy(
        &self,
        policy: RetentionPolicy,
        options: PolicyOptions,
    ) -> Result<PolicyPreview> {
        if (options.includes_archived || policy.has_device_history) && self.cluster().level() < Level::ARCHIVE_DELETIONS
        {
            return Err(ArchiveError::Invalid(
                "device_history and archived require all nodes to be upgraded; run `holdfast cluster upgrade --finish`"
                    .into(),
            ));
        }
        if options.includes_archived {
            if let files @ 1.. = self.decode_small_backlog(&|_| true).await? {
                return Err(ArchiveError::Invalid(format!(
                    "{files} archive files wait to be decoded again, so the policy could select the wrong rows; run \
                     `holdfast archive compact` first"
                )));
            }
        }
        let (manifest, _lease) = self.leased_manifest().await?;
        let mut expires = policy.expired_files(&manifest, self.now_ms());
        let old = self.effective_policy(&manifest, &policy.name);
        let shortens_history =
            policy.history_keep_ms() < old.as_ref().map_or(FOREVER, RetentionPolicy::history_keep_ms);
        expires.shortens = shortens_history || policy.shortens(old.as_ref(), &manifest);
        let policies = self.policies_with(policy.clone())?;
        let change = policies.change_to(&policy, self.now_ms());
        let has_others = manifest
            .files
            .values()
            .any(|file| file.every_ms.is_none() && file.policy != policy.name);
        // A running flush can still commit rows under the earlier policies.
        let change = (options.includes_archived && manifest.header.is_some()).then_some(change);
        expires.shortens |= change.is_some() && has_others;
        let count = async {
            if let Some(change) = &change {
                let (moved, expired) = self.count_moved(&manifest, change, &policies).await?;
                (expires.moved_rows, expires.moved_rows_expired) = (Some(moved), Some(expired));
            }
            if shortens_history || (options.is_dry_run && policy.has_device_history) {
                expires.history_messages = Some(self.count_expired_history(&policies, &policy.name).await?);
            }
            Ok::<(), ArchiveError>(())
        };
        let mut remains = self.remains(&manifest, &policy, &policies, options.includes_archived);
        match options.count_timeout {
            // The change is confirmed, so neither a slow count nor a damaged file keeps it from being stored.
            Some(timeout) => {
                let failure = match tokio::time::timeout(timeout, count).await {
                    Ok(result) => result.err().map(|error| error.to_string()),
                    Err(_) => Some(format!("it took more than {} s", timeout.as_secs())),
                };
                remains.extend(failure.map(|reason| {
                    format!("more messages may be deleted than reported, because counting them failed: {reason}")
                }));
            }
            None => count.await?,
        }
        Ok(PolicyPreview {
            expires,
            remains,
            warnings: policy.rollup_warnings(old.as_ref()),
            policy: policy.name,
            change,
        })
    }

    /// Completes the change that was previewed, once the catalog has the policy.
    pub(crate) async fn apply_policy(&self, preview: PolicyPreview) -> Result<()> {
        self.release_hold(Some(&preview.policy)).await?;
        match preview.change {
            Some(change) => self.add_policy_change(change).await,
            None => Ok(()),
        }
    }

    /// An unreadable policy must stay replaceable. Like a missing or a held one, it expires nothing.
    fn effective_policy(&self, manifest: &Manifest, name: &str) -> Option<RetentionPolicy> {
        let mut held = manifest.header.iter().flat_map(ManifestHeader::held_policies);
        let stored = self
            .cluster()
            .definitions()
            .borrow()
            .find::<RetentionPolicy>(self.id, name);
        stored.filter(|_| held.all(|held| held != name))?.read_or_skip()
    }

    fn policies_with(&self, policy: RetentionPolicy) -> Result<PolicySet> {
        let definitions = self.cluster().definitions().borrow().clone();
        let others = definitions
            .list::<RetentionPolicy>(self.id)
            .filter(|stored| stored.name != policy.name);
        let mut all: Vec<_> = others.filter_map(|stored| stored.read_or_skip()).collect();
        all.push(policy);
        let mut policies = PolicySet::new(all, self.context.settings.max_lateness).map_err(ArchiveError::Invalid)?;
        policies.decoders = self.cluster().policy().get().rules.schemas(self.id).decoders.clone();
        Ok(policies)
    }

    /// The rows that would leave the files of other policies, and how many of them have expired.
    async fn count_moved(
        &self,
        manifest: &Manifest,
        change: &PolicyChange,
        policies: &PolicySet,
    ) -> Result<(u64, u64)> {
        let selector = Selector::of_change(change, manifest, policies, self.now_ms())?;
        let (mut moved, mut expired) = (0, 0);
        for file in manifest.files.values().filter(|file| selector.may_affect(file)) {
            let mut is_moved = |row: &MessageRow| {
                let is_selected = selector.fate(&file.policy, row).is_some();
                expired += u64::from(is_selected && row.time < change.expired_before_ms);
                is_selected
            };
            moved += self
                .count_rows(file, &selector.rows_in(&file.policy), &mut is_moved)
                .await?;
        }
        Ok((moved, expired))
    }

    fn remains(&self, manifest: &Manifest, policy: &RetentionPolicy, all: &PolicySet, moves_rows: bool) -> Vec<String> {
        let mut remains = Vec::new();
        if policy.keep_ms == FOREVER {
            return remains;
        }
        let retention = self.cluster().policy().retention();
        let own_age = retention.tenants.get(&self.id).and_then(|tenant| tenant.telemetry_age);
        remains.push(if policy.has_device_history {
            "backups keep these messages for backup.retention; dead letters and the copies of consumers stay".to_owned()
        } else {
            format!(
                "the device history (the devices' telemetry endpoint and series) keeps these messages for \
                 retention.telemetry_age ({}), and the telemetry feed for feed.retention ({}); set device_history = true \
                 in the policy to delete them there too",
                duration::show(own_age.unwrap_or(retention.limits.telemetry_age)),
                duration::show(retention.limits.feed.age),
            )
        });
        let (mut names, mut rows, mut has_rollups) = (BTreeSet::new(), 0, false);
        for file in manifest
            .files
            .values()
            .filter(|file| all.precedes(&policy.name, &file.policy))
        {
            names.insert(file.policy.as_str());
            rows += if file.every_ms.is_none() { file.stats.rows } else { 0 };
            has_rollups |= file.every_ms.is_some();
        }
        let names = Vec::from_iter(names).join(", ");
        if rows > 0 && !moves_rows {
            remains.push(format!(
                "{rows} rows are already archived under other policies ({names}) and keep their retention, even if this \
                 policy selects them; add --archived (archived=true) to apply it to them"
            ));
        } else if has_rollups {
            let incomplete = incomplete_days(manifest);
            let days = incomplete.iter().filter(|(other, _)| all.precedes(&policy.name, other));
            if let days @ 1.. = days.map(|(_, days)| days.len()).sum::<usize>() {
                remains.push(format!(
                    "the rows of {days} days stay under other policies, because their rollups also have values of \
                     expired rows and cannot be computed again; use an erasure to remove them"
                ));
            }
            remains.push(format!(
                "the rollups of other policies ({names}) keep the values of messages whose raw rows have expired"
            ));
        }
        remains
    }
}
