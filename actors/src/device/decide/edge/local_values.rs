//! On the edge: keeps the twin values that rules have written when a restore or a failover takes them from upstream.

use std::borrow::Cow;

use crate::device::decide::working_state::WorkingState;
use crate::device::decide::DecisionContext;
use crate::device::document::{parse_object, CanonicalJson, CanonicalObject};
use crate::device::jobs::{insert, leaves, overlap, value_at, JsonLeaf};
use crate::device::twin::apply_write;
use crate::device::twin_merge::{decide_property, PropertyVerdict};
use crate::device::{Event, SectionWrite, TwinSection};
use crate::edge::{DeviceSync, EdgeEvent, LocalValue, StateRecord, TwinProposal};
use crate::level::Level;

/// Per section; the oldest are forgotten.
const LOCAL_VALUES_MAX: usize = 64;
const EARLIER_VALUES_MAX: usize = 8;
/// Set in the [`TwinProposal::based_on`] of a repeated proposal, which an earlier conflict at that version must not block.
const REPEATED_PROPOSAL: u64 = 1 << 63;
const SECTIONS: [TwinSection; 2] = [TwinSection::Tags, TwinSection::Desired];

impl LocalValue {
    fn leaf(&self) -> JsonLeaf {
        let patch = parse_object(&self.write.json).unwrap_or_default();
        let value = value_at(&patch, &self.path).cloned();
        (self.path.clone(), value.unwrap_or(CanonicalJson::Null))
    }

    fn is_in(&self, document: &CanonicalObject) -> bool {
        decide_property(document, &self.leaf(), false) == PropertyVerdict::Present
    }

    /// Whether upstream has gone back to a value from before the rule's write.
    fn is_rolled_back(&self, upstream: &CanonicalObject, era: u64) -> bool {
        self.era != era && !self.is_in(upstream) && self.earlier.contains(&text_at(upstream, &self.path))
    }
}

impl DecisionContext<'_> {
    fn local_values(&self, section: TwinSection) -> Vec<LocalValue> {
        let all = self.state.edge.iter().flat_map(|edge| &edge.extension.local_values);
        all.filter(|value| value.write.section == section).cloned().collect()
    }

    /// The event that remembers the values of a rule's write.
    pub(in crate::device::decide) fn record_local_values(&self, write: &SectionWrite) -> Option<Event> {
        let mirror = self.policy.local_edge.as_ref().and(self.state.mirror())?;
        if write.section == TwinSection::Reported || self.policy.active_jobs.level < Level::UNATTENDED_EDGES {
            return None;
        }
        let document = parse_object(self.state.twin.section(write.section).json.as_deref().unwrap_or("{}")).ok()?;
        let mut values = self.local_values(write.section);
        for (path, _) in leaves(&parse_object(&write.json).ok()?) {
            let old = values.iter().find(|old| old.path == path);
            let mut earlier = old.map(|old| old.earlier.clone()).unwrap_or_default();
            // Upstream rejects this write too if it still lacks the replaced value.
            let era = old.map_or(mirror.era, |old| old.era);
            let replaced = text_at(&document, &path);
            if !earlier.contains(&replaced) {
                earlier.push(replaced);
            }
            earlier.drain(..earlier.len().saturating_sub(EARLIER_VALUES_MAX));
            values.retain(|old| !overlap(&old.path, &path));
            values.push(LocalValue {
                write: write.clone(),
                path,
                earlier,
                era,
                proposed_on: None,
            });
        }
        values.drain(..values.len().saturating_sub(LOCAL_VALUES_MAX));
        Some(EdgeEvent::LocalValuesChanged(write.section, values).into())
    }
}

impl WorkingState<'_> {
    /// Forgets what was proposed in the previous era. Returns whether the device has local values.
    pub(super) fn reset_local_values(&mut self) -> bool {
        let mut has_values = false;
        for section in SECTIONS {
            let mut values = self.current().local_values(section);
            has_values |= !values.is_empty();
            if values.iter().any(|value| value.proposed_on.is_some()) {
                values.iter_mut().for_each(|value| value.proposed_on = None);
                self.push(EdgeEvent::LocalValuesChanged(section, values).into());
            }
        }
        has_values
    }

    /// Buffers the actions whose values upstream has lost, once per upstream version. Returns whether there were any.
    pub(super) fn propose_local_values(&mut self, sync: &DeviceSync) -> bool {
        let Some(edge) = self.context.policy.local_edge.as_ref() else {
            return false;
        };
        let mut has_proposed = false;
        for section in SECTIONS {
            let (version, json) = &sync.snapshot.sections[section as usize];
            let upstream = parse_object(json).unwrap_or_default();
            let (mut all, mut lost) = (self.current().local_values(section), Vec::new());
            for value in &mut all {
                if value.is_rolled_back(&upstream, sync.era) && value.proposed_on != Some(*version) {
                    value.proposed_on = Some(*version);
                    lost.push(value.clone());
                }
            }
            if !lost.is_empty() {
                has_proposed = true;
                self.push(EdgeEvent::LocalValuesChanged(section, all).into());
            }
            for values in lost.chunk_by(|a, b| a.write == b.write) {
                let write = values[0].write.clone();
                // No JSON value is empty, so upstream keeps its other values.
                let replaced_at = |(path, _): JsonLeaf| {
                    if values.iter().any(|value| value.path == path) {
                        text_at(&upstream, &path)
                    } else {
                        Some(String::new())
                    }
                };
                let patch = parse_object(&write.json).unwrap_or_default();
                self.push(edge.buffer(StateRecord::TwinProposal(TwinProposal {
                    replaced: leaves(&patch).into_iter().map(replaced_at).collect(),
                    write,
                    based_on: *version | REPEATED_PROPOSAL,
                })));
            }
        }
        has_proposed
    }

    /// Returns the snapshot with the values that upstream still lacks, and forgets those that it has overwritten.
    pub(super) fn keep_local_values<'s>(&mut self, sync: &'s DeviceSync) -> Cow<'s, DeviceSync> {
        let mut result = Cow::Borrowed(sync);
        for section in SECTIONS {
            let old = self.current().local_values(section);
            if old.is_empty() {
                continue;
            }
            let json = &sync.snapshot.sections[section as usize].1;
            let (upstream, mut kept) = (parse_object(json).unwrap_or_default(), CanonicalObject::new());
            let mut values = old.clone();
            values.retain(|value| value.is_in(&upstream) || value.is_rolled_back(&upstream, sync.era));
            for value in &mut values {
                if value.is_in(&upstream) {
                    value.era = sync.era;
                } else {
                    insert(&mut kept, &value.path, value.leaf().1);
                }
            }
            if !kept.is_empty() {
                let write = SectionWrite::merge(section, CanonicalJson::JsonObject(kept).to_string());
                if let Ok(merged) = apply_write(Some(json), &write, self.context.policy) {
                    result.to_mut().snapshot.sections[section as usize].1 = merged;
                }
            }
            if values != old {
                self.push(EdgeEvent::LocalValuesChanged(section, values).into());
            }
        }
        result
    }
}

fn text_at(document: &CanonicalObject, path: &[String]) -> Option<String> {
    value_at(document, path).map(ToString::to_string)
}
