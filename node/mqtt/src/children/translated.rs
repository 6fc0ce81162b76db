//! The channels of children whose gateway device has a profile, which also registers them and reports their presence.

use actors::id::DeviceId;

use super::GatewayChildren;

impl GatewayChildren {
    pub fn has_channel(&self, device: &DeviceId) -> bool {
        self.channels.contains_key(device)
    }

    /// Creates the child's channel. Its first request opens the session.
    pub fn add_channel(&mut self, device: &DeviceId) {
        self.channel(device);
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
