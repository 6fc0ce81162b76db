//! Derives the value of each shared key from the catalog and from the files of all nodes (`docs/internals/adr/0116`).

#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::LazyLock;

use actors::id::NodeId;

pub use self::value::ValueType;
use crate::keys::{self, DisagreementRule, KeyDeclaration, KeyScope};
use crate::reader::{ConfigReadResult, ConfigReader};
use crate::{check, schema, variables, ConfigProblem, NodeConfig, ValueSource};

/// Canonical TOML text by key.
pub type SettingValues = BTreeMap<String, String>;

/// Enables the optional sections, so that their shared keys are read.
const PLACEHOLDER_FILE: &str = "oidc = { issuer = 'https://login.example', client_id = 'holdfast' }";

/// What the catalog contributes to the configuration of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterValues {
    /// These override all files.
    pub set: SettingValues,
    /// The [`file_values`] of the other nodes.
    pub peers: BTreeMap<NodeId, SettingValues>,
    /// Values from the files of former nodes. A key that is omitted here does not count as its default.
    pub inherited: BTreeMap<NodeId, SettingValues>,
}

impl ClusterValues {
    /// The values that apply on a node with the [`file_values`] `own`.
    pub fn resolve(&self, own: &SettingValues) -> SettingValues {
        let entry = |key: &KeyDeclaration| Some((key.name.to_owned(), self.value(key, own)?));
        keys::SHARED.iter().filter_map(entry).collect()
    }

    /// Whether one more file with `value` would change what applies.
    pub fn is_changed_by(&self, key: &KeyDeclaration, value: &str, own: &SettingValues) -> bool {
        let mut extended = self.clone();
        extended
            .inherited
            .insert(NodeId::MAX, [(key.name.to_owned(), value.to_owned())].into());
        extended.value(key, own) != self.value(key, own)
    }

    fn value(&self, key: &KeyDeclaration, own: &SettingValues) -> Option<String> {
        if let Some(value) = self.set.get(key.name) {
            return Some(value.clone());
        }
        let files = self.peers.values().chain([own]).filter(|file| key.concerns(file));
        // Sorted, so that every node combines them in the same order.
        let mut values: Vec<String> = files.filter_map(|file| key.value_in(file)).collect();
        values.extend(self.inherited.values().filter_map(|it| it.get(key.name)).cloned());
        values.sort_unstable();
        values.dedup();
        let (values, value_type) = (values.into_iter(), key.value_type);
        let agreed = match key.rule {
            // An unreadable value wins, and is then reported as invalid.
            DisagreementRule::Longest => values.max_by_key(|value| value_type.magnitude(value).unwrap_or(u64::MAX)),
            DisagreementRule::Narrowest => values.reduce(|first, second| value_type.narrower(first, second)),
            DisagreementRule::Own | DisagreementRule::Ignored => None,
        };
        agreed.or_else(|| key.value_in(own))
    }

    /// Overwrites the shared keys of `config`, and returns the problems of the result. An invalid value is replaced
    /// by its default. [`NodeConfig::settings`] continues to describe the file.
    pub fn apply_to(&self, config: &mut NodeConfig) -> Vec<ConfigProblem> {
        let is_archived_by_peer = self.peers.values().any(|file| file.contains_key("archive.url"));
        let read = read(&self.resolve(&file_values(config)), |reader, shared| {
            keys::SHARED.iter().for_each(|key| (key.copy)(config, shared));
            config.feed.is_archived = config.archive.url.is_some() || is_archived_by_peer;
            config.messages.ttl = config.messages.ttl.min(config.messages.ttl_max);
            check::shared_keys(reader, config);
        });
        let is_shared = |problem: &ConfigProblem| keys::SHARED.iter().any(|key| key.name == problem.key);
        read.problems.into_iter().filter(is_shared).collect()
    }
}

impl KeyDeclaration {
    /// Whether the file has a say. A node without single sign-on accepts no sign-in, so it restricts no other node.
    pub fn concerns(&self, file: &SettingValues) -> bool {
        self.scope == KeyScope::Node || self.parts().0 != "oidc" || file.contains_key("oidc.issuer")
    }

    /// The value in `values`, or else the default.
    pub fn value_in(&self, values: &SettingValues) -> Option<String> {
        values.get(self.name).cloned().or_else(|| self.default_value())
    }

    /// `None` for the keys of a node.
    pub fn default_value(&self) -> Option<String> {
        static DEFAULTS: LazyLock<SettingValues> = LazyLock::new(|| {
            let known = read(&SettingValues::new(), |_, _| {}).known;
            let entry = |key: &KeyDeclaration| {
                let known = known.iter().find(|it| (it.section, it.name) == key.parts())?;
                let empty = (key.value_type == ValueType::Roles).then_some("[]");
                let text = known.default.as_deref().or(empty)?;
                Some((key.name.to_owned(), key.value_type.canonical(text)?))
            };
            keys::SHARED.iter().filter_map(entry).collect()
        });
        DEFAULTS.get(self.name).cloned()
    }
}

/// The shared keys that a node's file and variables set, and fingerprints of its own keys that should be equal on all
/// nodes. Contains no secret.
pub fn file_values(config: &NodeConfig) -> SettingValues {
    let entry = |key: &KeyDeclaration| {
        let mut settings = config.settings.iter().filter(|setting| setting.key == key.name);
        let text = if key.scope == KeyScope::Node {
            // The spelling differs between a file and a variable.
            let text = settings.find_map(|setting| setting.value.as_ref())?;
            let text = text.replace(|c: char| c.is_whitespace() || "\"'[],/".contains(c), "");
            (!text.is_empty()).then(|| actors::audit::digest(text.as_bytes()))?
        } else {
            let setting = settings.find(|setting| setting.origin != ValueSource::Unset)?;
            key.value_type.canonical(setting.value.as_ref()?)?
        };
        Some((key.name.to_owned(), text))
    };
    keys::all()
        .filter(|key| key.rule != DisagreementRule::Ignored)
        .filter_map(entry)
        .collect()
}

/// Passes `values` through the schema as variables, so that they are validated exactly like those of a file.
fn read(values: &SettingValues, inspect: impl FnOnce(&mut ConfigReader<'_>, &NodeConfig)) -> ConfigReadResult {
    let variable = |key: &KeyDeclaration| {
        let (section, name) = key.parts();
        Some((variables::name(section, name), values.get(key.name)?.clone()))
    };
    let (file, environment) = (
        Path::new("settings"),
        keys::SHARED.iter().filter_map(variable).collect(),
    );
    let mut reader = ConfigReader::new(file, PLACEHOLDER_FILE, environment).expect("the placeholder is valid TOML");
    let config = schema::read(&mut reader, file);
    inspect(&mut reader, &config);
    reader.finish()
}
