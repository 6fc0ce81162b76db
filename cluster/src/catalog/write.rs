//! Proposes catalog commands to the catalog's Raft group.

use actors::wire::codec;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::CatalogCommand;
use crate::payload::PAYLOAD_APP;
use crate::raft::group::{ProposeError, RaftGroup};

/// Proposes a command, waits until it is applied locally, and returns whether it was accepted.
pub async fn write_catalog(group: &RaftGroup, command: &CatalogCommand) -> Result<bool, ProposeError> {
    let mut payload = vec![PAYLOAD_APP];
    codec::encode_into(&mut payload, command);
    // Decoding also validates, and an undecodable entry would halt the catalog.
    if let Err(error) = codec::decode::<CatalogCommand>(&payload[1..]) {
        tracing::error!(%error, "failed to encode a valid catalog command");
        return Ok(false);
    }
    let (tx, rx) = oneshot::channel();
    let done = move |result| {
        let _ = tx.send(result);
    };
    group.propose(Bytes::from(payload), done).await;
    let committed = rx.await.unwrap_or(Err(ProposeError::Unknown))?;
    Ok(committed.mismatched.is_empty())
}
