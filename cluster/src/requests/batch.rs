//! Sends the requests for all shards that a node leads in one message.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::level::Level;
use actors::ports::CallError;
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::protocol::{AnyRequest, RpcResult};
use super::{NodeRequest, RequestService, RpcClient};

/// Bounds the size of a response.
const BATCH_MAX: usize = 128;
/// A node that does not respond must not consume the entire deadline.
const ATTEMPT_MAX: Duration = Duration::from_secs(3);

/// Requires [`Level::REQUEST_BATCHES`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestBatch {
    requests: Vec<AnyRequest>,
    /// Requests that take longer fail, so that one shard does not delay the results of the others.
    timeout_ms: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BatchResults(Vec<RpcResult>);

impl NodeRequest for RequestBatch {
    type Response = BatchResults;

    // A named type ends the recursion through `AnyRequest::answer`.
    #[allow(refining_impl_trait)]
    fn handle(self, service: &RequestService) -> futures::future::BoxFuture<'_, Result<BatchResults, CallError>> {
        let timeout = Duration::from_millis(self.timeout_ms.into());
        let answers = self
            .requests
            .into_iter()
            .take(BATCH_MAX)
            .map(move |request| async move {
                tokio::time::timeout(timeout, request.answer(service))
                    .await
                    .unwrap_or(Err(CallError::Unknown))
            });
        Box::pin(async move { Ok(BatchResults(join_all(answers).await)) })
    }
}

/// Each result with the position of its request.
type NumberedResults<R> = Vec<(usize, Result<<R as NodeRequest>::Response, CallError>)>;

impl RpcClient {
    /// Like [`Self::leader`] for each shard, with one message per node. Only for requests that are safe to retry.
    ///
    /// # Errors
    /// The first error that retries did not resolve.
    pub async fn all_leaders<R: NodeRequest>(
        &self,
        requests: impl Iterator<Item = (ShardId, R)>,
        deadline: Duration,
    ) -> Result<Vec<R::Response>, CallError> {
        let batches = self.batches(requests, deadline).map(|batch| async move {
            let results = batch.await.into_iter().map(|(index, result)| Ok((index, result?)));
            results.collect::<Result<Vec<_>, CallError>>()
        });
        Ok(in_order(try_join_all(batches).await?))
    }

    /// Like [`Self::all_leaders`], with a result for each request.
    pub async fn each_leader<R: NodeRequest>(
        &self,
        requests: impl Iterator<Item = (ShardId, R)>,
        deadline: Duration,
    ) -> Vec<Result<R::Response, CallError>> {
        in_order(join_all(self.batches(requests, deadline)).await)
    }

    fn batches<R: NodeRequest>(
        &self,
        requests: impl Iterator<Item = (ShardId, R)>,
        deadline: Duration,
    ) -> std::vec::IntoIter<impl std::future::Future<Output = NumberedResults<R>> + '_> {
        let (end, is_supported) = (
            Instant::now() + deadline,
            self.router.level.get() >= Level::REQUEST_BATCHES,
        );
        let (mut open, mut batches) = (BTreeMap::<NodeId, Vec<_>>::new(), Vec::new());
        for (index, (shard, request)) in requests.enumerate() {
            let Some(node) = self
                .router
                .leader(shard)
                .filter(|node| is_supported && *node != self.router.node)
            else {
                batches.push((None, vec![(index, shard, request)]));
                continue;
            };
            let batch = open.entry(node).or_default();
            batch.push((index, shard, request));
            if batch.len() == BATCH_MAX {
                batches.push((Some(node), std::mem::take(batch)));
            }
        }
        batches.extend(open.into_iter().map(|(node, batch)| (Some(node), batch)));
        let sends: Vec<_> = batches
            .into_iter()
            .map(|(node, batch)| self.send_batch(node, batch, end))
            .collect();
        sends.into_iter()
    }

    /// Each request that fails in the batch is repeated on its own.
    async fn send_batch<R: NodeRequest>(
        &self,
        node: Option<NodeId>,
        batch: Vec<(usize, ShardId, R)>,
        end: Instant,
    ) -> NumberedResults<R> {
        let remaining = || end.saturating_duration_since(Instant::now());
        let mut results = Vec::new().into_iter();
        if let Some(node) = node.filter(|_| batch.len() > 1) {
            let attempt = remaining().min(ATTEMPT_MAX);
            let requests = batch.iter().map(|(_, _, request)| request.clone().into()).collect();
            let request = RequestBatch {
                requests,
                timeout_ms: attempt.as_millis() as u32 / 4 * 3,
            };
            count_request();
            results = self
                .node(node, request, attempt)
                .await
                .map_or(results, |results| results.0.into_iter());
        }
        let completed = batch.into_iter().map(|(index, shard, request)| {
            let response = results
                .next()
                .and_then(|result| R::Response::try_from(result.ok()?).ok());
            async move {
                match response {
                    Some(response) => (index, Ok(response)),
                    None => {
                        if self.router.leader(shard) != Some(self.router.node) {
                            count_request();
                        }
                        (index, self.leader(shard, request, remaining()).await)
                    }
                }
            }
        });
        join_all(completed.collect::<Vec<_>>()).await
    }
}

fn count_request() {
    metrics::counter!("holdfast_fleet_query_requests_total").increment(1);
}

fn in_order<T>(batches: Vec<Vec<(usize, T)>>) -> Vec<T> {
    let all: BTreeMap<usize, T> = batches.into_iter().flatten().collect();
    all.into_values().collect()
}
