//! Maps the will of a CONNECT by the same first match as a publish, and builds the command that opens the session.

use actors::device::{
    check_section_write, check_telemetry, Command, OpenSession, Policy, ProfileSessionCommand, SectionWrite,
    TwinSection, Will,
};
use node_profiles::{problem_property, TelemetryFields, UplinkAction};

use super::ProfileConnection;
use crate::connect::WillRequest;
use crate::publish::message_of;
use crate::reasons::ConnectRejection;

#[derive(Default)]
struct MappedWill {
    will: Option<Will>,
    /// Patches the reported properties when the will is published.
    patch: Option<String>,
}

impl ProfileConnection {
    /// Replaces the will of `open`, and binds the variables of its topic.
    pub(crate) fn open_command(
        &mut self,
        open: OpenSession,
        will: Option<&WillRequest>,
        policy: &Policy,
    ) -> Result<Command, ConnectRejection> {
        let mapped = will.map(|will| self.map_will(will, policy)).transpose()?;
        let MappedWill { will, patch } = mapped.unwrap_or_default();
        self.bindings.take_changed();
        Ok(Command::from(ProfileSessionCommand::Open {
            open: OpenSession { will, ..open },
            name: self.name.clone(),
            variables: self.bindings.to_pairs(),
            will_patch: patch,
        }))
    }

    /// Only the connected device's actor can publish its will, so a will that names a child is the gateway's telemetry.
    fn map_will(&mut self, will: &WillRequest, policy: &Policy) -> Result<MappedWill, ConnectRejection> {
        let uplink = self.current.interpret(&will.topic, &will.payload, &mut self.bindings);
        let mut problem = uplink.problem.map(|problem| problem.detail);
        let mut will_patch = None;
        let fields = match uplink.action {
            UplinkAction::Reject => return Err(ConnectRejection::WillTopic),
            // The sessions of all children end with the connection.
            UplinkAction::Ignore | UplinkAction::Presence { .. } => return Ok(MappedWill::default()),
            UplinkAction::Telemetry(fields) => fields,
            UplinkAction::Reported { patch, .. } if uplink.child.is_none() => {
                let write = SectionWrite::merge(TwinSection::Reported, patch);
                match check_section_write(&write, policy) {
                    Ok(()) => will_patch = Some(write.json),
                    Err(refusal) => problem = Some(refusal.to_string()),
                }
                TelemetryFields::unmapped(&will.topic)
            }
            UplinkAction::Reported { .. } | UplinkAction::TwinGet | UplinkAction::MethodResponse { .. } => {
                TelemetryFields::unmapped(&will.topic)
            }
        };
        let mut telemetry = message_of(will.content_type.as_ref(), &will.properties, &will.payload);
        fields.apply(&will.topic, &mut telemetry);
        self.mark_sparkplug_will(&will.topic, &mut telemetry);
        telemetry.properties.extend(problem.as_deref().map(problem_property));
        check_telemetry(&telemetry).map_err(|_| ConnectRejection::WillInvalid)?;
        Ok(MappedWill {
            will: Some(Will {
                delay_secs: will.delay_secs,
                telemetry,
            }),
            patch: will_patch,
        })
    }
}
