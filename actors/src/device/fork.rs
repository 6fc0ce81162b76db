//! What a device records about its twin between a failover and the failback, so that the twins of both stamps can be
//! merged by property (`docs/internals/adr/0134`). The types are stored, and require
//! [`crate::level::Level::TWIN_FORKS`].

use serde::{Deserialize, Serialize};

use super::document::{parse_object, CanonicalJson, CanonicalObject};
use super::jobs::leaves;
use super::twin::merge;
use super::twin_merge::{difference, MergeOutcome, MergeSides};
use super::{Command, DeviceState, DeviceTwin, Event, SectionWrite, TwinSection};
use crate::edge::{RecordBody, StateRecord};
use crate::time::Timestamp;

/// Beyond this size of the written paths, the whole section counts as written.
const WRITTEN_BYTES_MAX: usize = 64 << 10;

/// Stored in a separate row, until the shard has recovered the other stamp's writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinFork {
    /// The time of the failover.
    since: Timestamp,
    /// In the order of [`TwinSection::ALL`]; `None` for a section that neither stamp is known to have written.
    sections: [Option<SectionFork>; 3],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SectionFork {
    /// The document at the failover. `None` if a version without forks has changed it since.
    base: Option<String>,
    /// The paths that were written here since, even with the value that they had. The empty path covers all.
    written: Vec<Vec<String>>,
    theirs: Option<TheirSection>,
}

/// A section on the other stamp, as far as its log has been read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TheirSection {
    base: String,
    version: u64,
    json: String,
    /// `json` without the changes of rules and jobs.
    requested: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinForked {
    pub fork: TwinFork,
    /// The twin changes of this commit stem from the other stamp, whose usage is recovered separately.
    pub is_merge: bool,
}

/// The changes of one section in one page of the other stamp's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SectionHistory {
    pub section: TwinSection,
    /// Set if the other stamp had not finished its own failback. Its base is then the common ancestor.
    pub ancestor: Option<String>,
    pub steps: Vec<SectionStep>,
    /// The last step has the final document. Intermediate values are never applied.
    pub is_complete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SectionStep {
    pub version: u64,
    /// The complete section after the change.
    pub json: String,
    /// A rule or a job wrote it.
    pub is_automated: bool,
}

/// What a merge has left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnmergedChanges {
    Nothing,
    /// A merge patch.
    Patch(String),
    /// The section was not merged, because its document at the failover is unknown.
    Unknown,
}

impl TwinFork {
    /// The device's fork for the failover at `since`.
    pub(super) fn of(state: &DeviceState, since: Timestamp) -> Self {
        let current = state.fork.as_deref().filter(|fork| fork.since == since);
        current.cloned().unwrap_or(Self {
            since,
            ..Self::default()
        })
    }

    /// The section's document at the failover, if it may have changed since.
    pub fn base(&self, section: TwinSection) -> Option<&str> {
        self.sections[section as usize].as_ref()?.base.as_deref()
    }

    pub fn since(&self) -> Timestamp {
        self.since
    }

    /// Approximate memory usage.
    pub fn heap_bytes(&self) -> usize {
        let bytes = |it: &SectionFork| {
            let theirs = it.theirs.as_ref().map_or(0, |it| it.base.len() + 2 * it.json.len());
            it.base.as_ref().map_or(0, String::len) + it.written_bytes() + theirs
        };
        size_of::<Self>() + self.sections.iter().flatten().map(bytes).sum::<usize>()
    }

    /// `twin` must not have the changes of the current command yet.
    pub(super) fn section_mut(&mut self, section: TwinSection, twin: &DeviceTwin) -> &mut SectionFork {
        let (own, since) = (twin.section(section), self.since);
        self.sections[section as usize].get_or_insert_with(|| SectionFork {
            base: (own.updated_at < Some(since)).then(|| own.json.as_deref().unwrap_or("{}").to_owned()),
            written: Vec::new(),
            theirs: None,
        })
    }
}

impl SectionFork {
    /// Adds the other stamp's changes. Those of a repeated page are skipped.
    pub(super) fn follow(&mut self, history: &SectionHistory) {
        let Some(base) = history.ancestor.as_ref().or(self.base.as_ref()) else {
            return;
        };
        let theirs = self.theirs.get_or_insert_with(|| TheirSection {
            base: base.clone(),
            version: 0,
            json: base.clone(),
            requested: base.clone(),
        });
        for step in &history.steps {
            if step.version <= theirs.version {
                continue;
            }
            if !step.is_automated {
                let mut requested = parse(&theirs.requested);
                merge(&mut requested, difference(&parse(&theirs.json), &parse(&step.json)));
                theirs.requested = CanonicalJson::JsonObject(requested).to_string();
            }
            (theirs.version, theirs.json) = (step.version, step.json.clone());
        }
    }

    /// `managed` are further paths that the other stamp must not overwrite. `None` if the base is unknown.
    pub(super) fn merge(&self, own: &CanonicalObject, mut managed: Vec<Vec<String>>) -> Option<MergeOutcome> {
        let theirs = self.theirs.as_ref()?;
        managed.extend_from_slice(&self.written);
        let sides = MergeSides {
            base: &parse(&theirs.base),
            theirs: &parse(&theirs.requested),
            own,
            protected: &managed,
        };
        Some(sides.merge())
    }

    fn mark_written(&mut self, patch: &CanonicalObject) {
        for (path, _) in leaves(patch) {
            if !self.written.iter().any(|known| path.starts_with(known)) {
                self.written.push(path);
            }
        }
        if self.written_bytes() > WRITTEN_BYTES_MAX {
            self.written = vec![Vec::new()];
        }
    }

    fn written_bytes(&self) -> usize {
        let names = self.written.iter().flatten();
        names.map(|name| name.len() + size_of::<String>()).sum()
    }
}

/// The event that records the twin writes among `events`, which have turned the twin `before` into that of `state`.
/// `None` if they add nothing to the fork.
pub fn fork_event(
    (before, state): (&DeviceTwin, &DeviceState),
    (command, events): (&Command, &[Event]),
    since: Timestamp,
) -> Option<Event> {
    let is_changed = |section: &TwinSection| {
        let changes = |event: &Event| matches!(event, Event::TwinSectionChanged(it) if it.section == *section);
        events.iter().any(changes)
    };
    let mut changed = TwinSection::ALL.into_iter().filter(is_changed).peekable();
    changed.peek().and(state.registration.as_ref())?;
    let (mut fork, is_merge) = (TwinFork::of(state, since), matches!(command, Command::Recover(_)));
    for section in changed {
        let forked = fork.section_mut(section, before);
        if !is_merge {
            forked.mark_written(&difference(&document(before, section), &document(&state.twin, section)));
            for write in requested_writes(command).into_iter().filter(|it| it.section == section) {
                forked.mark_written(&parse(&write.json));
            }
        }
    }
    (state.fork.as_deref() != Some(&fork)).then(|| Event::TwinForked(Box::new(TwinForked { fork, is_merge })))
}

/// The other stamp's changes to a section that `state` lacks after the merge.
pub fn unmerged_changes(state: &DeviceState, section: TwinSection, since: Timestamp) -> UnmergedChanges {
    let fork = TwinFork::of(state, since);
    let (own, everything) = (document(&state.twin, section), vec![Vec::new()]);
    let forked = fork.sections[section as usize].as_ref();
    match forked.and_then(|it| it.merge(&own, everything)) {
        None => UnmergedChanges::Unknown,
        Some(outcome) if outcome.conflicting.is_empty() => UnmergedChanges::Nothing,
        Some(outcome) => UnmergedChanges::Patch(CanonicalJson::JsonObject(outcome.conflicting).to_string()),
    }
}

/// The events have only the resulting documents, which do not show that a property was written with the same value.
fn requested_writes(command: &Command) -> Vec<&SectionWrite> {
    match command.without_audit() {
        Command::UpdateTwin { writes, .. } => writes.iter().collect(),
        Command::Edge(command) => match command.upload() {
            Some(upload) => {
                let reports = upload.records.iter().filter_map(|(_, _, body)| match body {
                    RecordBody::State(StateRecord::Reported(write)) => Some(write),
                    _ => None,
                });
                // The upload skips an invalid record, which may nest too deeply to be parsed.
                let policy = super::Policy::default();
                reports
                    .filter(|it| super::check_section_write(it, &policy).is_ok())
                    .collect()
            }
            None => Vec::new(),
        },
        _ => Vec::new(),
    }
}

fn document(twin: &DeviceTwin, section: TwinSection) -> CanonicalObject {
    twin.section(section).json.as_deref().map(parse).unwrap_or_default()
}

fn parse(json: &str) -> CanonicalObject {
    parse_object(json).unwrap_or_default()
}
