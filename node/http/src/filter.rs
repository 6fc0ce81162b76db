//! Parses the shorthand for common device filters, such as `filter=status=disabled and connected=true and id=pump-*`.
//!
//! Terms are joined by `and`, and each may appear once. Device ids contain no whitespace, so whitespace separates
//! tokens. The result is converted to an expression ([`actors::expr`]), which other queries use directly.

use actors::device::RegistrationStatus;
use actors::expr::{DeviceFilters, ExprParseError};
use actors::id::DeviceId;

/// Maximum length of a filter in bytes.
pub const FILTER_BYTES_MAX: usize = 512;

pub fn parse(text: &str) -> Result<DeviceFilters, ExprParseError> {
    let fail = |at: usize, reason: String| ExprParseError {
        position: text[..at].chars().count() + 1,
        reason,
    };
    if text.len() > FILTER_BYTES_MAX {
        return Err(fail(
            0,
            format!(
                "the filter has {} bytes, at most {FILTER_BYTES_MAX} are allowed",
                text.len()
            ),
        ));
    }
    let mut filter = DeviceFilters::default();
    let mut expect_term = true;
    for (at, word) in words(text) {
        if expect_term {
            term(&mut filter, word).map_err(|(inside, reason)| fail(at + inside, reason))?;
        } else if word != "and" {
            return Err(fail(at, format!("expected `and`, found `{word}`")));
        }
        expect_term = !expect_term;
    }
    let ends_with_and = expect_term && filter != DeviceFilters::default();
    if ends_with_and {
        return Err(fail(text.len(), "expected a term after `and`".into()));
    }
    Ok(filter)
}

/// Splits a text into words with their byte offsets.
fn words(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let start = text.as_ptr() as usize;
    text.split_whitespace()
        .map(move |word| (word.as_ptr() as usize - start, word))
}

/// Parses one term. An error holds the byte offset within the word and the reason.
fn term(filter: &mut DeviceFilters, word: &str) -> Result<(), (usize, String)> {
    let known = "expected status=enabled|disabled, connected=true|false, id=prefix*, gateway=id or enrollment=id";
    let Some((name, value)) = word.split_once('=') else {
        return Err((0, format!("`{word}` is not a valid term; {known}")));
    };
    let value_at = name.len() + 1;
    let bad = |expected: &str| {
        (
            value_at,
            format!("`{value}` is not a valid value for {name}; expected {expected}"),
        )
    };
    let is_duplicate = match name {
        "status" => {
            let status = match value {
                "enabled" => RegistrationStatus::Enabled,
                "disabled" => RegistrationStatus::Disabled,
                _ => return Err(bad("enabled or disabled")),
            };
            filter.status.replace(status).is_some()
        }
        "connected" => {
            let connected = value.parse().map_err(|_| bad("true or false"))?;
            filter.connected.replace(connected).is_some()
        }
        "id" => {
            let prefix = value.strip_suffix('*').ok_or_else(|| bad("a prefix followed by *"))?;
            filter.id_prefix.replace(prefix.to_owned()).is_some()
        }
        "gateway" => {
            let gateway = DeviceId::parse(value).map_err(|_| bad("a device id"))?;
            filter.gateway.replace(gateway).is_some()
        }
        "enrollment" => {
            let group = DeviceId::parse(value).map_err(|_| bad("the id of a group"))?;
            filter.enrolled.replace(group.to_string()).is_some()
        }
        _ => return Err((0, format!("unknown filter field `{name}`; {known}"))),
    };
    if is_duplicate {
        return Err((0, format!("`{name}` appears twice")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    type ExpectedTerms<'a> = (Option<&'a str>, Option<RegistrationStatus>, Option<bool>);

    /// Asserts the parsed terms or the error position.
    fn check(text: &str, expected: Result<ExpectedTerms<'_>, usize>) {
        let got = parse(text)
            .map(|f| (f.id_prefix, f.status, f.connected))
            .map_err(|e| e.position);
        let expected = expected.map(|(id, status, connected)| (id.map(str::to_owned), status, connected));
        assert_eq!(got, expected, "{text}");
    }

    #[test]
    fn filters_parse_or_name_the_position() {
        check("", Ok((None, None, None)));
        check("status=disabled", Ok((None, Some(RegistrationStatus::Disabled), None)));
        check("connected=true and id=pump-*", Ok((Some("pump-"), None, Some(true))));
        check(
            "  id=a**  and status=enabled ",
            Ok((Some("a*"), Some(RegistrationStatus::Enabled), None)),
        );
        check("id=a=b*", Ok((Some("a=b"), None, None)));
        check("id=*", Ok((Some(""), None, None)));
        check("gateway=hub/1", Err(9));
        check("gateway=", Err(9));
        check("gateway=hub and gateway=hub", Err(17));
        let gateway = parse("connected=true and gateway=hub=1").expect("a filter").gateway;
        assert_eq!(gateway.as_ref().map(DeviceId::as_str), Some("hub=1"));
        let group = parse("enrollment=meters and status=disabled").expect("a filter");
        assert_eq!(group.enrolled.as_deref(), Some("meters"));
        check("status=off", Err(8));
        check("connected=true or status=enabled", Err(16));
        check("connected=true and", Err(19));
        check("colour=red", Err(1));
        check("and", Err(1));
        check("id=pump", Err(4));
        check("status=enabled and status=enabled", Err(20));
        check("é=1", Err(1));
        check("status=enabled and é", Err(20));
        check(&"x".repeat(600), Err(1));
    }
}
