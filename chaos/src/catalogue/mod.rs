//! Every fault there is: what it does, by which mechanism, what it needs, how it heals.
//!
//! One file per family. An entry only describes; `deed` carries out, and every deed knows its
//! undoing. Drills are checked against this table, so that a mistyped name or parameter is found
//! before anything is broken.

mod backup;
mod certificates;
mod clients;
mod clock;
mod disk;
mod load;
mod network;
mod operator;
mod packets;
mod process;

use serde::Serialize;

/// How a fault is brought about. Recorded with each fault of a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Mechanism {
    /// Signals to the node's process, and starting it again.
    Signal,
    /// A lease inside the node, which expires on a clock that no fault touches.
    Lease,
    /// A TCP proxy between clients and the node.
    Proxy,
    /// nftables and `tc`, in a network namespace of the drill's own.
    Kernel,
    /// Damage to files of a node that does not run.
    Files,
    /// A library preloaded into the nodes, which knows what was synced.
    Preload,
    /// The operator's HTTP API and command line.
    Operator,
    /// The simulated fleet itself.
    Fleet,
}

impl Mechanism {
    pub fn name(self) -> &'static str {
        match self {
            Self::Signal => "signal",
            Self::Lease => "lease",
            Self::Proxy => "proxy",
            Self::Kernel => "kernel",
            Self::Files => "files",
            Self::Preload => "preload",
            Self::Operator => "operator",
            Self::Fleet => "fleet",
        }
    }
}

/// What a fault may be aimed at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultScope {
    Node,
    /// Between a node and others.
    Link,
    /// Between clients and a node.
    Clients,
    /// A share of the fleet.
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

/// What a parameter may be.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ParamType {
    /// A whole number from … to ….
    Number(i64, i64),
    /// A share, 0 to 1.
    Share,
    Word(&'static [&'static str]),
    /// A node's id, or `*` for all others.
    Peer,
    /// As `Peer`, or `clients`.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Param {
    pub name: &'static str,
    pub sort: ParamType,
    /// As in TOML; `None`: must be given.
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
    /// Which test proves that it bites.
    pub proof: &'static str,
}

/// All faults, by family.
pub fn all() -> impl Iterator<Item = &'static FaultSpec> {
    [
        process::FAULTS,
        network::FAULTS,
        packets::FAULTS,
        clients::FAULTS,
        disk::FAULTS,
        clock::FAULTS,
        certificates::FAULTS,
        load::FAULTS,
        backup::FAULTS,
        operator::FAULTS,
    ]
    .into_iter()
    .flatten()
}

pub fn find(id: &str) -> Option<&'static FaultSpec> {
    all().find(|entry| entry.id == id)
}

/// The name nearest to a mistyped one, if any is near.
pub fn nearest(id: &str) -> Option<&'static str> {
    let distance = |a: &str, b: &str| {
        let mut row: Vec<usize> = (0..=b.len()).collect();
        for (i, left) in a.bytes().enumerate() {
            let mut before = row[0];
            row[0] = i + 1;
            for (j, right) in b.bytes().enumerate() {
                let change = before + usize::from(left != right);
                before = row[j + 1];
                row[j + 1] = change.min(row[j] + 1).min(before + 1);
            }
        }
        row[b.len()]
    };
    let near = all().map(|entry| (distance(id, entry.id), entry.id)).min();
    near.filter(|(edits, _)| *edits <= id.len() / 2).map(|(_, id)| id)
}

impl Param {
    /// Why `value` is not what this parameter takes.
    pub fn validate(&self, value: &toml::Value) -> Option<String> {
        match (self.sort, value) {
            (ParamType::Number(low, high), toml::Value::Integer(number)) => {
                (!(low..=high).contains(number)).then(|| format!("{number} is not within {low}..={high}"))
            }
            (ParamType::Number(..), _) => Some("must be a whole number".into()),
            (ParamType::Share, toml::Value::Float(_) | toml::Value::Integer(_)) => {
                let fraction = value
                    .as_float()
                    .or(value.as_integer().map(|n| n as f64))
                    .unwrap_or(-1.0);
                (!(0.0..=1.0).contains(&fraction)).then(|| format!("{fraction} is not within 0..=1"))
            }
            (ParamType::Share, _) => Some("must be a share, 0 to 1".into()),
            (ParamType::Word(words), toml::Value::String(word)) => {
                (!words.contains(&word.as_str())).then(|| format!("{word:?} is none of {}", words.join(", ")))
            }
            (ParamType::Word(words), _) => Some(format!("must be one of {}", words.join(", "))),
            (ParamType::Peer | ParamType::End, toml::Value::Integer(id)) if *id > 0 => None,
            (ParamType::Peer | ParamType::End, toml::Value::String(all)) if all == "*" => None,
            (ParamType::End, toml::Value::String(clients)) if clients == "clients" => None,
            (ParamType::End, _) => Some("must be a node's id, \"*\" or \"clients\"".into()),
            (ParamType::Peer, _) => Some("must be a node's id, or \"*\"".into()),
        }
    }

    /// The default as a value; `None` where there is none.
    pub fn default_value(&self) -> Option<toml::Value> {
        let text = format!("v = {}", self.default?);
        toml::from_str::<toml::Table>(&text).ok()?.remove("v")
    }
}

impl FaultSpec {
    /// What is wrong with `given`: parameter and reason.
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
                None => errors.push((name.clone(), format!("{} knows {}", self.id, known()))),
                Some(param) => errors.extend(param.validate(value).map(|reason| (name.clone(), reason))),
            }
        }
        for param in self
            .params
            .iter()
            .filter(|p| p.default.is_none() && !params.contains_key(p.name))
        {
            errors.push((param.name.to_owned(), format!("{} needs it: {}", self.id, param.about)));
        }
        errors
    }

    /// `given` with the defaults of what is left out.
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
            assert!(names.insert(entry.id), "{} twice", entry.id);
            for text in [entry.does, entry.needs, entry.heals, entry.proof] {
                assert!(!text.is_empty(), "{} does not say everything", entry.id);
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
        assert_eq!(nearest("zzzzzzzzz"), None);
    }
}
