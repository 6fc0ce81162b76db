//! The `[workload]` table of a drill: a typed scenario without the name, seed, addresses and phases, which the drill
//! supplies. Options such as `--devices` change the typed scenario.

use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use simulator::scenario::check::KeyedError;
use simulator::scenario::{self, document, shape, HumanDuration, LoadScenario};

use super::model::Drill;

/// The keys of a scenario that the drill sets.
const DRILL_KEYS: [&str; 4] = ["name", "seed", "phase", "compression"];
/// The keys of `[workload.target]` that do not say where the cluster is.
const TARGET_KEYS: [&str; 3] = ["tenant", "temporary_tenant", "topic"];
/// The tables and keys whose default in a drill differs from that in a scenario.
const OWN_DEFAULTS: [(&str, &str); 6] = [
    ("run", "ack_timeout"),
    ("run", "backoff_max"),
    ("run", "drain"),
    ("run", "scrape_interval"),
    ("audit", "desired_deadline"),
    ("operator", "firmware_share"),
];

#[derive(Clone, Debug)]
pub struct DrillWorkload {
    pub load: LoadScenario,
    /// Those of [`OWN_DEFAULTS`] that the file sets.
    given: Vec<(&'static str, &'static str)>,
}

impl DrillWorkload {
    /// Checks the keys and types of a table from a file. The keys of the problems are relative to the table.
    pub(super) fn read(mut table: toml::Table) -> Result<Self, Vec<KeyedError>> {
        let reject = |key: &str, reason: &str| Err(vec![(key.to_owned(), reason.to_owned())]);
        let is_set = |name: &str, key: &str| table.get(name).is_some_and(|it| it.get(key).is_some());
        if let Some(key) = DRILL_KEYS.into_iter().find(|key| table.contains_key(*key)) {
            return reject(key, "not allowed here: the drill sets this key itself");
        }
        let target = table.get("target").and_then(toml::Value::as_table);
        if target.is_some_and(|target| target.keys().any(|key| !TARGET_KEYS.contains(&key.as_str()))) {
            let allowed = TARGET_KEYS.join(", ");
            let reason = format!("may contain only {allowed}: the drill sets the other keys itself");
            return reject("target", &reason);
        }
        if is_set("thresholds", "abort_on") {
            return reject("thresholds.abort_on", "not allowed in a drill; use [abort]");
        }
        let given = Vec::from_iter(OWN_DEFAULTS.into_iter().filter(|(name, key)| is_set(name, key)));
        // `[workload.fleet]` is accepted for a single fleet.
        if let Some(fleet) = table.get_mut("fleet").filter(|fleet| fleet.is_table()) {
            *fleet = toml::Value::Array(vec![fleet.clone()]);
        }
        table.insert("name".into(), "workload".into());
        let found = shape::problems(&table, &scenario::SCHEMA);
        if !found.is_empty() {
            return Err(found);
        }
        match table.try_into::<LoadScenario>() {
            Ok(load) => Ok(Self { load, given }),
            Err(error) => reject("", error.message()),
        }
    }

    /// Whether the file sets this key, which must be one of [`OWN_DEFAULTS`].
    pub(super) fn is_given(&self, table: &str, key: &str) -> bool {
        self.given.iter().any(|given| given.0 == table && given.1 == key)
    }

    /// Replaces the times at which jobs start and fleets join or leave.
    pub(super) fn reschedule(&mut self, new_time: impl Fn(Duration) -> Duration) {
        let fleets = self.load.fleet.iter_mut();
        let of_fleets = fleets.flat_map(|fleet| [&mut fleet.joins, &mut fleet.leaves]).flatten();
        for time in of_fleets.chain(self.load.job.iter_mut().map(|job| &mut job.at)) {
            time.0 = new_time(time.0);
        }
    }
}

impl<'de> Deserialize<'de> for DrillWorkload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::read(toml::Table::deserialize(deserializer)?).map_err(|problems| {
            let lines = problems.iter().map(|(key, reason)| format!("{key}: {reason}"));
            D::Error::custom(Vec::from_iter(lines).join("; "))
        })
    }
}

impl Serialize for DrillWorkload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut short = document::of(&self.load);
        let all = serde_json::to_value(&self.load).map_err(<S::Error as serde::ser::Error>::custom)?;
        for &(table, key) in &self.given {
            short[table][key] = all[table][key].clone();
        }
        let retain = |table: Option<&mut Value>, keeps: fn(&str) -> bool| {
            if let Some(Value::Object(table)) = table {
                table.retain(|key, _| keeps(key));
            }
        };
        retain(Some(&mut short), |key| !DRILL_KEYS.contains(&key));
        retain(short.get_mut("target"), |key| TARGET_KEYS.contains(&key));
        retain(short.get_mut("thresholds"), |key| key != "abort_on");
        short.serialize(serializer)
    }
}

impl Drill {
    /// Scales the fleets to `devices` in total. A fleet's `rate` and a device's `interval` stay as they are, unless
    /// `devices` exceeds `slower_beyond`.
    pub fn scale(&mut self, devices: u32) {
        let load = &mut self.workload.load;
        load.set_devices(devices);
        if load.devices() != devices {
            let text = format!("--devices was raised to {}: each fleet needs a device", load.devices());
            self.warnings.push(text);
        }
        if let Some(threshold) = self.slower_beyond.filter(|threshold| (1..devices).contains(threshold)) {
            stretch(load, f64::from(devices) / f64::from(threshold));
        }
    }

    /// Sets the tenant of the fleets that name none, and validates the workload again.
    pub fn set_tenant(&mut self, tenant: &str) -> Result<(), Vec<KeyedError>> {
        self.workload.load.target.tenant = Some(tenant.to_owned());
        super::scenario::preview(self).map(drop)
    }
}

/// Makes the keys of the workload's problems relative to the drill file.
pub(super) fn in_drill(problems: Vec<KeyedError>) -> Vec<KeyedError> {
    let full_key = |key: String| format!("workload.{key}").trim_end_matches('.').to_owned();
    Vec::from_iter(problems.into_iter().map(|(key, reason)| (full_key(key), reason)))
}

/// Multiplies the time between the messages of every fleet that has no `rate`.
fn stretch(load: &mut LoadScenario, factor: f64) {
    let builtin = simulator::profiles::builtin_profiles();
    for fleet in load
        .fleet
        .iter_mut()
        .filter(|fleet| fleet.rate.is_none() && fleet.replay.is_none())
    {
        let profile = load.profile.get(&fleet.profile).or(builtin.get(&fleet.profile));
        let of_profile = profile.and_then(|profile| profile.stream.first());
        let interval = fleet.interval.or(of_profile.map(|stream| stream.interval));
        fleet.interval = interval.map(|interval| HumanDuration::from_secs_f64(interval.as_secs_f64() * factor));
    }
}
