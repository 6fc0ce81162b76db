//! Configuration overrides from environment variables: naming, value parsing and detection of misspelled names.

use std::collections::{BTreeMap, HashSet};

use toml_edit::Value;

use super::hints::similar;

/// Prefix of the variables that override keys: `HOLDFAST_RAFT_HEARTBEAT_MS=200`.
pub const ENV_PREFIX: &str = "HOLDFAST_";

/// `HOLDFAST_` variables that are not configuration keys.
pub const OTHERS: [&str; 10] = [
    "HOLDFAST_ALLOW_UNSAFE",
    "HOLDFAST_CA",
    "HOLDFAST_DIR",
    "HOLDFAST_DRILL_NETWORK",
    "HOLDFAST_DRILL_TOKEN",
    "HOLDFAST_PLANTED",
    "HOLDFAST_TENANT",
    "HOLDFAST_TOKEN",
    "HOLDFAST_URL",
    "HOLDFAST_WARDEN_STATE",
];

/// The variable that overrides a key.
pub fn name(section: &str, name: &str) -> String {
    format!(
        "{ENV_PREFIX}{}_{}",
        section.to_uppercase().replace('.', "_"),
        name.to_uppercase()
    )
}

/// Returns this process's variables that may override keys.
///
/// # Errors
/// Returns the name of a variable whose value is not valid UTF-8.
pub fn all() -> Result<BTreeMap<String, String>, String> {
    let mut found = BTreeMap::new();
    for (name, value) in std::env::vars_os() {
        let Ok(name) = name.into_string() else { continue };
        let is_ours = name
            .get(..ENV_PREFIX.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(ENV_PREFIX));
        if !is_ours {
            continue;
        }
        match value.into_string() {
            Ok(value) => drop(found.insert(name, value)),
            Err(_) if OTHERS.contains(&&*name) => {}
            Err(_) => return Err(name),
        }
    }
    Ok(found)
}

/// Parses a string or string array value. Surrounding quotes, from TOML syntax or an environment file, are removed.
pub fn text(text: &str) -> Value {
    match text.parse::<Value>() {
        Ok(value) if value.is_str() || value.is_array() => value,
        _ => Value::from(text),
    }
}

/// Parses a number or boolean value.
pub fn value(text: &str) -> Value {
    let parsed = text.parse::<Value>().ok();
    let bare = parsed.as_ref().and_then(Value::as_str).unwrap_or(text).trim();
    let lower = || bare.to_ascii_lowercase().parse::<Value>();
    bare.parse::<Value>()
        .or_else(|_| lower())
        .unwrap_or_else(|_| Value::from(bare))
}

/// Classification of an environment variable.
#[derive(Debug, PartialEq, Eq)]
pub enum EnvVarStatus {
    /// A known key, or an unrelated variable.
    Accepted,
    /// An unknown key in a known section. This is an error.
    Rejected(String),
    /// Possibly a misspelled key. This is a warning.
    Ignored(String),
}

pub struct KnownEnvVars {
    sections: HashSet<String>,
    names: HashSet<String>,
}

impl KnownEnvVars {
    pub fn new<'k>(keys: impl Iterator<Item = (&'k str, &'k str)>) -> Self {
        let (mut sections, mut names) = (HashSet::new(), HashSet::new());
        for (section, key) in keys {
            sections.insert(name(section, ""));
            names.insert(name(section, key));
        }
        Self { sections, names }
    }

    pub fn classify(&self, name: &str, value: &str) -> EnvVarStatus {
        if self.names.contains(name) || OTHERS.contains(&name) || is_service_link(name, value) {
            return EnvVarStatus::Accepted;
        }
        let upper = name.to_ascii_uppercase().replace(['-', '.'], "_").replace("__", "_");
        let bare = |name: &str| name.get(ENV_PREFIX.len()..).unwrap_or_default().to_owned();
        // Compare without the common prefix, which would make all names look similar.
        let near = |name: &str| {
            let names: Vec<String> = self.names.iter().map(|name| bare(name)).collect();
            let found = similar(&bare(name), names.iter().map(String::as_str));
            found.map(|found| format!("; did you mean `{ENV_PREFIX}{found}`?"))
        };
        if self.sections.iter().any(|section| name.starts_with(section.as_str())) {
            return EnvVarStatus::Rejected(format!("unknown key{}", near(&upper).unwrap_or_default()));
        }
        // Try the name as a key without its section.
        let end = format!("_{}", bare(&upper));
        let suggest_full_name = || {
            let mut suggest_full_name: Vec<&String> = self.names.iter().filter(|name| name.ends_with(&end)).collect();
            suggest_full_name.sort();
            suggest_full_name
                .first()
                .map(|name| format!("; did you mean `{name}`?"))
        };
        let hint = near(&upper).or_else(suggest_full_name);
        // A single word cannot be a section and key, so it is treated as unrelated.
        if hint.is_none() && !bare(name).contains('_') {
            return EnvVarStatus::Accepted;
        }
        EnvVarStatus::Ignored(format!(
            "matches no configuration section and is ignored{}",
            hint.unwrap_or_default()
        ))
    }
}

/// Whether Kubernetes or Docker injected the variable for a service whose name starts with `holdfast`.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_address = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|scheme| value.starts_with(scheme));
    let port_suffixes = [
        "_TCP_PROTO",
        "_TCP_PORT",
        "_TCP_ADDR",
        "_UDP_PROTO",
        "_UDP_PORT",
        "_UDP_ADDR",
    ];
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || is_address
        || (name.contains("_PORT_") && port_suffixes.iter().any(|end| name.ends_with(end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_classified() {
        let keys = [
            ("limits", "connections_max"),
            ("node", "id"),
            ("raft", "heartbeat_ms"),
            ("listen", "http"),
        ];
        let known = KnownEnvVars::new(keys.into_iter());
        for (name, value) in [
            ("HOLDFAST_NODE_ID", "1"),
            ("HOLDFAST_TOKEN", "x"),
            ("HOLDFAST_IMAGE", "x"),
            ("HOLDFAST_SERVICE_HOST", "10.0.0.1"),
            ("HOLDFAST_SERVICE_PORT_MQTT", "1883"),
            ("HOLDFAST_PORT", "tcp://10.0.0.1:1883"),
            ("HOLDFAST_PORT_1883_TCP_ADDR", "10.0.0.1"),
            ("HOLDFAST_NODE_PORT", "tcp://10.0.0.1:1883"),
        ] {
            assert_eq!(known.classify(name, value), EnvVarStatus::Accepted, "{name}");
        }
        let rejected = known.classify("HOLDFAST_NODE_ZONNE", "1");
        assert_eq!(rejected, EnvVarStatus::Rejected("unknown key".to_owned()));
        for (name, expected) in [
            ("HOLDFAST_LIMIT_CONNECTIONS_MAX", "`HOLDFAST_LIMITS_CONNECTIONS_MAX`"),
            ("HOLDFAST_CONNECTIONS_MAX", "`HOLDFAST_LIMITS_CONNECTIONS_MAX`"),
            ("HOLDFAST__RAFT__HEARTBEAT_MS", "`HOLDFAST_RAFT_HEARTBEAT_MS`"),
            ("holdfast_node_id", "`HOLDFAST_NODE_ID`"),
            ("HOLDFAST_HTTP", "`HOLDFAST_LISTEN_HTTP`"),
            ("HOLDFAST_SERVER_THREADS", "ignored"),
        ] {
            let EnvVarStatus::Ignored(reason) = known.classify(name, "1") else {
                panic!("expected a warning for {name}");
            };
            assert!(reason.contains(expected), "{name}: {reason}");
        }
    }

    #[test]
    fn quoted_and_unquoted_values_are_equal() {
        for input in ["200", "\"200\"", "'200'", "2_00"] {
            assert_eq!(value(input).as_integer(), Some(200), "{input}");
        }
        for input in ["true", "True", "TRUE", "\"true\""] {
            assert_eq!(value(input).as_bool(), Some(true), "{input}");
        }
        for input in ["a b", "\"a b\"", "'a b'"] {
            assert_eq!(text(input).as_str(), Some("a b"), "{input}");
        }
        assert!(text("[\"a\", \"b\"]").is_array());
        assert_eq!(text("42").as_str(), Some("42"));
    }
}
