//! The built-in profiles, embedded as TOML files that users can read and copy.

use std::collections::BTreeMap;

use super::DeviceProfile;

const FILES: [(&str, &str); 20] = [
    ("aws-iot", include_str!("../../profiles/aws-iot.toml")),
    ("bad-citizen", include_str!("../../profiles/bad-citizen.toml")),
    ("constant", include_str!("../../profiles/constant.toml")),
    ("data-logger", include_str!("../../profiles/data-logger.toml")),
    ("elevator", include_str!("../../profiles/elevator.toml")),
    ("esphome", include_str!("../../profiles/esphome.toml")),
    ("firmware-updater", include_str!("../../profiles/firmware-updater.toml")),
    ("gateway", include_str!("../../profiles/gateway.toml")),
    ("generic", include_str!("../../profiles/generic.toml")),
    ("idle", include_str!("../../profiles/idle.toml")),
    ("no-ids", include_str!("../../profiles/no-ids.toml")),
    ("shelly", include_str!("../../profiles/shelly.toml")),
    ("sleeping-sensor", include_str!("../../profiles/sleeping-sensor.toml")),
    ("smart-meter", include_str!("../../profiles/smart-meter.toml")),
    ("tasmota", include_str!("../../profiles/tasmota.toml")),
    ("thermostat", include_str!("../../profiles/thermostat.toml")),
    ("thingsboard", include_str!("../../profiles/thingsboard.toml")),
    ("vehicle", include_str!("../../profiles/vehicle.toml")),
    ("vibration-sensor", include_str!("../../profiles/vibration-sensor.toml")),
    ("zigbee2mqtt", include_str!("../../profiles/zigbee2mqtt.toml")),
];

/// Names of the built-in profiles, in order.
pub const NAMES: [&str; FILES.len()] = {
    let mut names = [""; FILES.len()];
    let mut at = 0;
    while at < FILES.len() {
        names[at] = FILES[at].0;
        at += 1;
    }
    names
};

/// Returns the TOML source of a built-in profile.
pub fn source(name: &str) -> Option<&'static str> {
    FILES.iter().find(|(known, _)| *known == name).map(|(_, text)| *text)
}

/// Returns all built-in profiles by name.
pub fn builtin_profiles() -> BTreeMap<String, DeviceProfile> {
    let read = |(name, text): &(&str, &str)| {
        let profile = toml::from_str(text).expect("a test parses every built-in profile");
        ((*name).to_owned(), profile)
    };
    FILES.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Profiles that only generate load are exempt.
    #[test]
    fn builtin_profiles_apply_desired_and_answer_methods() {
        for (name, profile) in builtin_profiles() {
            let is_load = ["constant", "idle", "no-ids"].contains(&name.as_str()) || profile.mqtt_profile.is_some();
            let obeys = profile.twin.as_ref().is_some_and(|twin| !twin.obey.is_empty());
            assert_eq!((obeys, profile.methods.is_some()), (!is_load, !is_load), "{name}");
        }
    }

    #[test]
    fn every_builtin_profile_is_valid() {
        for (name, profile) in builtin_profiles() {
            let problems = crate::scenario::check::profile_problems(&profile);
            assert_eq!(problems, [], "{name}");
            assert!(!profile.title.is_empty() && profile.title.len() < 80, "{name}");
            assert!(
                source(&name).unwrap().starts_with('#'),
                "{name} does not start with a description comment"
            );
        }
    }
}
