//! The built-in profiles: the files in `built-in/`, compiled when they are first used.

use std::sync::{Arc, OnceLock};

use crate::Profile;

macro_rules! built_in_profiles {
    ($($name:literal),*) => {
        /// In alphabetical order.
        pub const BUILT_IN_NAMES: [&str; COUNT] = [$($name),*];
        const SOURCES: [&str; COUNT] = [$(include_str!(concat!("../built-in/", $name, ".toml"))),*];
    };
}

const COUNT: usize = 10;
built_in_profiles!(
    "aws-iot",
    "chirpstack",
    "esphome",
    "generic",
    "shelly",
    "sparkplug",
    "tasmota",
    "thingsboard",
    "ttn",
    "zigbee2mqtt"
);

pub fn built_in(name: &str) -> Option<&'static Arc<Profile>> {
    static COMPILED: [OnceLock<Arc<Profile>>; COUNT] = [const { OnceLock::new() }; COUNT];
    let index = BUILT_IN_NAMES.iter().position(|known| *known == name)?;
    let compile = || Arc::new(Profile::parse(SOURCES[index]).expect("a test compiles every built-in profile"));
    Some(COMPILED[index].get_or_init(compile))
}
