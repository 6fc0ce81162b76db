//! The annotated example scenarios that `sim init` writes.

/// The default example; runs without changes.
pub const STARTER: &str = include_str!("../../profiles/starter/scenario.toml");

/// All built-in example scenarios, by name.
pub const STARTERS: [(&str, &str); 2] = [
    ("fleet", STARTER),
    ("firmware", include_str!("../../profiles/starter/firmware.toml")),
];
