//! Accounts one connection's buffer memory against the node-wide limit.

use std::sync::atomic::Ordering;
use std::sync::Arc;

use super::shared::GatewayContext;

/// Bytes that every connection may buffer, regardless of the number of connections.
const SHARE_MIN: usize = 20 * 1024;

/// Bytes that count as buffered until this is dropped.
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

    /// Updates the count. Returns `false` if it grew while the node is over its limit and this connection exceeds its
    /// share.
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

    /// Whether buffer memory is scarce and this connection exceeds its share.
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
