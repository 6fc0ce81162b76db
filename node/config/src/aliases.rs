//! Former names of configuration keys. They stay valid in files and as environment variables.

/// A key that was renamed within its section.
#[derive(Clone, Copy, Debug)]
pub struct KeyAlias {
    pub section: &'static str,
    pub name: &'static str,
    pub former: &'static str,
}

const fn alias(section: &'static str, name: &'static str, former: &'static str) -> KeyAlias {
    KeyAlias { section, name, former }
}

pub const KEYS: &[KeyAlias] = &[
    alias("backup", "retention", "keep"),
    alias("backup", "url", "depot"),
    alias("cluster", "advertised_host", "announce"),
    alias("cluster", "bootstrap_file", "begin_file"),
    alias("feed", "retention", "keep"),
    alias("feed", "retention_bytes", "bytes"),
    alias("limits", "http_response_bytes_max", "http_answer_bytes_max"),
];

pub fn former_name(section: &str, name: &str) -> Option<&'static str> {
    let alias = KEYS.iter().find(|alias| alias.section == section && alias.name == name);
    alias.map(|alias| alias.former)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{parse, settings, variables, NodeConfig};

    const BASE: &str = r#"node.id = 1
node.data_dir = "data"
cluster.id = "c"
cluster.secret = "0123456789abcdef"
cluster.replication = 1
cluster.members = [{ id = 1, peer = "127.0.0.1:7400", mqtt = "127.0.0.1:1883", http = "127.0.0.1:8080" }]
security.operator_token = "0123456789abcdef"
"#;

    /// Two valid values as TOML, neither of which is the default.
    fn values(alias: &KeyAlias) -> [&'static str; 2] {
        match alias.name {
            "retention" => ["\"2d\"", "\"3d\""],
            "url" => ["\"/srv/a\"", "\"/srv/b\""],
            "advertised_host" | "bootstrap_file" => ["\"a.example\"", "\"b.example\""],
            "retention_bytes" => ["\"1GiB\"", "\"2GiB\""],
            "http_response_bytes_max" => ["33554432", "67108864"],
            other => panic!("no test values for {other}"),
        }
    }

    fn load(section: &str, file: &[(&str, &str)], environment: &[(&str, &str)]) -> Result<NodeConfig, String> {
        let mut text = BASE.to_owned();
        for (name, value) in file {
            text += &format!("{section}.{name} = {value}\n");
        }
        let environment = environment
            .iter()
            .map(|(name, value)| (variables::name(section, name), (*value).to_owned()));
        let parsed = parse(Path::new("node.toml"), &text, environment.collect());
        parsed.map(|(config, _)| config).map_err(|error| error.to_string())
    }

    #[test]
    fn either_name_sets_the_key_and_a_variable_overrides_the_file() {
        for alias in KEYS {
            let [value, other] = values(alias);
            let (new, former) = ((alias.name, value), (alias.former, value));
            for (file, environment) in [
                (vec![new], vec![]),
                (vec![former], vec![]),
                (vec![new, former], vec![]),
                (vec![], vec![new]),
                (vec![], vec![former]),
                (vec![], vec![new, former]),
                (vec![(alias.former, other)], vec![new]),
                (vec![(alias.name, other)], vec![former]),
            ] {
                let config = load(alias.section, &file, &environment).unwrap();
                let rows = settings::to_json(&config.settings);
                for name in [alias.name, alias.former] {
                    let key = format!("{}.{name}", alias.section);
                    let row = rows.iter().find(|row| row["key"] == key.as_str()).unwrap();
                    assert_eq!(row["value"], value, "{file:?} {environment:?}");
                }
            }
        }
    }

    #[test]
    fn different_values_are_an_error_that_names_both() {
        for alias in KEYS {
            let [value, other] = values(alias);
            let (section, both) = (alias.section, [(alias.name, value), (alias.former, other)]);
            let in_file = load(section, &both, &[]).map(|_| ()).unwrap_err();
            let in_environment = load(section, &[], &both).map(|_| ()).unwrap_err();
            for name in [alias.name, alias.former] {
                assert!(in_file.contains(&format!("{section}.{name}")), "{in_file}");
                assert!(
                    in_environment.contains(&variables::name(section, name)),
                    "{in_environment}"
                );
            }
        }
    }

    #[test]
    fn an_error_names_the_key_as_it_was_written() {
        for name in ["retention", "keep"] {
            let error = load("feed", &[(name, "\"9d\"")], &[]).map(|_| ()).unwrap_err();
            assert!(error.contains(&format!("node.toml:8: feed.{name}: ")), "{error}");
        }
    }
}
