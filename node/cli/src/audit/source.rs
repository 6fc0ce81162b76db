//! Reads the audit chains of a running cluster page by page, because the log may not fit in memory.

use std::collections::BTreeMap;

use cluster::audit::redaction::attestation_seq;
use node_api::audit::{ChainItem, ChainParams, ChainView, ChainsParams};
use node_api::client::ApiClient;

use crate::failure::{CliError, Exit};

/// Attempts to read a chain whose oldest records expire, or whose records are redacted, during the read.
const ATTEMPTS: usize = 5;

/// A consumer of audit chain records.
pub trait ChainConsumer {
    /// Starts a chain. If the same chain starts again, its earlier records must be discarded.
    ///
    /// # Errors
    /// Any error aborts the read.
    fn start_chain(&mut self, head: &ChainView) -> Result<(), CliError>;

    /// Processes the next record.
    fn on_record(&mut self, item: &ChainItem) -> Result<(), CliError>;
}

/// Returns the chain heads from the leaders, or from the replicas on `node`.
pub async fn heads(client: &ApiClient, node: Option<u64>) -> Result<Vec<ChainView>, CliError> {
    let params = ChainsParams {
        node: node.map(|node| node.to_string()),
        timeout_ms: None,
    };
    Ok(client.list_audit_chains(&params).await?.body.chains)
}

/// Streams a complete chain from its leader to `reader` and returns the matching head.
pub async fn chain(
    client: &ApiClient,
    mut head: ChainView,
    reader: &mut dyn ChainConsumer,
) -> Result<ChainView, CliError> {
    for _ in 0..ATTEMPTS {
        reader.start_chain(&head)?;
        let current = records(client, &head, None, &mut |item| reader.on_record(item)).await?;
        match current {
            Some(current) => head = current,
            None => return Ok(head),
        }
    }
    Err(
        CliError::new(Exit::Unavailable, format!("failed to read chain {}", head.chain))
            .because("its records expire or are redacted faster than they can be read")
            .advise("wait for running erasures to finish, or increase retention.audit_records"),
    )
}

/// Passes the records covered by `head` to `each`. Stops and returns the current head if any have since expired or been
/// redacted.
pub async fn records(
    client: &ApiClient,
    head: &ChainView,
    node: Option<u64>,
    each: &mut dyn FnMut(&ChainItem) -> Result<(), CliError>,
) -> Result<Option<ChainView>, CliError> {
    let mut after = head.first.saturating_sub(1);
    while after < head.last {
        let params = ChainParams {
            after: Some(after.to_string()),
            limit: Some("1000".to_owned()),
            node: node.map(|node| node.to_string()),
            timeout_ms: None,
        };
        let page = client.read_audit_chain(&head.chain, &params).await?.body;
        let mut attestations = page.items.iter().filter_map(|item| attestation_seq(&item.object));
        let is_redacted = attestations.any(|seq| head.last < seq && seq <= page.head.last);
        let is_moved = node.is_some() && page.head.last == 0;
        if page.head.first > head.first || is_redacted || is_moved {
            return Ok(Some(page.head));
        }
        let Some(last) = page.items.last() else { break };
        after = last.seq.max(after + 1);
        for item in page.items.iter().filter(|item| item.seq <= head.last) {
            each(item)?;
        }
    }
    Ok(None)
}

/// Returns the node ids and whether each node is up.
pub async fn nodes(client: &ApiClient) -> Result<BTreeMap<u64, bool>, CliError> {
    let nodes = client.cluster().await?.body.nodes;
    Ok(nodes.iter().map(|node| (node.id, node.state != "down")).collect())
}
