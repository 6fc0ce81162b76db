//! The edge's view of itself: backlog, clock, modules and current problems.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actors::device::DeviceState;
use actors::edge::{EdgeCommand, EdgeQueue};
use actors::id::{DeviceId, TenantId};
use actors::time::Timestamp;
use cluster::api::OutboxHeads;
use cluster::edge_admission::{BUFFER_FULL, OFFLINE_TOO_LONG};
use cluster::CLOCK_OFFSET_MAX_MS;
use tokio::time::Instant;

use super::EdgeUplink;
use crate::calls::read_state;
use crate::modules::specification_problem;
use crate::protocol::{EdgeError, EdgeReport, OutboxRow, UploadPosition, EARLIEST};
use crate::{lock, millis, Result, DEADLINE};

const DISK_LOW: &str = "the edge's disk is nearly full, so acknowledgements are withheld; free some space";
const RULES_AT_RISK: &str = "Local rules miss the later readings of clients that wait for an acknowledgement";
const LOW_ADVICE: &str = "select their messages with edge.low to acknowledge them, and to drop and count the oldest";
const MAY_LACK_RULES: &str =
    "the edge's disk is new or was repaired, so it may lack devices and local rules until it reaches upstream";
const NAMED_DEVICES_MAX: usize = 3;
/// The agent reports every few seconds.
const AGENT_SILENCE_MAX: Duration = Duration::from_secs(20);
const READ_WAIT_ON_FULL_DISK: Duration = Duration::from_millis(500);

pub struct UplinkStatus {
    pub name: DeviceId,
    pub tenant: String,
    pub is_connected: bool,
    /// Why the last attempt to reach upstream failed.
    pub error: Option<EdgeError>,
    pub last_contact: Option<Timestamp>,
    pub report: EdgeReport,
    /// 0 without a backlog.
    pub oldest_unsent_ms: u64,
    /// Of the device that represents the edge.
    pub state: DeviceState,
}

impl EdgeUplink {
    /// A read can wait behind a write that a full disk blocks, and the status must report that disk.
    async fn state_for_status(&self) -> Result<DeviceState> {
        let key = self.key();
        let is_blocked = async {
            loop {
                tokio::time::sleep(READ_WAIT_ON_FULL_DISK).await;
                if self.cluster.is_disk_low() {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            state = read_state(&self.cluster, &key) => {
                let state = state?;
                lock(&self.known_state).clone_from(&state);
                Ok(state)
            }
            () = is_blocked => Ok(lock(&self.known_state).clone()),
        }
    }

    pub async fn status(&self) -> Result<UplinkStatus> {
        let state = self.state_for_status().await?;
        let heads = self.heads()?;
        let limits = self.admission.limits();
        let oldest_unsent_at = if heads.pending_bytes() > 0 {
            self.oldest_unsent().await?
        } else {
            None
        };
        let connection = self.connection.borrow().clone();
        let devices = self.replica()?.device_counts().remove(&TenantId::DEFAULT).unwrap_or(0);

        let is_synchronized = self.wanted.borrow().is_empty()
            && !self.work.borrow().is_due()
            && !self.work.borrow().is_busy
            && !self.parking.borrow().is_due();
        let mut problems = Vec::from_iter(self.clock_problem());
        let settings = self.remote.report();
        let reverted = settings.revert_reason.as_ref();
        problems.extend(
            reverted.map(|_| "the settings from upstream were reverted; see `holdfast edge settings`".to_owned()),
        );
        let is_incomplete = state.registration.is_none() || state.mirror_extension().is_some_and(|it| it.is_repaired);
        problems.extend((is_incomplete && connection.error.is_some()).then(|| MAY_LACK_RULES.to_owned()));
        problems.extend(self.certificate_problem());
        problems.extend(specification_problem(&state));
        problems.extend(self.parking.borrow().problem(&self.admission.name));
        problems.extend(self.buffer_size_problem(heads.pending_bytes()));
        problems.extend(self.full_buffer_problem(&heads));
        problems.extend(
            self.admission
                .is_expired
                .load(Relaxed)
                .then(|| OFFLINE_TOO_LONG.to_owned()),
        );
        problems.extend(self.low_disk_problem());
        problems.extend(self.lost_alarms_problem());
        problems.extend(lock(&self.substitute_streams).problem(Instant::now()));
        problems.extend(lock(&self.problems).values().filter(|_| connection.is_up()).cloned());
        let diagnostics = lock(&self.diagnostics).clone();
        problems.extend(diagnostics.problems);
        let mut status = UplinkStatus {
            name: self.admission.name.clone(),
            tenant: self.settings.tenant.clone(),
            is_connected: connection.is_up(),
            error: connection.error,
            last_contact: connection.last_contact.map(|(_, at)| at).or(heads.contact_at),
            oldest_unsent_ms: oldest_unsent_at.map_or(0, |at| self.best_time().0.saturating_sub(at.0)),
            report: EdgeReport {
                version: self.settings.version.clone(),
                settings: Some(settings),
                devices: devices.saturating_sub(u64::from(state.registration.is_some())),
                buffer_bytes: limits.buffer_bytes,
                configured_buffer_bytes: self.admission.configured_limits().buffer_bytes,
                queues: heads.queues.map(|queue| queue.pending),
                oldest_unsent_at,
                uploaded: heads.uploaded,
                dropped: heads.dropped + self.admission.unrecorded_drops.load(Relaxed),
                damaged: heads.extension.damaged,
                rejected: heads.rejected,
                parked: heads.extension.parked,
                erasures: self.parking.borrow().erasures,
                erased: heads.extension.erased,
                discarded: heads.extension.discarded,
                lost_in_restore: heads.extension.lost_in_restore,
                position: Some(UploadPosition::of(&heads)),
                parked_devices: self.parking.borrow().devices(),
                has_agent: lock(&self.agent_contact).is_some_and(|at| at.elapsed() < AGENT_SILENCE_MAX),
                trust: self.settings.trust.as_ref().map(|it| it.report()).unwrap_or_default(),
                is_synchronized,
                problems,
                mirrors_children: self.can_mirror_children(),
                rules: diagnostics.rules,
                empty_disk: None,
            },
            state,
        };
        status.report.shorten();
        Ok(status)
    }

    /// Stores the agent's report as the reported properties of the edge, and returns the edge's state.
    ///
    /// # Errors
    /// `Unavailable` until the edge has received its twin.
    pub async fn report_modules(&self, reported: String) -> Result<DeviceState> {
        let state = read_state(&self.cluster, &self.key()).await?;
        if state.registration.is_none() {
            return Err(EdgeError::Unavailable(
                "the edge has not reached upstream yet".to_owned(),
            ));
        }
        *lock(&self.agent_contact) = Some(Instant::now());
        // A module that keeps crashing must not use the space that is reserved for alarms. The agent repeats its report.
        if !self.admission.is_full.load(Relaxed) && !self.cluster.is_disk_low() {
            let stored = self
                .cluster
                .call(&self.key(), EdgeCommand::ReplaceReported(reported).into(), DEADLINE)
                .await;
            self.track("store the state of the modules", stored.map_err(EdgeError::from));
        }
        Ok(state)
    }

    async fn oldest_unsent(&self) -> Result<Option<Timestamp>> {
        let replica = self.replica()?;
        let firsts = replica.read_outbox(|outbox| {
            EdgeQueue::ALL
                .into_iter()
                .map(|queue| outbox.pending(queue, 1))
                .collect::<std::io::Result<Vec<_>>>()
        });
        let rows = firsts.await?.into_iter().flat_map(|(_, rows)| rows);
        let correction_ms = self.time_correction();
        Ok(rows
            .map(|row| Timestamp(row.at.0.saturating_add_signed(correction_ms(&row))))
            .min())
    }

    /// See [`actors::edge::LocalEdge::run`].
    pub(super) fn run_id(&self) -> u64 {
        self.cluster.policy().get().local_edge.map_or(0, |edge| edge.run)
    }

    /// The time upstream, as far as the edge knows.
    pub(super) fn best_time(&self) -> Timestamp {
        let contact = self.connection.borrow().last_contact;
        contact.map_or_else(
            || self.cluster.clock().now(),
            |(instant, at)| at.plus_millis(millis(instant.elapsed())),
        )
    }

    /// Returns what to add to the times in a row. The age of a row is known only if this process has written it.
    pub(super) fn time_correction(&self) -> impl Fn(&OutboxRow) -> i64 {
        let clock = self.cluster.clock();
        let run = self.run_id();
        let best = self.best_time();
        let now = clock.now();
        let steps = clock.steps();
        move |row| {
            let correction_ms =
                best.minus_millis(steps.elapsed_ms(row.at, now)).0.cast_signed() - row.at.0.cast_signed();
            if row.run == run && correction_ms.unsigned_abs() > CLOCK_OFFSET_MAX_MS {
                correction_ms
            } else {
                0
            }
        }
    }

    fn full_buffer_problem(&self, heads: &OutboxHeads) -> Option<String> {
        if self.admission.limits().is_full(heads) {
            return Some(if self.admission.has_rules.load(Relaxed) {
                format!("{BUFFER_FULL}. {RULES_AT_RISK}; {LOW_ADVICE}")
            } else {
                BUFFER_FULL.to_owned()
            });
        }
        let devices = self.admission.devices_without_room(heads);
        let names: Vec<&str> = devices.iter().take(NAMED_DEVICES_MAX).map(DeviceId::as_str).collect();
        let others = match devices.len() - names.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let names = names.join(", ");
        (!devices.is_empty())
            .then(|| format!("{BUFFER_FULL}. So far this affects only {names}{others}. {RULES_AT_RISK}; {LOW_ADVICE}"))
    }

    fn low_disk_problem(&self) -> Option<String> {
        self.cluster.is_disk_low().then(|| {
            if self.admission.has_rules.load(Relaxed) {
                format!("{DISK_LOW}. {RULES_AT_RISK}")
            } else {
                DISK_LOW.to_owned()
            }
        })
    }

    /// Other files on a disk that is large enough become a problem only when the backlog needs their space.
    fn buffer_size_problem(&self, backlog_bytes: u64) -> Option<String> {
        let (disk, configured) = (
            self.admission.disk_share(),
            self.admission.configured_limits().buffer_bytes,
        );
        let matters = configured > disk.buffer_bytes_max || backlog_bytes > disk.buffer_bytes / 2;
        (matters && disk.buffer_bytes < configured).then(|| {
            format!(
                "edge.buffer_bytes does not fit the disk, which limits the buffer to {} MiB; lower it, or provide more space",
                disk.buffer_bytes >> 20
            )
        })
    }

    fn clock_problem(&self) -> Option<String> {
        let now = self.cluster.clock().now();
        let best = self.best_time();
        // The node's time ignores a system clock that jumps.
        let offset_ms = self.cluster.system_clock_offset_ms();
        let system = Timestamp(now.0.saturating_add_signed(offset_ms));
        let fault = match system.0.abs_diff(best.0) {
            _ if system < EARLIEST => format!("is not set: it shows {:.10}", system.to_string()),
            off_ms if off_ms > 3 * CLOCK_OFFSET_MAX_MS => {
                format!("is wrong by about {} min", (off_ms + 30_000) / 60_000)
            }
            _ => return None,
        };
        Some(format!("the edge's clock {fault}; set it. Messages are kept, and their times are corrected if the edge reconnects before it restarts"))
    }
}
