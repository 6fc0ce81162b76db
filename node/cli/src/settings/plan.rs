//! Previews a change with dry runs, and commits it if the settings still have the previewed versions.
//!
//! The cluster and each tenant commit separately. The order is: new values of tenants, the cluster, resets of tenants.
//! So a tenant's retention goes directly from its old value to its new one, and no step in between deletes more.

use std::collections::BTreeMap;

use node_api::client::ApiClient;
use node_api::settings::{SettingChangeView, SettingsPatch, SettingsPatchResult};
use node_config::settings_file::{SettingValues, SettingsFile};
use serde_json::{json, Value};

use super::{client, display, file, SettingsConfirmation, SettingsFileArgs};
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

type PatchValues = BTreeMap<String, Option<String>>;

pub struct SettingsPlan {
    client: ApiClient,
    steps: Vec<SettingsStep>,
}

struct SettingsStep {
    tenant: Option<String>,
    patch: SettingsPatch,
    preview: SettingsPatchResult,
}

impl SettingsPlan {
    pub async fn of_values(target: &ClusterTarget, values: PatchValues) -> Result<Self, CliError> {
        let client = client(target)?;
        let steps = vec![SettingsStep::preview(&client, target.tenant.as_deref(), values, false).await?];
        Ok(Self { client, steps })
    }

    pub async fn of_file(args: &SettingsFileArgs, mut wanted: SettingsFile) -> Result<Self, CliError> {
        let client = client(&args.target)?;
        let set = |values: SettingValues| -> PatchValues {
            values.into_iter().map(|(key, value)| (key, Some(value))).collect()
        };
        let (mut steps, mut cluster, mut resets) = (Vec::new(), None, Vec::new());
        if args.target.tenant.is_none() {
            cluster = Some(SettingsStep::preview(&client, None, set(wanted.cluster), args.prune).await?);
            if args.prune {
                for tenant in file::export(&client, None, false).await?.tenants.into_keys() {
                    wanted.tenants.entry(tenant).or_default();
                }
            }
        }
        let inherited = cluster.as_ref().map_or(&[][..], |step| &step.preview.changes);
        for (tenant, values) in wanted.tenants {
            let step = SettingsStep::preview(&client, Some(&tenant), set(values), args.prune).await?;
            if inherited.is_empty() || step.preview.changes.iter().all(|change| !change.reset) {
                steps.push(step);
            } else {
                steps.push(SettingsStep::preview(&client, Some(&tenant), step.patch.values.clone(), false).await?);
                resets.push(step.resets_after(&client, inherited).await?);
            }
        }
        steps.extend(cluster.into_iter().chain(resets));
        Ok(Self { client, steps })
    }

    pub fn has_changes(&self) -> bool {
        self.steps.iter().any(|step| !step.preview.changes.is_empty())
    }

    pub fn diff(&self, output: OutputMode) -> Result<(), CliError> {
        output.print(&self.json(false), || self.print());
        if self.has_changes() {
            return Err(CliError::new(Exit::Violation, "the settings differ from the file"));
        }
        Ok(())
    }

    pub async fn apply(&self, confirmation: SettingsConfirmation, output: OutputMode) -> Result<(), CliError> {
        if output == OutputMode::Table {
            self.print();
        }
        let is_wanted = self.has_changes() && !confirmation.dry_run;
        let is_refused =
            is_wanted && !confirmation.yes && self.steps.iter().any(|step| !step.preview.deletions.is_empty());
        let is_applied = is_wanted && !is_refused;
        if is_applied {
            self.commit(confirmation.yes).await?;
        }
        match output {
            OutputMode::Json => output::json(&self.json(is_applied)),
            OutputMode::Table if is_applied => output::line("applied"),
            OutputMode::Table if confirmation.dry_run => output::line("dry run: nothing was changed"),
            OutputMode::Table => {}
        }
        if is_refused {
            return Err(
                CliError::new(Exit::BadInput, "the change deletes data, so nothing was changed")
                    .advise("confirm it with --yes"),
            );
        }
        Ok(())
    }

    async fn commit(&self, confirm: bool) -> Result<(), CliError> {
        let mut committed: BTreeMap<Option<&str>, u64> = BTreeMap::new();
        for step in self.steps.iter().filter(|step| !step.preview.changes.is_empty()) {
            let tenant = step.tenant.as_deref();
            let if_version = Some(committed.get(&tenant).copied().unwrap_or(step.preview.version));
            let patch = SettingsPatch {
                dry_run: false,
                confirm,
                if_version,
                ..step.patch.clone()
            };
            match self.client.change_settings(tenant, &patch).await {
                Ok(response) => committed.insert(tenant, response.body.version),
                Err(error) if committed.is_empty() => return Err(error.into()),
                Err(error) => {
                    let done = Vec::from_iter(committed.into_keys().map(scope)).join(", ");
                    return Err(
                        CliError::from(error).advise(format!("the file was applied in part ({done}); apply it again"))
                    );
                }
            };
        }
        Ok(())
    }

    fn print(&self) {
        if !self.has_changes() {
            return output::line("no changes");
        }
        let (mut rows, mut notes) = (Vec::new(), Vec::new());
        for SettingsStep { tenant, preview, .. } in &self.steps {
            let scope = scope(tenant.as_deref());
            rows.extend(
                preview
                    .changes
                    .iter()
                    .map(|change| vec![scope.clone(), change.key.clone(), display::change(change)]),
            );
            notes.extend(
                preview
                    .deletions
                    .iter()
                    .map(|it| format!("deletes data ({scope}): {}", it.detail)),
            );
            notes.extend(
                preview
                    .needs_restart
                    .iter()
                    .map(|key| format!("{key} takes effect on each node when it restarts")),
            );
            notes.extend(preview.warnings.iter().map(|it| format!("warning: {it}")));
        }
        output::wrapped_table(&["scope", "key", "change"], rows);
        notes.iter().for_each(|note| output::line(note));
    }

    fn json(&self, is_applied: bool) -> Value {
        let (mut changes, mut deletions, mut needs_restart) = (Vec::new(), Vec::new(), Vec::new());
        for SettingsStep { tenant, preview, .. } in &self.steps {
            let scoped = |mut item: Value| {
                item["tenant"] = json!(tenant);
                item
            };
            changes.extend(preview.changes.iter().map(|it| scoped(json!(it))));
            deletions.extend(preview.deletions.iter().map(|it| scoped(json!(it))));
            needs_restart.extend(preview.needs_restart.iter().cloned());
        }
        let warnings = Vec::from_iter(self.steps.iter().flat_map(|step| &step.preview.warnings));
        json!({
            "applied": is_applied, "changes": changes, "deletions": deletions, "needs_restart": needs_restart,
            "warnings": warnings,
        })
    }
}

impl SettingsStep {
    async fn preview(
        client: &ApiClient,
        tenant: Option<&str>,
        values: PatchValues,
        prune: bool,
    ) -> Result<Self, CliError> {
        let patch = SettingsPatch {
            values,
            prune,
            dry_run: true,
            ..SettingsPatch::default()
        };
        let response = client.change_settings(tenant, &patch).await.map_err(|error| CliError {
            message: format!("the check of the settings failed ({})", scope(tenant)),
            ..error.into()
        })?;
        Ok(Self {
            tenant: tenant.map(str::to_owned),
            patch,
            preview: response.body,
        })
    }

    /// Keeps only the resets of a tenant, previewed with the values that it will inherit from the changed cluster.
    async fn resets_after(mut self, client: &ApiClient, inherited: &[SettingChangeView]) -> Result<Self, CliError> {
        self.preview.changes.retain(|change| change.reset);
        let mut values = PatchValues::new();
        for change in &mut self.preview.changes {
            let new = inherited
                .iter()
                .find(|it| it.key == change.key)
                .and_then(|it| it.to.clone());
            change.to = new.clone().or(change.to.take());
            values.insert(change.key.clone(), new);
        }
        self.preview.deletions = Self::preview(client, self.tenant.as_deref(), values, false)
            .await?
            .preview
            .deletions;
        Ok(self)
    }
}

fn scope(tenant: Option<&str>) -> String {
    tenant.map_or_else(|| "cluster".to_owned(), |name| format!("tenant {name}"))
}
