//! The fault catalog: the effect, mechanism, requirements and recovery of every supported fault.
//!
//! There is one file per fault family. Entries only describe faults; `FaultStep` injects them and defines their
//! cleanup. Drills are validated against the catalog, so a misspelled name or parameter is reported before any fault is
//! injected.

mod backup;
mod certificates;
mod clients;
mod clock;
mod command;
mod disk;
mod load;
mod network;
mod operator;
mod packets;
mod pods;
mod process;

use serde::Serialize;
use simulator::scenario::HumanDuration;

use crate::command::CommandLine;

/// How a fault is injected. Recorded with each fault of a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Mechanism {
    /// Signals to the node's process, and restarts.
    Signal,
    /// A lease inside the node. It expires on a clock that clock faults do not affect.
    Lease,
    /// A TCP proxy between clients and the node.
    Proxy,
    /// nftables and `tc`, in the drill's own network namespace.
    Kernel,
    /// The Kubernetes API.
    Kubernetes,
    /// Corruption of a stopped node's files.
    Files,
    /// A library preloaded into the nodes that tracks which writes were synced.
    Preload,
    /// The administrative HTTP API and the CLI.
    Operator,
    /// Commands from the drill file.
    Command,
    /// The simulated fleet.
    Fleet,
}

impl Mechanism {
    pub fn name(self) -> &'static str {
        match self {
            Self::Signal => "signal",
            Self::Lease => "lease",
            Self::Proxy => "proxy",
            Self::Kernel => "kernel",
            Self::Kubernetes => "kubernetes",
            Self::Files => "files",
            Self::Preload => "preload",
            Self::Operator => "operator",
            Self::Command => "command",
            Self::Fleet => "fleet",
        }
    }
}

/// The kind of target that a fault applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultScope {
    Node,
    /// The links between a node and its peers.
    Link,
    /// The connections between clients and a node.
    Clients,
    /// A subset of the fleet.
    Cohort,
    Cluster,
}

impl FaultScope {
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Link => "link",
            Self::Clients => "clients",
            Self::Cohort => "cohort",
            Self::Cluster => "cluster",
        }
    }
}

/// The type and allowed values of a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ParamType {
    /// An integer in this inclusive range.
    Number(i64, i64),
    /// A fraction from 0 to 1.
    Share,
    Word(&'static [&'static str]),
    /// A node ID, or `*` for all other nodes.
    Peer,
    /// Like `Peer`, but also accepts `clients`.
    End,
    /// A shell command, or a list of a program and its arguments.
    Command,
    /// A duration from 1 s to 5 min.
    Timeout,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Param {
    pub name: &'static str,
    pub sort: ParamType,
    /// Default value in TOML syntax; `None` if the parameter is required.
    pub default: Option<&'static str>,
    pub about: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct FaultSpec {
    pub id: &'static str,
    pub family: &'static str,
    pub does: &'static str,
    pub mechanism: Mechanism,
    pub scope: FaultScope,
    pub needs: &'static str,
    pub heals: &'static str,
    pub params: &'static [Param],
    /// The test that verifies that the fault takes effect.
    pub proof: &'static str,
}

/// All faults, grouped by family.
pub fn all() -> impl Iterator<Item = &'static FaultSpec> {
    [
        process::FAULTS,
        pods::FAULTS,
        network::FAULTS,
        packets::FAULTS,
        clients::FAULTS,
        disk::FAULTS,
        clock::FAULTS,
        certificates::FAULTS,
        load::FAULTS,
        command::FAULTS,
        backup::FAULTS,
        operator::FAULTS,
    ]
    .into_iter()
    .flatten()
}

pub fn find(id: &str) -> Option<&'static FaultSpec> {
    all().find(|entry| entry.id == id)
}

/// Suggests the fault ID closest to a misspelled one, if any is close enough.
pub fn nearest(id: &str) -> Option<&'static str> {
    // Users often omit the group, as in `kill` for `process.kill`.
    let distance = |known: &str| {
        let last = known.rsplit('.').next().unwrap_or(known);
        strsim::levenshtein(id, known).min(strsim::levenshtein(id, last))
    };
    let near = all().map(|entry| (distance(entry.id), entry.id)).min();
    near.filter(|(edits, _)| *edits <= id.len() / 2).map(|(_, id)| id)
}

impl Param {
    /// Returns the error message if `value` is invalid for this parameter.
    pub fn validate(&self, value: &toml::Value) -> Option<String> {
        match (self.sort, value) {
            (ParamType::Number(low, high), toml::Value::Integer(number)) => {
                (!(low..=high).contains(number)).then(|| format!("{number} is outside the range {low} to {high}"))
            }
            (ParamType::Number(..), _) => Some("must be an integer".into()),
            (ParamType::Share, toml::Value::Float(_) | toml::Value::Integer(_)) => {
                let fraction = value
                    .as_float()
                    .or(value.as_integer().map(|n| n as f64))
                    .unwrap_or(-1.0);
                (!(0.0..=1.0).contains(&fraction)).then(|| format!("{fraction} is outside the range 0 to 1"))
            }
            (ParamType::Share, _) => Some("must be a fraction from 0 to 1".into()),
            (ParamType::Word(words), toml::Value::String(word)) => {
                (!words.contains(&word.as_str())).then(|| format!("{word:?} is not one of {}", words.join(", ")))
            }
            (ParamType::Word(words), _) => Some(format!("must be one of {}", words.join(", "))),
            (ParamType::Peer | ParamType::End, toml::Value::Integer(id)) if *id > 0 => None,
            (ParamType::Peer | ParamType::End, toml::Value::String(all)) if all == "*" => None,
            (ParamType::End, toml::Value::String(clients)) if clients == "clients" => None,
            (ParamType::Command, _) => match value.clone().try_into::<CommandLine>() {
                Ok(line) => line.syntax_error(),
                Err(error) => Some(error.message().to_owned()),
            },
            (ParamType::Timeout, _) => {
                let timeout = value.as_str().and_then(|text| text.parse::<HumanDuration>().ok());
                let is_valid = timeout.is_some_and(|timeout| (1.0..=300.0).contains(&timeout.as_secs_f64()));
                (!is_valid).then(|| "must be a duration from \"1s\" to \"5m\"".into())
            }
            (ParamType::End, _) => Some("must be a node ID, \"*\" or \"clients\"".into()),
            (ParamType::Peer, _) => Some("must be a node ID or \"*\"".into()),
        }
    }

    /// The parsed default value, if the parameter has one.
    pub fn default_value(&self) -> Option<toml::Value> {
        let text = format!("v = {}", self.default?);
        toml::from_str::<toml::Table>(&text).ok()?.remove("v")
    }
}

impl FaultSpec {
    /// Validates `params` and returns the parameter name and message of each error.
    pub fn validate(&self, params: &toml::Table) -> Vec<(String, String)> {
        let known = || {
            self.params
                .iter()
                .map(|param| param.name)
                .collect::<Vec<_>>()
                .join(", ")
        };
        let mut errors = Vec::new();
        for (name, value) in params {
            match self.params.iter().find(|param| param.name == name) {
                None if self.params.is_empty() => {
                    errors.push((name.clone(), format!("{} takes no parameters", self.id)))
                }
                None => errors.push((
                    name.clone(),
                    format!("unknown parameter; {} accepts {}", self.id, known()),
                )),
                Some(param) => errors.extend(param.validate(value).map(|reason| (name.clone(), reason))),
            }
        }
        for param in self
            .params
            .iter()
            .filter(|p| p.default.is_none() && !params.contains_key(p.name))
        {
            errors.push((
                param.name.to_owned(),
                format!("required by {}: {}", self.id, param.about),
            ));
        }
        errors
    }

    /// Returns `params` with defaults added for the omitted parameters.
    pub fn with_defaults(&self, params: &toml::Table) -> toml::Table {
        let mut filled = params.clone();
        for param in self.params {
            if let (false, Some(value)) = (filled.contains_key(param.name), param.default_value()) {
                filled.insert(param.name.to_owned(), value);
            }
        }
        filled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_complete_and_defaults_are_valid() {
        let mut names = std::collections::BTreeSet::new();
        for entry in all() {
            assert!(names.insert(entry.id), "duplicate fault ID {}", entry.id);
            for text in [entry.does, entry.needs, entry.heals, entry.proof] {
                assert!(!text.is_empty(), "{} has an empty description field", entry.id);
            }
            let proof = entry.proof.rsplit(": ").next().unwrap();
            let exists = std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
                .join(proof)
                .exists();
            let is_marked_untested = entry.proof == "no test yet";
            assert!(exists || is_marked_untested, "{}: {}", entry.id, entry.proof);
            for param in entry.params {
                if let Some(value) = param.default_value() {
                    assert_eq!(param.validate(&value), None, "{}.{}", entry.id, param.name);
                } else {
                    assert!(
                        param.default.is_none(),
                        "{}.{}: {:?}",
                        entry.id,
                        param.name,
                        param.default
                    );
                }
            }
        }
        assert!(names.len() >= 50, "{}", names.len());
    }

    #[test]
    fn invalid_parameters_are_reported() {
        let table = |text: &str| toml::from_str::<toml::Table>(text).unwrap();
        let drop = find("link.drop").unwrap();
        assert_eq!(drop.validate(&table("percent = 20")), []);
        assert_eq!(drop.validate(&table("percent = 200"))[0].0, "percent");
        assert!(drop.validate(&table("precent = 20"))[0].1.contains("percent"));
        assert!(drop.validate(&table("direction = \"up\""))[0].1.contains("both"));
        assert_eq!(
            drop.with_defaults(&table("percent = 3"))["direction"].as_str(),
            Some("both")
        );
        assert_eq!(nearest("proces.kill"), Some("process.kill"));
        assert_eq!(nearest("kill"), Some("process.kill"));
        assert_eq!(nearest("zzzzzzzzz"), None);
    }
}
