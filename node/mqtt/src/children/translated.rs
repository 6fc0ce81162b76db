//! The channels of children whose gateway device has a profile, which also registers them and reports their presence.

use actors::device::TelemetryMessage;
use actors::id::DeviceId;
use cluster::child_ids;

use super::GatewayChildren;
use crate::mailbox::SessionChannel;

impl GatewayChildren {
    pub fn has_channel(&self, device: &DeviceId) -> bool {
        self.channels.contains_key(device)
    }

    /// Creates the child's channel. Its first request opens the session.
    pub fn add_channel(&mut self, device: &DeviceId) {
        self.channel(device);
    }

    /// See [`crate::inflight::InFlightQueue::set_fallback`].
    pub fn set_fallback(&mut self, device: &DeviceId, message: TelemetryMessage) {
        self.channel(device).inflight.set_fallback(message);
    }

    /// Moves a channel without a session to the child's qualified ID, with its pending requests. An edge replaces a
    /// child in this way if its name is taken upstream. Returns whether there is such an ID to try.
    pub(super) fn try_qualified_id(&mut self, channel: SessionChannel) -> bool {
        let Some(child) = self.children.get_mut(&channel) else {
            return false;
        };
        let id = child_ids::replacement_for(&self.gateway.device, &child.key.device);
        let Some(id) = id.filter(|id| self.follows_renames && !self.channels.contains_key(id)) else {
            return false;
        };
        let former = std::mem::replace(&mut child.key.device, id.clone());
        self.channels.remove(&former);
        self.channels.insert(id, channel);
        (child.former_id, child.needs_session, child.was_open) = (Some(former), true, false);
        self.busy.insert(channel);
        true
    }

    pub fn leave_all(&mut self) {
        for device in Vec::from_iter(self.channels.keys().cloned()) {
            self.leave(&device);
        }
    }

    /// Closes the child's session once its commands have finished, unless another request for it arrives first. Returns
    /// whether the child has no channel now.
    pub fn leave(&mut self, device: &DeviceId) -> bool {
        let Some(channel) = self.channels.get(device).copied() else {
            return true;
        };
        match self.children.get_mut(&channel) {
            Some(child) if !child.inflight.is_empty() => {
                child.is_leaving = true;
                false
            }
            _ => {
                self.remove(channel);
                true
            }
        }
    }
}
