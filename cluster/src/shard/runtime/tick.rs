//! The periodic work of a shard's leader: device timers, trims, lost gateways and passivation.

use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, ShardId};
use actors::ports::ReplyTo;
use tokio::time::Instant;

use super::{LeaderPhase, ShardRuntime};
use crate::aligned_tick;
use crate::fatal::FatalError;
use crate::shard::expiry::TelemetryExpiry;

/// Interval between a leader's sweeps of the due and gateway indexes.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Number of time slots per interval over which busy shards are spread. A sweep blocks the devices.
const SWEEP_SLOTS: u32 = 20;
/// Number of slots for idle shards, aligned with times at which the thread wakes anyway.
const IDLE_SWEEP_SLOTS: u32 = 5;

pub(super) fn next_sweep(shard: ShardId, is_idle: bool) -> Instant {
    let slots = if is_idle { IDLE_SWEEP_SLOTS } else { SWEEP_SLOTS };
    aligned_tick::next_at(SWEEP_EVERY, SWEEP_EVERY / slots * (u32::from(shard.0) % slots))
}

impl ShardRuntime {
    pub(super) fn on_tick(&mut self) {
        self.tick_at = None;
        self.refresh_roles();
        self.advance_transfer();
        if self.group.is_halted() {
            return self.step_down();
        }
        if self.group.failure().is_some() {
            let what = format!("shard {} has stopped", self.group.shard);
            (self.env.fatal)(self.group.fatal_error(&what));
        }
        let now_ms = self.env.clock.monotonic_ms();
        let LeaderPhase::ServingState(serving) = &self.phase else {
            if self.is_stuck() {
                self.reject_waiting();
            }
            if self.role.leading {
                self.tick_soon();
            }
            return;
        };
        let (sweep, before) = (serving.sweep_at <= Instant::now(), serving.host.counts());
        let due = if sweep && serving.fence.is_open() {
            self.collect_due(now_ms)
        } else {
            Ok(Vec::new())
        };
        let LeaderPhase::ServingState(serving) = &mut self.phase else {
            return;
        };
        if sweep {
            serving.sweep_at = next_sweep(self.group.shard, serving.sweeps.is_idle());
            for (tenant, count) in serving.host.take_share_rejections() {
                (self.env.on_queue_share_exceeded)(tenant, count);
            }
        }
        let result = due.and_then(|due| {
            for (key, command) in due {
                serving.host.deliver(key, command, ReplyTo::discard())?;
            }
            let trims = serving.trims.take()?;
            if !trims.is_empty() && serving.fence.is_open() {
                // Roles may have changed during the scan.
                let inactive = self.tenants.inactive();
                for (key, command) in trims.into_iter().filter(|(key, _)| !inactive.contains(&key.tenant)) {
                    serving
                        .host
                        .deliver(key, command, ReplyTo::discard().deferrable(true))?;
                }
            }
            serving.host.on_settled()?;
            if sweep {
                let under_pressure = self.env.memory_pressure.load(std::sync::atomic::Ordering::Relaxed);
                let active = serving.host.counts().active;
                // Under memory pressure, each sweep passivates up to half of the active devices if they are idle.
                let active_max = if under_pressure {
                    active / 2
                } else {
                    self.env.config.active_devices_max
                };
                serving.host.limit_active(active_max);
            }
            serving.host.tick(now_ms)
        });
        let (counts, depth) = (serving.host.counts(), serving.journal.depth());
        if let Err(error) = result {
            let what = format!("shard {}: failed to read state", self.group.shard);
            (self.env.fatal)(FatalError::from_error(what, &error));
        }
        let has_work = counts.outstanding + counts.recovering > 0 || counts.passivations > before.passivations;
        if has_work || serving.trims.is_running() || self.transfer.is_some() {
            self.tick_soon();
        }
        if sweep {
            self.report_counts(counts, depth);
        }
    }

    fn collect_due(&mut self, now_ms: u64) -> std::io::Result<Vec<(DeviceKey, Command)>> {
        let LeaderPhase::ServingState(serving) = &mut self.phase else {
            return Ok(Vec::new());
        };
        let config = &self.env.config;
        let shared = &self.group.shared;
        let clock = &self.env.clock;
        let mut due = Vec::new();
        if let Some(mut expiry) = TelemetryExpiry::current(&**clock, &config.policy) {
            #[cfg(feature = "planted")]
            {
                expiry.now = actors::planted::own_time_if(actors::planted::Planted::ExpiryByOwnClock, expiry.now);
            }
            // A node with a full disk gives up leadership, but depends on the leader to trim.
            if self.group.voters().into_iter().any(&*self.env.is_disk_low_on) {
                expiry = expiry.without_delay();
            }
            if config.edge.is_some() {
                expiry = expiry.accepting_cutoff();
            }
            expiry = expiry.with_cutoff(shared.published().size_cutoff.get());
            serving.sweeps.skip_tenants(self.tenants.inactive());
            let work = serving.sweeps.sweep(shared, &expiry)?;
            serving.trims.start(expiry, work.expired);
            due = work.commands;
            let rules = config.policy.get().rules;
            due.retain(|(key, command)| !matches!(command, Command::Rules(_)) || !rules.disabled.contains(&key.tenant));
        }
        let grace_ms = u64::try_from(config.gateway_grace.as_millis()).unwrap_or(u64::MAX);
        serving.presence.skipped = self.tenants.with_foreign_sessions();
        due.extend(
            serving
                .presence
                .sweep(shared, now_ms, grace_ms, &*self.env.gateway_liveness)?,
        );
        Ok(due)
    }
}
