//! Applies a profile's behavior to a device's connection: outages, reconnect storms, firmware reboots and misbehavior.

use std::collections::VecDeque;

use super::context::{DriveContext, DriveMode, FleetContext};
use super::device::{BehaviorSchedules, SimDevice, SimDeviceState};
use super::packet::{self, SimPublishHeader};
use crate::payloads::SeededRng;
use crate::plan::roster::DevicePlan;
use crate::profiles::firmware::{SimFirmwareRequest, SimFirmwareUpdater, SimUpdateStep, UpdaterAction};
use crate::profiles::misbehavior::{self, Habits};
use crate::profiles::outage::OutageSchedule;

/// The time after which no outages occur, in scenario µs; `u64::MAX` if there is no limit.
fn outages_until_us(cx: &DriveContext) -> u64 {
    let until = cx.plan.loaded.scenario.run.outages_until;
    until.map_or(u64::MAX, |until| until.micros())
}

impl BehaviorSchedules {
    /// `from_us` is the time of the device's first connection. Storms and outages before it are skipped.
    pub fn new(
        plan: &DevicePlan,
        fleet: &FleetContext,
        is_rival: bool,
        from_us: u64,
        rng: &mut SeededRng,
        cx: &DriveContext,
    ) -> Self {
        let profile = &fleet.profile;
        let outages = profile.connectivity.as_ref().filter(|_| !is_rival);
        let storms = if is_rival {
            Vec::new()
        } else {
            let mut storms = cx.plan.roster.storms(&cx.plan.loaded, &cx.plan.curve, plan.device);
            storms.retain(|at| *at >= from_us);
            storms
        };
        let mut outages = outages.map(|connectivity| OutageSchedule::new(connectivity, rng));
        if let Some(first) = &mut outages {
            // Outage times are relative to the device's connect time.
            first.start_us += plan.connect_us;
            first.end_us += plan.connect_us;
            first.limit(outages_until_us(cx));
        }
        Self {
            outages,
            storms: VecDeque::from(storms),
            updater: profile
                .firmware
                .as_ref()
                .filter(|_| !is_rival)
                .map(SimFirmwareUpdater::new),
            fetch: None,
            pending_responses: VecDeque::new(),
            flap_us: u64::MAX,
            malformed_us: u64::MAX,
            slow_us: u64::MAX,
            gone_us: plan
                .habits
                .gone_us
                .map_or(u64::MAX, |after| plan.connect_us.saturating_add(after)),
        }
    }

    /// Schedules misbehavior relative to the start of a new connection.
    pub fn on_connected(&mut self, habits: &Habits, now_us: u64, rng: &mut SeededRng) {
        let mut next = |mean: Option<u64>| {
            mean.map_or(u64::MAX, |mean| {
                now_us + 1_000 + (mean as f64 * rng.exponential()) as u64
            })
        };
        self.flap_us = next(habits.flap_us);
        self.malformed_us = next(habits.malformed_us);
        self.slow_us = habits.slow_us.map_or(u64::MAX, |duration_us| now_us + duration_us);
        self.pending_responses.clear();
    }

    /// Time of the next scheduled behavior, in scenario µs.
    pub fn next_us(&self) -> u64 {
        let outage = self.outages.as_ref().map_or(u64::MAX, |outages| outages.start_us);
        let storm = self.storms.front().copied().unwrap_or(u64::MAX);
        let update = self.updater.as_ref().map_or(u64::MAX, SimFirmwareUpdater::due_us);
        let answer = self
            .pending_responses
            .iter()
            .map(|answer| answer.at_us)
            .min()
            .unwrap_or(u64::MAX);
        [
            outage,
            storm,
            update,
            answer,
            self.flap_us,
            self.malformed_us,
            self.slow_us,
            self.gone_us,
        ]
        .into_iter()
        .min()
        .unwrap_or(u64::MAX)
    }
}

impl SimDevice {
    /// Runs the behaviors that are due. Returns `false` if the connection was closed.
    pub fn run_behaviors(&mut self, cx: &mut DriveContext) -> bool {
        let now = cx.scenario_now_us();
        if self.behaviors.next_us() > now || cx.mode != DriveMode::Run {
            return true;
        }
        self.update_firmware(cx);
        if !self.is_live() {
            return false; // the device is rebooting
        }
        self.respond_to_calls(now, cx);
        if self.behaviors.gone_us <= now {
            self.go_offline(u64::MAX, false, cx);
        } else if let Some(until_us) = self.outage(now, outages_until_us(cx)) {
            let graceful = self
                .fleet
                .profile
                .connectivity
                .as_ref()
                .is_some_and(|plan| plan.graceful);
            self.go_offline(until_us, graceful, cx);
        } else if self.behaviors.storms.front().is_some_and(|at| *at <= now) {
            while self.behaviors.storms.front().is_some_and(|at| *at <= now) {
                self.behaviors.storms.pop_front();
            }
            self.go_offline(now, false, cx);
        } else if self.behaviors.flap_us <= now {
            self.go_offline(now + 1, false, cx);
        } else {
            self.misbehave(now, cx);
        }
        self.is_live()
    }

    /// Returns the end of the current outage, if any. Skips outages that passed while the device was already offline.
    fn outage(&mut self, now: u64, limit_us: u64) -> Option<u64> {
        let (outages, plan) = (
            self.behaviors.outages.as_mut()?,
            self.fleet.profile.connectivity.as_ref()?,
        );
        let mut until = None;
        while outages.start_us <= now {
            if outages.end_us > now {
                until = Some(outages.end_us);
            }
            outages.next(plan, &mut self.rng);
            outages.limit(limit_us);
        }
        until
    }

    fn misbehave(&mut self, now: u64, cx: &mut DriveContext) {
        if self.behaviors.malformed_us <= now {
            self.behaviors.malformed_us = u64::MAX;
            let garbage = misbehavior::malformed_packet(&mut self.rng);
            if let Some(wire) = &mut self.socket {
                wire.out.extend_from_slice(garbage);
            }
            cx.tally.counts.malformed += 1;
        }
        if self.behaviors.slow_us <= now {
            let duration_us = self.plan.habits.slow_us.unwrap_or(u64::MAX / 2);
            self.behaviors.slow_us = now.saturating_add(duration_us.max(1));
            if let Some(wire) = &mut self.socket {
                wire.is_read_paused = !wire.is_read_paused;
                if !wire.is_read_paused {
                    self.read(cx);
                }
            }
        }
    }

    pub fn respond_to_calls(&mut self, now: u64, cx: &mut DriveContext) {
        let mut at = 0;
        while at < self.behaviors.pending_responses.len() {
            if self.behaviors.pending_responses[at].at_us > now {
                at += 1;
                continue;
            }
            let Some(answer) = self.behaviors.pending_responses.remove(at) else {
                break;
            };
            let topic = format!("devices/{}/methods/res/{}", self.plan.id, answer.rid);
            let head = SimPublishHeader {
                v5: self.plan.protocol.is_v5(),
                packet_id: None,
                topic: topic.as_bytes(),
                properties: &[],
            };
            if let Some(wire) = &mut self.socket {
                packet::publish(&head, &answer.payload, &mut wire.out);
                self.written_us = cx.now_us;
            }
        }
    }

    pub fn on_firmware_request(&mut self, order: SimFirmwareRequest, cx: &mut DriveContext) {
        let Some(plan) = &self.fleet.profile.firmware else {
            return;
        };
        let Some(updater) = &mut self.behaviors.updater else {
            return;
        };
        if let Some(action) = updater.on_request(order, plan, cx.scenario_now_us(), &mut self.rng) {
            self.apply_update_action(action, cx);
            self.start_download(cx);
        }
    }

    fn start_download(&mut self, cx: &mut DriveContext) {
        let bytes = self
            .fleet
            .profile
            .firmware
            .as_ref()
            .map_or(0, |plan| plan.download_bytes);
        let url = self
            .behaviors
            .updater
            .as_ref()
            .and_then(SimFirmwareUpdater::download_url);
        self.behaviors.fetch = url.filter(|_| bytes > 0).and_then(|url| cx.fetch(url, bytes));
    }

    /// Returns `false` while the download is in progress; the update waits for it.
    fn has_downloaded(&mut self, now: u64) -> bool {
        let (Some(fetch), Some(updater)) = (&self.behaviors.fetch, &mut self.behaviors.updater) else {
            return true;
        };
        match fetch.outcome() {
            None if updater.due_us() <= now => updater.wait(now),
            None => {}
            Some(succeeded) => {
                if !succeeded {
                    updater.fail_download();
                }
                self.behaviors.fetch = None;
            }
        }
        self.behaviors.fetch.is_none()
    }

    fn update_firmware(&mut self, cx: &mut DriveContext) {
        let now = cx.scenario_now_us();
        if !self.has_downloaded(now) {
            return;
        }
        let Some(plan) = &self.fleet.profile.firmware else {
            return;
        };
        let Some(updater) = &mut self.behaviors.updater else {
            return;
        };
        let is_reporting = self.twin.flight.is_some() || !self.twin.to_report.is_empty();
        let was_idle = updater.step == SimUpdateStep::Idle;
        for action in updater.poll(plan, now, is_reporting, &mut self.rng) {
            self.apply_update_action(action, cx);
        }
        if was_idle {
            self.start_download(cx);
        }
    }

    /// Advances the firmware updater while the device is offline, so that a reboot completes.
    pub fn run_offline_behaviors(&mut self, cx: &mut DriveContext) {
        self.update_firmware(cx);
    }

    fn apply_update_action(&mut self, action: UpdaterAction, cx: &mut DriveContext) {
        match action {
            UpdaterAction::Report(mut patch) => self.twin.to_report.append(&mut patch),
            UpdaterAction::Offline(until_us) if !matches!(self.state, SimDeviceState::Offline { .. }) => {
                self.go_offline(until_us, true, cx)
            }
            UpdaterAction::Offline(_) => {}
        }
    }
}
