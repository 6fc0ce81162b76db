//! How the catalog is changed: a command becomes an entry of its group.

use actors::wire::codec;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::CatalogCommand;
use crate::raft::group::{ProposeError, RaftGroup};
use crate::raft::machine::PAYLOAD_APP;

/// Proposes a change of the catalog and waits until it is applied here; says whether it was
/// accepted.
///
/// # Errors
/// This node does not lead the catalog, or no longer.
pub async fn write_catalog(group: &RaftGroup, command: &CatalogCommand) -> Result<bool, ProposeError> {
    let mut payload = vec![PAYLOAD_APP];
    codec::encode_into(&mut payload, command);
    let (tx, rx) = oneshot::channel();
    let done = move |result| {
        let _ = tx.send(result);
    };
    group.propose(Bytes::from(payload), done).await;
    let committed = rx.await.unwrap_or(Err(ProposeError::Unknown))?;
    Ok(committed.mismatched.is_empty())
}
