//! The keys of the `[edge]` section that upstream can override. Upstream and the edge both validate them here.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use actors::expr::Expr;
use actors::wire::duration;
use cluster::edge_admission::EdgeLimits;

use crate::bytes;
use crate::edge::{parse_condition, BUFFER_BYTES, OFFLINE_MAX, RATE_BYTES};

/// Values as they are written in the file, by key.
pub type EdgeSettingValues = BTreeMap<String, String>;

pub const KEYS: [&str; 6] = ["buffer_bytes", "rate_bytes", "offline_max", "high", "low", "local"];
/// They decide which cluster the edge trusts and which programs it runs.
const ON_SITE_KEYS: [&str; 9] = [
    "upstream",
    "name",
    "tenant",
    "key_file",
    "ca_file",
    "proxy",
    "module_keys_file",
    "worker_path",
    "state_dir",
];
/// A shorter time would stop the site in an ordinary outage, when upstream cannot correct it.
const OFFLINE_MIN: Duration = Duration::from_secs(3_600);
/// So that all values fit into the edge's status report.
const VALUE_BYTES_MAX: usize = 500;

#[derive(Clone, Debug, PartialEq)]
pub enum EdgeSetting {
    BufferBytes(u64),
    RateBytes(u64),
    OfflineMax(Duration),
    High(Option<Expr>),
    Low(Option<Expr>),
    Local(Option<Expr>),
}

impl EdgeSetting {
    /// # Errors
    /// Names the key and the cause.
    pub fn parse(key: &str, text: &str) -> Result<Self, String> {
        let key = check_key(key)?;
        let parsed = match key {
            _ if text.len() > VALUE_BYTES_MAX => Err(format!("the value is longer than {VALUE_BYTES_MAX} bytes")),
            _ if text.contains(char::is_control) => Err("the value contains a control character".to_owned()),
            "buffer_bytes" => size(text, &BUFFER_BYTES).map(Self::BufferBytes),
            "rate_bytes" if bytes::parse(text) == Ok(0) => Ok(Self::RateBytes(0)),
            "rate_bytes" => size(text, &RATE_BYTES)
                .map(Self::RateBytes)
                .map_err(|reason| format!("{reason}; 0 means no limit")),
            "offline_max" => offline_max(text).map(Self::OfflineMax),
            "high" => parse_condition(text).map(Self::High),
            "low" => parse_condition(text).map(Self::Low),
            _ => parse_condition(text).map(Self::Local),
        };
        parsed.map_err(|reason| format!("{key}: {reason}"))
    }

    pub fn apply(self, limits: &mut EdgeLimits) {
        match self {
            Self::BufferBytes(bytes) => limits.buffer_bytes = bytes,
            Self::RateBytes(bytes) => limits.rate_bytes = bytes,
            Self::OfflineMax(time) => limits.offline_max = time,
            Self::High(condition) => limits.high = condition,
            Self::Low(condition) => limits.low = condition,
            Self::Local(condition) => limits.local = condition,
        }
    }

    /// Whether it exempts a message without a stream, properties and fields from the delivery guarantee. A mistyped
    /// name in such a condition selects all telemetry.
    pub fn may_discard_everything(&self) -> bool {
        let (Self::Low(Some(condition)) | Self::Local(Some(condition))) = self else {
            return false;
        };
        condition.selects_event(&serde_json::json!({ "stream": "" }))
    }
}

/// Returns the key without its section.
///
/// # Errors
/// Names a key that upstream cannot change.
pub fn check_key(key: &str) -> Result<&str, String> {
    let short = key.strip_prefix("edge.").unwrap_or(key);
    if KEYS.contains(&short) {
        return Ok(short);
    }
    let (shown, known) = (actors::wire::text::quoted(key), KEYS.join(", "));
    Err(if ON_SITE_KEYS.contains(&short) || short.contains('.') {
        format!("{shown} can be changed only on site; upstream can change {known}")
    } else {
        format!(
            "{shown} is not a setting that upstream can change; those are {known}, and all others change only on site"
        )
    })
}

/// The values of all [`KEYS`].
pub fn values_of(limits: &EdgeLimits) -> EdgeSettingValues {
    let condition = |it: &Option<Expr>| it.as_ref().map_or_else(|| "false".to_owned(), ToString::to_string);
    let values = [
        bytes::show(limits.buffer_bytes),
        bytes::show(limits.rate_bytes),
        duration::show(limits.offline_max),
        condition(&limits.high),
        condition(&limits.low),
        condition(&limits.local),
    ];
    KEYS.into_iter().map(str::to_owned).zip(values).collect()
}

fn size(text: &str, range: &RangeInclusive<u64>) -> Result<u64, String> {
    let found = bytes::parse(text)?;
    if range.contains(&found) {
        return Ok(found);
    }
    let [found, low, high] = [found, *range.start(), *range.end()].map(bytes::show);
    Err(format!("{found} is out of range, {low} to {high} is allowed"))
}

fn offline_max(text: &str) -> Result<Duration, String> {
    let found = duration::parse(text)?;
    if (OFFLINE_MIN..=OFFLINE_MAX).contains(&found) {
        return Ok(found);
    }
    let [found, low, high] = [found, OFFLINE_MIN, OFFLINE_MAX].map(duration::show);
    Err(format!("{found} is out of range, {low} to {high} is allowed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_key_and_the_cause() {
        for (key, text, expected) in [
            ("buffer_bytes", "1KiB", "buffer_bytes: 1KiB is out of range"),
            ("edge.rate_bytes", "1", "rate_bytes: 1B is out of range"),
            ("rate_bytes", "fast", "not a valid size"),
            ("offline_max", "5s", "1h to 3650d"),
            ("high", "seq > 1", "high: uses seq"),
            ("low", "stream = '\x1b'", "control character"),
            ("module_keys_file", "keys.pem", "can be changed only on site"),
            ("edge.upstream", "https://other", "can be changed only on site"),
            ("node.worker_path", "/bin/sh", "can be changed only on site"),
            ("buffer", "1GiB", "is not a setting"),
        ] {
            let error = EdgeSetting::parse(key, text).unwrap_err();
            assert!(error.contains(expected), "{key}: {error}");
        }
    }

    #[test]
    fn a_condition_that_may_discard_everything_is_detected() {
        for (key, text, expected) in [
            ("local", "stream != 'summary'", true),
            ("low", "body.keep IS NULL", true),
            ("local", "stream = 'raw'", false),
            ("local", "false", false),
            ("high", "body.keep IS NULL", false),
        ] {
            let setting = EdgeSetting::parse(key, text).unwrap();
            assert_eq!(setting.may_discard_everything(), expected, "{key}: {text}");
        }
    }
}
