//! Invariant: the alarms raised during the drill, despite node crashes, match those from a backtest of the rule over
//! the stored messages.

use std::collections::{BTreeMap, BTreeSet};

use super::{DrillEvidence, InvariantResult, InvariantViolation, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "one_alarm";
const DESCRIPTION: &str = "each threshold crossing of the drill's rule causes exactly one alarm, notification and \
     action, even if nodes crash";

/// Alarm counts by device and raise time. A count can exceed 1 because queued messages may be stored in the same
/// millisecond.
pub type AlarmCounts = BTreeMap<(String, String), u64>;

/// Alarms of the drill's rule.
#[derive(Clone, Debug, Default)]
pub struct AlarmEvidence {
    /// Alarms found by evaluating the rule over the stored messages.
    pub expected: AlarmCounts,
    /// Alarms raised during the run.
    pub raised: AlarmCounts,
    /// Distinct notifications received by the drill's webhook, if the rule notifies it.
    pub notifications: Option<AlarmEffects>,
    /// Tag patches, if the rule applies any.
    pub patches: Option<AlarmEffects>,
}

/// Expected and observed number of alarm side effects, per device.
#[derive(Clone, Debug, Default)]
pub struct AlarmEffects {
    pub expected: BTreeMap<String, u64>,
    pub observed: BTreeMap<String, u64>,
}

impl AlarmEffects {
    /// `crossings` holds the number of raised and ended alarms per device. Each raised alarm should cause `per_raised`
    /// effects, and each ended alarm `per_ended`.
    pub fn new(crossings: &BTreeMap<String, (u64, u64)>, per_raised: u64, per_ended: u64) -> Self {
        let expected = crossings.iter();
        let expected =
            expected.map(|(device, (raised, ended))| (device.clone(), raised * per_raised + ended * per_ended));
        Self {
            expected: expected.collect(),
            observed: BTreeMap::new(),
        }
    }

    /// Whether any expected effects are missing.
    pub fn has_missing(&self) -> bool {
        self.differences().any(|(_, expected, observed)| observed < expected)
    }

    fn differences(&self) -> impl Iterator<Item = (&String, u64, u64)> {
        let devices: BTreeSet<&String> = self.expected.keys().chain(self.observed.keys()).collect();
        let counts = devices.into_iter().map(|device| {
            let count_in = |all: &BTreeMap<String, u64>| all.get(device).copied().unwrap_or_default();
            (device, count_in(&self.expected), count_in(&self.observed))
        });
        counts.filter(|(_, expected, observed)| expected != observed)
    }
}

pub fn check_one_alarm(evidence: &DrillEvidence) -> InvariantResult {
    let alarms = match &evidence.alarms {
        None => return InvariantResult::not_checked(NAME, DESCRIPTION, "the drill has no rule"),
        Some(Err(reason)) => return InvariantResult::not_checked(NAME, DESCRIPTION, reason),
        Some(Ok(alarms)) => alarms,
    };
    if alarms.expected.is_empty() && alarms.raised.is_empty() {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "the rule raised no alarms, and none were expected");
    }
    let keys: BTreeSet<&(String, String)> = alarms.expected.keys().chain(alarms.raised.keys()).collect();
    let (mut count, mut violations) = (0, Vec::<InvariantViolation>::new());
    let mut report_mismatch = |device: &String, difference: u64, message: String| {
        count += difference;
        violations.extend(
            (violations.len() < REPORTED_VIOLATIONS_MAX).then(|| InvariantViolation {
                what: format!("{device}: {message}"),
                device: Some(device.clone()),
                file: "result.json".into(),
                ..Default::default()
            }),
        );
    };
    for key in &keys {
        let count_in = |all: &AlarmCounts| all.get(*key).copied().unwrap_or_default();
        let (expected, raised) = (count_in(&alarms.expected), count_in(&alarms.raised));
        if expected != raised {
            let message = format!("at {}: expected {expected} alarms, but {raised} were raised", key.1);
            report_mismatch(&key.0, expected.abs_diff(raised), message);
        }
    }
    let sum = |all: &AlarmCounts| all.values().sum::<u64>();
    let devices: BTreeSet<&String> = keys.iter().map(|key| &key.0).collect();
    let (expected, raised) = (sum(&alarms.expected), sum(&alarms.raised));
    let mut text = format!(
        "{expected} threshold crossings on {} devices, {raised} alarms",
        devices.len()
    );
    for (name, effects) in [
        ("notifications", &alarms.notifications),
        ("twin patches", &alarms.patches),
    ] {
        let Some(effects) = effects else { continue };
        for (device, required, observed) in effects.differences() {
            report_mismatch(
                device,
                required.abs_diff(observed),
                format!("expected {required} {name}, got {observed}"),
            );
        }
        let [required, observed] = [&effects.expected, &effects.observed].map(|all| all.values().sum::<u64>());
        text.push_str(&format!(", {observed} of {required} {name}"));
    }
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}
