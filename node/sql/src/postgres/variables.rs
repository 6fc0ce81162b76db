//! The configuration parameters of a session: `SET`, `SHOW` and `current_setting()`. None of them configures the engine.

use std::collections::BTreeMap;
use std::time::Duration;

use super::error::{PostgresError, Result, INVALID_PARAMETER_VALUE, UNDEFINED_OBJECT};

const VALUE_BYTES_MAX: usize = 256;

/// What `SET` does.
#[derive(Clone, Copy)]
enum SetBehavior {
    Store,
    /// Accepts the default and these equivalent values, in lower case and without spaces.
    Fixed(&'static [&'static str]),
}

use SetBehavior::{Fixed, Store};

/// Clients receive these when they connect.
const REPORTED: [(&str, &str, SetBehavior); 10] = [
    ("application_name", "", Store),
    ("client_encoding", "UTF8", Fixed(&["utf-8", "unicode"])),
    (
        "DateStyle",
        "ISO, MDY",
        Fixed(&["iso", "iso,mdy", "iso,ymd", "iso,dmy"]),
    ),
    ("integer_datetimes", "on", Fixed(&[])),
    ("IntervalStyle", "postgres", Fixed(&[])),
    ("is_superuser", "off", Fixed(&[])),
    ("server_encoding", "UTF8", Fixed(&[])),
    ("server_version", "16.0", Fixed(&[])),
    ("standard_conforming_strings", "on", Fixed(&[])),
    ("TimeZone", "UTC", Fixed(&["etc/utc", "gmt", "+00:00", "0", "local"])),
];
const UNREPORTED: [(&str, &str, SetBehavior); 14] = [
    ("bytea_output", "hex", Fixed(&[])),
    ("client_min_messages", "notice", Store),
    ("default_transaction_isolation", "read committed", Fixed(&[])),
    ("default_transaction_read_only", "on", Fixed(&["true"])),
    ("extra_float_digits", "1", Store),
    ("idle_in_transaction_session_timeout", "0", Store),
    ("lock_timeout", "0", Store),
    ("max_identifier_length", "63", Fixed(&[])),
    ("max_index_keys", "32", Fixed(&[])),
    ("search_path", "public", Store),
    ("server_version_num", "160000", Fixed(&[])),
    ("statement_timeout", "0", Store),
    ("transaction_isolation", "read committed", Fixed(&[])),
    ("transaction_read_only", "on", Fixed(&["true"])),
];

/// By lower-case name.
#[derive(Clone)]
pub struct SessionVariables(BTreeMap<String, String>);

impl SessionVariables {
    pub fn new(user: &str) -> Self {
        let defaults = REPORTED
            .into_iter()
            .chain(UNREPORTED)
            .map(|(name, value, _)| (name, value));
        let all = defaults.chain([("session_authorization", user)]);
        Self(
            all.map(|(name, value)| (name.to_lowercase(), value.to_owned()))
                .collect(),
        )
    }

    /// Applies the options of a startup message, including `-c name=value`. Drivers send their local time zone and
    /// encoding unasked, so unsupported values are skipped; the client is informed of the effective ones.
    pub(super) fn apply_startup_options(&mut self, options: &BTreeMap<String, String>) {
        let arguments = options
            .get("options")
            .into_iter()
            .flat_map(|text| text.split_whitespace());
        let arguments =
            arguments.filter_map(|text| text.trim_start_matches("--").trim_start_matches("-c").split_once('='));
        for (name, value) in options.iter().map(|(name, value)| (&**name, &**value)).chain(arguments) {
            let _ = self.set(name, Some(value));
        }
    }

    pub fn to_vec(&self) -> Vec<(String, String)> {
        self.0.clone().into_iter().collect()
    }

    pub(super) fn reported(&self) -> impl Iterator<Item = (&str, &str)> {
        REPORTED
            .into_iter()
            .filter_map(|(name, ..)| Some((name, self.get(name).ok()?)))
    }

    pub(super) fn get(&self, name: &str) -> Result<&str> {
        self.0
            .get(&name.to_lowercase())
            .map(String::as_str)
            .ok_or_else(|| unknown(name))
    }

    /// `None` restores the default.
    pub(super) fn set(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        let known = REPORTED
            .into_iter()
            .chain(UNREPORTED)
            .find(|known| known.0.eq_ignore_ascii_case(name));
        let (name, default, behavior) = known.ok_or_else(|| unknown(name))?;
        let value = value.unwrap_or(default);
        let problem = match behavior {
            Fixed(_) if value.eq_ignore_ascii_case(default) => return Ok(()),
            Fixed(others) if others.contains(&&*value.to_lowercase().replace(' ', "")) => return Ok(()),
            Fixed(_) => format!("{name} is always '{default}' in Holdfast"),
            Store if value.len() > VALUE_BYTES_MAX => format!("{name} is limited to {VALUE_BYTES_MAX} bytes"),
            Store if name == "statement_timeout" && parse_timeout(value).is_none() => {
                format!("{name} must be a duration such as '30s'")
            }
            Store => {
                self.0.insert(name.to_owned(), value.to_owned());
                return Ok(());
            }
        };
        Err(PostgresError::new(INVALID_PARAMETER_VALUE, problem))
    }

    /// A session can only shorten the node's timeout.
    pub(super) fn timeout(&self, limit: Duration) -> Duration {
        let timeout = self.get("statement_timeout").ok().and_then(parse_timeout);
        timeout
            .filter(|timeout| !timeout.is_zero())
            .map_or(limit, |timeout| timeout.min(limit))
    }
}

fn unknown(name: &str) -> PostgresError {
    PostgresError::new(
        UNDEFINED_OBJECT,
        format!("unrecognized configuration parameter \"{name}\""),
    )
}

fn parse_timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit_secs = match unit.trim() {
        "" | "ms" => 0.001,
        "s" => 1.0,
        "min" => 60.0,
        "h" => 3600.0,
        "d" => 86_400.0,
        _ => return None,
    };
    Duration::try_from_secs_f64(number.trim().parse::<f64>().ok()? * unit_secs).ok()
}
