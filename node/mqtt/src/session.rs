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

/// What a command costs the node beside what it carries.
pub(super) const OVERHEAD_BYTES: usize = 512;

/// What a connection holds on behalf of its session, given back however it ends: even a panic
/// leaves no ghost.
pub(super) struct SessionGuard {
    shared: Arc<GatewayContext>,
    key: DeviceKey,
    pub(super) generation: u64,
    pub(super) mailbox: Arc<ConnectionMailbox>,
    cause: Option<CloseCause>,
    /// The tenant's part of the node's bytes in flight.
    budget: Arc<TenantBudget>,
    /// Of that budget.
    bytes: usize,
    /// Bytes in this connection's own buffers.
    pub(super) buffered: ConnectionBufferUsage,
    /// Bytes of answers on their way to it, for which there is room.
    reserved: usize,
    shard: ShardId,
    /// Commands that went through the gate and are not answered.
    admitted: usize,
    /// Commands that may still go through in this turn.
    granted: usize,
    queued: bool,
    /// Answered in this turn: how many, and their latency all together.
    completed: (usize, Duration),
    /// As how many messages of the tenant those count.
    completed_messages: u64,
    /// The connection is another device's, and goes on without this session.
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

    /// The session is that of a child, over the connection of its gateway.
    pub(super) fn into_child(mut self) -> Self {
        self.is_child = true;
        self
    }

    /// Reserves bytes for an answer, out of the bytes that connections may buffer. Returns whether there
    /// was enough.
    pub(super) fn reserve_response(&mut self, bytes: usize) -> bool {
        let max = self.shared.limits.buffer_bytes_max;
        let add = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= max);
        let buffered = &self.shared.buffered;
        let is_reserved = buffered.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        self.reserved += if is_reserved { bytes } else { 0 };
        is_reserved
    }

    /// Releases the bytes of an answer that [`Self::reserve_response`] reserved.
    pub(super) fn release_response(&mut self, bytes: usize) {
        self.reserved -= bytes;
        self.shared.buffered.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Bytes reserved for answers.
    pub(super) fn reserved(&self) -> usize {
        self.reserved
    }

    pub(super) fn limiter(&self) -> &ConcurrencyLimiter {
        self.shared.limiters.for_shard(self.shard)
    }

    fn acquire(&self, bytes: usize) -> bool {
        let enabled_tenants = self.shared.policy.enabled_tenants();
        self.budget.try_acquire(bytes, enabled_tenants).is_ok()
    }

    /// Takes a place at the gate and bytes of the node's budget for a command.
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

    /// The answer to a command that took its place and bytes has come.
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

    /// Takes from the node's budget for something on its way down; says whether there was room.
    pub(super) fn hold(&mut self, bytes: usize) -> bool {
        let held = self.acquire(bytes);
        if held {
            self.bytes += bytes;
        }
        held
    }

    /// As [`Self::hold`], for something that may turn out smaller. No single one takes more than
    /// half of the budget, or it might never get it; says how much it took.
    pub(super) fn hold_up_to(&mut self, bytes: usize) -> Option<usize> {
        let bytes = bytes.min(self.shared.in_flight_bytes.limit() / 2);
        self.hold(bytes).then_some(bytes)
    }

    /// Undoes [`Self::hold`].
    pub(super) fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.budget.release(bytes);
    }

    /// Stands in the gate's queue from now on, if it does not yet.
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

    /// The turn ends: the gate learns what was answered, and gets back what was not used. Says as how
    /// many messages of the tenant that counts.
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

    /// How the session ends; `NoCapacity` when it is no longer this connection's.
    pub(super) fn end(mut self, cause: Option<CloseCause>) {
        self.cause = cause;
    }
}

/// Whether a command may be submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandAdmission {
    Admitted,
    /// The shard has enough on its way; wait for a turn.
    Queue,
    /// The node, or the tenant, holds as many bytes as it may.
    NoCapacity,
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
        self.shared.buffered.fetch_sub(self.reserved, Ordering::Relaxed);
        // A child's session may end while its gateway's connection goes on.
        let unclaimed = if self.is_child { 0 } else { self.mailbox.close() };
        let permits = self.admitted + self.completed.0 + self.granted + unclaimed;
        if permits > 0 {
            self.limiter().release(permits);
        }
        self.shared.registry.remove(&self.key, &self.mailbox);
        if let Some(cause) = self.cause.take() {
            closer::close(&self.shared, self.key.clone(), self.generation, cause);
        }
    }
}
