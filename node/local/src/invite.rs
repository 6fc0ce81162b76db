//! `cluster invite`: writes a self-contained directory with which a new node can join from any host. Nothing is
//! started, and `cluster.json` is unchanged.

use std::fs;
use std::path::Path;
use std::time::Duration;

use node_api::client::{ApiClient, ApiResponse};
use node_api::membership::{JoinTokenBody, JoinTokenView};
use node_command::failure::{CliError, Exit};
use node_config::SeedNode;
use toml_edit::{value, DocumentMut, Item};

use crate::add::any_node;
use crate::directory::{
    amqps, create_private_dir, issue_certificate, stem, write_private, ClusterDirectory, NodeEntry, INVITED_PREFIX,
};
use crate::environment::{self, bad_config};
use crate::{rebalance, rejoin};

/// Validity of the join token.
pub const TOKEN_TTL: Duration = Duration::from_secs(3_600);
/// Files shared by all nodes. They are copied so that the directory is self-contained.
const SHARED_FILES: [(&str, &str); 12] = [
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
    ("oidc", "ca_file"),
];
/// Keys that are specific to the template node and are not copied.
const NODE_SPECIFIC_KEYS: [(&str, &str); 4] = [
    ("cluster", "advertised_host"),
    ("cluster", "announce"),
    ("tls", "peer_cert_file"),
    ("tls", "peer_key_file"),
];

/// Returns the new node and the time at which its join token expires.
pub async fn invite(directory: &ClusterDirectory) -> Result<(NodeEntry, String), CliError> {
    let client = any_node(directory)?;
    // Create the token first: a node that can create it also knows the next node id.
    let token = create_token(&client, TOKEN_TTL).await?.body;
    let invited = invite_next(directory, &client, token.token.as_deref().unwrap_or_default()).await;
    if invited.is_err() {
        // Revoke the unused token.
        let _ = client.revoke_join_token(&token.id).await;
    }
    Ok((invited?, token.expires_at))
}

async fn invite_next(directory: &ClusterDirectory, client: &ApiClient, token: &str) -> Result<NodeEntry, CliError> {
    let view = rebalance::fetch_view(client).await?;
    if view.next_node == 0 {
        let summary = "the cluster is still starting";
        return Err(CliError::new(Exit::Unavailable, summary).advise("try again in a moment"));
    }
    let node = plan_invited_node(directory, view.next_node)?;
    let join: Vec<SeedNode> = view.nodes.iter().filter_map(|known| known.http.parse().ok()).collect();
    prepare(directory, &node, &join, token)?;
    Ok(node)
}

/// Plans the invited node, separately from the nodes that `cluster up` starts.
///
/// # Errors
/// It is already invited (65), or its ports are out of range.
fn plan_invited_node(directory: &ClusterDirectory, id: u64) -> Result<NodeEntry, CliError> {
    let dir = directory.path.join(format!("{INVITED_PREFIX}{id}"));
    let config = dir.join("node.toml");
    if config.exists() {
        let summary = format!("node {id} is invited and has not joined");
        return Err(CliError::new(Exit::BadInput, summary)
            .because("until it joins, the next node would get the same id")
            .advise(format!(
                "start it first, or remove {} to invite it again",
                dir.display()
            )));
    }
    Ok(NodeEntry {
        config,
        dir,
        ..directory.plan_joining_node(id, None)?
    })
}

fn prepare(directory: &ClusterDirectory, node: &NodeEntry, join: &[SeedNode], token: &str) -> Result<(), CliError> {
    create_private_dir(&node.dir)?;
    write_private(&node.dir.join(rejoin::TOKEN_FILE), token.as_bytes())?;
    if node.tls.is_some() {
        issue_certificate(&directory.authority()?, node)?;
    }
    configure(&directory.file.nodes[0], node, join)
}

/// Writes the node's configuration, based on that of `template`.
///
/// # Errors
/// The template's file or a file that it references cannot be read, or the result is invalid.
fn configure(template: &NodeEntry, node: &NodeEntry, join: &[SeedNode]) -> Result<(), CliError> {
    let text = node_config::read_text(&template.config).map_err(bad_config)?;
    let mut document = rejoin::to_join_config(&text, join, true)?;
    for (section, key) in NODE_SPECIFIC_KEYS {
        if let Some(section) = document.get_mut(section).and_then(Item::as_table_like_mut) {
            section.remove(key);
        }
    }
    for (section, key) in SHARED_FILES {
        if let Some(file) = string_value(&document, section, key).map(|file| template.dir.join(file)) {
            let name = key.trim_end_matches("_file");
            let name = &match section {
                "uploads" | "oidc" => format!("{section}_{name}"),
                _ => name.to_owned(),
            };
            write_private(&node.dir.join(name), &fs::read(&file).map_err(unreadable(&file))?)?;
            document[section][key] = value(name);
        }
    }
    for (section, key, text) in node_settings(node) {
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

fn string_value<'a>(document: &'a DocumentMut, section: &str, key: &str) -> Option<&'a str> {
    document.get(section)?.get(key)?.as_str()
}

/// The node-specific settings: listen addresses and certificate files.
fn node_settings(node: &NodeEntry) -> Vec<(&'static str, &'static str, String)> {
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

fn unreadable(file: &Path) -> impl FnOnce(std::io::Error) -> CliError + '_ {
    move |error| CliError::disk(format!("cannot read {}", file.display()), &error)
}

pub async fn create_token(client: &ApiClient, lifetime: Duration) -> Result<ApiResponse<JoinTokenView>, CliError> {
    let ttl_secs = Some(lifetime.as_secs());
    Ok(client.create_join_token(&JoinTokenBody { ttl_secs }).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::LocalClusterPlan;

    /// Creates a cluster as `cluster init` does, with `changes` applied to the first node's file.
    fn init_cluster(temp: &Path, changes: &[(&str, &str)]) -> ClusterDirectory {
        let plan = LocalClusterPlan {
            nodes: 1,
            base_port: 20_000,
            shards: 4,
            own_addresses: false,
            zones: None,
        };
        let directory = ClusterDirectory::plan_new(&temp.join("c"), plan).expect("a valid plan");
        create_private_dir(&directory.path).expect("created");
        directory.allow_bootstrap_once().expect("written");
        directory.write_node_files().expect("written");
        change(&directory.file.nodes[0].config, changes);
        directory
    }

    fn change(file: &Path, changes: &[(&str, &str)]) {
        let mut text = fs::read_to_string(file).expect("read");
        for (from, to) in changes {
            assert!(text.contains(from), "{from:?} is missing in: {text}");
            text = text.replace(from, to);
        }
        fs::write(file, text).expect("written");
        node_config::load(file).expect("a file that a node accepts");
    }

    fn invited(directory: &ClusterDirectory) -> NodeEntry {
        let node = plan_invited_node(directory, 2).expect("there are ports");
        let join: [SeedNode; 1] = ["127.0.0.1:20001".parse().expect("an address")];
        prepare(directory, &node, &join, "hfj-1-2-0123456789abcdef").expect("prepared");
        node
    }

    #[test]
    fn invited_directory_is_self_contained() {
        let temp = tempfile::tempdir().expect("a directory");
        let directory = init_cluster(temp.path(), &[("data_dir = \"data\"", "data_dir = \"/first\"")]);
        let node = invited(&directory);
        let elsewhere = temp.path().join("elsewhere");
        fs::rename(&node.dir, &elsewhere).expect("moved");
        fs::remove_dir_all(&directory.path).expect("removed");
        let config = node_config::load(&elsewhere.join("node.toml")).expect("a file that a node accepts");
        assert_eq!((config.node.id, config.node.zone.as_str()), (Some(2), "zone-2"));
        assert_eq!((config.listen.mqtt, config.listen.peer), (node.mqtt, node.peer));
        assert_eq!(config.node.data_dir, elsewhere.join("data"));
        assert_eq!(config.cluster.join, ["127.0.0.1:20001".parse().expect("an address")]);
        assert!(config.tls.peers.is_some(), "it can authenticate to its peers");
        assert!(config.security.keyring.is_some(), "it can decrypt device keys");
    }

    #[test]
    fn a_node_that_has_not_joined_is_not_invited_again() {
        let temp = tempfile::tempdir().expect("a directory");
        let directory = init_cluster(temp.path(), &[]);
        let node = invited(&directory);
        let error = plan_invited_node(&directory, node.id).expect_err("its files would be overwritten");
        assert_eq!(error.exit, Exit::BadInput);
        fs::remove_dir_all(&node.dir).expect("removed");
        invited(&directory);
    }

    /// Applies the changes that docs/grow.md describes for nodes on different machines.
    #[test]
    fn documented_two_machine_setup_is_valid() {
        let temp = tempfile::tempdir().expect("a directory");
        let reachable = [
            ("127.0.0.1:20002", "10.0.0.1:20002"),
            ("https = \"127.0.0.1:20005\"", "https = \"10.0.0.1:20005\""),
            ("[listen]\n", "[listen]\nremote = \"tls\"\n"),
        ];
        let node = invited(&init_cluster(temp.path(), &reachable));
        let remote = [
            ("127.0.0.1:20012", "10.0.0.2:20012"),
            ("\"127.0.0.1:20001\"", "\"https://node-1.example:20005\""),
        ];
        change(&node.config, &remote);
    }
}
