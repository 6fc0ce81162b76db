//! What a profile learns about a device at run time. The profile's name is in [`super::ProfileAssignment`]. Everything
//! here requires [`crate::level::Level::PROFILES`], and the order of variants and fields is the storage format.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Command, DeviceState, Event, LoginDigest, ProfileSessionCommand, ProfileSessionEvent, ProfileSessionState,
};
use crate::id::DeviceId;
use crate::payload::sparkplug::BirthTable;
use crate::rules::{KnownMetrics, MetricReport};

/// Stored in a separate row, unless it is the default. An edge and upstream each have their own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceProfileState {
    pub session: ProfileSessionState,
    /// The latest Sparkplug B birth.
    pub birth: Option<Arc<BirthTable>>,
    /// Empty without a birth.
    pub metrics: Arc<KnownMetrics>,
}

impl DeviceProfileState {
    /// Estimated, for the limits of caches.
    pub fn heap_bytes(&self) -> usize {
        let birth = self.birth.as_deref().map_or(0, BirthTable::bytes);
        size_of::<Self>() + self.session.heap_bytes() + birth + self.metrics.bytes()
    }
}

impl DeviceState {
    /// The latest Sparkplug B birth.
    pub fn birth(&self) -> Option<&BirthTable> {
        self.profile.as_ref()?.birth.as_deref()
    }

    /// `None` unless the device has published a Sparkplug B birth.
    pub fn known_metrics(&self) -> Option<&KnownMetrics> {
        let profile = self.profile.as_deref()?;
        profile.birth.as_ref().map(|_| &*profile.metrics)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ProfileCommand {
    /// Registers the device as a child of `gateway`, also on an edge. Fails if the device exists.
    RegisterChild {
        gateway: DeviceId,
    },
    Session(Box<ProfileSessionCommand>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ProfileEvent {
    /// The device has another profile, or none.
    Cleared,
    Session(ProfileSessionEvent),
    BirthChanged(Option<Arc<BirthTable>>),
    /// The device's login token was removed or replaced. Changes no state; a failback removes that token too.
    TokenRevoked(LoginDigest),
    MetricsReported(MetricReport),
}

impl ProfileEvent {
    pub(super) fn apply(&self, state: &mut DeviceState) {
        let profile = state.profile.get_or_insert_default();
        match self {
            Self::Cleared => **profile = DeviceProfileState::default(),
            Self::Session(event) => event.apply(state),
            Self::BirthChanged(None) => (profile.birth, profile.metrics) = (None, Arc::default()),
            Self::BirthChanged(table) => profile.birth.clone_from(table),
            Self::TokenRevoked(_) => {}
            Self::MetricsReported(report) => Arc::make_mut(&mut profile.metrics).apply(report),
        }
        // The default allocates, and every Sparkplug B message comes here.
        state
            .profile
            .take_if(|it| it.birth.is_none() && **it == DeviceProfileState::default());
    }
}

impl From<ProfileCommand> for Command {
    fn from(command: ProfileCommand) -> Self {
        Self::Profile(Box::new(command))
    }
}

impl From<ProfileEvent> for Event {
    fn from(event: ProfileEvent) -> Self {
        Self::Profile(Box::new(event))
    }
}

impl Command {
    /// The gateway of a [`ProfileCommand::RegisterChild`].
    pub fn registering_gateway(&self) -> Option<&DeviceId> {
        let Self::Profile(command) = self.without_audit() else {
            return None;
        };
        match &**command {
            ProfileCommand::RegisterChild { gateway } => Some(gateway),
            ProfileCommand::Session(_) => None,
        }
    }
}
