//! Gives a node that `cluster add` or `cluster invite` creates the settings of an existing node.
//!
//! With the defaults, it would store unencrypted data in an encrypted cluster, and not back up the shards that it leads.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use node_command::failure::{CliError, Exit};
use node_config::SeedNode;
use toml_edit::visit_mut::VisitMut;
use toml_edit::{value, Array, DocumentMut, Formatted, Item};

use crate::directory::{amqps, stem, write_private, ClusterDirectory, NodeEntry};
use crate::environment::{self, bad_config};

/// Sections with the identity and the addresses of one node. All others are copied.
const NODE_SECTIONS: [&str; 6] = ["node", "cluster", "rejoin", "listen", "tls", "kafka"];
/// Keys of those sections that are copied nevertheless.
const SHARED_KEYS: [(&str, &str); 2] = [("listen", "ws_origins"), ("tls", "device_roots_file")];

/// Files shared by all nodes. They are copied so that the directory is self-contained.
const SHARED_FILES: [(&str, &str); 13] = [
    ("cluster", "secret_file"),
    ("cluster", "join_ca_file"),
    ("tls", "peer_ca_file"),
    ("tls", "device_roots_file"),
    ("security", "operator_token_file"),
    ("security", "root_key_file"),
    ("archive", "secret_access_key_file"),
    ("archive", "ca_file"),
    ("uploads", "secret_access_key_file"),
    ("uploads", "ca_file"),
    ("oidc", "client_secret_file"),
    ("oidc", "cli_client_secret_file"),
    ("oidc", "ca_file"),
];
/// Keys that are specific to the template node and are not copied.
const NODE_SPECIFIC_KEYS: [(&str, &str); 7] = [
    ("cluster", "advertised_host"),
    ("cluster", "announce"),
    ("kafka", "advertised"),
    ("listen", "kafkas"),
    ("listen", "postgres_tls"),
    ("tls", "peer_cert_file"),
    ("tls", "peer_key_file"),
];

/// Keys removed from the configuration because a joining node gets these settings from the cluster.
const BOOTSTRAP_KEYS: [&str; 6] = [
    "members",
    "shards",
    "replication",
    "join_token",
    "bootstrap_file",
    "begin_file",
];
pub const TOKEN_FILE: &str = "join-token";

impl ClusterDirectory {
    /// Returns `document`, the configuration of `node`, with the settings of the first other node. Files that these
    /// settings name in the directory of that node are copied.
    pub fn with_shared_settings(&self, node: &NodeEntry, mut document: DocumentMut) -> Result<DocumentMut, CliError> {
        let others = self.file.nodes.iter().filter(|other| other.config.exists());
        // The configuration of a replaced node may be damaged like its data.
        let Some(template) = others.min_by_key(|other| Some(other.id) == node.replaces) else {
            return Ok(document);
        };
        let mut shared = read_document(&template.config)?;
        let mut copier = FileCopier {
            from: &template.dir,
            to: &node.dir,
            prefix: &node.dir,
            result: Ok(()),
        };
        for (section, key) in SHARED_KEYS {
            if let Some(mut item) = shared.get(section).and_then(|section| section.get(key)).cloned() {
                copier.visit_item_mut(&mut item);
                document[section][key] = item;
            }
        }
        shared.retain(|name, _| !NODE_SECTIONS.contains(&name));
        copier.visit_document_mut(&mut shared);
        copier.result?;
        document.retain(|name, _| NODE_SECTIONS.contains(&name));
        document.extend(shared.iter().map(|(name, item)| (name, item.clone())));
        Ok(document)
    }
}

pub fn parse_generated(text: &str) -> DocumentMut {
    text.parse().expect("generated configurations are valid TOML")
}

pub fn read_document(file: &Path) -> Result<DocumentMut, CliError> {
    let text = node_config::read_text(file).map_err(bad_config)?;
    // The parser's full error quotes the line, which may contain a secret.
    text.parse().map_err(|error: toml_edit::TomlError| {
        CliError::new(Exit::BadInput, format!("{} is not valid TOML", file.display()))
            .because(error.message())
            .advise("fix the file, then try again")
    })
}

/// Copies the files in one node's directory that its settings name. That directory may be removed later.
struct FileCopier<'a> {
    from: &'a Path,
    to: &'a Path,
    /// Replaces `from` in absolute paths.
    prefix: &'a Path,
    /// The first failure.
    result: Result<(), CliError>,
}

impl FileCopier<'_> {
    /// The relative path of the file that `text` names, if it is within `from`.
    fn own_file(&self, text: &str) -> Option<PathBuf> {
        let path = self.from.join(text);
        let relative = path.strip_prefix(self.from).ok()?;
        let is_inside = relative.components().all(|part| matches!(part, Component::Normal(_)));
        (is_inside && path.is_file()).then(|| relative.to_owned())
    }

    fn copy(&self, relative: &Path) -> io::Result<()> {
        let target = self.to.join(relative);
        fs::create_dir_all(target.parent().unwrap_or(self.to))?;
        fs::copy(self.from.join(relative), target).map(drop)
    }
}

impl VisitMut for FileCopier<'_> {
    fn visit_string_mut(&mut self, text: &mut Formatted<String>) {
        let Some(relative) = self.own_file(text.value()).filter(|_| self.result.is_ok()) else {
            return;
        };
        let failed = |error| {
            CliError::disk(
                format!("failed to copy {}", self.from.join(&relative).display()),
                &error,
            )
        };
        self.result = self.copy(&relative).map_err(failed);
        if Path::new(text.value()).is_absolute() {
            *text = Formatted::new(self.prefix.join(relative).to_string_lossy().into_owned());
        }
    }
}

/// Writes the configuration of an invited node. It may run on another host, so it also gets the first node's network
/// settings, and a copy of the files that the local nodes share.
pub fn configure_invited(directory: &ClusterDirectory, node: &NodeEntry, join: &[SeedNode]) -> Result<(), CliError> {
    let template = &directory.file.nodes[0];
    let text = node_config::read_text(&template.config).map_err(bad_config)?;
    let mut document = to_join_config(&text, join, true)?;
    for (section, key) in NODE_SPECIFIC_KEYS {
        if let Some(section) = document.get_mut(section).and_then(Item::as_table_like_mut) {
            section.remove(key);
        }
    }
    copy_own_files(&mut document, &template.dir, &node.dir)?;
    for (section, key) in SHARED_FILES {
        if let Some(file) = string_value(&document, section, key).map(|file| template.dir.join(file)) {
            let name = key.trim_end_matches("_file");
            let name = &match section {
                "uploads" | "oidc" => format!("{section}_{name}"),
                _ => name.to_owned(),
            };
            let unreadable = |error| CliError::disk(format!("cannot read {}", file.display()), &error);
            write_private(&node.dir.join(name), &fs::read(&file).map_err(unreadable)?)?;
            document[section][key] = value(name);
        }
    }
    for (section, key, text) in own_settings(node) {
        if string_value(&document, section, key).is_some() {
            document[section][key] = value(text);
        }
    }
    document["node"]["id"] = value(i64::try_from(node.id).unwrap_or(i64::MAX));
    document["node"]["zone"] = value(&node.zone);
    document["node"]["data_dir"] = value("data");
    write_private(&node.config, document.to_string().as_bytes())?;
    environment::load_local(&node.config, &[]).map(|_| ()).map_err(|error| {
        // Do not leave an invalid invitation behind; the error comes from the template's file.
        let _ = fs::remove_file(&node.config);
        bad_config(error)
    })
}

/// Copies the files of the shared settings, except for [`SHARED_FILES`]. Paths become relative, because `to` is moved.
fn copy_own_files(document: &mut DocumentMut, from: &Path, to: &Path) -> Result<(), CliError> {
    let mut copier = FileCopier {
        from,
        to,
        prefix: Path::new("."),
        result: Ok(()),
    };
    for (section, item) in document.iter_mut() {
        let Some(table) = item.as_table_like_mut() else {
            copier.visit_item_mut(item);
            continue;
        };
        for (key, item) in table.iter_mut() {
            if !NODE_SECTIONS.contains(&section.get()) && !SHARED_FILES.contains(&(section.get(), key.get())) {
                copier.visit_item_mut(item);
            }
        }
    }
    copier.result
}

fn string_value<'a>(document: &'a DocumentMut, section: &str, key: &str) -> Option<&'a str> {
    document.get(section)?.get(key)?.as_str()
}

/// The node-specific settings: listen addresses and certificate files.
fn own_settings(node: &NodeEntry) -> Vec<(&'static str, &'static str, String)> {
    let mut listen = vec![
        ("mqtt", node.mqtt),
        ("http", node.http),
        ("peer", node.peer),
        ("ws", node.ws),
    ];
    listen.extend(node.kafka.map(|at| ("kafka", at)));
    listen.extend(node.amqp.map(|at| ("amqp", at)));
    listen.extend(amqps(node).map(|at| ("amqps", at)));
    listen.extend(node.postgres.map(|at| ("postgres", at)));
    if let Some(tls) = &node.tls {
        listen.extend([("mqtts", tls.mqtts), ("https", tls.https), ("wss", tls.wss)]);
    }
    let listen = listen.into_iter().map(|(key, at)| ("listen", key, at.to_string()));
    let certificate = [("cert_file", "pem"), ("key_file", "key")];
    let certificate = certificate.map(|(key, kind)| ("tls", key, format!("{}.{kind}", stem(node))));
    listen.chain(certificate).collect()
}

/// Replaces the node id and the bootstrap keys with `join`. Preserves everything else, including comments.
pub fn to_join_config(text: &str, join: &[SeedNode], with_token: bool) -> Result<DocumentMut, CliError> {
    let mut document: DocumentMut = text
        .parse()
        .map_err(|error| CliError::new(Exit::BadInput, "the configuration is not valid TOML").because(error))?;
    if let Some(node) = document.get_mut("node").and_then(|node| node.as_table_like_mut()) {
        node.remove("id");
    }
    let Some(cluster) = document.get_mut("cluster").and_then(|node| node.as_table_like_mut()) else {
        return Err(
            CliError::new(Exit::BadInput, "the configuration has no [cluster] section")
                .advise("all keys are documented in deploy/config/node.toml"),
        );
    };
    for key in BOOTSTRAP_KEYS {
        cluster.remove(key);
    }
    let addresses: Array = join.iter().map(ToString::to_string).collect();
    cluster.insert("join", value(addresses));
    if with_token {
        cluster.insert("join_token_file", value(TOKEN_FILE));
    }
    Ok(document)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::{write_private, LocalClusterPlan};

    fn cluster(path: &Path) -> ClusterDirectory {
        let plan = LocalClusterPlan::new(16_800).with_nodes(3).with_shards(4);
        let directory = ClusterDirectory::plan_new(path, plan).unwrap();
        directory.write_node_files().unwrap();
        directory
    }

    fn edit(node: &NodeEntry, change: impl FnOnce(String) -> String) {
        fs::write(&node.config, change(fs::read_to_string(&node.config).unwrap())).unwrap();
    }

    fn add(directory: &mut ClusterDirectory, replaces: Option<u64>) -> Result<NodeEntry, CliError> {
        let mut node = directory.plan_joining_node(4, None).unwrap();
        node.replaces = replaces;
        directory.file.nodes.push(node.clone());
        directory.write_node_files().map(|()| node)
    }

    #[test]
    fn added_node_has_the_shared_settings_and_its_own_addresses() {
        let temp = tempfile::tempdir().unwrap();
        let mut directory = cluster(temp.path());
        let first = directory.file.nodes[0].clone();
        write_private(&first.dir.join("pager.token"), b"Bearer 1").unwrap();
        fs::rename(temp.path().join("root_key"), first.dir.join("root_key")).unwrap();
        edit(&first, |text| {
            let text = text.replace("[devices]\nauto_register = true\n", "");
            let text = text.replace("../root_key", first.dir.join("root_key").to_str().unwrap());
            let text = text.replace("[listen]\n", "[listen]\nws_origins = \"https://app.example\"\n");
            format!(
                "storage.encryption = true\n{text}[kafka]\nadvertised = \"one.example:9093\"\n\
                 [destinations.pager]\nurl = \"https://pager.example\"\n\
                 header_files = {{ Authorization = \"pager.token\" }}\n"
            )
        });
        let node = add(&mut directory, None).unwrap();
        fs::remove_dir_all(&first.dir).unwrap();
        let config = crate::environment::load_generated(&node.config).unwrap();
        assert_eq!((config.node.id, config.listen.mqtt), (Some(4), node.mqtt));
        let written = read_document(&node.config).unwrap();
        assert_eq!(written["storage"]["encryption"].as_bool(), Some(true));
        assert_eq!(written["listen"]["ws_origins"].as_str(), Some("https://app.example"));
        assert!(written["destinations"].get("pager").is_some() && config.security.keyring.is_some());
        assert!(
            !written.contains_key("devices") && !written.contains_key("kafka"),
            "{written}"
        );
    }

    #[test]
    fn invitation_has_relative_paths_and_no_second_root_key() {
        let from = tempfile::tempdir().unwrap();
        let to = tempfile::tempdir().unwrap();
        let token = from.path().join("token");
        fs::write(&token, "1").unwrap();
        fs::write(from.path().join("keys"), "2").unwrap();
        let text = format!("security.root_key_file = 'keys'\nother.file = '{}'", token.display());
        let mut document = parse_generated(&text);
        copy_own_files(&mut document, from.path(), to.path()).unwrap();
        assert_eq!(string_value(&document, "other", "file"), Some("./token"));
        assert!(to.path().join("token").exists() && !to.path().join("keys").exists());
    }

    #[test]
    fn changing_addresses_keeps_the_other_settings() {
        let temp = tempfile::tempdir().unwrap();
        let mut directory = cluster(temp.path());
        edit(&directory.file.nodes[0], |text| {
            let text = text.replace("data_dir = \"data\"", "data_dir = \"moved\"");
            text.replace("\nws = ", "\n# ws = ") + "[storage]\nencryption = true\n"
        });
        directory.file.nodes[0].peer.set_port(16_900);
        let node = &directory.file.nodes[0];
        directory.rewrite_node_file(node).unwrap();
        let config = crate::environment::load_generated(&node.config).unwrap();
        assert_eq!((config.listen.peer, config.listen.ws), (node.peer, None));
        assert!(config.node.data_dir.ends_with("moved"));
        let written = read_document(&node.config).unwrap();
        assert_eq!(written["storage"]["encryption"].as_bool(), Some(true));
        assert!(written["cluster"]["members"].to_string().contains(":16900"));
    }

    #[test]
    fn replacement_ignores_the_configuration_of_the_damaged_node() {
        let temp = tempfile::tempdir().unwrap();
        let mut directory = cluster(temp.path());
        edit(&directory.file.nodes[0], |_| String::new());
        edit(&directory.file.nodes[1], |text| text + "[storage]\nencryption = true\n");
        let written = read_document(&add(&mut directory, Some(1)).unwrap().config).unwrap();
        assert_eq!(written["storage"]["encryption"].as_bool(), Some(true));
    }

    #[test]
    fn invalid_template_does_not_fall_back_to_the_defaults() {
        let temp = tempfile::tempdir().unwrap();
        let mut directory = cluster(temp.path());
        edit(&directory.file.nodes[0], |text| text + "[storage\n");
        assert_eq!(add(&mut directory, None).unwrap_err().exit, Exit::BadInput);
        assert!(!directory.file.nodes[3].config.exists());
    }
}
