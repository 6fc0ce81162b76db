//! Units and their formatting. Sizes are decimal, and a month has 30 days, as in the vendors' examples.

use node_formats::numbers::grouped;

pub const DAY_SECS: f64 = 86_400.0;
pub const MONTH_SECS: f64 = 30.0 * DAY_SECS;
pub const GB: f64 = 1e9;

pub fn count(value: f64) -> String {
    grouped(value.round() as u64)
}

pub fn bytes(value: f64) -> String {
    let units = [("PB", 1e15), ("TB", 1e12), ("GB", GB), ("MB", 1e6), ("kB", 1e3)];
    match units.into_iter().find(|(_, size)| value >= *size) {
        Some((unit, size)) => format!("{:.1} {unit}", value / size),
        None => format!("{value:.0} B"),
    }
}

pub(crate) fn cents(amount: f64) -> f64 {
    (amount * 100.0).round() / 100.0
}
