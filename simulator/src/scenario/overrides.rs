//! Applies command-line overrides to a scenario. The modified text is run, stored and sent to workers, so a run can be
//! repeated from its directory alone.

use std::path::{Path, PathBuf};

use toml_edit::{value, Array, DocumentMut, Item, Table};

/// Command-line overrides. `None` or empty keeps the file's value.
#[derive(Clone, Debug, Default)]
pub struct ScenarioOverrides {
    pub cluster: Option<PathBuf>,
    pub mqtt: Vec<String>,
    pub ws: Vec<String>,
    pub http: Vec<String>,
    /// The node ID of each `http` endpoint, if known.
    pub node_ids: Vec<u64>,
    /// Drop the file's cluster, endpoints and TLS verification settings.
    pub replaces_target: bool,
    pub token_env: Option<String>,
    pub token_file: Option<PathBuf>,
    /// Tenant of fleets that do not set their own.
    pub tenant: Option<String>,
    /// Target a plain MQTT broker, with telemetry only.
    pub broker: bool,
    /// Use the cluster's TLS listeners, and TLS for endpoints without a scheme.
    pub tls: bool,
    /// File with trusted CA certificates; implies TLS.
    pub roots: Option<PathBuf>,
    pub seed: Option<u64>,
    pub workers: Option<u16>,
    pub threads: Option<u16>,
    pub compression: Option<f64>,
    pub closed: bool,
    pub metrics: Option<String>,
    pub no_audit: bool,
}

impl ScenarioOverrides {
    /// Returns the scenario text with the overrides applied and its paths made absolute.
    pub fn apply(&self, text: &str, path: &Path) -> Result<String, toml_edit::TomlError> {
        let mut document: DocumentMut = text.parse()?;
        let base = path.parent().unwrap_or(Path::new("."));
        let absolute = |file: &str| {
            let joined = base.join(file);
            std::path::absolute(&joined).unwrap_or(joined).display().to_string()
        };
        // The code below edits `[[fleet]]` tables, so convert the form `fleet = [{ … }]`.
        for key in ["fleet", "consumer"] {
            let inline = document.get(key).filter(|item| item.is_array()).cloned();
            if let Some(Ok(tables)) = inline.map(Item::into_array_of_tables) {
                document.insert(key, Item::ArrayOfTables(tables));
            }
        }
        if let Some(seed) = self.seed {
            document["seed"] = value(i64::try_from(seed).unwrap_or(i64::MAX));
        }
        if let Some(compression) = self.compression {
            document["compression"] = value(compression);
        }
        self.target(table(&mut document, "target"), &absolute);
        let run = table(&mut document, "run");
        for (key, number) in [("workers", self.workers), ("threads", self.threads)] {
            if let Some(number) = number {
                run[key] = value(i64::from(number));
            }
        }
        if self.closed {
            run["loop"] = value("closed");
        }
        if let Some(address) = &self.metrics {
            run["metrics"] = value(address.as_str());
        }
        if self.no_audit {
            table(&mut document, "audit")["enabled"] = value(false);
        }
        if self.broker {
            self.telemetry_only(&mut document);
        }
        if let Some(fleets) = document.get_mut("fleet").and_then(Item::as_array_of_tables_mut) {
            for fleet in fleets.iter_mut() {
                let replay = fleet.get_mut("replay").and_then(Item::as_table_like_mut);
                let file = replay.and_then(|replay| replay.get_mut("file"));
                if let Some(file) = file {
                    if let Some(name) = file.as_str().map(&absolute) {
                        *file = value(name);
                    }
                }
                let credentials = fleet.get_mut("credentials").and_then(Item::as_table_like_mut);
                if let Some(credentials) = credentials {
                    for key in ["group_key_file", "keys_file", "certificates"] {
                        if let Some(resolved) = credentials.get(key).and_then(Item::as_str).map(&absolute) {
                            credentials.insert(key, value(resolved));
                        }
                    }
                }
            }
        }
        let consumers = document.get_mut("consumer").and_then(Item::as_array_of_tables_mut);
        for consumer in consumers.into_iter().flat_map(|all| all.iter_mut()) {
            for key in ["cert_file", "key_file"] {
                if let Some(resolved) = consumer.get(key).and_then(Item::as_str).map(&absolute) {
                    consumer.insert(key, value(resolved));
                }
            }
        }
        Ok(document.to_string())
    }

    fn target(&self, target: &mut Table, absolute: &dyn Fn(&str) -> String) {
        if self.replaces_target {
            for key in ["kind", "cluster", "mqtt", "ws", "http"] {
                target.remove(key);
            }
            let resume = target.remove("tls").and_then(|tls| tls.get("resume")?.as_bool());
            if let (Some(resume), Some(_)) = (resume, &self.roots) {
                table(target, "tls")["resume"] = value(resume);
            }
        }
        self.token(target, absolute);
        if let Some(cluster) = &self.cluster {
            let absolute_path = std::path::absolute(cluster).unwrap_or_else(|_| cluster.clone());
            target["cluster"] = value(absolute_path.display().to_string());
            // Drop the file's settings for the previous cluster.
            for key in ["mqtt", "ws", "http"] {
                target.remove(key);
            }
            if let Some(tls) = target.get_mut("tls").and_then(Item::as_table_like_mut) {
                tls.remove("roots_file");
                tls.remove("server_name");
            }
        } else if let Some(cluster) = target.get("cluster").and_then(Item::as_str).map(absolute) {
            target["cluster"] = value(cluster);
        }
        if self.broker {
            target["kind"] = value("mqtt");
            for key in ["cluster", "token", "token_env", "token_file", "http", "tenant"] {
                target.remove(key);
            }
            // The Holdfast addresses do not apply if broker addresses are given.
            if !self.mqtt.is_empty() {
                target.remove("ws");
                target.remove("tls");
            }
        }
        if let Some(tenant) = &self.tenant {
            target["tenant"] = value(tenant.as_str());
        }
        self.trust(target, absolute);
        if !self.node_ids.is_empty() {
            target["node_ids"] = value(self.node_ids.iter().map(|id| *id as i64).collect::<Array>());
        } else if !self.http.is_empty() || self.cluster.is_some() || self.broker {
            target.remove("node_ids");
        }
        for (key, list) in [("mqtt", &self.mqtt), ("ws", &self.ws), ("http", &self.http)] {
            if !list.is_empty() {
                target[key] = value(list.iter().collect::<Array>());
            }
        }
    }

    fn token(&self, target: &mut Table, absolute: &dyn Fn(&str) -> String) {
        let (key, source) = match (
            &self.token_env,
            &self.token_file,
            target.get("token_file").and_then(Item::as_str),
        ) {
            (Some(name), ..) => ("token_env", name.clone()),
            (_, Some(file), _) => {
                let file = std::path::absolute(file).unwrap_or_else(|_| file.clone());
                ("token_file", file.display().to_string())
            }
            (.., Some(file)) => ("token_file", absolute(file)),
            _ => return,
        };
        for key in ["token", "token_env", "token_file"] {
            target.remove(key);
        }
        target[key] = value(source);
    }

    fn trust(&self, target: &mut Table, absolute: &dyn Fn(&str) -> String) {
        if let Some(tls) = target.get_mut("tls").and_then(Item::as_table_like_mut) {
            if let Some(file) = tls.get("roots_file").and_then(Item::as_str).map(absolute) {
                tls.insert("roots_file", value(file));
            }
        }
        if !self.tls && self.roots.is_none() {
            return;
        }
        let tls = table(target, "tls");
        if let Some(roots) = &self.roots {
            let absolute_path = std::path::absolute(roots).unwrap_or_else(|_| roots.clone());
            tls["roots_file"] = value(absolute_path.display().to_string());
        }
    }

    /// Reduces the scenario to what a plain broker supports: no operator, registration or tenants. HTTP devices use
    /// MQTT 5, and WebSocket devices use TCP if there is no WebSocket endpoint.
    fn telemetry_only(&self, document: &mut DocumentMut) {
        document.remove("operator");
        let target = document.get("target").and_then(Item::as_table_like);
        let has_ws = target
            .and_then(|target| target.get("ws")?.as_array())
            .is_some_and(|list| !list.is_empty());
        let mut replacements = vec![("http", "mqtt5")];
        if !has_ws {
            replacements.extend([("mqtt5-ws", "mqtt5"), ("mqtt311-ws", "mqtt311")]);
        }
        let Some(fleets) = document.get_mut("fleet").and_then(Item::as_array_of_tables_mut) else {
            return;
        };
        for fleet in fleets.iter_mut() {
            // Tenants and endpoint indexes do not apply to a plain broker.
            fleet.remove("tenant");
            fleet.remove("endpoints");
            if let Some(credentials) = fleet.get_mut("credentials").and_then(Item::as_table_like_mut) {
                credentials.remove("register");
            }
            let Some(protocols) = fleet.get_mut("protocols").and_then(Item::as_table_like_mut) else {
                continue;
            };
            for (from, to) in &replacements {
                let weight = |item: Option<&Item>| item.and_then(Item::as_integer).unwrap_or(0);
                let Some(moved) = protocols.remove(from) else { continue };
                let sum = weight(Some(&moved)) + weight(protocols.get(to));
                protocols.insert(to, value(sum));
            }
        }
    }
}

/// Returns a table of the document, creating it if needed.
fn table<'a>(document: &'a mut Table, name: &str) -> &'a mut Table {
    let entry = document.entry(name).or_insert_with(toml_edit::table);
    if entry.as_table().is_none() {
        // Convert an inline table to a regular one so that keys can be added.
        let inline = std::mem::take(entry).into_table().unwrap_or_default();
        *entry = Item::Table(inline);
    }
    entry.as_table_mut().expect("the entry was just converted to a table")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrides_are_written_to_the_text() {
        let overrides = ScenarioOverrides {
            mqtt: vec!["h:1".into()],
            broker: true,
            seed: Some(9),
            workers: Some(2),
            closed: true,
            no_audit: true,
            ..Default::default()
        };
        let text = overrides
            .apply(super::super::STARTER, Path::new("/tmp/x.toml"))
            .unwrap();
        let scenario: super::super::LoadScenario = toml::from_str(&text).unwrap();
        assert_eq!((scenario.seed, scenario.run.workers), (9, 2));
        assert_eq!(scenario.target.mqtt, ["h:1"]);
        assert_eq!(scenario.run.mode, super::super::LoopMode::Closed);
        assert!(!scenario.audit.enabled);
        assert!(scenario.target.ws.is_empty() && scenario.operator.desired_rate == 0.0);
        // Comments in the file are preserved.
        assert!(text.contains("# devices connect"));
    }

    /// A scenario for Holdfast also runs against a plain broker, without the Holdfast-only features.
    #[test]
    fn any_scenario_runs_against_a_plain_broker() {
        let text = "name = \"x\"\noperator = { read_rate = 1 }\n[target]\nws = [\"h:2\"]\nhttp = [\"h:3\"]\n\
             token_env = \"T\"\n[[fleet]]\nname = \"a\"\nprofile = \"constant\"\ncount = 2\n\
             protocols = { mqtt5 = 1, http = 2, mqtt311-ws = 3 }\n[[fleet]]\nname = \"b\"\nprofile = \"gateway\"\n\
             count = 1\n[[phase]]\nkind = \"steady\"\nduration = \"1s\"\n";
        let protocols = |overrides: ScenarioOverrides| {
            let changed = overrides.apply(text, Path::new("/x.toml")).unwrap();
            let loaded = super::super::parse(Path::new("/x.toml"), changed).unwrap();
            assert!(loaded.scenario.target.http.is_empty());
            let weights = loaded.scenario.fleet[0].protocols.iter();
            weights
                .map(|(p, w)| format!("{}={w}", p.name()))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let broker = |ws: Vec<String>| ScenarioOverrides {
            broker: true,
            mqtt: vec!["b:1".into()],
            ws,
            ..Default::default()
        };
        assert_eq!(protocols(broker(vec![])), "mqtt5=3 mqtt311=3");
        assert_eq!(protocols(broker(vec!["b:2".into()])), "mqtt5=3 mqtt311-ws=3");
    }

    #[test]
    fn paths_become_absolute() {
        let text =
            "name = \"x\"\ntarget = { cluster = \"hf\" }\n[[fleet]]\nname = \"a\"\nreplay = { file = \"t.csv\" }\n";
        let changed = ScenarioOverrides::default()
            .apply(text, Path::new("/data/s.toml"))
            .unwrap();
        assert!(
            changed.contains("\"/data/hf\"") && changed.contains("\"/data/t.csv\""),
            "{changed}"
        );
    }

    /// TLS settings follow the addresses on the command line, and credential paths keep pointing to the same files.
    #[test]
    fn tls_follows_the_addresses() {
        let text = "name = \"x\"\n[target]\ncluster = \"hf\"\ntls = { roots_file = \"r.pem\", resume = false }\n\
                    [[fleet]]\nname = \"a\"\ncredentials = { group_key_file = \"g.key\" }\n";
        let changed = |overrides: ScenarioOverrides| {
            let text = overrides.apply(text, Path::new("/data/s.toml")).unwrap();
            let parsed: toml::Value = toml::from_str(&text).unwrap();
            let target = parsed["target"].clone();
            assert_eq!(
                parsed["fleet"][0]["credentials"]["group_key_file"].as_str(),
                Some("/data/g.key")
            );
            target
                .get("tls")
                .map(|tls| (tls.get("roots_file").cloned(), tls.get("resume").cloned()))
        };
        let (path, no) = (
            |text: &str| Some(toml::Value::from(text)),
            Some(toml::Value::from(false)),
        );
        assert_eq!(
            changed(ScenarioOverrides::default()),
            Some((path("/data/r.pem"), no.clone()))
        );
        let to_cluster = ScenarioOverrides {
            cluster: Some("/other".into()),
            ..Default::default()
        };
        assert_eq!(changed(to_cluster), Some((None, no.clone())));
        let by_roots = ScenarioOverrides {
            mqtt: vec!["mqtts://h:1".into()],
            roots: Some("/mine.pem".into()),
            ..Default::default()
        };
        assert_eq!(changed(by_roots.clone()), Some((path("/mine.pem"), no)));
        let to_broker = ScenarioOverrides {
            broker: true,
            ..by_roots
        };
        assert_eq!(changed(to_broker), Some((path("/mine.pem"), None)));
        let plain = ScenarioOverrides {
            broker: true,
            mqtt: vec!["h:1".into()],
            ..Default::default()
        };
        assert_eq!(changed(plain), None);
    }

    #[test]
    fn paths_in_inline_arrays_become_absolute() {
        let text = "fleet = [{ replay = { file = 't.csv' } }]\nconsumer = [{ key_file = 'k' }]\nname = 'x'";
        let changed = ScenarioOverrides::default()
            .apply(text, Path::new("/data/s.toml"))
            .unwrap();
        let parsed: toml::Value = toml::from_str(&changed).unwrap();
        assert_eq!(parsed["fleet"][0]["replay"]["file"].as_str(), Some("/data/t.csv"));
        assert_eq!(parsed["consumer"][0]["key_file"].as_str(), Some("/data/k"));
    }

    #[test]
    fn node_ids_follow_the_http_endpoints() {
        let (path, mut text) = (Path::new("/x.toml"), super::super::STARTER.to_owned());
        let addresses = vec!["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()];
        for node_ids in [vec![2, 7], Vec::new()] {
            let overrides = ScenarioOverrides {
                mqtt: addresses.clone(),
                ws: addresses.clone(),
                http: addresses.clone(),
                node_ids,
                replaces_target: true,
                ..Default::default()
            };
            text = overrides.apply(&text, path).unwrap();
            let loaded = super::super::parse(path, text.clone()).unwrap();
            assert_eq!(
                crate::drive::Endpoints::resolve(&loaded).unwrap().nodes,
                overrides.node_ids
            );
        }
    }
}
