//! The buffer memory of one connection, out of the node's common limit.

use std::sync::atomic::Ordering;
use std::sync::Arc;

use super::shared::GatewayContext;

/// What every connection may buffer, however many there are.
const SHARE_MIN: usize = 20 * 1024;

/// Bytes that count as buffered for as long as this lives.
pub(super) struct ConnectionBufferUsage {
    shared: Arc<GatewayContext>,
    bytes: usize,
}

impl ConnectionBufferUsage {
    pub(super) fn new(shared: &Arc<GatewayContext>) -> Self {
        Self {
            shared: shared.clone(),
            bytes: 0,
        }
    }

    /// So many there are now. `false`: all of the node's hold too much, and this one more than its share.
    pub(super) fn set(&mut self, bytes: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let shared = &self.shared;
        let before = match bytes.checked_sub(self.bytes) {
            Some(more) => shared.buffered.fetch_add(more, Ordering::Relaxed),
            None => shared.buffered.fetch_sub(self.bytes - bytes, Ordering::Relaxed),
        };
        let grew = bytes > self.bytes;
        self.bytes = bytes;
        !(grew && before > self.shared.limits.buffer_bytes_max && self.exceeds_share())
    }

    fn exceeds_share(&self) -> bool {
        let share = self.shared.limits.buffer_bytes_max / self.shared.connections.used().max(1);
        self.bytes > share.max(SHARE_MIN)
    }

    /// Whether room is short, and this connection takes more of it than its share.
    pub(super) fn is_over_share_under_pressure(&self) -> bool {
        let max = self.shared.limits.buffer_bytes_max;
        self.shared.buffered.load(Ordering::Relaxed) > max - max / 8 && self.exceeds_share()
    }
}

impl Drop for ConnectionBufferUsage {
    fn drop(&mut self) {
        self.shared.buffered.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
