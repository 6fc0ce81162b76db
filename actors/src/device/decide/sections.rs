//! Decisions for twin writes. All writes of one command are applied atomically.

use super::DecisionContext;
use crate::device::twin::{apply_write, with_model_of};
use crate::device::{Event, Refusal, SectionWrite, TwinMatch, TwinSection, TwinSectionChanged, WriteMode, WriteOrigin};

impl DecisionContext<'_> {
    pub(super) fn update_twin(
        &self,
        origin: &WriteOrigin,
        writes: &[SectionWrite],
        condition: Option<TwinMatch>,
        events: &mut Vec<Event>,
    ) -> Result<(), Refusal> {
        self.check_twin_match(condition)?;
        let mut ordinal = match origin {
            WriteOrigin::Session { fence, .. } => fence.ordinal,
            WriteOrigin::Operator | WriteOrigin::Overriding => 0,
        };
        for (index, write) in writes.iter().enumerate() {
            let section = write.section;
            if !may_write(origin, section) {
                return Err(Refusal::SectionForbidden { section });
            }
            if writes[..index].iter().any(|earlier| earlier.section == section) {
                let reason = "written twice in one command".to_owned();
                return Err(Refusal::SectionInvalid { section, reason });
            }
            let stored = self.state.twin.section(section);
            let extended = self.module_write(write);
            let json = apply_write(stored.json.as_deref(), extended.as_ref().unwrap_or(write), self.policy)?;
            // A device that replaces its reported properties keeps its model.
            let is_replaced = section == TwinSection::Reported && write.mode == WriteMode::Replace;
            let replaced = stored.json.as_deref().filter(|_| is_replaced);
            let json = replaced.and_then(|old| with_model_of(old, &json)).unwrap_or(json);
            if section == TwinSection::Desired && *origin == WriteOrigin::Operator {
                self.check_managed_unchanged(&json)?;
            }
            events.push(Event::TwinSectionChanged(Box::new(TwinSectionChanged {
                section,
                // Only the first event consumes the command's ordinal.
                ordinal: std::mem::take(&mut ordinal),
                section_version: stored.version.saturating_add(1),
                json,
            })));
            events.extend(self.buffer_twin_write(write));
            events.extend(self.record_local_values(write));
        }
        Ok(())
    }

    /// The event that replaces a section with a canonical document, outside of a session.
    pub(super) fn section_event(&self, section: TwinSection, json: String) -> Event {
        let section_version = self.state.twin.section(section).version.saturating_add(1);
        Event::TwinSectionChanged(Box::new(TwinSectionChanged {
            section,
            ordinal: 0,
            section_version,
            json,
        }))
    }

    fn check_twin_match(&self, condition: Option<TwinMatch>) -> Result<(), Refusal> {
        let twin = &self.state.twin;
        let (expected, current) = match condition {
            None => return Ok(()),
            Some(TwinMatch::Twin(expected)) => (expected, twin.version),
            Some(TwinMatch::Section(section, expected)) => (expected, twin.section(section).version),
            Some(TwinMatch::Operators { tags, desired }) => {
                let current = |section| twin.section(section).version;
                if current(TwinSection::Tags) == tags {
                    (desired, current(TwinSection::Desired))
                } else {
                    (tags, current(TwinSection::Tags))
                }
            }
        };
        if expected == current {
            Ok(())
        } else {
            Err(Refusal::StaleVersion { expected, current })
        }
    }
}

fn may_write(origin: &WriteOrigin, section: TwinSection) -> bool {
    match origin {
        WriteOrigin::Session { .. } => section == TwinSection::Reported,
        WriteOrigin::Operator | WriteOrigin::Overriding => section != TwinSection::Reported,
    }
}
