//! Upstream decisions for the records of an edge. The edge is not trusted, so each record is validated like a command.

use super::sender::UploadSender;
use crate::device::decide::working_state::WorkingState;
use crate::device::decide::DecisionContext;
use crate::device::document::{parse_object, CanonicalJson, CanonicalObject};
use crate::device::jobs::{insert, leaves, value_at};
use crate::device::twin::{apply_write, with_model_of};
use crate::device::twin_merge::{decide_property, difference, PropertyVerdict};
use crate::device::{
    check_section_write, check_telemetry, CloseCause, Command, Event, ExecutionRequest, Refusal, RejectionEvent,
    SectionWrite, TelemetryMessage, TwinSection, WriteMode, WriteOrigin,
};
use crate::edge::{
    AlarmRecord, AlarmRequest, EdgeEvent, MessageMarker, ReadingPosition, RecordBody, RecordUpload, StateRecord,
    TwinConflict, TwinProposal, UploadCursor, CLOCK_TOLERANCE_MS, EDGE_TIME_PROPERTY,
};
use crate::id::GatewayId;
use crate::rules::{self, AlarmReporter};
use crate::time::Timestamp;

/// Maximum size of a value in a conflict.
const CONFLICT_VALUE_BYTES_MAX: usize = 256;
/// Maximum number of conflicts for one report, which is as many as a device keeps.
const REPORT_CONFLICTS_MAX: usize = 16;

impl DecisionContext<'_> {
    /// Stops at the first record that is refused for now. The cursor stays before it, so the edge can offer it again.
    pub(super) fn upload(&self, upload: &RecordUpload, sender: &UploadSender<'_>) -> Result<Vec<Event>, Refusal> {
        let stored = self
            .state
            .edge
            .as_ref()
            .and_then(|it| it.cursor(upload.queue, upload.run));
        #[cfg(feature = "planted")]
        let stored = stored.filter(|_| !crate::planted::is(crate::planted::Planted::EdgeRetryDuplicates));
        let (mut last, mut rejected) = (stored.map(|cursor| cursor.number), 0);
        let first = upload
            .records
            .iter()
            .map(|record| record.0)
            .find(|number| Some(*number) > last);
        let mut working = WorkingState::new(self);
        for (number, at, body) in &upload.records {
            if Some(*number) <= last {
                continue;
            }
            let (edge_time, at) = (*at, at.map(|at| at.min(self.now)));
            let has_effects = body.is_device_data()
                || match body {
                    RecordBody::State(StateRecord::Alarm(alarm)) => alarm.change == rules::AlarmTransition::Raised,
                    RecordBody::State(StateRecord::AlarmSummary(summary)) => summary.has_open_alarm(),
                    body => matches!(body, RecordBody::State(StateRecord::TwinProposal(_))),
                };
            if has_effects && sender.disabled_at.is_some_and(|since| at.is_none_or(|at| at >= since)) {
                break;
            }
            last = Some(*number);
            let result = working.run_decision(|it| match body {
                RecordBody::Telemetry(message) => it.upload_telemetry(upload, message, edge_time),
                RecordBody::State(record) => it.upload_state(sender, record, at.unwrap_or(self.now)),
            });
            rejected += u64::from(result.is_err());
        }
        if let Some((first, number)) = first.zip(last).filter(|(first, last)| first <= last) {
            working.advance_cursor(UploadCursor {
                queue: upload.queue,
                run: upload.run,
                first,
                number,
                resumed_at: stored.and_then(|cursor| cursor.resumed_at).or(Some(first)),
                rejected,
            });
        }
        Ok(working.events)
    }

    /// Stores telemetry from the previously active stamp, except what an edge has resent or is about to resend.
    pub(in crate::device::decide) fn recover_telemetry(
        &self,
        messages: &[(TelemetryMessage, Option<UploadCursor>)],
        key: &str,
    ) -> Result<Vec<Event>, Refusal> {
        let (mut working, mut missing) = (WorkingState::new(self), Vec::new());
        for (message, upload) in messages {
            if let Some(upload) = upload {
                let own = working
                    .state
                    .edge
                    .as_ref()
                    .and_then(|edge| edge.cursor(upload.queue, upload.run));
                if own
                    .and_then(|own| own.resumed_at)
                    .is_some_and(|resumed_at| resumed_at <= upload.first)
                {
                    continue;
                }
                if own.is_none_or(|own| own.resumed_at.is_none() && own.number < upload.number) {
                    working.advance_cursor(UploadCursor {
                        resumed_at: None,
                        ..*upload
                    });
                }
            }
            missing.push(message.clone());
        }
        working.run_decision(|it| it.record_batch_once(&missing, key))?;
        Ok(working.events)
    }

    fn upload_telemetry(
        &self,
        upload: &RecordUpload,
        message: &TelemetryMessage,
        edge_time: Option<Timestamp>,
    ) -> Result<Vec<Event>, Refusal> {
        check_telemetry(message)?;
        let (marker, at) = (MessageMarker::read(message), edge_time.map(|at| at.min(self.now)));
        let position = ReadingPosition {
            queue: upload.queue,
            is_former: !self.state.is_in_scope(&self.key.device, &upload.edge),
            seq: marker.map(|it| it.seq),
            at: edge_time.filter(|at| *at <= self.now.plus_millis(CLOCK_TOLERANCE_MS)),
        };
        let mut message = message.clone();
        message.properties.retain(|(name, _)| name != EDGE_TIME_PROPERTY);
        if message.device_time.is_none() {
            message.device_time = crate::event_time::from_properties(&message.properties)
                .ok()
                .flatten()
                .or(at);
        }
        let time = at.map_or_else(|| "unknown".to_owned(), |at| at.to_string());
        message.properties.push((EDGE_TIME_PROPERTY.to_owned(), time));
        Ok(self.record_deduplicated(&message, position, marker.is_some_and(|it| it.is_will)))
    }

    fn upload_state(
        &self,
        sender: &UploadSender<'_>,
        record: &StateRecord,
        at: Timestamp,
    ) -> Result<Vec<Event>, Refusal> {
        let (edge, has_left) = (sender.edge, sender.removed_at.is_some());
        // The equivalent command, from which jobs read reports and deliveries.
        let mut command = Command::ReadDevice;
        let events = match record {
            StateRecord::Connected(_) | StateRecord::Disconnected(_) if *edge == self.key.device || has_left => {
                Vec::new()
            }
            StateRecord::Connected(_) if self.has_connected_directly_since(at) => Vec::new(),
            StateRecord::Connected(presence) => self.open_edge_session(Some(edge.clone()), presence),
            StateRecord::Disconnected(cause) => {
                Vec::from_iter(self.edge_session().map(|session| Event::SessionClosed {
                    generation: session.generation,
                    cause: if cause.drops_will() {
                        CloseCause::Graceful { expiry_secs: None }
                    } else {
                        CloseCause::Abrupt
                    },
                }))
            }
            StateRecord::Reported(write) if write.section != TwinSection::Reported => {
                return Err(Refusal::SectionForbidden { section: write.section })
            }
            StateRecord::Reported(_) if self.has_reported_since_leaving(sender) => {
                return Err(Refusal::NotGateway { gateway: edge.clone() })
            }
            StateRecord::Reported(write) => {
                let stored = self.state.twin.section(write.section).json.as_deref();
                let json = apply_write(stored, write, self.policy)?;
                // A replacement keeps the model id, which only a new connection reports.
                let json = stored.and_then(|stored| with_model_of(stored, &json)).unwrap_or(json);
                command = Command::UpdateTwin {
                    origin: WriteOrigin::Operator,
                    writes: vec![write.clone()],
                    condition: None,
                };
                let version = self.state.twin.section(write.section).version.saturating_add(1);
                let marker = (has_left && sender.is_offer).then(|| EdgeEvent::FormerReportApplied(version).into());
                let conflicts = if has_left {
                    Vec::new()
                } else {
                    self.report_conflicts(&json, at)
                };
                [self.section_event(write.section, json)]
                    .into_iter()
                    .chain(marker)
                    .chain(conflicts)
                    .collect()
            }
            StateRecord::DesiredDelivered(version) => {
                command = Command::JobExecution(ExecutionRequest::Delivered { version: *version });
                Vec::new()
            }
            StateRecord::MessageEnded { number, outcome } => self.end_message(*number, *outcome),
            StateRecord::Rejections { count, messages } => {
                let event = Event::Rejections(RejectionEvent::uploaded(*count, messages, self.now));
                Vec::from_iter(self.policy.has_edge_extensions().then_some(event))
            }
            StateRecord::Alarm(alarm) => self.upload_alarm(sender, alarm, at)?,
            StateRecord::AlarmSummary(summary) => {
                let mut working = WorkingState::new(self);
                for (alarm, request) in summary.ended_in(self.state).filter(|_| !has_left) {
                    let number = working.state.version;
                    working.push(EdgeEvent::AlarmRequested(AlarmRequest { number, alarm, request }).into());
                }
                let mut missing = summary.missing_in(self.state, &sender.rules);
                missing.retain(|(alarm, _)| self.runs_at_edge(&alarm.rule));
                for (alarm, age_ms) in missing {
                    // A rule that the edge was not sent must not hide the alarms of the others.
                    let _ = working.run_decision(|it| it.upload_alarm(sender, &alarm, at.minus_millis(age_ms)));
                }
                working.events
            }
            StateRecord::AlarmsRemoved => rules::end_edge_alarms(edge, (self.key, self.state), self.policy, self.now),
            // A former edge must not be able to lock the device out.
            StateRecord::CertificateUsed(_) if has_left => Vec::new(),
            StateRecord::CertificateUsed(sha256) => self.apply_certificate_use(sha256)?,
            // The hub has registered the child, or the upload would not have reached this point.
            StateRecord::ChildRegistered { .. } => Vec::new(),
            StateRecord::TwinProposal(proposal) => self.merge_proposal(sender, proposal, at)?,
        };
        Ok(self.with_job_effects(&command, events))
    }

    /// Otherwise the rule's alarm is in the history already, and the edge is about to end it too.
    fn runs_at_edge(&self, rule: &str) -> bool {
        let rules = self.policy.rules.for_tenant(self.key.tenant);
        rules.and_then(|it| it.get(rule)).is_some_and(|it| it.runs_at_edge)
    }

    fn upload_alarm(
        &self,
        sender: &UploadSender<'_>,
        alarm: &AlarmRecord,
        at: Timestamp,
    ) -> Result<Vec<Event>, Refusal> {
        // The version that was sent last has the severity of a rule that has left the edge.
        let rule = sender.rules.iter().rfind(|rule| rule.name == alarm.rule);
        let reporter = AlarmReporter {
            edge: sender.edge,
            has_left: sender.removed_at.is_some(),
            rule: rule.map(|rule| &**rule),
        };
        rules::apply_edge_alarm((reporter, alarm, at), (self.key, self.state), self.policy, self.now)
    }

    /// The reports of a former edge must not replace those that the device has made elsewhere.
    fn has_reported_since_leaving(&self, sender: &UploadSender<'_>) -> bool {
        let reported = self.state.twin.section(TwinSection::Reported);
        let own_version = self.state.edge.as_ref().map(|edge| edge.extension.former_report);
        sender.removed_at.is_some() && reported.updated_at > sender.removed_at && own_version != Some(reported.version)
    }

    /// The conflicts for the values that a report from time `at` replaces, if the device has reported upstream since.
    /// `json` is the resulting document. It applies all the same, because properties have no times of their own.
    fn report_conflicts(&self, json: &str, at: Timestamp) -> Vec<Event> {
        let edge = self.state.edge.as_deref();
        let Some(edge) = edge.filter(|edge| edge.extension.reported_elsewhere_at > Some(at)) else {
            return Vec::new();
        };
        let (section, based_on) = (TwinSection::Reported, edge.extension.reported_revision);
        let stored = self.state.twin.section(section).json.as_deref();
        let before = parse_object(stored.unwrap_or("{}")).unwrap_or_default();
        let changes = leaves(&difference(&before, &parse_object(json).unwrap_or_default()));
        let conflicts = changes.into_iter().filter_map(|(path, value)| {
            let replaced = value_at(&before, &path)?;
            // An earlier record of the backlog may have replaced the value already.
            let earlier = edge
                .conflicts
                .iter()
                .find(|it| (it.section, &it.path, it.based_on) == (section, &path, based_on));
            let upstream_value = earlier.map_or_else(|| shown(Some(replaced)), |it| it.upstream_value.clone());
            Some(Event::from(EdgeEvent::ConflictFound(TwinConflict {
                at,
                section,
                path,
                edge_value: shown(Some(&value)),
                upstream_value,
                based_on,
                has_rule: false,
            })))
        });
        conflicts.take(REPORT_CONFLICTS_MAX).collect()
    }

    fn has_connected_directly_since(&self, at: Timestamp) -> bool {
        self.session()
            .is_some_and(|it| it.connected && it.gateway != GatewayId::EDGE && it.since >= at)
    }

    /// Applies the values that upstream has not changed since the edge last saw them. The others become conflicts.
    fn merge_proposal(
        &self,
        sender: &UploadSender<'_>,
        proposal: &TwinProposal,
        at: Timestamp,
    ) -> Result<Vec<Event>, Refusal> {
        check_section_write(&proposal.write, self.policy)?;
        let (section, based_on) = (proposal.write.section, proposal.based_on);
        let patch = parse_object(&proposal.write.json).unwrap_or_default();
        let mut actions = sender.rules.iter().flat_map(|rule| rule.twin_patches(section));
        let has_rule = actions.any(|json| parse_object(json).is_ok_and(|own| own == patch));
        let mut working = WorkingState::new(self);
        let (document, mut accepted) = (working.document(section), CanonicalObject::new());
        let known = self.state.edge.as_ref().map_or(&[][..], |edge| &edge.conflicts);
        let write_of = |patch: &CanonicalObject| {
            [SectionWrite {
                section,
                mode: WriteMode::Merge,
                json: CanonicalJson::JsonObject(patch.clone()).to_string(),
            }]
        };
        for (leaf, replaced) in leaves(&patch).into_iter().zip(&proposal.replaced) {
            let current = value_at(&document, &leaf.0);
            // A rule that toggles a value may otherwise find the upstream value by chance, and overwrite it.
            let has_conflicted = known
                .iter()
                .any(|it| (it.section, &it.path, it.based_on) == (section, &leaf.0, based_on));
            let is_unchanged = has_rule && !has_conflicted && current.map(ToString::to_string) == *replaced;
            let (verdict, (path, value)) = (decide_property(&document, &leaf, is_unchanged), leaf);
            if verdict == PropertyVerdict::Present {
                continue;
            }
            if verdict == PropertyVerdict::Apply {
                let mut extended = accepted.clone();
                insert(&mut extended, &path, value.clone());
                // A configuration may manage the value.
                if self
                    .update_twin(&WriteOrigin::Operator, &write_of(&extended), None, &mut Vec::new())
                    .is_ok()
                {
                    accepted = extended;
                    continue;
                }
            }
            let (edge_value, upstream_value) = (shown(Some(&value)), shown(current));
            working.push(
                EdgeEvent::ConflictFound(TwinConflict {
                    at,
                    section,
                    path,
                    edge_value,
                    upstream_value,
                    based_on,
                    has_rule,
                })
                .into(),
            );
            if !has_rule {
                break;
            }
        }
        if !accepted.is_empty() {
            working.write(&WriteOrigin::Operator, &write_of(&accepted))?;
        }
        Ok(working.events)
    }
}

impl WorkingState<'_> {
    fn advance_cursor(&mut self, cursor: UploadCursor) {
        let edge = self.state.edge.as_ref();
        let retired = edge.and_then(|edge| edge.retire_for(&cursor));
        if let Some(event) = retired.filter(|_| self.context.policy.has_edge_extensions()) {
            self.push(event.into());
        }
        self.push(EdgeEvent::Uploaded(cursor).into());
    }
}

fn shown(value: Option<&CanonicalJson>) -> String {
    match value.unwrap_or(&CanonicalJson::Null).to_string() {
        text if text.len() > CONFLICT_VALUE_BYTES_MAX => format!("\"({} bytes)\"", text.len()),
        text => text,
    }
}
