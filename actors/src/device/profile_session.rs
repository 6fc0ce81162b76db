//! Sessions whose topics a profile translates. The gateway holds the profile; the device actor stores what must outlive
//! the connection, and leaves the matching of subscriptions to the gateway.

use serde::{Deserialize, Serialize};

use super::{Command, CommandResponse, DeviceSession, DeviceState, Event, OpenSession, ProfileCommand, ProfileEvent};
use crate::id::DeviceId;

/// The values of a profile's topic variables, such as `{base}`, by name.
pub type TopicVariables = Vec<(String, String)>;

/// Maximum subscriptions of a device with a profile. Some firmware subscribes once for each of its controls.
pub const PROFILE_SUBSCRIPTIONS_MAX: usize = 512;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileSessionState {
    pub variables: TopicVariables,
    /// The patch of the reported properties that accompanies the will of the session with this generation.
    pub will_patch: Option<(u64, String)>,
    /// For a child: the generation of the last session that a gateway device with a profile has opened.
    pub child_generation: u64,
    /// For a child: its gateway device has reported it offline, and has not mentioned it since.
    pub is_absent: bool,
}

impl ProfileSessionState {
    pub fn heap_bytes(&self) -> usize {
        let variables = self.variables.iter().map(|(name, value)| name.len() + value.len());
        variables.sum::<usize>() + self.will_patch.as_ref().map_or(0, |(_, patch)| patch.len())
    }
}

/// All of these are idempotent, except `ReturnMessage`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProfileSessionCommand {
    /// Authenticates like `OpenSession` but opens nothing. Answers [`CommandResponse::Profile`].
    Identify(OpenSession),
    /// Opens the session of a device that has the profile `name`. Otherwise answers like `Identify`.
    Open {
        open: OpenSession,
        name: Box<str>,
        variables: TopicVariables,
        will_patch: Option<String>,
    },
    /// Opens the session of a child. Unless the gateway device has sent something for it (`is_heard`), a child that is
    /// absent or connected directly is left alone, and the command fails with `StaleSession`.
    OpenChild { open: OpenSession, is_heard: bool },
    /// Replaces the variables, unless another session has begun.
    Bind { generation: u64, variables: TopicVariables },
    /// The gateway device reports that this child is offline.
    MarkAbsent { gateway: DeviceId },
    /// The gateway took this message but cannot send it yet, so the attempt does not count as a delivery.
    ReturnMessage { generation: u64, number: u64 },
    /// Patches the reported properties for a webhook, which has no session.
    Report { patch: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProfileSessionEvent {
    Changed(ProfileSessionState),
    MessageReturned { number: u64 },
}

/// The profile with which a device must open its session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionProfile {
    pub name: Box<str>,
    pub variables: TopicVariables,
}

impl ProfileSessionCommand {
    pub(super) fn answer(&self, after: &DeviceState) -> CommandResponse {
        match self {
            Self::Open { name, .. } if after.profile_name() == Some(&**name) => super::answer::session_opened(after),
            Self::OpenChild { .. } => super::answer::session_opened(after),
            Self::Identify(_) | Self::Open { .. } => after.profile_response(),
            Self::Bind { .. } | Self::MarkAbsent { .. } | Self::ReturnMessage { .. } | Self::Report { .. } => {
                CommandResponse::Done
            }
        }
    }
}

impl ProfileSessionEvent {
    pub(super) fn apply(&self, state: &mut DeviceState) {
        match self {
            Self::Changed(session) => state.profile.get_or_insert_default().session.clone_from(session),
            Self::MessageReturned { number } => {
                let mut queue = state.messages.iter_mut().flat_map(|messages| &mut messages.queue);
                if let Some(queued) = queue.find(|queued| queued.number == *number) {
                    queued.deliveries = queued.deliveries.saturating_sub(1);
                }
            }
        }
    }
}

impl From<ProfileSessionCommand> for Command {
    fn from(command: ProfileSessionCommand) -> Self {
        Self::Profile(Box::new(ProfileCommand::Session(Box::new(command))))
    }
}

impl From<ProfileSessionEvent> for Event {
    fn from(event: ProfileSessionEvent) -> Self {
        Self::Profile(Box::new(ProfileEvent::Session(event)))
    }
}

impl Command {
    /// The CONNECT that this command authenticates, if any.
    pub fn open_session(&self) -> Option<&OpenSession> {
        use ProfileSessionCommand::{Identify, Open, OpenChild};
        match self {
            Self::OpenSession(open) => Some(open),
            Self::Profile(command) => match &**command {
                ProfileCommand::Session(command) => match &**command {
                    Identify(open) | Open { open, .. } | OpenChild { open, .. } => Some(open),
                    _ => None,
                },
                _ => None,
            },
            _ => None,
        }
    }

    /// Like [`Self::open_session`].
    pub fn open_session_mut(&mut self) -> Option<&mut OpenSession> {
        use ProfileSessionCommand::{Identify, Open, OpenChild};
        match self {
            Self::OpenSession(open) => Some(open),
            Self::Profile(command) => match &mut **command {
                ProfileCommand::Session(command) => match &mut **command {
                    Identify(open) | Open { open, .. } | OpenChild { open, .. } => Some(open),
                    _ => None,
                },
                _ => None,
            },
            _ => None,
        }
    }
}

impl DeviceState {
    /// Whether a profile translates the topics of `session`. Its subscriptions then say nothing to the device actor.
    pub fn is_translated(&self, session: &DeviceSession) -> bool {
        match session.via {
            None => self.profile_name().is_some(),
            Some(_) => self
                .profile_session()
                .is_some_and(|it| it.child_generation == session.generation),
        }
    }

    pub(super) fn profile_session(&self) -> Option<&ProfileSessionState> {
        self.profile.as_deref().map(|profile| &profile.session)
    }

    /// Whether `open` must be repeated as [`ProfileSessionCommand::Open`].
    pub(super) fn requires_profile(&self, open: &OpenSession) -> bool {
        open.via.is_none() && self.profile_name().is_some()
    }

    pub(super) fn profile_response(&self) -> CommandResponse {
        CommandResponse::Profile(self.profile_name().map(|name| {
            let variables = self.profile_session().map(|it| it.variables.clone());
            Box::new(SessionProfile {
                name: name.into(),
                variables: variables.unwrap_or_default(),
            })
        }))
    }
}
