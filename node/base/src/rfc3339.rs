//! Formats timestamps as RFC 3339 in UTC with milliseconds. Parses RFC 3339 and Unix timestamps.

use actors::time::Timestamp;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::OffsetDateTime;

/// The last millisecond of the year 9999. Later times are clamped to it.
const LAST_MS: u64 = 253_402_300_799_999;

/// Formats a timestamp, such as `2026-11-23T11:16:02.000Z`.
pub fn text(at: Timestamp) -> String {
    let ms = i128::from(at.0.min(LAST_MS));
    let when = OffsetDateTime::from_unix_timestamp_nanos(ms * 1_000_000).expect("LAST_MS is in range");
    let format = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    when.format(&format).expect("the value has all format components")
}

/// Parses RFC 3339, with `T` or a space as the separator, or a Unix timestamp.
///
/// Returns `None` if the text is invalid, has no time zone, or is before 1970.
pub fn parse(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    if let Some(at) = Timestamp::from_number(text) {
        return Some(at);
    }
    // `date --rfc-3339` and databases use a space as the separator.
    let with_t = (text.as_bytes().get(10) == Some(&b' ')).then(|| text.replacen(' ', "T", 1));
    let when = OffsetDateTime::parse(with_t.as_deref().unwrap_or(text), &Rfc3339).ok()?;
    u64::try_from(when.unix_timestamp_nanos() / 1_000_000)
        .ok()
        .map(Timestamp)
}

/// Like [`parse`], and also accepts a time before `now`, such as `-24h`.
pub fn parse_relative(text: &str, now: Timestamp) -> Option<Timestamp> {
    let Some(Ok(ago)) = text.trim().strip_prefix('-').map(actors::wire::duration::parse) else {
        return parse(text);
    };
    Some(now.minus_millis(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip() {
        for ms in [0, 1, 1_795_000_000_123, LAST_MS] {
            assert_eq!(parse(&text(Timestamp(ms))), Some(Timestamp(ms)));
        }
        assert_eq!(text(Timestamp(1_000)), "1970-01-01T00:00:01.000Z");
        assert_eq!(text(Timestamp(u64::MAX)), "9999-12-31T23:59:59.999Z");
        assert_eq!(parse("1970-01-01T02:00:00+02:00"), Some(Timestamp(0)));
        let ms = 1_795_000_000_000;
        for same in [
            "1795000000",
            "1795000000000",
            "1795000000000000",
            "1795000000000000000",
            "2026-11-18T11:06:40Z",
            "2026-11-18 11:06:40+00:00",
            " 2026-11-18T12:06:40+01:00\n",
        ] {
            assert_eq!(parse(same), Some(Timestamp(ms)), "{same}");
        }
        for bad in [
            "",
            "2026-11-18",
            "2026-11-18 09:46:40",
            "yesterday",
            "-1",
            "1969-12-31T23:59:59Z",
            "99999999999999999999999",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
