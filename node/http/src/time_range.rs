//! Parses the `from` and `to` parameters of queries over stored data.

use std::time::Duration;

use actors::time::Timestamp;
use node_analytics::TimeRange;
use node_base::rfc3339;

use crate::problem::{HttpProblem, ProblemKind};
use crate::respond::bad_param;

const LENGTH_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);
/// How far the cluster clock of a shard leader may be ahead of this node's: the largest difference that is slewed.
const LEADER_CLOCK_AHEAD_MS: u64 = 1_000;

/// `to` defaults to `now`, and `from` to 24 hours before `to`.
pub fn parse_range(from: Option<&str>, to: Option<&str>, now: Timestamp) -> Result<TimeRange, HttpProblem> {
    let to = to.filter(|text| !is_now(text));
    let end = to.map(|text| parse_time("to", text, now)).transpose()?;
    let (to, read_to) = end.map_or((now, now.plus_millis(LEADER_CLOCK_AHEAD_MS)), |end| (end, end));
    let from = from.map_or(Ok(before(to, LENGTH_DEFAULT)), |text| parse_time("from", text, now))?;
    if from >= read_to {
        let detail = end.map_or("from must not be in the future", |_| "from must be before to");
        return Err(HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", "from"));
    }
    // `from` may be the timestamp of a message that has just been acknowledged.
    let to = to.max(from.plus_millis(1));
    Ok(TimeRange { from, to, read_to })
}

fn is_now(text: &str) -> bool {
    text.trim().eq_ignore_ascii_case("now")
}

/// Parses an absolute or relative time parameter.
pub fn parse_time(name: &str, text: &str, now: Timestamp) -> Result<Timestamp, HttpProblem> {
    let expected = "RFC 3339 (with + written as %2B), milliseconds since 1970, or a relative time such as -24h";
    rfc3339::parse_relative(text, now).ok_or_else(|| bad_param(name, text, expected))
}

pub fn before(at: Timestamp, ago: Duration) -> Timestamp {
    Timestamp(at.0.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)))
}
