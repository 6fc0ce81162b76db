//! Resources that a connection holds for its session.

use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::budget::TenantBudget;
use actors::device::CloseCause;
use actors::id::{DeviceKey, ShardId};
use cluster::quota::billable_messages;
use node_base::limiter::ConcurrencyLimiter;

use super::buffered::ConnectionBufferUsage;
use super::closer;
use super::mailbox::ConnectionMailbox;
use super::shared::GatewayContext;

/// Memory that a command uses in addition to its payload.
pub(super) const OVERHEAD_BYTES: usize = 512;

/// Holds a session's resources and releases them on drop, so that even a panic leaks nothing.
pub(super) struct SessionGuard {
    shared: Arc<GatewayContext>,
    key: DeviceKey,
    pub(super) generation: u64,
    pub(super) mailbox: Arc<ConnectionMailbox>,
    cause: Option<CloseCause>,
    /// See [`closer::can_wait`].
    pub(super) is_close_paced: bool,
    /// The tenant's share of the node's in-flight bytes.
    budget: Arc<TenantBudget>,
    /// Bytes acquired from `budget`.
    bytes: usize,
    /// Bytes in this connection's own buffers.
    pub(super) buffered: ConnectionBufferUsage,
    /// Bytes reserved for pending responses.
    reserved: usize,
    shard: ShardId,
    /// Commands admitted by the concurrency limiter that await a response.
    admitted: usize,
    /// Permits granted for this turn and not yet used.
    granted: usize,
    queued: bool,
    /// Number and total latency of the commands completed in this turn.
    completed: (usize, Duration),
    /// Number of messages that the completed commands count as for the tenant.
    completed_messages: u64,
    /// The connection belongs to a gateway device and outlives this session.
    is_child: bool,
}

impl SessionGuard {
    pub(super) fn new(
        shared: &Arc<GatewayContext>,
        key: &DeviceKey,
        generation: u64,
        mailbox: Arc<ConnectionMailbox>,
    ) -> Self {
        Self {
            shared: shared.clone(),
            key: key.clone(),
            generation,
            mailbox,
            cause: Some(CloseCause::Abrupt),
            is_close_paced: false,
            budget: shared.in_flight_budget(key.tenant),
            bytes: 0,
            buffered: ConnectionBufferUsage::new(shared),
            reserved: 0,
            shard: shared.devices.shard_of(key),
            admitted: 0,
            granted: 0,
            queued: false,
            completed: (0, Duration::ZERO),
            completed_messages: 0,
            is_child: false,
        }
    }

    /// Marks this as the session of a child device on its gateway's connection.
    pub(super) fn into_child(mut self) -> Self {
        self.is_child = true;
        self
    }

    /// Reserves bytes for a response from the node's connection buffer limit. Returns whether it succeeded.
    pub(super) fn reserve_response(&mut self, bytes: usize) -> bool {
        let max = self.shared.limits.buffer_bytes_max;
        let add = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= max);
        let buffered = &self.shared.buffered;
        let is_reserved = buffered.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        self.reserved += if is_reserved { bytes } else { 0 };
        is_reserved
    }

    /// Releases bytes reserved by [`Self::reserve_response`].
    pub(super) fn release_response(&mut self, bytes: usize) {
        self.reserved -= bytes;
        self.shared.buffered.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns the bytes reserved for responses.
    pub(super) fn reserved(&self) -> usize {
        self.reserved
    }

    pub(super) fn limiter(&self) -> &ConcurrencyLimiter {
        self.shared.limiters.for_shard(self.shard)
    }

    fn acquire(&self, bytes: usize) -> bool {
        let enabled_tenants = self.shared.policy.enabled_tenants(self.key.tenant);
        self.budget.try_acquire(bytes, enabled_tenants).is_ok()
    }

    /// Acquires a concurrency permit and in-flight bytes for a command.
    pub(super) fn admit(&mut self, bytes: usize) -> CommandAdmission {
        if self.granted > 0 {
            self.granted -= 1;
        } else if !self.limiter().try_acquire() {
            return CommandAdmission::Queue;
        }
        if !self.acquire(bytes) {
            self.limiter().release(1);
            return CommandAdmission::NoCapacity;
        }
        self.admitted += 1;
        self.bytes += bytes;
        CommandAdmission::Admitted
    }

    /// Releases the bytes of a completed command and records its latency.
    pub(super) fn complete(&mut self, bytes: usize, latency: Duration) {
        if bytes == 0 {
            return;
        }
        self.bytes -= bytes;
        self.budget.release(bytes);
        self.admitted -= 1;
        self.completed.0 += 1;
        self.completed.1 += latency;
        self.completed_messages += billable_messages(bytes.saturating_sub(OVERHEAD_BYTES));
    }

    /// Acquires in-flight bytes for a downlink. Returns whether it succeeded.
    pub(super) fn hold(&mut self, bytes: usize) -> bool {
        let held = self.acquire(bytes);
        if held {
            self.bytes += bytes;
        }
        held
    }

    /// Like [`Self::hold`], for data that may turn out smaller. The amount is capped at half of the budget, or it might
    /// never be granted. Returns the amount acquired.
    pub(super) fn hold_up_to(&mut self, bytes: usize) -> Option<usize> {
        let bytes = bytes.min(self.shared.in_flight_bytes.limit() / 2);
        self.hold(bytes).then_some(bytes)
    }

    /// Releases bytes acquired by [`Self::hold`].
    pub(super) fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.budget.release(bytes);
    }

    /// Joins the concurrency limiter's queue, unless already queued.
    pub(super) fn queue(&mut self) {
        if !self.queued {
            self.queued = true;
            self.limiter().enqueue(self.key.tenant, self.mailbox.clone());
        }
    }

    pub(super) fn is_queued(&self) -> bool {
        self.queued
    }

    pub(super) fn granted(&mut self, commands: usize) {
        if commands > 0 {
            self.queued = false;
            self.granted += commands;
        }
    }

    /// Ends the turn: reports completed commands to the concurrency limiter and returns unused permits. Returns the
    /// number of messages to count for the tenant.
    pub(super) fn finish_turn(&mut self, now: Instant) -> u64 {
        let (commands, latency) = std::mem::take(&mut self.completed);
        if commands > 0 {
            self.limiter().record_responses(commands, latency, now);
        }
        let unused = std::mem::take(&mut self.granted);
        if unused > 0 {
            self.limiter().release(unused);
        }
        std::mem::take(&mut self.completed_messages)
    }

    /// Closes the session with `cause`; `NoCapacity` if another connection has taken it over.
    pub(super) fn end(mut self, cause: Option<CloseCause>) {
        self.cause = cause;
    }
}

/// Result of admission control for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandAdmission {
    Admitted,
    /// The shard's concurrency limit is reached; wait for a permit.
    Queue,
    /// The node's or the tenant's limit of in-flight bytes is reached.
    NoCapacity,
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
        self.shared.buffered.fetch_sub(self.reserved, Ordering::Relaxed);
        // A child's session may end while its gateway's connection stays open.
        let unclaimed = if self.is_child { 0 } else { self.mailbox.close() };
        let permits = self.admitted + self.completed.0 + self.granted + unclaimed;
        if permits > 0 {
            self.limiter().release(permits);
        }
        self.shared.registry.remove(&self.key, &self.mailbox);
        if let Some(cause) = self.cause.take() {
            closer::close(
                &self.shared,
                self.key.clone(),
                self.generation,
                cause,
                self.is_close_paced,
            );
        }
    }
}
