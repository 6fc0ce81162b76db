//! The profile and the login of a device. They are part of its registration, and require
//! [`crate::level::Level::PROFILES`].

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Command, DeviceRegistration, DeviceState, DeviceView, Login, Precondition};

/// Never empty: a device without either has no assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfileAssignment {
    pub profile: Option<Box<str>>,
    pub login: Option<Login>,
}

/// `None` leaves a field unchanged, and `Some(None)` removes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentChange {
    pub profile: Option<Option<Box<str>>>,
    pub login: Option<Option<Login>>,
}

impl AssignmentChange {
    /// Replaces both fields.
    pub fn replace_with(assignment: Option<&ProfileAssignment>) -> Self {
        let ProfileAssignment { profile, login } = assignment.cloned().unwrap_or_default();
        Self {
            profile: Some(profile),
            login: Some(login),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.profile.is_none() && self.login.is_none()
    }

    pub fn applied_to(&self, old: Option<&ProfileAssignment>) -> Option<Box<ProfileAssignment>> {
        let old = old.cloned().unwrap_or_default();
        let new = ProfileAssignment {
            profile: self.profile.clone().unwrap_or(old.profile),
            login: self.login.clone().unwrap_or(old.login),
        };
        (new != ProfileAssignment::default()).then(|| Box::new(new))
    }
}

impl Command {
    /// Changes only the assignment of a registered device.
    pub fn assign(change: AssignmentChange) -> Self {
        let patch = Self::PatchDevice {
            status: None,
            condition: Precondition::None,
            gateway: None,
            credentials: None,
        };
        patch.with_assignment(change)
    }

    /// Adds the change to a command that creates or updates a registration, and is not audited yet.
    #[must_use]
    pub fn with_assignment(self, change: AssignmentChange) -> Self {
        if change.is_empty() {
            return self;
        }
        Self::WithAssignment {
            change: Box::new(change),
            command: Box::new(self),
        }
    }

    pub fn assignment_change(&self) -> Option<&AssignmentChange> {
        match self {
            Self::Audited { command, .. } => command.assignment_change(),
            Self::WithAssignment { change, .. } => Some(change),
            _ => None,
        }
    }
}

impl DeviceRegistration {
    pub fn login(&self) -> Option<&Login> {
        self.assignment.as_ref()?.login.as_ref()
    }
}

impl DeviceState {
    pub fn assignment(&self) -> Option<&ProfileAssignment> {
        self.registration.as_ref()?.assignment.as_deref()
    }

    pub fn profile_name(&self) -> Option<&str> {
        self.assignment()?.profile.as_deref()
    }

    pub fn login(&self) -> Option<&Login> {
        self.assignment()?.login.as_ref()
    }
}

impl DeviceView {
    pub fn profile_name(&self) -> Option<&str> {
        self.assignment.as_ref()?.profile.as_deref()
    }

    pub fn login(&self) -> Option<&Login> {
        self.assignment.as_ref()?.login.as_ref()
    }
}

/// The fields `enrolled` and `assignment`. The first two variants are encoded like the `Option` that ended these types
/// before there were assignments, so a device without one keeps its bytes.
#[derive(Serialize, Deserialize)]
enum LastFields<E, A> {
    Neither,
    Enrolled(E),
    Assigned(Option<E>, A),
}

impl<E, A> LastFields<E, A> {
    fn new(enrolled: Option<E>, assignment: Option<A>) -> Self {
        match (enrolled, assignment) {
            (None, None) => Self::Neither,
            (Some(enrolled), None) => Self::Enrolled(enrolled),
            (enrolled, Some(assignment)) => Self::Assigned(enrolled, assignment),
        }
    }

    fn split(self) -> (Option<E>, Option<A>) {
        match self {
            Self::Neither => (None, None),
            Self::Enrolled(enrolled) => (Some(enrolled), None),
            Self::Assigned(enrolled, assignment) => (enrolled, Some(assignment)),
        }
    }
}

/// Encodes the listed fields in order, followed by [`LastFields`].
macro_rules! encode_with_assignment {
    ($type:ident { $($field:ident),* } $(skip $skipped:ident)?) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                ($(&self.$field,)* LastFields::new(self.enrolled.as_ref(), self.assignment.as_ref())).serialize(to)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let ($($field,)* last) = Deserialize::deserialize(from)?;
                let (enrolled, assignment) = LastFields::split(last);
                Ok(Self { $($field,)* enrolled, assignment, $($skipped: Default::default())? })
            }
        }
    };
}

encode_with_assignment! {
    DeviceRegistration { status, etag, created_at, updated_at, automatic, gateway, credentials }
}
encode_with_assignment! {
    DeviceView {
        id, status, etag, version, created_at, updated_at, automatic, connection, last_seq, first_seq,
        last_telemetry_at, twin_version, gateway, credentials
    }
    skip messages
}
