//! `cluster init`: writes the files of a new cluster's first node and prints the next steps.

use std::path::PathBuf;

use clap::Args;
use node_local::directory::{replication, ClusterDirectory, LocalClusterPlan, DEFAULT_BASE_PORT};
use node_local::production;
use serde_json::json;

use super::DirArg;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

const SHARDS_DEFAULT: u16 = 64;

#[derive(Args, Clone, Debug)]
pub struct ClusterInitArgs {
    /// Create a production cluster with TLS and security.mode = "production": one directory per --node, to copy to that
    /// machine
    #[arg(long, requires = "nodes")]
    production: bool,
    /// Host name or IP address of a machine; pass three or five
    #[arg(long = "node", value_name = "HOST", requires = "production")]
    nodes: Vec<String>,
    /// Additional DNS name for every node's certificate, such as a load balancer's; may be repeated
    #[arg(long = "name", value_name = "DNS", requires = "production")]
    names: Vec<String>,
    /// Reuse the CA in this directory, and its cluster id, so that existing clients trust the new nodes
    #[arg(long, value_name = "DIR", visible_alias = "ca-dir", requires = "production", value_parser = value_parsers::path())]
    ca: Option<PathBuf>,
    /// Reuse the root key in this file; required to restore a backup of the original cluster
    #[arg(long, value_name = "FILE", requires = "production", value_parser = value_parsers::path())]
    root_key_file: Option<PathBuf>,
    /// Reuse the operator token in this file
    #[arg(long, value_name = "FILE", requires = "production", value_parser = value_parsers::path())]
    token_file: Option<PathBuf>,
    /// The nodes will be restored from a backup: they refuse to start with an empty data directory
    #[arg(long, requires = "production")]
    for_restore: bool,
    /// First port of the node: MQTT +0, HTTP +1, peers +2, and over TLS MQTT +4, HTTP +5 [default: 18830; with
    /// --production 1883, 8080, 7400, 8883, 8443]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..=65_526))]
    base_port: Option<u16>,
    /// Number of shards, about four per core of the largest expected cluster; adding more needs a migration [default: 64]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    shards: Option<u16>,
    #[command(flatten)]
    dir: DirArg,
}

pub fn init(args: &ClusterInitArgs, output: OutputMode) -> Result<(), CliError> {
    let path = &args.dir.dir;
    let shards = args.shards.unwrap_or(SHARDS_DEFAULT);
    if args.production {
        let plan = production::ProductionPlan {
            dir: path,
            hosts: &args.nodes,
            names: &args.names,
            shards,
            base_port: args.base_port,
            saved: production::SavedFiles {
                ca: args.ca.as_deref(),
                root_key: args.root_key_file.as_deref(),
                token: args.token_file.as_deref(),
            },
            for_restore: args.for_restore,
        };
        return init_production(&plan, output);
    }
    let _lock = ClusterDirectory::lock(path)?;
    if let Some(found) = ClusterDirectory::find(path)? {
        return Err(CliError::new(
            Exit::BadInput,
            format!("{} already contains a cluster", found.path.display()),
        )
        .advise(format!(
            "start it with `holdfast cluster up --dir {}`, or choose another --dir",
            crate::shell::quote(found.path.display())
        )));
    }
    let directory = ClusterDirectory::plan_new(
        path,
        LocalClusterPlan::new(args.base_port.unwrap_or(DEFAULT_BASE_PORT)).with_shards(shards),
    )?;
    directory.save()?;
    directory.allow_bootstrap_once()?;
    directory.write_node_files()?;
    let file = &directory.file;
    let node = &directory.file.nodes[0];
    if output == OutputMode::Json {
        output::json(&json!({
            "cluster_id": file.cluster_id, "token": file.token, "config": node.config, "http": node.http,
            "secret_file": directory.path.join("secret"), "shards": file.shards,
        }));
        return Ok(());
    }
    output::line(&format!(
        "created cluster {}; no node is running yet\n\x20 start it    holdfast node --config {}\n\
         \x20 operators   http://{}   token {}\n\
         \x20 shards      {}, fixed for this cluster; for another number, rerun now with --shards and a new \
         directory\n\x20 next node   holdfast cluster invite --dir {}\n\
         \x20             once this node is running: writes the files for the next one\n\
         \x20 production  three machines and TLS: holdfast cluster init --help, docs/operate/production.md",
        file.cluster_id,
        crate::shell::quote(node.config.display()),
        node.http,
        file.token,
        file.shards,
        crate::shell::quote(directory.path.display())
    ));
    Ok(())
}

fn init_production(plan: &production::ProductionPlan<'_>, output: OutputMode) -> Result<(), CliError> {
    let generated = production::generate(plan)?;
    let dir = std::path::absolute(plan.dir).unwrap_or_else(|_| plan.dir.to_owned());
    if output == OutputMode::Json {
        let nodes = generated.nodes.iter().zip(1..).map(|(node, id)| {
            json!({ "id": id, "host": node.host, "dir": node.dir, "config": node.dir.join("node.toml"),
                "url": format!("https://{}", node.https) })
        });
        output::json(&json!({
            "cluster_id": generated.cluster, "shards": plan.shards, "replication": replication(plan.hosts.len() as u16),
            "nodes": nodes.collect::<Vec<_>>(), "ca": dir.join("ca/ca.pem"), "token_file": dir.join("token"),
        }));
        return Ok(());
    }
    output::line(&format!(
        "cluster {} generated; no node is running yet",
        generated.cluster
    ));
    output::line(&format!(
        "  install it  holdfast cluster install --dir {} --package FILE.deb{}\n\x20 or, without SSH:",
        crate::shell::quote(dir.display()),
        if plan.for_restore { " --no-start" } else { "" }
    ));
    for node in &generated.nodes {
        output::line(&format!("  copy        {} to {}", node.dir.display(), node.host));
    }
    output::line(&format!(
        "{restore}\x20 start it    holdfast node --config node.toml      on each host, in that directory\n\
         \x20 check       holdfast status --url https://{} --ca {dir}/ca/ca.pem --token \"$(cat {dir}/token)\"\n\
         \x20 keep        {dir}/ca and {dir}/token secret: they grant full control of the cluster; nodes do not need \
         the CA directory\n\x20 keep        node-1/root_key and node-1/node.toml too: a restore needs them, and \
         backups do not include them\n\x20 step-by-step guide, including a trial on one machine: \
         docs/operate/production.md",
        generated.nodes[0].https,
        dir = crate::shell::quote(dir.display()),
        restore = if plan.for_restore {
            "  restore it  on each machine, as docs/operate/backup.md describes\n"
        } else {
            ""
        },
    ));
    if generated.nodes.len() < 3 {
        output::warn("with fewer than three nodes, a single node failure stops the cluster");
    }
    Ok(())
}
