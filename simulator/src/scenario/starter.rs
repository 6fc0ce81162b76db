//! What `sim init` writes: scenarios that explain themselves.

/// Runs as it is.
pub const STARTER: &str = include_str!("../../profiles/starter/scenario.toml");

/// All that ship, by name.
pub const STARTERS: [(&str, &str); 2] = [
    ("fleet", STARTER),
    ("firmware", include_str!("../../profiles/starter/firmware.toml")),
];
