//! Withdraws a job's order from a device: the firmware order, the queued message, or the patch of `desired`.
//! `shares.rs` decides when.

use super::executions::{text, WorkingState};
use super::settings::{insert, overlap};
use crate::device::document::{parse_object, CanonicalJson, CanonicalObject};
use crate::device::jobs::{
    leaves, value_at, ExecutionReason, JobAction, JobExecution, JobId, PatchUndo, ReplacedValue,
};
use crate::device::{Command, Event, SectionWrite, TwinSection, WriteMode, WriteOrigin};

impl WorkingState<'_> {
    /// Whether the order can be withdrawn now and issued again later. `had_session`: the device has been connected
    /// since the order was issued.
    pub(super) fn is_revocable(&self, action: &JobAction, execution: &JobExecution, had_session: bool) -> bool {
        match action {
            JobAction::Firmware { .. } => {
                matches!(
                    execution.reason,
                    ExecutionReason::Offline | ExecutionReason::Undelivered
                ) && !execution.is_installing
            }
            JobAction::Message { .. } => !had_session,
            JobAction::Twin { .. } => {
                !had_session
                    && self
                        .state
                        .executions()
                        .undo
                        .iter()
                        .any(|undo| undo.job == execution.job)
            }
            JobAction::Method { .. } | JobAction::Status(_) | JobAction::Delete | JobAction::Configure => false,
        }
    }

    /// Removes the job's firmware order or queued message, if the device still has it.
    pub(super) fn withdraw(&mut self, job: JobId, action: &JobAction) {
        let id = job.to_string();
        match action {
            JobAction::Firmware { .. } => {
                let Some(CanonicalJson::JsonObject(request)) = self.document(TwinSection::Desired).remove("firmware")
                else {
                    return;
                };
                // The empty object stays, for devices that expect `firmware` once they have seen it.
                if request.get("job").and_then(text) == Some(id) {
                    let members = request.into_keys().map(|name| (name, CanonicalJson::Null)).collect();
                    self.patch_desired(CanonicalObject::from([(
                        "firmware".to_owned(),
                        CanonicalJson::JsonObject(members),
                    )]));
                }
            }
            JobAction::Message { .. } => {
                // Refused only when the message has left the queue.
                let _purged = self.run_decision(|context| context.purge_messages(Some(id.as_str())));
            }
            _ => {}
        }
    }

    /// Records what `patch`, which was just merged into `before`, has replaced.
    pub(super) fn save_undo(&mut self, job: JobId, patch: &str, before: &CanonicalObject) {
        let after = self.document(TwinSection::Desired);
        let mut values: Vec<ReplacedValue> = Vec::new();
        for (mut path, _) in leaves(&parse_object(patch).unwrap_or_default()) {
            // A patch below a value that is no object replaces that value as a whole.
            let is_replaced = |len: &usize| {
                !matches!(
                    value_at(before, &path[..*len]),
                    None | Some(CanonicalJson::JsonObject(_))
                )
            };
            let len = (1..path.len()).find(is_replaced).unwrap_or(path.len());
            path.truncate(len);
            if values.last().is_none_or(|last| last.path != path) {
                values.push(ReplacedValue {
                    previous: json_at(before, &path),
                    written: json_at(&after, &path),
                    path,
                });
            }
        }
        let mut records = self.state.executions().undo.clone();
        records.push(PatchUndo { job, values });
        self.set_undo(records);
    }

    /// Restores the values that the job replaced, except those that were written again since.
    pub(super) fn roll_back(&mut self, job: JobId) {
        let mut records = self.state.executions().undo.clone();
        let Some(index) = records.iter().position(|undo| undo.job == job) else {
            return;
        };
        let (desired, mut patch) = (self.document(TwinSection::Desired), CanonicalObject::new());
        let record = records.remove(index);
        for value in record.values {
            let mut later = records[index..].iter_mut().flat_map(|undo| &mut undo.values);
            match later.find(|later| later.path == value.path) {
                // A later job owns the path. Its own rollback must not restore this job's value.
                Some(later) if later.previous == value.written => later.previous = value.previous,
                None if json_at(&desired, &value.path) == value.written && value.previous != value.written => {
                    let wrapped = parse_object(&format!("{{\"value\":{}}}", value.previous));
                    if let Some(previous) = wrapped.unwrap_or_default().remove("value") {
                        insert(&mut patch, &value.path, previous);
                    }
                }
                _ => {}
            }
        }
        self.set_undo(records);
        if !patch.is_empty() {
            self.patch_desired(patch);
        }
    }

    /// No rollback may undo what an operator writes to `desired`, even if that equals the job's value.
    pub(super) fn protect_operator_writes(&mut self, command: &Command) {
        if let Command::UpdateTwin {
            origin: WriteOrigin::Operator | WriteOrigin::Overriding,
            writes,
            ..
        } = command
        {
            for write in writes.iter().filter(|write| write.section == TwinSection::Desired) {
                self.protect(&write.json);
            }
        }
    }

    /// Excludes the paths of `patch` from all rollbacks.
    pub(super) fn protect(&mut self, patch: &str) {
        let mut records = self.state.executions().undo.clone();
        if records.is_empty() {
            return;
        }
        let written = leaves(&parse_object(patch).unwrap_or_default());
        for undo in &mut records {
            undo.values
                .retain(|value| !written.iter().any(|(path, _)| overlap(path, &value.path)));
        }
        records.retain(|undo| !undo.values.is_empty());
        self.set_undo(records);
    }

    fn set_undo(&mut self, records: Vec<PatchUndo>) {
        if records != self.state.executions().undo {
            self.push(Event::JobUndoChanged(records));
        }
    }

    fn patch_desired(&mut self, patch: CanonicalObject) {
        let write = SectionWrite {
            section: TwinSection::Desired,
            mode: WriteMode::Merge,
            json: CanonicalJson::JsonObject(patch).to_string(),
        };
        // Refused if a standing configuration has taken over a path, or the former values no longer fit.
        let _written = self.write(&WriteOrigin::Operator, &[write]);
    }
}

fn json_at(document: &CanonicalObject, path: &[String]) -> String {
    value_at(document, path).unwrap_or(&CanonicalJson::Null).to_string()
}
