//! Applies desired properties on a simulated device and tracks which of them must be reported back.

use serde_json::{Map, Value};

use super::firmware::SimFirmwareRequest;
use super::TwinProfile;

/// The desired properties that a device has applied.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppliedDesiredState {
    /// The highest desired version received; 0 before the first.
    pub version: u64,
    numbers: Vec<(String, f64)>,
    changed: Vec<String>,
}

/// The relevant contents of a desired patch or section.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SimDesiredUpdate {
    /// Version of the desired section; 0 if the message has none.
    pub version: u64,
    /// The simulator's marker `sim.k`, if this run's operator wrote it.
    pub mark: Option<u64>,
    pub firmware: Option<SimFirmwareRequest>,
}

impl AppliedDesiredState {
    /// Returns the value of an applied numeric property.
    pub fn number(&self, name: &str) -> Option<f64> {
        self.numbers
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| *value)
    }

    /// Applies a desired patch or a full section. Stale versions are ignored, because a patch can arrive after a
    /// section that already includes it.
    pub fn apply(
        &mut self,
        twin: &TwinProfile,
        desired: &Map<String, Value>,
        version: u64,
        run: u32,
    ) -> SimDesiredUpdate {
        let mut update = parse_update(desired, version, run);
        if version != 0 && version <= self.version {
            update.firmware = update.firmware.filter(|_| version == self.version);
            return update;
        }
        self.version = self.version.max(version);
        for name in &twin.obey {
            let Some(value) = desired.get(name).and_then(Value::as_f64) else {
                continue;
            };
            if self.number(name) == Some(value) {
                continue;
            }
            self.numbers.retain(|(known, _)| known != name);
            self.numbers.push((name.clone(), value));
            self.changed.push(name.clone());
        }
        update
    }

    /// Returns the properties changed since the last call, as a reported patch.
    pub fn reports(&mut self) -> Map<String, Value> {
        let changed = std::mem::take(&mut self.changed);
        let number = |name: &String| Some((name.clone(), Value::from(self.number(name)?)));
        changed.iter().filter_map(number).collect()
    }

    /// Returns all applied properties as a reported patch.
    pub fn full_state(&self) -> Map<String, Value> {
        let member = |(name, value): &(String, f64)| (name.clone(), Value::from(*value));
        self.numbers.iter().map(member).collect()
    }

    pub fn has_reports(&self) -> bool {
        !self.changed.is_empty()
    }
}

fn parse_update(desired: &Map<String, Value>, version: u64, run: u32) -> SimDesiredUpdate {
    let mark = desired.get("sim").and_then(Value::as_object).and_then(|sim| {
        let is_this_run = sim.get("run").and_then(Value::as_u64) == Some(u64::from(run));
        sim.get("k").and_then(Value::as_u64).filter(|_| is_this_run)
    });
    SimDesiredUpdate {
        version,
        mark,
        firmware: desired.get("firmware").and_then(SimFirmwareRequest::read),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(text: &str) -> Map<String, Value> {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn desired_properties_are_applied_and_reported_once() {
        let twin = TwinProfile {
            report_interval: None,
            obey: vec!["setpoint".into()],
            full_state: false,
            reported: Default::default(),
        };
        let mut applied = AppliedDesiredState::default();
        let patch = object(r#"{"setpoint":19.5,"colour":1,"sim":{"run":7,"k":3},"firmware":"2.0"}"#);
        let update = applied.apply(&twin, &patch, 4, 7);
        assert_eq!(
            (update.version, update.mark, update.firmware.map(|order| order.version)),
            (4, Some(3), Some("2.0".to_owned()))
        );
        assert_eq!(applied.number("setpoint"), Some(19.5));
        assert_eq!(applied.reports(), object(r#"{"setpoint":19.5}"#));
        assert_eq!(applied.reports(), Map::new());
        assert_eq!(applied.full_state(), object(r#"{"setpoint":19.5}"#));
        // An older version and another run's marker are ignored.
        let old = object(r#"{"setpoint":5,"sim":{"run":6,"k":9},"firmware":"1.9"}"#);
        let old = applied.apply(&twin, &old, 3, 7);
        assert_eq!(
            (old.mark, old.firmware, applied.number("setpoint"), applied.version),
            (None, None, Some(19.5), 4)
        );
    }
}
