//! The QoS 2 publishes that a session has stored and its client has not released yet (`docs/internals/adr/0154`).
//!
//! A publish and its packet ID commit together, so a retransmission is recognized by any leader and on any connection
//! of the session. Requires [`crate::level::Level::EXACTLY_ONCE`].

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{Command, CommandResponse, DeviceState, Fence};
use crate::audit::unnested;
use crate::id::{DeviceId, DEVICE_ID_LEN_MAX};

/// Packet IDs retained per session: the largest receive maximum. MQTT 3.1.1 has no such limit, so the oldest ID is
/// evicted. All replicas must agree on it, so it is part of the storage format.
pub const UNRELEASED_MAX: usize = 4096;

/// One step of a QoS 2 exchange. Except for `ReleaseInChild`, it consumes an ordinal of the session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExactlyOnceCommand {
    pub fence: Fence,
    pub packet_id: u16,
    pub step: ExactlyOnceStep,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExactlyOnceStep {
    /// Executes `command`, which has the same fence, unless this publish is already stored.
    Publish {
        /// [`super::PublishDelivery::digest`].
        digest: u64,
        /// False if the publish is known to be new.
        may_be_stored: bool,
        #[serde(deserialize_with = "unnested")]
        command: Box<Command>,
    },
    /// In a gateway device's session: the publish is stored by this child. PUBREL names only the packet ID.
    Delegate(DeviceId),
    /// PUBREL. A delegated ID stays, and the response is [`CommandResponse::Delegated`].
    Release,
    /// Removes a delegated ID after the child has released it.
    EndDelegation,
    /// Sent to `child`. It has no ordinal and needs no open session, so that it does not bring a child back online.
    /// It is never refused, because a refusal would end the gateway device's connection.
    ReleaseInChild { gateway: DeviceId, child: DeviceId },
}

impl From<ExactlyOnceCommand> for Command {
    fn from(command: ExactlyOnceCommand) -> Self {
        Self::ExactlyOnce(Box::new(command))
    }
}

/// What a session knows about an unreleased packet ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnreleasedPacket {
    Stored { digest: u64 },
    Delegated(DeviceId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PacketIdChanged {
    pub packet_id: u16,
    /// `None` if the ID was released.
    pub packet: Option<UnreleasedPacket>,
}

/// Oldest first, which is also the order of their release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreleasedPackets(VecDeque<(u16, UnreleasedPacket)>);

impl UnreleasedPackets {
    /// An upper bound that needs no iteration.
    pub fn heap_bytes(&self) -> usize {
        self.0.len() * (size_of::<(u16, UnreleasedPacket)>() + DEVICE_ID_LEN_MAX)
    }
}

impl DeviceState {
    pub(super) fn unreleased(&self, packet_id: u16) -> Option<&UnreleasedPacket> {
        let packets = self.session.as_deref()?.unreleased.as_deref()?;
        packets.0.iter().find(|it| it.0 == packet_id).map(|it| &it.1)
    }
}

impl PacketIdChanged {
    pub(super) fn apply(&self, state: &mut DeviceState) {
        if self.packet.is_none() {
            // The next publish with this ID is new, even with the DUP flag and the same payload.
            state.windows.free_packet(self.packet_id);
        }
        let Some(session) = state.session.as_deref_mut() else {
            return;
        };
        let packets = &mut session.unreleased.get_or_insert_default().0;
        if let Some(at) = packets.iter().position(|it| it.0 == self.packet_id) {
            packets.remove(at);
        }
        if let Some(packet) = &self.packet {
            if packets.len() >= UNRELEASED_MAX {
                packets.pop_front();
            }
            packets.push_back((self.packet_id, packet.clone()));
        }
        session.unreleased.take_if(|it| it.0.is_empty());
    }
}

/// The response to a step other than `Publish`, which is answered like its command.
pub(super) fn answer(after: &DeviceState, command: &ExactlyOnceCommand) -> CommandResponse {
    match (&command.step, after.unreleased(command.packet_id)) {
        (ExactlyOnceStep::Release, Some(UnreleasedPacket::Delegated(child))) => {
            CommandResponse::Delegated(child.clone())
        }
        _ => CommandResponse::Done,
    }
}

#[cfg(test)]
mod tests;
