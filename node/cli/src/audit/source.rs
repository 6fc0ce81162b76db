//! The chains of a running cluster, read page by page: a log may be larger than this machine's memory.

use std::collections::BTreeMap;

use node_base::view::audit::{ChainItem, ChainView};
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde_json::Value;

use super::PATH;
use crate::api::ApiClient;
use crate::failure::{CliError, Exit};

/// Attempts at a chain whose oldest records go while it is read.
const ATTEMPTS: usize = 5;

/// Who wants the records of chains.
pub trait ChainConsumer {
    /// A chain begins, or the same one anew: what was taken of it counts no more.
    ///
    /// # Errors
    /// As it likes; the reading ends.
    fn start_chain(&mut self, head: &ChainView) -> Result<(), CliError>;

    /// # Errors
    /// As [`Self::start_chain`].
    fn on_record(&mut self, item: &ChainItem) -> Result<(), CliError>;
}

#[derive(Deserialize)]
struct ChainsResponse {
    chains: Vec<ChainView>,
}

#[derive(Deserialize)]
struct ChainPageResponse {
    chain: String,
    first: u64,
    anchor: String,
    last: u64,
    hash: String,
    items: Vec<ChainItem>,
}

/// Where the chains end, as the leaders say, or the replicas of a node.
///
/// # Errors
/// Nobody answers, or nobody who may see it asks.
pub async fn heads(client: &ApiClient, node: Option<u64>) -> Result<Vec<ChainView>, CliError> {
    let node = node.map(|node| format!("?node={node}")).unwrap_or_default();
    let chains: ChainsResponse = get(client, &format!("{PATH}/chains{node}")).await?;
    Ok(chains.chains)
}

/// Gives a whole chain to `reader`, as its leader says, and returns the head that belongs to it.
///
/// # Errors
/// As [`heads`], or the reader's.
pub async fn chain(
    client: &ApiClient,
    mut head: ChainView,
    reader: &mut dyn ChainConsumer,
) -> Result<ChainView, CliError> {
    for _ in 0..ATTEMPTS {
        reader.start_chain(&head)?;
        let current = records(client, &head, None, &mut |item| reader.on_record(item)).await?;
        if current.first <= head.first {
            return Ok(head);
        }
        // Older records have gone since; what there is now begins with another one.
        head = current;
    }
    Err(
        CliError::new(Exit::Unavailable, format!("chain {} cannot be read", head.chain))
            .because("its oldest records go faster than they are read")
            .advise("keep more of them: retention.audit_records"),
    )
}

/// Gives the records that `head` speaks of to `each`, until one of them is gone. Returns the head as it
/// was at the last look.
///
/// # Errors
/// As [`heads`], or those of `each`.
pub async fn records(
    client: &ApiClient,
    head: &ChainView,
    node: Option<u64>,
    each: &mut dyn FnMut(&ChainItem) -> Result<(), CliError>,
) -> Result<ChainView, CliError> {
    let node = node.map(|node| format!("&node={node}")).unwrap_or_default();
    let mut after = head.first.saturating_sub(1);
    let mut latest = head.clone();
    while after < head.last {
        let path = format!("{PATH}/chains/{}?limit=1000&after={after}{node}", head.chain);
        let page: ChainPageResponse = get(client, &path).await?;
        latest = ChainView {
            chain: page.chain,
            first: page.first,
            anchor: page.anchor,
            last: page.last,
            hash: page.hash,
        };
        if latest.first > head.first {
            break;
        }
        let Some(last) = page.items.last() else { break };
        after = last.seq.max(after + 1);
        for item in page.items.iter().filter(|item| item.seq <= head.last) {
            each(item)?;
        }
    }
    Ok(latest)
}

/// Ids of the nodes, and whether each answers.
///
/// # Errors
/// As [`heads`].
pub async fn nodes(client: &ApiClient) -> Result<BTreeMap<u64, bool>, CliError> {
    let body = client.get("/api/v1/cluster").await?.body;
    let nodes = body["nodes"].as_array().cloned().unwrap_or_default();
    let node = |node: &Value| Some((node["id"].as_u64()?, node["state"].as_str()? != "down"));
    Ok(nodes.iter().filter_map(node).collect())
}

async fn get<T: DeserializeOwned>(client: &ApiClient, path: &str) -> Result<T, CliError> {
    let body = client.get(path).await?.body;
    serde_json::from_value(body)
        .map_err(|error| CliError::new(Exit::Internal, format!("unexpected answer to GET {path}")).because(error))
}
