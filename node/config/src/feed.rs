//! The `[feed]` section: feed retention by age and size.

use cluster::config::FeedLimits;

use super::reader::ConfigReader;
use super::schema::secs;

const SECTION: &str = "feed";
const DAY: u64 = 24 * 3600;

pub(super) fn read(reader: &mut ConfigReader<'_>) -> FeedLimits {
    let default = FeedLimits::default();
    FeedLimits {
        age: reader.duration(SECTION, "retention", default.age, secs(0)..=secs(7 * DAY)),
        bytes: reader.bytes(SECTION, "retention_bytes", default.bytes, 1 << 20..=1 << 44),
        ..default
    }
}
