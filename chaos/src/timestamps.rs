//! Wall-clock times, as the API reports them.

use actor_types::time::Timestamp;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

pub fn now() -> Timestamp {
    Timestamp(simulator::drive::clock::unix_us() / 1_000)
}

/// Parses RFC 3339.
pub fn parse(text: &str) -> Option<Timestamp> {
    let nanos = OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
    u64::try_from(nanos / 1_000_000).ok().map(Timestamp)
}
