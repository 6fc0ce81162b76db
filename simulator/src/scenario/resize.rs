//! Changes the size of a scenario: its number of devices, its message rate and its duration.

use super::check::KeyedError;
use super::{HumanDuration, LoadPhase, LoadPhaseKind, LoadScenario, LoadedScenario, LoopMode};
use crate::plan::names;

impl LoadScenario {
    /// The number of devices, without the children of gateways.
    pub fn devices(&self) -> u32 {
        self.fleet.iter().fold(0, |sum, fleet| sum.saturating_add(fleet.count))
    }

    /// The total length of the phases, in scenario time.
    pub fn duration(&self) -> HumanDuration {
        HumanDuration(self.phase.iter().map(|phase| phase.duration.0).sum())
    }

    /// Divides `devices` among the fleets in their present proportions. Each fleet keeps at least one device.
    pub fn set_devices(&mut self, devices: u32) {
        let (mut weight, mut remaining) = (u64::from(self.devices()), u64::from(devices));
        let fleets = self.fleet.len();
        for (at, fleet) in self.fleet.iter_mut().enumerate() {
            let part = (u64::from(fleet.count) * remaining + weight / 2) / weight.max(1);
            let part = part.min(remaining.saturating_sub((fleets - at - 1) as u64)).max(1);
            (weight, remaining) = (
                weight.saturating_sub(u64::from(fleet.count)),
                remaining.saturating_sub(part),
            );
            fleet.count = part as u32;
        }
        // Fleets that share an ID pattern, or parts of a passwords file, must not grow into each other's numbers.
        let file = |fleet: &super::ScenarioFleet| fleet.credentials.as_ref()?.passwords_file.clone();
        let firsts = Vec::from_iter(self.fleet.iter().map(|fleet| fleet.first));
        let mut order: Vec<usize> = (0..fleets).collect();
        order.sort_by_key(|at| self.fleet[*at].first);
        for (position, at) in order.iter().enumerate() {
            let fleet = &self.fleet[*at];
            let lower = order[..position]
                .iter()
                .map(|other| (&self.fleet[*other], firsts[*other]));
            let end = lower
                .filter(|(other, first)| {
                    let shares_ids =
                        names::pattern(other) == names::pattern(fleet) && self.tenant(other) == self.tenant(fleet);
                    shares_ids || *first < firsts[*at] && file(fleet).is_some() && file(other) == file(fleet)
                })
                .map(|(other, _)| other.first.saturating_add(other.count))
                .max();
            self.fleet[*at].first = self.fleet[*at].first.max(end.unwrap_or(0));
        }
    }

    /// Scales the phases, and every time that refers to them, so that the run lasts `duration` of real time.
    pub fn set_duration(&mut self, duration: HumanDuration) {
        let factor = duration.as_secs_f64() * self.compression / self.duration().as_secs_f64();
        let mut times = Vec::from_iter(self.run.outages_until.as_mut());
        for phase in &mut self.phase {
            if phase.kind == LoadPhaseKind::Diurnal {
                times.push(phase.period.get_or_insert(LoadPhase::PERIOD));
                times.push(phase.peak.get_or_insert(LoadPhase::PEAK));
            }
            times.push(&mut phase.duration);
            times.extend(
                [&mut phase.length, &mut phase.every, &mut phase.over]
                    .into_iter()
                    .flatten(),
            );
        }
        for fleet in &mut self.fleet {
            times.extend([&mut fleet.joins, &mut fleet.leaves].into_iter().flatten());
        }
        times.extend(self.job.iter_mut().map(|job| &mut job.at));
        for time in times {
            *time = HumanDuration::from_secs_f64(time.as_secs_f64() * factor);
        }
    }

    /// A phase without messages in which all devices connect, followed by `settle_secs` of real time.
    pub fn connect_phase(&self, settle_secs: f64) -> LoadPhase {
        let seconds = f64::from(self.devices()) / self.run.connect_rate + settle_secs;
        let duration = HumanDuration::from_secs_f64(seconds * self.compression);
        LoadPhase::new(LoadPhaseKind::Drain, "connect", duration)
    }
}

impl LoadedScenario {
    /// Divides `rate`, in messages per second of real time, among the fleets in their present proportions.
    pub(super) fn set_rate(&mut self, rate: f64) -> Result<(), KeyedError> {
        if self.scenario.run.mode == LoopMode::Closed {
            return Err(("run.loop".into(), "a closed loop has no rate; omit --rate".into()));
        }
        if let Some(at) = self.scenario.fleet.iter().position(|fleet| fleet.replay.is_some()) {
            let reason = "a trace has its own rate; omit --rate, or change replay.speed";
            return Err((format!("fleet[{at}].replay"), reason.into()));
        }
        let sends = |at: usize| !self.profile(at).stream.is_empty();
        let present = (0..self.scenario.fleet.len()).map(|at| if sends(at) { self.rate(at) } else { 0.0 });
        let present: Vec<f64> = present.collect();
        let total = present.iter().sum::<f64>() * self.scenario.compression;
        if total <= 0.0 {
            return Err(("fleet".into(), "no fleet sends messages; omit --rate".into()));
        }
        for (fleet, part) in self.scenario.fleet.iter_mut().zip(present) {
            if part > 0.0 {
                (fleet.rate, fleet.interval) = (Some(rate * (part / total)), None);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::plan::cursor::StreamSender;
    use crate::plan::LoadPlan;
    use crate::scenario::{parse, without_file, HumanDuration, ScenarioOverrides, STARTERS};

    #[test]
    fn flags_set_the_totals_of_any_scenario() {
        let shared_ids = "name = 't'\ncompression = 10\nphase = [{ kind = 'steady', for = '1h' }]\nfleet = [\
             { name = 'a', profile = 'constant', count = 1, id = 'd${n}', first = 99 },\
             { name = 'b', profile = 'idle', count = 98, id = 'd${n}' }]";
        for text in [STARTERS[0].1, STARTERS[1].1, shared_ids] {
            for devices in [3, 7, 1_000] {
                let overrides = ScenarioOverrides {
                    devices: Some(devices),
                    rate: Some(50.0),
                    duration: Some(HumanDuration::secs(13)),
                    ..Default::default()
                };
                let loaded = overrides.apply(parse("t.toml".as_ref(), text.into()).unwrap()).unwrap();
                let rate: f64 = (0..loaded.scenario.fleet.len()).map(|at| loaded.rate(at)).sum();
                assert_eq!((loaded.scenario.devices(), rate.round()), (devices, 50.0));
                assert!(loaded.real_us(loaded.scenario.duration().micros()).abs_diff(13_000_000) < 10);
            }
        }
    }

    #[test]
    fn a_shortened_day_still_reaches_its_peak() {
        let text = "name = 't'\nphase = [{ kind = 'diurnal', for = '24h' }]\n\
             fleet = [{ name = 'a', profile = 'constant', count = 1 }]";
        let mut scenario = parse("t.toml".as_ref(), text.into()).unwrap().scenario;
        scenario.set_duration(HumanDuration::secs(24));
        assert!(crate::plan::curve::LoadCurve::new(&scenario.phase).factor(18_000_000) > 0.99);
    }

    #[test]
    fn a_run_without_a_file_connects_and_then_sends_for_its_duration() {
        let overrides = ScenarioOverrides {
            devices: Some(1_000),
            duration: Some(HumanDuration::secs(5)),
            ..Default::default()
        };
        let loaded = overrides.apply(without_file()).unwrap();
        let phases = Vec::from_iter(loaded.scenario.phase.iter().map(|phase| phase.duration.to_string()));
        assert_eq!((phases.join(" "), loaded.rate(0)), ("3s 5s".into(), 1_000.0));
    }

    #[test]
    fn a_run_without_a_file_has_its_rate_within_one_interval() {
        for (devices, rate) in [(50, 1.0), (200, 5.0), (1_000, 20.0), (7, 10.0)] {
            let overrides = ScenarioOverrides {
                devices: Some(devices),
                rate: Some(rate),
                duration: Some(HumanDuration::secs(3)),
                ..Default::default()
            };
            // Workers plan from the text.
            let loaded = parse("t.toml".as_ref(), overrides.apply(without_file()).unwrap().to_toml()).unwrap();
            assert_eq!(loaded.notes(), [""; 0]);
            let plan = LoadPlan::new(loaded.into());
            let due = |at: u32| {
                let sender = StreamSender {
                    device: "d",
                    fleet: "sim",
                    at,
                    clock_skew_ms: 0,
                };
                let cursor = plan.cursors(&plan.device(at), 0, sender).remove(0);
                match cursor.at_us {
                    u64::MAX => 0,
                    _ => cursor.count_due_by(plan.curve.end_us(), &plan.streams(0)[0], &plan.curve, at),
                }
            };
            let total: u64 = (0..devices).map(due).sum();
            assert!(total.abs_diff(3 * rate as u64) <= 1, "{devices} devices: {total}");
        }
    }
}
