//! `cluster invite`: writes a self-contained directory with which a new node can join from any host. Nothing is
//! started, and `cluster.json` is unchanged.

use std::fs;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use node_api::client::{ApiClient, ApiResponse};
use node_api::membership::{JoinTokenBody, JoinTokenView};
use node_config::SeedNode;
use serde_json::json;
use toml_edit::{value, DocumentMut, Item};

use super::add::any_node;
use super::directory::{
    amqps, create_private_dir, is_production, issue_certificate, stem, write_private, ClusterDirectory, NodeEntry,
    INVITED_PREFIX,
};
use super::invite_production::{self, InvitedHost};
use super::{rebalance, rejoin, DirArg};
use crate::check::bad_config;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::{environment, value_parsers};

/// Validity of the join token.
pub(super) const TOKEN_TTL: Duration = Duration::from_secs(3_600);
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

#[derive(Args, Clone, Debug)]
pub struct InviteArgs {
    /// Host name or IP address of the new machine, for a directory created by `cluster init --production`
    #[arg(long = "node", value_name = "HOST")]
    host: Option<String>,
    /// API token for a production cluster [default: the operator token in DIR]
    #[arg(long, value_name = "TOKEN", requires = "host", value_parser = value_parsers::token)]
    token: Option<String>,
    #[command(flatten)]
    dir: DirArg,
}

pub async fn run(args: &InviteArgs, output: OutputMode) -> Result<(), CliError> {
    let dir = &args.dir.dir;
    match (is_production(dir), &args.host) {
        (true, Some(host)) => {
            let invited = invite_production::invite(dir, host, args.token.as_deref()).await?;
            print_host(&invited, host, output);
            Ok(())
        }
        (true, None) => Err(CliError::new(Exit::Usage, "no host was given for the new machine")
            .because(format!("{} contains the files of a production cluster", dir.display()))
            .advise("add --node HOST (docs/grow.md)")),
        (false, Some(_)) => Err(CliError::new(Exit::Usage, "--node needs a production cluster")
            .because(format!("`cluster init --production` did not write {}", dir.display()))
            .advise("pass that directory with --dir, or omit --node")),
        (false, None) => {
            let directory = ClusterDirectory::open(dir)?;
            let (node, until) = invite(&directory).await?;
            print_result(&directory, &node, &until, output);
            Ok(())
        }
    }
}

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

fn print_result(directory: &ClusterDirectory, node: &NodeEntry, until: &str, output: OutputMode) {
    if output == OutputMode::Json {
        return output::json(&json!({
            "node": node.id, "dir": node.dir, "config": node.config, "http": node.http, "expires_at": until,
        }));
    }
    output::line(&format!(
        "node {} may join until {until}; its files are in {}\n\x20 start it    holdfast node --config {}\n\
         \x20 other host  see docs/grow.md for the network settings of both nodes\n\
         \x20 rebalance   holdfast cluster rebalance --dir {}",
        node.id,
        node.dir.display(),
        node.config.display(),
        directory.path.display()
    ));
    if !directory.archive_toml().is_empty() {
        output::line("  archive     on another host, archive.url must name the same bucket or shared directory");
    }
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

pub(super) async fn create_token(
    client: &ApiClient,
    lifetime: Duration,
) -> Result<ApiResponse<JoinTokenView>, CliError> {
    let ttl_secs = Some(lifetime.as_secs());
    Ok(client.create_join_token(&JoinTokenBody { ttl_secs }).await?)
}

fn print_host(InvitedHost { id, node_dir, until }: &InvitedHost, host: &str, output: OutputMode) {
    match output {
        OutputMode::Json => output::json(&json!({
            "node": id, "host": host, "dir": node_dir, "config": node_dir.join("node.toml"), "expires_at": until,
        })),
        OutputMode::Table => output::line(&format!(
            "node {id} may join until {until}\n\
             \x20 copy        {} to {host}, and start the node there (docs/production.md)\n\
             \x20 then        holdfast cluster rebalance",
            node_dir.display()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::LocalClusterPlan;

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
