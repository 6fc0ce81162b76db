//! Arguments and output of `cluster add`.

use clap::Args;
use node_local::add::{add_nodes, AddedNodes};
use node_local::directory::NODES_MAX;
use serde_json::json;

use super::rebalance::CONTINUES_HINT;
use super::DirArg;
use crate::failure::CliError;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct ClusterAddArgs {
    /// Number of nodes to add
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: u16,
    /// Failure domain of the new nodes [default: a separate zone for each]
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,
    /// Do not move replicas to the new nodes
    #[arg(long)]
    no_rebalance: bool,
    #[command(flatten)]
    dir: DirArg,
}

pub async fn add(args: ClusterAddArgs, output: OutputMode) -> Result<(), CliError> {
    let added = add_nodes(&args.dir.dir, args.nodes, args.zone.as_deref(), !args.no_rebalance).await?;
    print_result(&added, !args.no_rebalance, output);
    Ok(())
}

fn print_result(added: &AddedNodes, rebalanced: bool, output: OutputMode) {
    if output == OutputMode::Json {
        let ids: Vec<u64> = added.nodes.iter().map(|node| node.id).collect();
        return output::json(&json!({
            "added": ids, "nodes": added.nodes, "replication": added.replication, "settled": added.settled,
        }));
    }
    for node in &added.nodes {
        output::line(&format!(
            "node {} joined: mqtt {}, http://{}",
            node.id, node.mqtt, node.http
        ));
    }
    output::advice(&match (rebalanced, added.settled) {
        (false, _) => "no replica was moved; run `holdfast cluster rebalance` to distribute them".to_owned(),
        (true, false) => CONTINUES_HINT.to_owned(),
        (true, true) => format!("replicas are balanced; each shard has {}", added.replication),
    });
}
