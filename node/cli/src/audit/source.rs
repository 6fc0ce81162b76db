//! Reads the audit chains of a running cluster page by page, because the log may not fit in memory.

use std::collections::BTreeMap;

use node_api::audit::{ChainItem, ChainParams, ChainView, ChainsParams};
use node_api::client::ApiClient;

use crate::failure::{CliError, Exit};

/// Attempts to read a chain whose oldest records expire during the read.
const ATTEMPTS: usize = 5;

/// A consumer of audit chain records.
pub trait ChainConsumer {
    /// Starts a chain. If the same chain starts again, its earlier records must be discarded.
    ///
    /// # Errors
    /// Any error aborts the read.
    fn start_chain(&mut self, head: &ChainView) -> Result<(), CliError>;

    /// Processes the next record.
    ///
    /// # Errors
    /// As [`Self::start_chain`].
    fn on_record(&mut self, item: &ChainItem) -> Result<(), CliError>;
}

/// Returns the chain heads from the leaders, or from the replicas on `node`.
///
/// # Errors
/// No node responds, or the caller lacks permission.
pub async fn heads(client: &ApiClient, node: Option<u64>) -> Result<Vec<ChainView>, CliError> {
    let params = ChainsParams {
        node: node.map(|node| node.to_string()),
        timeout_ms: None,
    };
    Ok(client.list_audit_chains(&params).await?.body.chains)
}

/// Streams a complete chain from its leader to `reader` and returns the matching head.
///
/// # Errors
/// As [`heads`], or an error from the reader.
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
        // Older records expired during the read; restart from the new first record.
        head = current;
    }
    Err(
        CliError::new(Exit::Unavailable, format!("failed to read chain {}", head.chain))
            .because("its oldest records expire faster than they can be read")
            .advise("increase retention.audit_records"),
    )
}

/// Passes the records covered by `head` to `each`, stopping if any have expired. Returns the most recently seen head.
///
/// # Errors
/// As [`heads`], or an error from `each`.
pub async fn records(
    client: &ApiClient,
    head: &ChainView,
    node: Option<u64>,
    each: &mut dyn FnMut(&ChainItem) -> Result<(), CliError>,
) -> Result<ChainView, CliError> {
    let mut after = head.first.saturating_sub(1);
    let mut latest = head.clone();
    while after < head.last {
        let params = ChainParams {
            after: Some(after.to_string()),
            limit: Some("1000".to_owned()),
            node: node.map(|node| node.to_string()),
            timeout_ms: None,
        };
        let page = client.read_audit_chain(&head.chain, &params).await?.body;
        latest = page.head;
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

/// Returns the node ids and whether each node is up.
///
/// # Errors
/// As [`heads`].
pub async fn nodes(client: &ApiClient) -> Result<BTreeMap<u64, bool>, CliError> {
    let nodes = client.cluster().await?.body.nodes;
    Ok(nodes.iter().map(|node| (node.id, node.state != "down")).collect())
}
