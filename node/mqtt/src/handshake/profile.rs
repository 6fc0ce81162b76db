//! Opens the session of a device that has a profile.
//!
//! Only the device actor knows the profile, and names it only to a client that it has authenticated. It answers a plain
//! `OpenSession` with that name, and the command is repeated with the mapped will. Other devices need no second command.

use std::sync::Arc;

use actors::device::{Command, CommandResponse, OpenSession, ProfileSessionCommand, SessionProfile};
use actors::id::DeviceKey;
use node_trace::DeviceTracer;

use super::attempt::ConnectDenial;
use super::open_session::open_until;
use crate::connect::WillRequest;
use crate::profile::ProfileConnection;
use crate::reasons::ConnectRejection;
use crate::shared::GatewayContext;

/// What a CONNECT contributes to a session with a profile.
#[derive(Clone, Copy)]
pub(super) struct ProfileRequest<'a> {
    pub(super) will: Option<&'a WillRequest>,
    /// Why the will is invalid unless the device has a profile.
    pub(super) will_rejection: Option<ConnectRejection>,
    /// Not for a client that has asked for Azure's topics.
    pub(super) is_applicable: bool,
}

impl ProfileRequest<'_> {
    pub(super) fn first_command(self, open: OpenSession) -> Command {
        match self.will_rejection {
            None => Command::OpenSession(Box::new(open)),
            Some(_) => ProfileSessionCommand::Identify(open).into(),
        }
    }

    /// Continues after `first` was answered with the device's profile. Returns the response to the second command.
    pub(super) async fn open_with(
        self,
        shared: &Arc<GatewayContext>,
        key: &DeviceKey,
        (first, stored): (&Command, Option<Box<SessionProfile>>),
        tracer: Option<&DeviceTracer>,
    ) -> Result<(CommandResponse, Option<Box<ProfileConnection>>), ConnectDenial> {
        let Some((open, stored)) = first.open_session().cloned().zip(stored) else {
            return Err(self.will_rejection.unwrap_or(ConnectRejection::Unavailable).into());
        };
        if !self.is_applicable {
            let command = Command::from(ProfileSessionCommand::Open {
                open,
                name: stored.name,
                variables: stored.variables,
                will_patch: None,
            });
            return Ok((open_until(shared, key, &command, tracer).await?, None));
        }
        let mut profile = ProfileConnection::new(shared, key, *stored).map_err(|error| {
            tracing::debug!(device = %key, %error, "failed to find the device's profile");
            if let Some(tracer) = tracer {
                tracer.refused("session", &error);
            }
            ConnectRejection::ProfileUnknown
        })?;
        let command = profile.open_command(open, self.will, &shared.policy.get())?;
        let answer = open_until(shared, key, &command, tracer).await?;
        Ok((answer, Some(Box::new(profile))))
    }
}
