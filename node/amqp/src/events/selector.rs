//! Parses the selector filter with which Event Hubs clients set their start position.

use actors::time::Timestamp;
use cluster::api::FeedStart;

use crate::wire::AmqpValue;

const FILTER: &str = "apache.org:selector-filter:string";
const NAMES: [&str; 2] = ["amqp.annotation.x-opt-offset", "amqp.annotation.x-opt-sequence-number"];
const TIME: &str = "amqp.annotation.x-opt-enqueued-time";

/// Returns the start position from the source's filters. Without a filter, the reader starts at the end.
pub fn start_position(filters: &AmqpValue) -> Result<FeedStart, String> {
    let AmqpValue::Map(pairs) = filters else {
        return Ok(FeedStart::End);
    };
    let named = |key: &AmqpValue| key.as_text().is_some_and(|name| name == FILTER || name == "string");
    let Some((_, filter)) = pairs
        .iter()
        .find(|(key, value)| named(key) || value.undescribed().as_text().is_some())
    else {
        return Ok(FeedStart::End);
    };
    let text = filter.undescribed().as_text().ok_or("the filter must be a string")?;
    read(text).ok_or_else(|| format!("invalid filter {text:?}: expected {} > 'NUMBER'", NAMES[0]))
}

/// Parses `NAME > 'VALUE'` or `NAME >= 'VALUE'`.
fn read(text: &str) -> Option<FeedStart> {
    let text = text.trim();
    let name_end = text.find(|c: char| c == '>' || c.is_whitespace())?;
    let (name, rest) = text.split_at(name_end);
    let rest = rest.trim_start().strip_prefix('>')?;
    let (inclusive, rest) = match rest.strip_prefix('=') {
        Some(rest) => (true, rest),
        None => (false, rest),
    };
    let value = rest.trim().trim_matches('\'');
    if name.eq_ignore_ascii_case(TIME) {
        let at: u64 = value.parse().ok()?;
        return Some(FeedStart::Time(Timestamp(if inclusive {
            at
        } else {
            at.checked_add(1)?
        })));
    }
    if !NAMES.iter().any(|known| name.eq_ignore_ascii_case(known)) {
        return None;
    }
    match value {
        "-1" | "@earliest" => Some(FeedStart::Oldest),
        "@latest" => Some(FeedStart::End),
        number => {
            let number: u64 = number.parse().ok()?;
            Some(FeedStart::Number(if inclusive {
                number
            } else {
                number.checked_add(1)?
            }))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_set_the_start_position() {
        for (text, expected) in [
            ("amqp.annotation.x-opt-offset > '-1'", Some(FeedStart::Oldest)),
            ("amqp.annotation.x-opt-offset > '@latest'", Some(FeedStart::End)),
            ("amqp.annotation.x-opt-offset > '41'", Some(FeedStart::Number(42))),
            ("amqp.annotation.x-opt-offset >= '41'", Some(FeedStart::Number(41))),
            (
                "amqp.annotation.x-opt-sequence-number > 41",
                Some(FeedStart::Number(42)),
            ),
            (
                "amqp.annotation.x-opt-enqueued-time >= '5'",
                Some(FeedStart::Time(Timestamp(5))),
            ),
            (
                "amqp.annotation.x-opt-enqueued-time>'5'",
                Some(FeedStart::Time(Timestamp(6))),
            ),
            ("amqp.annotation.x-opt-offset < '41'", None),
            ("amqp.annotation.x-opt-offset > 'x'", None),
            ("colour > '1'", None),
            ("", None),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
        assert_eq!(start_position(&AmqpValue::Null), Ok(FeedStart::End));
        let described =
            |text: &str| AmqpValue::Described(AmqpValue::symbol(FILTER).into(), AmqpValue::text(text).into());
        let filters = |text| AmqpValue::Map(vec![(AmqpValue::symbol(FILTER), described(text))]);
        assert_eq!(
            start_position(&filters("amqp.annotation.x-opt-offset > '-1'")),
            Ok(FeedStart::Oldest)
        );
        assert!(start_position(&filters("room = 4")).is_err());
    }
}
