//! Withdraws a job's order from a device: the firmware order, the queued message, or the patch of `desired`.
//! `shares.rs` decides when.

use super::settings::{insert, overlap};
use super::shares::{text, Scratch};
use crate::device::document::{parse_object, Json, Object};
use crate::device::jobs::{at, leaves, JobId, PatchUndo, ReplacedValue, Share, Why, Work};
use crate::device::{Command, Event, Origin, Section, SectionWrite, WriteMode};

impl Scratch<'_> {
    /// Whether the order can be withdrawn now and issued again later. `had_session`: the device has been connected
    /// since the order was issued.
    pub(super) fn is_revocable(&self, work: &Work, share: &Share, had_session: bool) -> bool {
        match work {
            Work::Firmware { .. } => matches!(share.why, Why::Offline | Why::Unseen) && !share.installs,
            Work::Message { .. } => !had_session,
            Work::Twin { .. } => !had_session && self.state.shares().undo.iter().any(|undo| undo.job == share.job),
            Work::Method { .. } | Work::Status(_) | Work::Delete | Work::Configure => false,
        }
    }

    /// Removes the job's firmware order or queued message, if the device still has it.
    pub(super) fn withdraw(&mut self, job: JobId, work: &Work) {
        let id = job.to_string();
        match work {
            Work::Firmware { .. } => {
                let Some(Json::Object(order)) = self.document(Section::Desired).remove("firmware") else {
                    return;
                };
                // The empty object stays, for devices that expect `firmware` once they have seen it.
                if order.get("job").and_then(text) == Some(id) {
                    let members = order.into_keys().map(|name| (name, Json::Null)).collect();
                    self.patch_desired(Object::from([("firmware".to_owned(), Json::Object(members))]));
                }
            }
            Work::Message { .. } => {
                // Refused only when the message has left the queue.
                let _purged = self.carry_out(|context| context.purge_messages(Some(id.as_str())));
            }
            _ => {}
        }
    }

    /// Records what `patch`, which was just merged into `before`, has replaced.
    pub(super) fn save_undo(&mut self, job: JobId, patch: &str, before: &Object) {
        let after = self.document(Section::Desired);
        let mut values: Vec<ReplacedValue> = Vec::new();
        for (mut path, _) in leaves(&parse_object(patch).unwrap_or_default()) {
            // A patch below a value that is no object replaces that value as a whole.
            let is_replaced = |len: &usize| !matches!(at(before, &path[..*len]), None | Some(Json::Object(_)));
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
        let mut records = self.state.shares().undo.clone();
        records.push(PatchUndo { job, values });
        self.set_undo(records);
    }

    /// Restores the values that the job replaced, except those that were written again since.
    pub(super) fn roll_back(&mut self, job: JobId) {
        let mut records = self.state.shares().undo.clone();
        let Some(index) = records.iter().position(|undo| undo.job == job) else {
            return;
        };
        let (desired, mut patch) = (self.document(Section::Desired), Object::new());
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
            origin: Origin::Operator | Origin::Overriding,
            writes,
            ..
        } = command
        {
            for write in writes.iter().filter(|write| write.section == Section::Desired) {
                self.protect(&write.json);
            }
        }
    }

    /// Excludes the paths of `patch` from all rollbacks.
    pub(super) fn protect(&mut self, patch: &str) {
        let mut records = self.state.shares().undo.clone();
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
        if records != self.state.shares().undo {
            self.push(Event::JobUndoChanged(records));
        }
    }

    fn patch_desired(&mut self, patch: Object) {
        let write = SectionWrite {
            section: Section::Desired,
            mode: WriteMode::Merge,
            json: Json::Object(patch).to_string(),
        };
        // Refused if a standing configuration has taken over a path, or the former values no longer fit.
        let _written = self.write(&Origin::Operator, &[write]);
    }
}

fn json_at(document: &Object, path: &[String]) -> String {
    at(document, path).unwrap_or(&Json::Null).to_string()
}
