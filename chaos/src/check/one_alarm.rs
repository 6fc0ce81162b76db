//! What a rule finds in the stored messages is what it found while nodes died.

use std::collections::{BTreeMap, BTreeSet};

use super::{Breach, Evidence, Ruling, TOLD_MAX};

pub const NAME: &str = "one_alarm";
const SENTENCE: &str = "each crossing of the drill's rule is one alarm, told and acted on once, whoever dies";

/// How many alarms, by device and when they were raised: messages that had to wait are stored in one millisecond.
pub type Raised = BTreeMap<(String, String), u64>;

/// Alarms of the drill's rule.
#[derive(Clone, Debug, Default)]
pub struct Alarms {
    /// As the rule finds them in what is stored.
    pub owed: Raised,
    /// As they were raised meanwhile.
    pub raised: Raised,
    /// Different notices that the drill's webhook got, if the rule tells it.
    pub notices: Option<Effects>,
    /// Patches of tags, if the rule makes some.
    pub patches: Option<Effects>,
}

/// How often something was to follow from the alarms of each device, and how often it did.
#[derive(Clone, Debug, Default)]
pub struct Effects {
    pub due: BTreeMap<String, u64>,
    pub done: BTreeMap<String, u64>,
}

impl Effects {
    /// `crossings`: how many alarms of each device were raised and have ended; so many effects follow from either.
    pub fn of(crossings: &BTreeMap<String, (u64, u64)>, of_raised: u64, of_ended: u64) -> Self {
        let due = crossings.iter();
        let due = due.map(|(device, (raised, ended))| (device.clone(), raised * of_raised + ended * of_ended));
        Self {
            due: due.collect(),
            done: BTreeMap::new(),
        }
    }

    /// Whether some are missing.
    pub fn is_short(&self) -> bool {
        self.differences().any(|(_, due, done)| done < due)
    }

    fn differences(&self) -> impl Iterator<Item = (&String, u64, u64)> {
        let devices: BTreeSet<&String> = self.due.keys().chain(self.done.keys()).collect();
        let counts = devices.into_iter().map(|device| {
            let of = |all: &BTreeMap<String, u64>| all.get(device).copied().unwrap_or_default();
            (device, of(&self.due), of(&self.done))
        });
        counts.filter(|(_, due, done)| due != done)
    }
}

pub fn judge(evidence: &Evidence) -> Ruling {
    let alarms = match &evidence.alarms {
        None => return Ruling::not_judged(NAME, SENTENCE, "the drill has no rule"),
        Some(Err(why)) => return Ruling::not_judged(NAME, SENTENCE, why),
        Some(Ok(alarms)) => alarms,
    };
    if alarms.owed.is_empty() && alarms.raised.is_empty() {
        return Ruling::not_judged(NAME, SENTENCE, "the rule found nothing");
    }
    let keys: BTreeSet<&(String, String)> = alarms.owed.keys().chain(alarms.raised.keys()).collect();
    let (mut count, mut breaches) = (0, Vec::<Breach>::new());
    let mut differs = |device: &String, by: u64, what: String| {
        count += by;
        breaches.extend((breaches.len() < TOLD_MAX).then(|| Breach {
            what: format!("{device}: {what}"),
            device: Some(device.clone()),
            file: "result.json".into(),
            ..Default::default()
        }));
    };
    for key in &keys {
        let of = |all: &Raised| all.get(*key).copied().unwrap_or_default();
        let (owed, raised) = (of(&alarms.owed), of(&alarms.raised));
        if owed != raised {
            let what = format!("at {} {owed} alarms are due, and {raised} were raised", key.1);
            differs(&key.0, owed.abs_diff(raised), what);
        }
    }
    let sum = |all: &Raised| all.values().sum::<u64>();
    let devices: BTreeSet<&String> = keys.iter().map(|key| &key.0).collect();
    let (owed, raised) = (sum(&alarms.owed), sum(&alarms.raised));
    let mut text = format!("{owed} crossings of {} devices, {raised} alarms", devices.len());
    for (name, effects) in [("notices", &alarms.notices), ("patches of twins", &alarms.patches)] {
        let Some(effects) = effects else { continue };
        for (device, due, done) in effects.differences() {
            differs(
                device,
                due.abs_diff(done),
                format!("{due} {name} are due, and {done} came"),
            );
        }
        let [due, done] = [&effects.due, &effects.done].map(|all| all.values().sum::<u64>());
        text.push_str(&format!(", {done} of {due} {name}"));
    }
    Ruling::of(NAME, SENTENCE, text, count, breaches)
}
