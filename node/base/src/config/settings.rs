//! The configuration in force as a person reads it: every key, its value, where that came from,
//! and whether a running node takes a change of it over. Secrets are shown as `"[secret]"`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use actors::device::RootId;
use serde_json::{json, Value};

use super::reader::{KnownKey, Place, Problem};
use super::{aliases, destinations, NodeConfig};
use crate::destinations::Destination;
use crate::tls::Facts;
use cluster::config::Secret;

/// Stands wherever a secret would.
pub const HIDDEN: &str = "\"[secret]\"";

/// Keys that a running node takes over on SIGHUP, in force at once for everything that comes
/// after it. All others wait for the next start.
pub const RELOADABLE: &[&str] = &[
    "artifacts.bytes_max",
    "artifacts.bytes_per_sec",
    "artifacts.url",
    "devices.auto_register",
    "limits.connections_max",
    "limits.http_body_bytes_max",
    "limits.http_request_deadline",
    "limits.inflight_bytes_max",
    "limits.memory_bytes_max",
    "limits.message_ids_max",
    "limits.section_bytes_max",
    "limits.session_expiry_max",
    "limits.subscriptions_max",
    "limits.tags_bytes_max",
    "limits.twin_depth_max",
    "log.filter",
    "messages.dead_letters_max",
    "messages.deliveries_max",
    "messages.feedback_max",
    "messages.payload_bytes_max",
    "messages.queue_max",
    "messages.ttl",
    "messages.ttl_max",
    "retention.audit_age",
    "retention.audit_records",
    "retention.telemetry_count",
    "security.operator_token",
    "security.operator_token_file",
    "tls.cert_file",
    "tls.device_roots_file",
    "tls.key_file",
    "tls.peer_ca_file",
    "tls.peer_cert_file",
    "tls.peer_key_file",
];

/// One key of a configuration in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// `section.name`.
    pub key: String,
    /// TOML text; `None`: not set, and there is no default.
    pub value: Option<String>,
    pub place: Place,
    pub file: PathBuf,
}

/// What differs between two configurations, for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: String,
    pub from: String,
    pub to: String,
    /// Whether a running node takes it over.
    pub reloadable: bool,
}

/// Keys that nobody may read: they hold a secret themselves. Paths of secrets are no secret.
pub fn is_secret(name: &str) -> bool {
    let holds = ["secret", "token", "password", "private_key", "root_key"];
    !name.ends_with("_file") && holds.iter().any(|word| name.contains(word))
}

pub fn is_reloadable(key: &str) -> bool {
    RELOADABLE.contains(&key) || is_named(key)
}

/// Whether it is there only where somebody has named it, and goes with a reload.
pub fn is_named(key: &str) -> bool {
    key.split('.').next() == Some(destinations::SECTION)
}

pub fn of(known: &[KnownKey], file: &Path) -> Vec<Setting> {
    let setting = |key: &KnownKey| {
        let (value, place) = match &key.given {
            Some((text, place)) => (Some(text.clone()), place.clone()),
            None => (key.default.clone(), Place::Nowhere),
        };
        Setting {
            key: format!("{}.{}", key.section, key.name),
            value: value.map(|text| if is_secret(key.name) { HIDDEN.to_owned() } else { text }),
            place,
            file: file.to_owned(),
        }
    };
    known.iter().map(setting).collect()
}

impl Setting {
    /// `file:line`, the variable, `default`, or `not set`.
    pub fn source(&self) -> String {
        match (&self.place, &self.value) {
            (Place::Line(line), _) => format!("{}:{line}", self.file.display()),
            (Place::Variable(name), _) => format!("environment variable {name}"),
            (Place::Nowhere, Some(_)) => "default".to_owned(),
            (Place::Nowhere, None) => "not set".to_owned(),
        }
    }

    pub fn json(&self) -> Value {
        let (line, variable) = place_parts(&self.place);
        json!({
            "key": self.key, "value": self.value, "source": self.source(),
            "line": line, "variable": variable, "reloadable": is_reloadable(&self.key),
        })
    }
}

/// All settings as JSON. A renamed key is listed under its former name too, for programs that look it up by that name.
pub fn to_json(settings: &[Setting]) -> Vec<Value> {
    let mut rows = Vec::new();
    for setting in settings {
        rows.push(setting.json());
        let (section, name) = setting.key.split_once('.').unwrap_or_default();
        if let Some(former) = aliases::former_name(section, name) {
            let mut row = setting.json();
            row["key"] = json!(format!("{section}.{former}"));
            row["alias_of"] = json!(setting.key);
            rows.push(row);
        }
    }
    rows
}

/// One problem as JSON; `line` and `variable` are null where they do not apply.
pub fn problem_json(problem: &Problem) -> Value {
    let (line, variable) = place_parts(&problem.place);
    json!({
        "file": problem.file, "line": line, "variable": variable, "key": problem.key,
        "reason": problem.reason, "message": problem.to_string(),
    })
}

fn place_parts(place: &Place) -> (Option<usize>, Option<&str>) {
    match place {
        Place::Line(line) => (Some(*line), None),
        Place::Variable(name) => (None, Some(name)),
        Place::Nowhere => (None, None),
    }
}

/// What `new` would change, in the order of the keys.
pub fn changes(old: &NodeConfig, new: &NodeConfig) -> Vec<Change> {
    let shown = |setting: Option<&Setting>| {
        let value = setting.and_then(|setting| setting.value.clone());
        value.unwrap_or_else(|| "not set".to_owned())
    };
    let mut changes: Vec<Change> = Vec::new();
    for setting in &new.settings {
        let before = old.settings.iter().find(|before| before.key == setting.key);
        let (from, to) = (shown(before), shown(Some(setting)));
        if from != to {
            changes.push(change(&setting.key, from, to));
        }
    }
    changes.extend(other_destinations(old, new));
    // A secret is compared by its bytes: it may have changed where its text is hidden, or in its file.
    let secrets: [(&str, SecretOf); 3] = [
        ("cluster.secret", |config| Some(&config.cluster.secret)),
        ("security.operator_token", |config| {
            config.security.operator_token.as_ref()
        }),
        ("backup.secret_access_key", |config| {
            config.backup.store.secret_access_key.as_ref()
        }),
    ];
    for (key, secret) in secrets {
        let (before, after) = (secret(old), secret(new));
        if before.map(|secret| &secret.0) != after.map(|secret| &secret.0)
            && !changes.iter().any(|change| change.key.starts_with(key))
        {
            changes.push(change(key, HIDDEN.to_owned(), "\"[another secret]\"".to_owned()));
        }
    }
    for (key, read) in CERTIFICATES {
        changes.extend(other_certificate(key, read(old), read(new)));
    }
    if !changes.iter().any(|change| change.key.starts_with("security.root_key")) {
        changes.extend(other_root_keys(old, new));
    }
    changes
}

type SecretOf = fn(&NodeConfig) -> Option<&Secret>;
type CertificateOf = fn(&NodeConfig) -> Option<&Facts>;

/// Certificates that lie in files, by the key that names the file. The second is often in the same
/// file as the first.
pub const CERTIFICATES: [(&str, CertificateOf); 2] = [
    ("tls.cert_file", |config| Some(&config.tls.identity.as_ref()?.facts)),
    ("tls.peer_cert_file", |config| Some(&config.tls.peers.as_ref()?.facts)),
];

fn other_certificate(key: &str, before: Option<&Facts>, after: Option<&Facts>) -> Option<Change> {
    let (before, after) = (before?, after?);
    let shown = |facts: &Facts| format!("\"[certificate {} until {}]\"", facts.sha1, facts.not_after_text());
    (before.sha256 != after.sha256).then(|| change(key, shown(before), shown(after)))
}

/// The file has the same name and holds others, or the same in another order: the first one wraps.
fn other_root_keys(old: &NodeConfig, new: &NodeConfig) -> Option<Change> {
    let (before, after) = (
        old.security.keyring.as_ref()?.ids(),
        new.security.keyring.as_ref()?.ids(),
    );
    let shown = |ids: &[RootId]| {
        let ids: Vec<String> = ids.iter().map(RootId::to_string).collect();
        format!("\"[root keys {}]\"", ids.join(", "))
    };
    (before != after).then(|| change("security.root_key_file", shown(&before), shown(&after)))
}

/// Those that went, and those of which a part has changed that is not shown.
fn other_destinations(old: &NodeConfig, new: &NodeConfig) -> Vec<Change> {
    let differs = |(name, before): (&String, &Arc<Destination>)| {
        let (key, from) = (
            format!("{}.{name}", destinations::SECTION),
            format!("{:?}", before.place.to_string()),
        );
        match new.destinations.get(name) {
            None => Some(change(&key, from, "not set".to_owned())),
            Some(after) if after != before && after.place.to_string() == before.place.to_string() => {
                Some(change(&key, from, "\"[the same place, other settings]\"".to_owned()))
            }
            Some(_) => None,
        }
    };
    old.destinations.iter().filter_map(differs).collect()
}

fn change(key: &str, from: String, to: String) -> Change {
    Change {
        key: key.to_owned(),
        from,
        to,
        reloadable: is_reloadable(key),
    }
}
