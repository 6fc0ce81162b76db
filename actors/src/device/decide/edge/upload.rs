//! Upstream decisions for the records of an edge. The edge is not trusted, so each record is validated like a command.

use crate::device::decide::working_state::WorkingState;
use crate::device::decide::DecisionContext;
use crate::device::document::{parse_object, CanonicalJson, CanonicalObject};
use crate::device::jobs::{leaves, value_at};
use crate::device::twin::apply_write;
use crate::device::{
    check_section_write, check_telemetry, CloseCause, Command, Event, ExecutionRequest, Refusal, RegistrationStatus,
    SectionWrite, TelemetryMessage, TwinSection, WriteMode, WriteOrigin,
};
use crate::edge::{
    EdgeEvent, RecordBody, RecordUpload, StateRecord, TwinConflict, TwinProposal, UploadCursor, EDGE_TIME_PROPERTY,
};
use crate::id::{DeviceId, GatewayId};
use crate::rules::{self, RuleAction};
use crate::time::Timestamp;

/// Maximum size of a value in a conflict.
const CONFLICT_VALUE_BYTES_MAX: usize = 256;

impl DecisionContext<'_> {
    pub(super) fn upload(&self, upload: &RecordUpload) -> Result<Vec<Event>, Refusal> {
        let is_in_scope = self.state.is_in_scope(&self.key.device, &upload.edge);
        let cutoff = self.upload_cutoff(&upload.edge, is_in_scope)?;
        let stored = self
            .state
            .edge
            .as_ref()
            .and_then(|it| it.cursor(upload.queue, upload.run));
        #[cfg(feature = "planted")]
        let stored = stored.filter(|_| !crate::planted::is(crate::planted::Planted::EdgeRetryDuplicates));
        let (mut last, mut rejected) = (stored.map(|cursor| cursor.number), 0);
        let mut working = WorkingState::new(self);
        for (number, at, body) in &upload.records {
            if Some(*number) <= last {
                continue;
            }
            last = Some(*number);
            let at = at.map(|at| at.min(self.now));
            let is_late = body.is_device_data() && cutoff.is_some_and(|cutoff| at.is_none_or(|at| at >= cutoff));
            let result = match body {
                RecordBody::Telemetry(message) if !is_late => {
                    working.run_decision(|it| it.upload_telemetry(message, at))
                }
                RecordBody::State(record) if !is_late && is_in_scope => {
                    working.run_decision(|it| it.upload_state(&upload.edge, record, at.unwrap_or(self.now)))
                }
                _ => Err(Refusal::Disabled),
            };
            rejected += u64::from(result.is_err() && body.is_device_data());
        }
        if let Some(number) = last.filter(|last| stored.is_none_or(|cursor| cursor.number != *last)) {
            working.push(
                EdgeEvent::Uploaded(UploadCursor {
                    queue: upload.queue,
                    run: upload.run,
                    number,
                    rejected,
                })
                .into(),
            );
        }
        Ok(working.events)
    }

    /// The time from which the device's data is rejected, because it was disabled or removed from the edge then.
    fn upload_cutoff(&self, edge: &DeviceId, is_in_scope: bool) -> Result<Option<Timestamp>, Refusal> {
        let registration = self.registered()?;
        let disabled_at = (registration.status == RegistrationStatus::Disabled).then_some(registration.updated_at);
        match self
            .state
            .edge
            .as_ref()
            .and_then(|it| it.former_edges.iter().find(|former| former.name == *edge))
        {
            _ if is_in_scope => Ok(disabled_at),
            Some(former) => Ok(Some(former.removed_at)),
            None => Err(Refusal::NotGateway { gateway: edge.clone() }),
        }
    }

    fn upload_telemetry(&self, message: &TelemetryMessage, at: Option<Timestamp>) -> Result<Vec<Event>, Refusal> {
        check_telemetry(message)?;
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
        Ok(self.record_deduplicated(&message))
    }

    fn upload_state(&self, edge: &DeviceId, record: &StateRecord, at: Timestamp) -> Result<Vec<Event>, Refusal> {
        // The equivalent command, from which jobs read reports and deliveries.
        let mut command = Command::ReadDevice;
        let events = match record {
            StateRecord::Connected(_) | StateRecord::Disconnected(_) if *edge == self.key.device => Vec::new(),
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
            StateRecord::Reported(write) => {
                let json = apply_write(
                    self.state.twin.section(write.section).json.as_deref(),
                    write,
                    self.policy,
                )?;
                command = Command::UpdateTwin {
                    origin: WriteOrigin::Operator,
                    writes: vec![write.clone()],
                    condition: None,
                };
                vec![self.section_event(write.section, json)]
            }
            StateRecord::DesiredDelivered(version) => {
                command = Command::JobExecution(ExecutionRequest::Delivered { version: *version });
                Vec::new()
            }
            StateRecord::MessageEnded { number, outcome } => self.end_message(*number, *outcome),
            StateRecord::Alarm(alarm) => {
                rules::apply_edge_alarm((edge, alarm, at), (self.key, self.state), self.policy, self.now)
            }
            StateRecord::TwinProposal(proposal) => self.merge_proposal(proposal, at)?,
        };
        Ok(self.with_job_effects(&command, events))
    }

    fn has_connected_directly_since(&self, at: Timestamp) -> bool {
        self.session()
            .is_some_and(|it| it.connected && it.gateway != GatewayId::EDGE && it.since >= at)
    }

    /// Applies the values that upstream has not changed since the edge last saw them. The others become conflicts.
    fn merge_proposal(&self, proposal: &TwinProposal, at: Timestamp) -> Result<Vec<Event>, Refusal> {
        check_section_write(&proposal.write, self.policy)?;
        let (section, based_on) = (proposal.write.section, proposal.based_on);
        let patch = parse_object(&proposal.write.json).unwrap_or_default();
        let has_rule = self.is_edge_rule_action(section, &patch);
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
        for ((path, value), replaced) in leaves(&patch).into_iter().zip(&proposal.replaced) {
            let current = value_at(&document, &path);
            if *current.unwrap_or(&CanonicalJson::Null) == value {
                continue;
            }
            // A rule that toggles a value may otherwise find the upstream value by chance, and overwrite it.
            let has_conflicted = known
                .iter()
                .any(|it| (it.section, &it.path, it.based_on) == (section, &path, based_on));
            if has_rule && !has_conflicted && current.map(ToString::to_string) == *replaced {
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

    fn is_edge_rule_action(&self, section: TwinSection, patch: &CanonicalObject) -> bool {
        let rules = self
            .policy
            .rules
            .for_tenant(self.key.tenant)
            .into_iter()
            .flat_map(|rules| &rules.all);
        let mut actions = rules
            .filter(|rule| rule.runs_at_edge)
            .flat_map(|rule| rule.then.iter().chain(&rule.after));
        let is_same =
            |write: &SectionWrite| write.section == section && parse_object(&write.json).is_ok_and(|own| own == *patch);
        actions.any(|action| match action {
            RuleAction::Execute(command) => {
                matches!(&**command, Command::UpdateTwin { writes, .. } if writes.iter().any(is_same))
            }
            RuleAction::Notify(_) => false,
        })
    }
}

fn insert(object: &mut CanonicalObject, path: &[String], value: CanonicalJson) {
    let Some((name, rest)) = path.split_first() else { return };
    match object
        .entry(name.clone())
        .or_insert_with(|| CanonicalJson::JsonObject(CanonicalObject::new()))
    {
        CanonicalJson::JsonObject(inner) if !rest.is_empty() => insert(inner, rest, value),
        slot => *slot = value,
    }
}

fn shown(value: Option<&CanonicalJson>) -> String {
    match value.unwrap_or(&CanonicalJson::Null).to_string() {
        text if text.len() > CONFLICT_VALUE_BYTES_MAX => format!("\"({} bytes)\"", text.len()),
        text => text,
    }
}
