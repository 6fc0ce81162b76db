//! Fails a job as soon as an edge reports that a module of that job was rejected or rolled back.

use crate::device::decide::executions::text;
use crate::device::decide::working_state::WorkingState;
use crate::device::document::{parse_object, CanonicalJson};
use crate::device::jobs::{value_at, JobAction};
use crate::device::TwinSection;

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
            let failed = value_at(&reported, &["failed_modules", name].map(str::to_owned))?;
            let error = text(value_at(
                &reported,
                &["module_status", name, "error"].map(str::to_owned),
            )?)?;
            value_at(&desired, &["modules", name].map(str::to_owned))?
                .is_equivalent(failed)
                .then(|| format!("{name}: {error}"))
        })
    }
}
