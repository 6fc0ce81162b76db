//! The built-in scenarios: the annotated examples that `sim init` writes, and the scenario of a run without a file.

use std::collections::BTreeMap;

use super::LoadedScenario;
use crate::profiles::{builtin_profiles, DeviceProfile, IntervalSpread};

/// The path of the scenario of a run without a file, as shown in messages.
pub(super) const NO_FILE: &str = "(options)";

const WITHOUT_FILE: &str = r#"name = "load"
target = { temporary_tenant = true }
fleet = [{ name = "sim", profile = "constant", count = 100 }]
phase = [{ kind = "steady", duration = "1m" }]
"#;

/// The default example; runs without changes.
pub const STARTER: &str = include_str!("../../profiles/starter/scenario.toml");

/// All built-in example scenarios, by name.
pub const STARTERS: [(&str, &str); 2] = [
    ("fleet", STARTER),
    ("firmware", include_str!("../../profiles/starter/firmware.toml")),
];

/// The scenario to which the options of a run without a file apply.
pub fn without_file() -> LoadedScenario {
    let mut loaded = super::parse(NO_FILE.as_ref(), WITHOUT_FILE.into()).expect("the built-in scenario is valid");
    loaded.profiles = evenly_spread("constant");
    loaded.scenario.profile.clone_from(&loaded.profiles);
    loaded
}

/// The built-in profile `name`, if there is one, for a run without a file. With random offsets, a run that is shorter
/// than the devices' interval would miss `--rate` by chance.
pub(super) fn evenly_spread(name: &str) -> BTreeMap<String, DeviceProfile> {
    let mut profiles = BTreeMap::from_iter(builtin_profiles().remove_entry(name));
    let streams = profiles.values_mut().flat_map(|profile| &mut profile.stream);
    for stream in streams.filter(|stream| stream.spread == IntervalSpread::Fixed && !stream.align) {
        stream.spread = IntervalSpread::Even;
    }
    profiles
}
