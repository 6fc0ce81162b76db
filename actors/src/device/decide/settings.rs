//! Reconciles a device's `desired` section with the configurations that match it, after each change to the device.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use super::working_state::WorkingState;
use super::DecisionContext;
use crate::device::component_marker::{is_component, model_of, MARKER_KEY, MARKER_VALUE};
use crate::device::document::{parse_object, CanonicalJson, CanonicalObject};
use crate::device::jobs::{insert, overlap, value_at, JobId, ManagedPath, POSITIONS_END};
use crate::device::{Event, Refusal, SectionWrite, TwinSection, WriteMode, WriteOrigin};
use crate::level::Level;

impl DecisionContext<'_> {
    /// Rejects an operator write that changes a value managed by a configuration without `override`.
    pub(super) fn check_managed_unchanged(&self, after: &str) -> Result<(), Refusal> {
        let managed = &self.state.executions().held;
        if managed.is_empty() {
            return Ok(());
        }
        let before = self.state.twin.section(TwinSection::Desired).json.as_deref();
        let read = |json: &str| parse_object(json).unwrap_or_default();
        let (before, after) = (before.map(read).unwrap_or_default(), read(after));
        let changed = |managed: &&ManagedPath| {
            !managed.overridden && value_at(&before, &managed.path) != value_at(&after, &managed.path)
        };
        match managed.iter().find(changed) {
            Some(managed) => Err(Refusal::Managed {
                path: managed.path.join("."),
                configuration: managed.configuration.clone(),
            }),
            None => Ok(()),
        }
    }
}

impl WorkingState<'_> {
    /// Updates `desired` to match the configurations that currently apply to the device.
    ///
    /// `overrides`: an operator has just written with `override`. `starting`: the job whose execution starts now.
    pub(super) fn reconcile_settings(&mut self, overrides: bool, starting: Option<JobId>) {
        let active_jobs = &self.context.policy.active_jobs;
        let configurations = active_jobs.configurations_of(self.context.key.tenant);
        let previous = self.state.executions().held.clone();
        if configurations.is_empty() && previous.is_empty() {
            return;
        }
        // A configuration that is unknown here may be newer than this node's catalog, rather than deleted.
        let is_unknown = |managed: &ManagedPath| !configurations.iter().any(|known| known.id == managed.configuration);
        if active_jobs.disabled.contains(&self.context.key.tenant)
            || active_jobs.is_stale && previous.iter().any(is_unknown)
        {
            return;
        }
        let mut target: BTreeMap<&[String], (&CanonicalJson, &str)> = BTreeMap::new();
        for configuration in configurations {
            let settings = if starting != Some(configuration.job) && self.keeps_previous_settings(configuration.job) {
                configuration.previous.as_ref()
            } else {
                configuration.settings_for(self.context.key)
            };
            let applies = |settings: &&crate::device::ConfigurationSettings| {
                let condition = settings.condition.as_ref();
                condition.is_none_or(|condition| self.matches(condition))
            };
            for (path, value) in settings.filter(applies).map_or(&[][..], |settings| &settings.desired) {
                if !target.keys().any(|known| overlap(known, path)) {
                    target.insert(path, (value, &configuration.id));
                }
            }
        }
        for configuration in configurations.iter().filter(|one| one.opened < POSITIONS_END) {
            let is_pending = configuration.settings_for(self.context.key).map(std::ptr::from_ref)
                != configuration.current.as_ref().map(std::ptr::from_ref);
            let condition = configuration.current.as_ref().and_then(|new| new.condition.as_ref());
            if is_pending
                && configuration.current.is_some()
                && condition.is_none_or(|condition| self.matches(condition))
            {
                self.enqueue_for_rollout(configuration.job);
            }
        }
        self.apply_settings(overrides, &previous, &target);
    }

    /// Whether the rollout has not reached the device yet, even if its wave is open.
    fn keeps_previous_settings(&self, job: JobId) -> bool {
        let executions = self.state.executions();
        let is_live = self
            .context
            .policy
            .active_jobs
            .job_spec(self.context.key.tenant, job)
            .is_some();
        executions.stopped_rollouts.contains(&job)
            || is_live && executions.get(job).is_some_and(|execution| execution.is_queued())
    }

    /// Records that the rollout was stopped before it reached the device, which therefore keeps its previous settings.
    pub(super) fn skip_rollout(&mut self, job: JobId) {
        let active_jobs = &self.context.policy.active_jobs;
        let configurations = active_jobs.configurations_of(self.context.key.tenant);
        let is_current = |job: &JobId| configurations.iter().any(|configuration| configuration.job == *job);
        if active_jobs.level >= Level::JOB_CONTROL && is_current(&job) {
            let known = self.state.executions().stopped_rollouts.iter().copied();
            let jobs: Vec<JobId> = known.filter(is_current).chain([job]).collect();
            self.push(Event::RolloutsStopped(jobs));
        }
    }

    /// Also marks the components whose settings were written before the device had its model.
    fn add_component_markers(&self, managed: &[ManagedPath], desired: &CanonicalObject, patch: &mut CanonicalObject) {
        let nested = managed.iter().filter(|it| it.path.len() > 1 && !it.overridden);
        let model = LazyCell::new(|| model_of(&self.state, self.schemas()));
        for name in nested.map(|it| &it.path[0]) {
            let path = [name.clone(), MARKER_KEY.to_owned()];
            let marker = value_at(patch, &path).or(value_at(desired, &path));
            let is_decided = marker.is_some_and(|it| *it != CanonicalJson::Null)
                || managed.iter().any(|it| overlap(&it.path, &path));
            if !is_decided && model.as_deref().is_some_and(|model| is_component(model, name)) {
                insert(patch, &path, CanonicalJson::Scalar(MARKER_VALUE.into()));
            }
        }
    }

    fn apply_settings(
        &mut self,
        overrides: bool,
        previous: &[ManagedPath],
        target: &BTreeMap<&[String], (&CanonicalJson, &str)>,
    ) {
        let desired = self.document(TwinSection::Desired);
        let (mut managed, mut patch) = (Vec::new(), CanonicalObject::new());
        for (path, (value, configuration)) in target {
            let known = previous.iter().find(|known| known.path == *path);
            let current = value_at(&desired, path);
            let differs = current != Some(*value);
            // Deleting an overridden value returns the path to the configuration.
            let overridden = match known {
                Some(_) if overrides && differs => current.is_some(),
                Some(known) => known.overridden && differs,
                None => false,
            };
            if differs && !overridden {
                insert(&mut patch, path, (*value).clone());
            }
            managed.push(ManagedPath {
                path: path.to_vec(),
                configuration: (*configuration).to_owned(),
                overridden,
            });
        }
        for known in previous.iter().filter(|known| !known.overridden) {
            let is_managed = target.keys().any(|path| overlap(path, &known.path));
            if !is_managed && value_at(&desired, &known.path).is_some() {
                insert(&mut patch, &known.path, CanonicalJson::Null);
            }
        }
        self.add_component_markers(&managed, &desired, &mut patch);
        if !patch.is_empty() {
            let write = SectionWrite {
                section: TwinSection::Desired,
                mode: WriteMode::Merge,
                json: CanonicalJson::JsonObject(patch).to_string(),
            };
            if let Err(refusal) = self.write(&WriteOrigin::Overriding, &[write]) {
                // Leave `desired` unchanged. The device's configuration status then shows that a configuration is not
                // in effect.
                self.settings_error = Some(refusal);
                return;
            }
        }
        if managed != previous {
            self.push(Event::ManagedSettingsChanged(managed));
        }
    }
}
