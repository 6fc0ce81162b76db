//! Determines the time and the device of each request of the simulated operator.

use crate::drive::fleet_faults::{FleetFaultControl, FleetFaultState};
use crate::history::SimOpKind;
use crate::payloads::seeded_rng::{salt, SeededRng};
use crate::plan::LoadPlan;
use crate::profiles::DeviceProfile;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SimOperatorAction {
    WriteDesired,
    Firmware,
    Read,
    Call,
}

impl SimOperatorAction {
    pub fn kind(self) -> SimOpKind {
        match self {
            Self::WriteDesired | Self::Firmware => SimOpKind::DesiredWrite,
            Self::Read => SimOpKind::OperatorRead,
            Self::Call => SimOpKind::Method,
        }
    }
}

/// The operator's schedule: each kind of action at its rate, for a random device that supports it.
pub struct OperatorSchedule {
    actions: Vec<(SimOperatorAction, f64, f64, Vec<std::ops::Range<u32>>)>,
    /// Time and subject of the firmware updates, latest first.
    firmware: Vec<(u64, u32)>,
    /// The same for the fleets that are faults of a drill, which delays or cancels them.
    fault_firmware: Vec<(u64, u32)>,
    fault_control: Option<FleetFaultControl>,
    /// `None` until the drill releases its faults.
    fault_delay_us: Option<u64>,
    rng: SeededRng,
    end_us: u64,
}

impl OperatorSchedule {
    /// Actions due before `from_us` are skipped.
    pub fn new(plan: &LoadPlan, from_us: u64) -> Self {
        let scenario = &plan.loaded.scenario;
        let subjects_where = |predicate: &dyn Fn(&DeviceProfile) -> bool| {
            let fleets = 0..scenario.fleet.len();
            let fleets = fleets.filter(|at| predicate(plan.loaded.profile(*at)));
            fleets.map(|at| plan.roster.subjects_of(at)).collect::<Vec<_>>()
        };
        let obeys = |profile: &DeviceProfile| profile.twin.as_ref().is_some_and(|twin| !twin.obey.is_empty());
        let operator = &scenario.operator;
        let mut rng = SeededRng::fork(scenario.seed, &[salt("operator")]);
        let mut actions = Vec::new();
        for (action, rate, subjects) in [
            (
                SimOperatorAction::WriteDesired,
                operator.desired_rate,
                subjects_where(&obeys),
            ),
            (
                SimOperatorAction::Read,
                operator.read_rate,
                subjects_where(&|profile| profile.twin.is_some()),
            ),
            (
                SimOperatorAction::Call,
                operator.method_rate,
                subjects_where(&|profile| profile.methods.is_some()),
            ),
        ] {
            if rate > 0.0 && !subjects.is_empty() {
                let interval = 1e6 / rate;
                let first = interval * rng.unit();
                let skipped = ((from_us as f64 - first) / interval).ceil().max(0.0);
                actions.push((action, interval, first + skipped * interval, subjects));
            }
        }
        let end_us = plan.curve.end_us();
        // The last phase of a drill is only an allowance for the recovery, which normally ends much earlier.
        let allowance = plan.curve.spans().last().filter(|_| plan.fleet_faults.is_some());
        let planned_end_us = allowance.map_or(end_us, |span| span.start_us);
        let (mut firmware, mut fault_firmware) = (Vec::new(), Vec::new());
        for subject in subjects_where(&|profile| profile.firmware.is_some())
            .into_iter()
            .flatten()
        {
            let index = plan.roster.fleet_of_subject(subject);
            let fleet = &scenario.fleet[index];
            let joins_us = fleet.joins.map_or(0, |at| at.micros());
            let leaves_us = fleet.leaves.map_or(planned_end_us, |at| at.micros().min(end_us));
            let (hit, position) = (rng.hit(operator.firmware_share), rng.unit());
            // Late enough for the device to connect, and early enough for the update to finish.
            let at_us = joins_us + (leaves_us.saturating_sub(joins_us) as f64 * (0.15 + 0.4 * position)) as u64;
            if plan
                .fleet_faults
                .as_ref()
                .is_some_and(|control| index >= control.first_fleet)
            {
                fault_firmware.push((at_us, subject));
            } else if hit && at_us >= from_us {
                firmware.push((at_us, subject));
            }
        }
        firmware.sort_unstable_by(|a, b| b.cmp(a));
        fault_firmware.sort_unstable_by(|a, b| b.cmp(a));
        Self {
            actions,
            firmware,
            fault_firmware,
            fault_control: plan.fleet_faults.clone(),
            fault_delay_us: None,
            rng,
            end_us,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.due_times() == [None; 3] && self.fault_firmware.is_empty()
    }

    /// Applies the drill's current decision about its faults, and returns the time of the next action in scenario µs.
    pub fn next_due_us(&mut self) -> Option<u64> {
        match self.fault_control.as_ref().map(FleetFaultControl::state) {
            Some(FleetFaultState::Released { delay_us }) => self.fault_delay_us = Some(delay_us),
            Some(FleetFaultState::Cancelled) => self.fault_firmware.clear(),
            Some(FleetFaultState::Held) | None => {}
        }
        self.due_times().into_iter().flatten().min()
    }

    /// The times of the next entry of `firmware`, `fault_firmware` and `actions`.
    fn due_times(&self) -> [Option<u64>; 3] {
        let fault = self.fault_firmware.last().zip(self.fault_delay_us);
        let periodic = self.actions.iter().map(|action| action.2 as u64).min();
        [
            self.firmware.last().map(|(at_us, _)| *at_us),
            fault.map(|((at_us, _), delay_us)| at_us + delay_us),
            periodic.filter(|at_us| *at_us < self.end_us),
        ]
    }

    /// Removes the next action and returns it with its subject.
    pub fn pop(&mut self) -> Option<(SimOperatorAction, u32)> {
        let times = self.due_times();
        let first_us = times.into_iter().flatten().min()?;
        for (updates, at_us) in [&mut self.firmware, &mut self.fault_firmware].into_iter().zip(times) {
            if at_us == Some(first_us) {
                return Some((SimOperatorAction::Firmware, updates.pop()?.1));
            }
        }
        let action = self.actions.iter_mut().min_by(|a, b| a.2.total_cmp(&b.2))?;
        action.2 += action.1;
        let all: u32 = action.3.iter().map(|range| range.end - range.start).sum();
        let mut position = self.rng.below(u64::from(all)) as u32;
        for range in &action.3 {
            let size = range.end - range.start;
            if position < size {
                return Some((action.0, range.start + position));
            }
            position -= size;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firmware_wave_follows_its_fault() {
        let text = "name = 't'\ntarget.mqtt = ['127.0.0.1:1']\nphase = [{ kind = 'steady', duration = '1h' }]\n\
            fleet = [{ name = 'a', profile = 'firmware-updater', count = 20, joins = '10s', leaves = '20s' }]";
        let mut plan = LoadPlan::new(crate::scenario::parse("t".as_ref(), text.into()).unwrap().into());
        let control = FleetFaultControl::held(0);
        plan.fleet_faults = Some(control.clone());
        let mut schedule = OperatorSchedule::new(&plan, 0);
        assert!(schedule.next_due_us().is_none() && !schedule.is_empty());
        control.set(FleetFaultState::Released { delay_us: 30_000_000 });
        for _ in 0..19 {
            assert!((41_000_000..46_000_000).contains(&schedule.next_due_us().unwrap()));
            assert!(matches!(schedule.pop(), Some((SimOperatorAction::Firmware, _))));
        }
        control.set(FleetFaultState::Cancelled);
        assert!(schedule.next_due_us().is_none() && schedule.is_empty());
    }
}
