//! Decisions on the edge: brings a mirror to the current upstream state, and buffers twin writes.

use crate::device::decide::working_state::WorkingState;
use crate::device::decide::DecisionContext;
use crate::device::document::parse_object;
use crate::device::jobs::{leaves, value_at};
use crate::device::twin::apply_write;
use crate::device::{
    split_model, DeliveryOutcome, DeviceCredentials, Event, Precondition, Refusal, SectionWrite, TwinSection, WriteMode,
};
use crate::edge::{DeviceMirror, DeviceSnapshot, DeviceSync, EdgeEvent, Presence, StateRecord, TwinProposal};
use crate::id::DeviceId;
use crate::rules;

impl DecisionContext<'_> {
    /// On an edge, the event that sends a twin write upstream. Only rules write tags and desired properties there.
    pub(in crate::device::decide) fn buffer_twin_write(&self, write: &SectionWrite) -> Option<Event> {
        let (edge, mirror) = (self.policy.local_edge.as_ref()?, self.state.mirror()?);
        if write.section == TwinSection::Reported {
            return Some(edge.buffer(StateRecord::Reported(write.clone())));
        }
        let document = parse_object(self.state.twin.section(write.section).json.as_deref().unwrap_or("{}")).ok()?;
        let paths = leaves(&parse_object(&write.json).ok()?).into_iter();
        Some(
            edge.buffer(StateRecord::TwinProposal(TwinProposal {
                write: write.clone(),
                replaced: paths
                    .map(|(path, _)| value_at(&document, &path).map(ToString::to_string))
                    .collect(),
                based_on: mirror.versions[write.section as usize],
            })),
        )
    }

    pub(super) fn replace_reported(&self, json: &str) -> Result<Vec<Event>, Refusal> {
        self.registered()?;
        let write = replacement(json);
        let json = apply_write(None, &write, self.policy)?;
        if self.state.twin.section(write.section).json.as_deref() == Some(&json) {
            return Ok(Vec::new());
        }
        Ok([self.section_event(write.section, json)]
            .into_iter()
            .chain(self.buffer_twin_write(&write))
            .collect())
    }
}

impl TwinProposal {
    /// The paths of the values in [`Self::replaced`].
    pub(crate) fn paths(&self) -> Vec<Vec<String>> {
        let patch = parse_object(&self.write.json).unwrap_or_default();
        leaves(&patch).into_iter().map(|(path, _)| path).collect()
    }
}

impl WorkingState<'_> {
    /// `gateway` is set for the child of a gateway device.
    pub(super) fn sync(&mut self, sync: &DeviceSync, gateway: Option<&DeviceId>) -> Result<(), Refusal> {
        let edge = self
            .context
            .policy
            .local_edge
            .as_ref()
            .ok_or_else(|| Refusal::edge("this node is not an edge"))?;
        let (snapshot, is_edge) = (&sync.snapshot, edge.name == self.context.key.device);
        let known = self.state.mirror().cloned();
        let has_gateway = !is_edge && self.context.key.device.is_device();
        let gateway = has_gateway.then(|| gateway.unwrap_or(&edge.name).clone());
        self.run_decision(|it| it.put_device(snapshot.status, &gateway, &None, Precondition::None))?;
        let stored = self
            .state
            .registration
            .as_ref()
            .and_then(|it| it.credentials.as_deref());
        if !DeviceCredentials::are_same_keys(stored, snapshot.credentials.as_deref()) {
            self.run_decision(|it| it.set_credentials(&snapshot.credentials, Precondition::None))?;
        }

        let mut mirror = known.clone().unwrap_or_default();
        let reported = self.state.twin.section(TwinSection::Reported).json.as_deref();
        if known.is_none() {
            self.copy_section(TwinSection::Reported, snapshot);
        } else if let Some(json) = reported.filter(|_| mirror.era != sync.era) {
            // Upstream may have lost reports that the buffer no longer has.
            self.push(edge.buffer(StateRecord::Reported(replacement(&split_model(json).0))));
        }
        if mirror.era != sync.era && self.reset_local_values() {
            // The edge is resending earlier proposals, so only a snapshot after those shows what upstream has lost.
            mirror.last_proposal = self.state.version.saturating_add(1);
        }
        // An older twin would undo what a rule has just done.
        if mirror.last_proposal == sync.confirmed_proposal {
            let kept = self.keep_local_values(sync);
            self.sync_twin(&kept, &mut mirror);
            if self.propose_local_values(sync) {
                mirror.last_proposal = self.state.mirror().map_or(0, |mirror| mirror.last_proposal);
            }
        }
        self.sync_messages(snapshot, &mut mirror)?;
        self.sync_alarms(snapshot, &mut mirror);
        if !is_edge && snapshot.connection != Presence::id_of(self.state.session.as_deref()) {
            self.push(edge.buffer(StateRecord::presence(&self.state)));
        }

        let is_complete =
            mirror.last_proposal == 0 && !sync.awaits_image && snapshot.queued.last() <= Some(&mirror.last_message);
        mirror.digest = if is_complete { snapshot.digest } else { 0 };
        (mirror.created_at, mirror.era) = (snapshot.created_at, sync.era);
        if known.as_ref() != Some(&mirror) {
            self.push(EdgeEvent::MirrorChanged(mirror).into());
        }
        Ok(())
    }

    fn sync_twin(&mut self, sync: &DeviceSync, mirror: &mut DeviceMirror) {
        let [(tags, _), (desired, json), _] = &sync.snapshot.sections;
        let is_new = *desired != mirror.versions[TwinSection::Desired as usize] && !sync.awaits_image;
        self.copy_section(TwinSection::Tags, &sync.snapshot);
        // As upstream, a write that changes no value is still sent to the device.
        if !self.copy_section(TwinSection::Desired, &sync.snapshot) && is_new && mirror.last_proposal == 0 {
            self.push(self.current().section_event(TwinSection::Desired, json.clone()));
        }
        if is_new {
            mirror.versions[TwinSection::Desired as usize] = *desired;
            mirror.undelivered = Some(self.state.twin.section(TwinSection::Desired).version);
        }
        (mirror.versions[TwinSection::Tags as usize], mirror.last_proposal) = (*tags, 0);
    }

    /// Returns whether the document has changed.
    pub(super) fn copy_section(&mut self, section: TwinSection, snapshot: &DeviceSnapshot) -> bool {
        let (version, json) = &snapshot.sections[section as usize];
        // A connection takes a gap in the versions for a lost change.
        if self.state.twin.section(section).version.saturating_add(1) < *version && self.session().is_none() {
            self.push(EdgeEvent::VersionRaised(section, version - 1).into());
        }
        let differs = self.state.twin.section(section).json.as_deref().unwrap_or("{}") != json;
        if differs {
            self.push(self.current().section_event(section, json.clone()));
        }
        differs
    }

    fn sync_messages(&mut self, snapshot: &DeviceSnapshot, mirror: &mut DeviceMirror) -> Result<(), Refusal> {
        for (local, _) in mirror
            .messages
            .extract_if(.., |(_, upstream)| !snapshot.queued.contains(upstream))
        {
            self.run_decision(|it| Ok(it.end_message(local, DeliveryOutcome::Purged)))?;
        }
        for new in &snapshot.messages {
            if new.number <= mirror.last_message {
                continue;
            }
            // Upstream has deduplicated it, so the id is reused on purpose. Both calls fail if the id is unknown.
            let id = Some(new.message.id.as_str());
            let _ = self.run_decision(|it| it.purge_messages(id));
            let _ = self.run_decision(|it| it.drop_dead_letters(id));
            self.run_decision(|it| Ok(it.enqueue_admitted(&new.message, it.now.plus_millis(new.ttl_ms))))?;
            mirror.messages.extend(
                self.state
                    .messages()
                    .queue
                    .last()
                    .map(|queued| (queued.number, new.number)),
            );
            mirror.last_message = new.number;
        }
        Ok(())
    }

    fn sync_alarms(&mut self, snapshot: &DeviceSnapshot, mirror: &mut DeviceMirror) {
        for new in &snapshot.alarm_requests {
            let open = new
                .request
                .alarm_rule()
                .and_then(|rule| self.state.rules.as_ref()?.get(rule)?.alarm.as_ref());
            if new.number > mirror.last_alarm_request && open.is_some_and(|alarm| alarm.number == new.alarm) {
                let _ = self.run_decision(|it| rules::decide(&new.request, (it.key, it.state), it.policy, it.now));
            }
            mirror.last_alarm_request = mirror.last_alarm_request.max(new.number);
        }
    }
}

fn replacement(json: &str) -> SectionWrite {
    SectionWrite {
        section: TwinSection::Reported,
        mode: WriteMode::Replace,
        json: json.to_owned(),
    }
}
