//! Standing configurations: which of them hold what in a device's `desired`, after whatever has just happened to it.

use std::collections::BTreeMap;

use super::shares::Scratch;
use super::DecisionContext;
use crate::device::document::{parse_object, Json, Object};
use crate::device::jobs::{at, Held, JobId, EVERYBODY};
use crate::device::{Event, Origin, Refusal, Section, SectionWrite, WriteMode};
use crate::level::Level;

impl DecisionContext<'_> {
    /// An operator does not change what a configuration holds, unless knowingly.
    pub(super) fn leaves_held(&self, after: &str) -> Result<(), Refusal> {
        let held = &self.state.shares().held;
        if held.is_empty() {
            return Ok(());
        }
        let before = self.state.twin.section(Section::Desired).json.as_deref();
        let read = |json: &str| parse_object(json).unwrap_or_default();
        let (before, after) = (before.map(read).unwrap_or_default(), read(after));
        let changed = |held: &&Held| !held.overridden && at(&before, &held.path) != at(&after, &held.path);
        match held.iter().find(changed) {
            Some(held) => Err(Refusal::Managed {
                path: held.path.join("."),
                configuration: held.configuration.clone(),
            }),
            None => Ok(()),
        }
    }
}

impl Scratch<'_> {
    /// Makes `desired` say what the configurations do that concern the device now.
    /// `overrides`: an operator has just written with `override`. `starting`: the job whose execution starts now.
    pub(super) fn settle(&mut self, overrides: bool, starting: Option<JobId>) {
        let standing = &self.context.policy.standing;
        let configurations = standing.configurations_of(self.context.key.tenant);
        let former = self.state.shares().held.clone();
        if configurations.is_empty() && former.is_empty() {
            return;
        }
        // A configuration that is unknown here may be newer than this node's catalog, rather than deleted.
        let is_unknown = |held: &Held| !configurations.iter().any(|known| known.id == held.configuration);
        if standing.disabled.contains(&self.context.key.tenant) || standing.is_behind && former.iter().any(is_unknown) {
            return;
        }
        let mut wanted: BTreeMap<&[String], (&Json, &str)> = BTreeMap::new();
        for configuration in configurations {
            let settings = match starting != Some(configuration.job) && self.keeps_former(configuration.job) {
                true => configuration.former.as_ref(),
                false => configuration.settings_for(self.context.key),
            };
            let concerns = |settings: &&crate::device::Settings| {
                let condition = settings.condition.as_ref();
                condition.is_none_or(|condition| self.matches(condition))
            };
            for (path, value) in settings.filter(concerns).map_or(&[][..], |settings| &settings.desired) {
                if !wanted.keys().any(|known| overlap(known, path)) {
                    wanted.insert(path, (value, &configuration.id));
                }
            }
        }
        for configuration in configurations.iter().filter(|one| one.opened < EVERYBODY) {
            let waits = configuration.settings_for(self.context.key).map(std::ptr::from_ref)
                != configuration.current.as_ref().map(std::ptr::from_ref);
            let condition = configuration.current.as_ref().and_then(|new| new.condition.as_ref());
            if waits && configuration.current.is_some() && condition.is_none_or(|condition| self.matches(condition)) {
                self.queue_for(configuration.job);
            }
        }
        self.hold(overrides, &former, &wanted);
    }

    /// Whether the rollout has not reached the device, although its wave may be open.
    fn keeps_former(&self, job: JobId) -> bool {
        let shares = self.state.shares();
        let is_live = self
            .context
            .policy
            .standing
            .order(self.context.key.tenant, job)
            .is_some();
        shares.stopped_rollouts.contains(&job) || is_live && shares.of(job).is_some_and(|share| share.queues())
    }

    /// Records that the rollout was stopped before it reached the device, which therefore keeps the former settings.
    pub(super) fn skip_rollout(&mut self, job: JobId) {
        let standing = &self.context.policy.standing;
        let configurations = standing.configurations_of(self.context.key.tenant);
        let is_current = |job: &JobId| configurations.iter().any(|configuration| configuration.job == *job);
        if standing.level >= Level::JOB_CONTROL && is_current(&job) {
            let known = self.state.shares().stopped_rollouts.iter().copied();
            let jobs: Vec<JobId> = known.filter(is_current).chain([job]).collect();
            self.push(Event::RolloutsStopped(jobs));
        }
    }

    fn hold(&mut self, overrides: bool, former: &[Held], wanted: &BTreeMap<&[String], (&Json, &str)>) {
        let desired = self.document(Section::Desired);
        let (mut held, mut patch) = (Vec::new(), Object::new());
        for (path, (value, configuration)) in wanted {
            let known = former.iter().find(|known| known.path == *path);
            let is = at(&desired, path);
            let differs = is != Some(*value);
            // Whoever takes a value away that was set knowingly gives the path back.
            let overridden = match known {
                Some(_) if overrides && differs => is.is_some(),
                Some(known) => known.overridden && differs,
                None => false,
            };
            if differs && !overridden {
                insert(&mut patch, path, (*value).clone());
            }
            held.push(Held {
                path: path.to_vec(),
                configuration: (*configuration).to_owned(),
                overridden,
            });
        }
        for known in former.iter().filter(|known| !known.overridden) {
            let is_held = wanted.keys().any(|path| overlap(path, &known.path));
            if !is_held && at(&desired, &known.path).is_some() {
                insert(&mut patch, &known.path, Json::Null);
            }
        }
        if !patch.is_empty() {
            let write = SectionWrite {
                section: Section::Desired,
                mode: WriteMode::Merge,
                json: Json::Object(patch).to_string(),
            };
            if let Err(refusal) = self.write(&Origin::Overriding, &[write]) {
                // As it was; whoever asks for the configurations of the device finds that one is not in effect.
                self.unsettled = Some(refusal);
                return;
            }
        }
        if held != former {
            self.push(Event::SettingsHeld(held));
        }
    }
}

/// Whether one path leads to the other, or through it.
pub(super) fn overlap(one: &[String], other: &[String]) -> bool {
    one.iter().zip(other).all(|(one, other)| one == other)
}

/// Puts a value into a merge patch.
pub(super) fn insert(patch: &mut Object, path: &[String], value: Json) {
    let Some((last, way)) = path.split_last() else {
        return;
    };
    let mut object = patch;
    for step in way {
        let next = object
            .entry(step.clone())
            .or_insert_with(|| Json::Object(Object::new()));
        let Json::Object(inner) = next else { return };
        object = inner;
    }
    object.insert(last.clone(), value);
}
