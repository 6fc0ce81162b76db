//! Deployments of an edge's modules. A job fails as soon as the edge reports that one of its modules was rejected or
//! rolled back, and a later write to such a module starts it again.

use crate::device::decide::executions::text;
use crate::device::decide::working_state::WorkingState;
use crate::device::decide::DecisionContext;
use crate::device::document::{parse_object, CanonicalJson, CanonicalObject};
use crate::device::jobs::{insert, value_at, JobAction};
use crate::device::twin::{check_section_write, merge};
use crate::device::{SectionWrite, TwinSection, WriteMode};

/// The member of `desired` with a number for each module that was retried. The agent starts the module again when the
/// number changes, and reports it as `attempt`. Earlier agents reject unknown members of a specification.
const ATTEMPTS: &str = "module_attempts";

impl WorkingState<'_> {
    /// The error of a module that the action changes, if its desired specification has failed.
    pub(in crate::device::decide) fn module_failure(&self, action: &JobAction) -> Option<String> {
        let (
            JobAction::Twin {
                desired: Some(patch), ..
            },
            Some(_),
        ) = (action, self.state.edge_identity())
        else {
            return None;
        };
        let CanonicalJson::JsonObject(changed) = parse_object(patch).ok()?.remove("modules")? else {
            return None;
        };
        let (desired, reported) = (
            self.document(TwinSection::Desired),
            self.document(TwinSection::Reported),
        );
        changed.keys().find_map(|name| {
            failed_specification(&desired, &reported, name)?;
            let requested = number(&desired, &[ATTEMPTS, name]).unwrap_or(0);
            let attempt = number(&reported, &["module_status", name, "attempt"]);
            let error = text(at(&reported, &["module_status", name, "error"])?)?;
            attempt
                .is_none_or(|attempt| attempt == requested)
                .then(|| format!("{name}: {error}"))
        })
    }
}

impl DecisionContext<'_> {
    /// The write that takes the place of a patch of an edge's `desired.modules`. `None` for any other write.
    pub(in crate::device::decide) fn module_write(&self, write: &SectionWrite) -> Option<SectionWrite> {
        self.state.edge_identity()?;
        if write.section != TwinSection::Desired || write.mode != WriteMode::Merge {
            return None;
        }
        check_section_write(write, self.policy).ok()?;
        let document = |section| parse_object(self.state.twin.section(section).json.as_deref()?).ok();
        let (desired, reported) = (document(TwinSection::Desired)?, document(TwinSection::Reported)?);
        let attempt = self.state.twin.section(TwinSection::Desired).version.saturating_add(1);
        let patch = redeploy(parse_object(&write.json).ok()?, (&desired, &reported), attempt)?;
        Some(SectionWrite::merge(
            TwinSection::Desired,
            CanonicalJson::JsonObject(patch).to_string(),
        ))
    }
}

/// Extends a patch for the modules that have failed. A specification with an artifact applies to the last healthy one,
/// so that it inherits nothing from the version that failed.
fn redeploy(
    mut patch: CanonicalObject,
    (desired, reported): (&CanonicalObject, &CanonicalObject),
    attempt: u64,
) -> Option<CanonicalObject> {
    for (name, change) in object(patch.get("modules"))?.clone() {
        let marker = [ATTEMPTS.to_owned(), name.clone()];
        if change == CanonicalJson::Null && value_at(desired, &marker).is_some() {
            insert(&mut patch, &marker, CanonicalJson::Null);
        }
        let (CanonicalJson::JsonObject(change), Some(failed)) =
            (change, failed_specification(desired, reported, &name))
        else {
            continue;
        };
        if at(reported, &["module_status", &name, "attempt"]).is_some() {
            insert(&mut patch, &marker, CanonicalJson::Scalar(attempt.to_string().into()));
        }
        let healthy = object(at(reported, &["last_healthy_modules", &name]));
        if let Some((failed, healthy)) = object(Some(failed))
            .zip(healthy)
            .filter(|_| change.contains_key("sha256"))
        {
            let mut target = healthy.clone();
            merge(&mut target, change);
            let replacement = CanonicalJson::JsonObject(replacement(failed, target));
            insert(&mut patch, &["modules".to_owned(), name], replacement);
        }
    }
    Some(patch)
}

/// The merge patch that turns `current` into `target`.
fn replacement(current: &CanonicalObject, mut target: CanonicalObject) -> CanonicalObject {
    for (key, old) in current {
        let new = target.entry(key.clone()).or_insert(CanonicalJson::Null);
        if let (CanonicalJson::JsonObject(old), CanonicalJson::JsonObject(new)) = (old, new) {
            *new = replacement(old, std::mem::take(new));
        }
    }
    target
}

/// The desired specification of a module, if the edge has reported it as failed.
fn failed_specification<'a>(
    desired: &'a CanonicalObject,
    reported: &CanonicalObject,
    name: &str,
) -> Option<&'a CanonicalJson> {
    let failed = at(reported, &["failed_modules", name])?;
    at(desired, &["modules", name]).filter(|it| it.is_equivalent(failed))
}

fn at<'a>(document: &'a CanonicalObject, path: &[&str]) -> Option<&'a CanonicalJson> {
    value_at(document, &Vec::from_iter(path.iter().map(ToString::to_string)))
}

fn number(document: &CanonicalObject, path: &[&str]) -> Option<u64> {
    at(document, path)?.to_string().parse().ok()
}

fn object(value: Option<&CanonicalJson>) -> Option<&CanonicalObject> {
    match value? {
        CanonicalJson::JsonObject(members) => Some(members),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{json, Value};

    use super::*;

    #[test]
    fn a_new_version_inherits_nothing_from_a_failed_one() {
        let parse = |value: Value| parse_object(&value.to_string()).unwrap();
        let bad = json!({ "sha256": "2", "memory": "4MiB", "config": { "site": 7, "typo": 1 } });
        let healthy = json!({ "sha256": "1", "config": { "site": 7 } });
        let desired = parse(json!({ "modules": { "m": bad } }));
        let reported = parse(json!({
            "failed_modules": { "m": bad },
            "last_healthy_modules": { "m": healthy },
            "module_status": { "m": { "attempt": 0 } },
        }));
        let corrected = json!({ "sha256": "2", "memory": "4MiB", "config": { "site": 7 } });
        for (change, expected) in [
            (json!({ "sha256": "1" }), &healthy),
            (bad.clone(), &bad),
            (json!({ "config": { "typo": null } }), &corrected),
        ] {
            let patch = redeploy(parse(json!({ "modules": { "m": change } })), (&desired, &reported), 9);
            let mut after = desired.clone();
            merge(&mut after, patch.unwrap());
            assert_eq!(
                after,
                parse(json!({ "modules": { "m": expected }, "module_attempts": { "m": 9 } }))
            );
        }
    }
}
