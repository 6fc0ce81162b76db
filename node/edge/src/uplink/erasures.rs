//! Turns an erasure from upstream into records for the edge's own erasure service.
//!
//! The edge's clock may be wrong, and may have been wrong by another amount when it stored the data. Where a time is
//! uncertain, the edge erases more: it has only copies, and the buffer is not affected.

use std::collections::{BTreeMap, BTreeSet};

use actors::device::{Command, Refusal};
use actors::edge::EdgeCommand;
use actors::id::{DeviceId, ShardId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::rules::RuleRequest;
use actors::time::{ClockSteps, Timestamp};
use cluster::api::{digest_of, ErasureQuery, ErasureRecord, ErasureSelection, ErasureStep, ErasureSubject};
use tokio::time::Instant;

use super::{local_key, EdgeUplink};
use crate::calls::read_state;
use crate::remote::EdgeErasure;
use crate::{millis, Result, DEADLINE};

/// Differences between the clocks are rounded to this. It exceeds the time that a request takes to arrive.
const OFFSET_UNIT_MS: i64 = 20_000;
/// The bits of an id that distinguish the records of one erasure. The others are its creation time.
const PART_MASK: u64 = u32::MAX as u64;

impl EdgeUplink {
    /// Returns whether the erasure has finished. Safe to repeat.
    pub(super) async fn erase(&self, erasure: EdgeErasure) -> Result<bool> {
        // First, because erasing a whole device removes the alias that leads to its former id.
        let former = EdgeErasure {
            devices: self.former_ids(&erasure).await?,
            ..erasure.clone()
        };
        let is_former_finished = self.erase_devices(former).await?;
        Ok(self.erase_devices(erasure).await? && is_former_finished)
    }

    /// The ids that children in the erasure had before they became `GATEWAY.NAME`, unless those are in use again.
    async fn former_ids(&self, erasure: &EdgeErasure) -> Result<BTreeMap<DeviceId, Timestamp>> {
        let (edge, mut found) = (local_key(&self.admission.name), BTreeMap::new());
        if self.cluster.level() < Level::PROFILES {
            return Ok(found);
        }
        for (id, until) in &erasure.devices {
            for name in suffixes(id) {
                let end = Instant::now() + DEADLINE;
                if self.cluster.renamed_child(&edge, &name, end).await?.as_ref() != Some(id) {
                    continue;
                }
                let state = read_state(&self.cluster, &local_key(&name)).await?;
                if state.registration.is_none() {
                    found.insert(name, *until);
                }
            }
        }
        Ok(found)
    }

    async fn erase_devices(&self, erasure: EdgeErasure) -> Result<bool> {
        let clock = self.cluster.clock();
        let offset_ms = clock.now().0.cast_signed() - erasure.sent_at.0.cast_signed();
        let selections = local_selections(erasure.messages.as_ref(), offset_ms, &clock.steps());
        let devices = Vec::from_iter(erasure.devices.keys());
        let has_lists = self.cluster.level() >= Level::ARCHIVE_DELETIONS;
        let mut is_finished = true;
        for devices in devices.chunks(if has_lists { devices.len().max(1) } else { 1 }) {
            for messages in &selections {
                let id = erasure.id ^ (digest_of(&(devices, messages)) & PART_MASK);
                let query = ErasureQuery {
                    tenant: TenantId::DEFAULT,
                    id_max: id,
                    only_unfinished: false,
                    limit: 1,
                };
                let known = self.cluster.read_erasures(query).await?.pop().filter(|it| it.id == id);
                if known.is_none() {
                    let mut cutoffs = BTreeMap::new();
                    for device in devices {
                        cutoffs.insert((*device).clone(), self.local_cutoff(device, &erasure).await?);
                    }
                    self.insert_erasure(id, cutoffs, messages.clone()).await?;
                }
                is_finished &= known.is_some_and(|it| it.finished_at.is_some());
            }
        }
        Ok(is_finished)
    }

    /// The time on the edge's clock up to which the device's data is erased. Removes a mirror that is itself erased.
    async fn local_cutoff(&self, device: &DeviceId, erasure: &EdgeErasure) -> Result<Timestamp> {
        let (key, until) = (local_key(device), erasure.devices[device]);
        let mut age_ms = erasure.sent_at.0.saturating_sub(until.0);
        if erasure.messages.is_none() {
            let state = read_state(&self.cluster, &key).await?;
            let is_newer = state.mirror().is_some_and(|mirror| mirror.created_at > until);
            if let Some(registration) = state.registration.filter(|_| is_newer) {
                return Ok(registration.created_at.minus_millis(1));
            }
            // Closing an alarm after the cutoff would publish its values again.
            for command in [EdgeCommand::Remove.into(), Command::Rules(RuleRequest::Reevaluate)] {
                match self.cluster.call(&key, command, DEADLINE).await {
                    Ok(_) | Err(CallError::Refused(Refusal::NotRegistered)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            age_ms = 0;
        }
        let now = if age_ms == 0 {
            self.cluster.erasure_cutoff(&key).await?
        } else {
            self.cluster.clock().now()
        };
        // A clock that was not set stood still while the edge was off, so only the times of this process have an age.
        let age_ms = age_ms.min(millis(self.started.elapsed()));
        Ok(cutoff(&self.cluster.clock().steps(), now, age_ms))
    }

    async fn insert_erasure(
        &self,
        id: u64,
        mut cutoffs: BTreeMap<DeviceId, Timestamp>,
        messages: Option<ErasureSelection>,
    ) -> Result<()> {
        let Some((device, until)) = cutoffs.pop_first() else {
            return Ok(());
        };
        let record = ErasureRecord {
            id,
            revision: 1,
            subject: ErasureSubject {
                device: local_key(&device),
                until,
                messages,
            },
            finished_at: None,
            progress: serde_json::json!({ "created_by": "upstream", "other_devices": cutoffs }).to_string(),
        };
        let step = ErasureStep::PutRecord(Box::new(record));
        self.cluster.apply_erasure_step(ShardId::CATALOG, step).await?;
        tracing::info!(erasure = format!("{id:016x}"), "started an erasure from upstream");
        Ok(())
    }
}

/// What follows each dot of the id.
fn suffixes(id: &DeviceId) -> Vec<DeviceId> {
    let id = id.as_str();
    let parsed = id.match_indices('.').map(|(at, _)| DeviceId::parse(&id[at + 1..]));
    parsed.flatten().collect()
}

/// Also covers the data that was stored before the clock was set back.
fn cutoff(steps: &ClockSteps, now: Timestamp, age_ms: u64) -> Timestamp {
    let backward = steps.recorded().iter().filter(|step| step.to < step.from);
    backward.map(|step| step.from).fold(steps.cutoff(now, age_ms), Ord::max)
}

/// A message with its own time is selected by the range from upstream. The others have the time of the edge's clock, so
/// the range is repeated for each amount by which that clock is known to have been wrong.
fn local_selections(
    messages: Option<&ErasureSelection>,
    mut offset_ms: i64,
    steps: &ClockSteps,
) -> BTreeSet<Option<ErasureSelection>> {
    let mut offsets = vec![offset_ms];
    for step in steps.recorded().iter().rev() {
        offset_ms -= step.to.0.cast_signed() - step.from.0.cast_signed();
        offsets.push(offset_ms);
    }
    let units = offsets
        .into_iter()
        .map(|ms| ms / OFFSET_UNIT_MS)
        .filter(|units| *units != 0);
    let shifted = units.map(|units| {
        let shift = |at: Timestamp, units: i64| Timestamp(at.0.saturating_add_signed(units * OFFSET_UNIT_MS));
        messages.map(|it| ErasureSelection {
            from: it.from.map(|at| shift(at, units - 2)),
            to: it.to.map(|at| shift(at, units + 1)),
            ..it.clone()
        })
    });
    shifted.chain([messages.cloned()]).collect()
}

#[cfg(test)]
mod tests {
    use actors::time::ClockStep;

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn day(number: u64) -> Timestamp {
        Timestamp(number * DAY_MS)
    }

    fn stepped(from: u64, to: u64) -> ClockSteps {
        let mut steps = ClockSteps::default();
        steps.push(ClockStep {
            from: day(from),
            to: day(to),
        });
        steps
    }

    #[test]
    fn a_range_follows_a_clock_that_is_or_was_wrong() {
        let range = ErasureSelection {
            from: Some(day(50)),
            to: Some(day(50).plus_millis(1_000)),
            ..ErasureSelection::default()
        };
        let three_days_ms = 3 * DAY_MS.cast_signed();
        for (offset_ms, steps, days) in [
            (900, ClockSteps::default(), vec![50]),
            (-three_days_ms + 7, ClockSteps::default(), vec![47, 50]),
            (0, stepped(63, 60), vec![50, 53]),
        ] {
            let selections = local_selections(Some(&range), offset_ms, &steps);
            let is_selected = |at| selections.iter().flatten().any(|it| it.from <= at && at < it.to);
            assert_eq!(Vec::from_iter((0..99).filter(|it| is_selected(Some(day(*it))))), days);
            assert_eq!(local_selections(None, offset_ms, &steps).len(), 1);
        }
    }

    #[test]
    fn the_cutoff_covers_data_from_a_clock_that_was_ahead() {
        assert_eq!(cutoff(&ClockSteps::default(), day(61), DAY_MS), day(60));
        assert_eq!(cutoff(&stepped(63, 60), day(61), 0), day(63));
    }
}
