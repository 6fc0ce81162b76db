//! Wire compatibility for commands and responses. Fields added after the original encoding was frozen are sent in a
//! trailing extension once all nodes can read it. For older nodes, newer variants are downgraded to ones they know.

use serde::{Deserialize, Serialize};

use super::{CloseCause, Command, CommandResponse, Refusal};
use crate::level::Level;

/// The extension that follows a command from feature level 1 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandExtension {
    /// [`super::OpenSession::model`].
    model: Option<String>,
}

impl CommandExtension {
    pub fn extract(command: &Command) -> Self {
        let open = command.without_audit().open_session();
        Self {
            model: open.and_then(|open| open.model.clone()),
        }
    }

    pub fn merge_into(self, command: &mut Command) {
        match command {
            Command::Audited { command, .. } => self.merge_into(command),
            command => {
                if let Some(open) = command.open_session_mut() {
                    open.model = self.model;
                }
            }
        }
    }
}

/// The extension that follows a response from feature level 1 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseExtension {
    /// [`super::DeviceView::messages`].
    messages: u32,
    /// [`super::TwinView::model`].
    model: Option<String>,
}

impl ResponseExtension {
    pub fn extract(answer: &CommandResponse) -> Self {
        match answer {
            CommandResponse::Device(device) => Self {
                messages: device.messages,
                model: None,
            },
            CommandResponse::Twin(twin) => Self {
                messages: 0,
                model: twin.model.clone(),
            },
            _ => Self::default(),
        }
    }

    pub fn merge_into(self, answer: &mut CommandResponse) {
        match answer {
            CommandResponse::Device(device) => device.messages = self.messages,
            CommandResponse::Twin(twin) => twin.model = self.model,
            _ => {}
        }
    }
}

impl Command {
    /// Downgrades the command so that nodes at `level` can read the resulting events.
    pub fn at_level(mut self, level: Level) -> Self {
        if level >= Level::GOODBYE {
            return self;
        }
        match &mut self {
            Self::OpenSession(open) => open.model = None,
            Self::CloseSession { cause, .. } => *cause = cause.downgraded(),
            _ => {}
        }
        self
    }
}

impl CloseCause {
    /// The equivalent at feature level 0.
    fn downgraded(self) -> Self {
        match self {
            Self::Goodbye { with_will: true, .. } => Self::Abrupt,
            Self::Goodbye { expiry_secs, .. } => Self::Graceful { expiry_secs },
            other => other,
        }
    }
}

impl Refusal {
    /// The equivalent at feature level 0.
    pub fn downgraded(&self) -> Self {
        match self {
            Self::IdReserved { .. } => Self::GatewayInvalid {
                reason: self.to_string(),
            },
            other => other.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn close_cause_is_downgraded_for_level_0() {
        let close = |cause| Command::CloseSession { generation: 7, cause };
        let goodbye = |with_will| CloseCause::Goodbye {
            expiry_secs: Some(9),
            with_will,
            is_answered: true,
        };
        for (original, level_0_cause) in [
            (goodbye(false), CloseCause::Graceful { expiry_secs: Some(9) }),
            (goodbye(true), CloseCause::Abrupt),
            (CloseCause::GatewayLost, CloseCause::GatewayLost),
        ] {
            assert_eq!(close(original).at_level(Level::FIRST), close(level_0_cause));
            assert_eq!(close(original).at_level(Level::GOODBYE), close(original));
        }
    }
}
