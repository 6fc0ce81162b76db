//! Sends appends to one replica sequentially and coalesces commit notifications.
//!
//! openraft sends an empty append as soon as entries are committed, so that the follower applies them. Under load, the
//! next entries follow shortly with the same information, so an empty append is delayed briefly and dropped if entries
//! supersede it.

use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::RPCError;
use openraft::network::v2::RaftNetworkV2;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use openraft::OptionalSend;

use super::network::GroupLink;
use super::types::TypeConfig;

type RaftAppendRequest = AppendEntriesRequest<TypeConfig>;
type AppendOutcome = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;
pub(super) type AppendResponseStream<'s> = BoxFuture<'s, Result<BoxStream<'s, AppendOutcome>, RPCError<TypeConfig>>>;

struct AppendStreamState<'s, S> {
    link: &'s mut GroupLink,
    requests: S,
    option: RPCOption,
    /// Whether entries have been sent on this stream. Earlier empty appends are probes or heartbeats and must not be
    /// delayed.
    sent_entries: bool,
    ended: bool,
}

/// Sends each request after the previous response. Ends at the first failure.
pub(super) fn stream<'s, S>(link: &'s mut GroupLink, requests: S, option: RPCOption) -> AppendResponseStream<'s>
where
    S: Stream<Item = RaftAppendRequest> + OptionalSend + Unpin + 'static,
{
    let state = AppendStreamState {
        link,
        requests,
        option,
        sent_entries: false,
        ended: false,
    };
    let responses = futures::stream::unfold(Some(state), |state| async move {
        let mut state = state?;
        let request = state.next().await?;
        let (response, should_continue) = state.send(request).await;
        Some((response, should_continue.then_some(state)))
    });
    Box::pin(async move { Ok(Box::pin(responses) as BoxStream<'s, AppendOutcome>) })
}

impl<S: Stream<Item = RaftAppendRequest> + Unpin> AppendStreamState<'_, S> {
    /// The next request to send.
    ///
    /// A skipped request gets no response; the response to the request that superseded it covers it.
    async fn next(&mut self) -> Option<RaftAppendRequest> {
        if self.ended {
            return None;
        }
        let mut pending: Option<RaftAppendRequest> = None;
        let linger = tokio::time::sleep(self.link.commit_linger());
        tokio::pin!(linger);
        loop {
            let request = tokio::select! {
                biased;
                request = self.requests.next() => request,
                () = &mut linger, if pending.is_some() => return pending,
            };
            match request {
                Some(request) if request.entries.is_empty() && self.sent_entries => {
                    if pending.is_none() {
                        linger
                            .as_mut()
                            .reset(tokio::time::Instant::now() + self.link.commit_linger());
                    }
                    pending = Some(request);
                }
                Some(request) => return Some(request),
                // End of stream: nothing can supersede the pending request.
                None => {
                    self.ended = true;
                    return pending;
                }
            }
        }
    }

    async fn send(&mut self, request: RaftAppendRequest) -> (AppendOutcome, bool) {
        self.sent_entries |= !request.entries.is_empty();
        let last = request.last_log_id();
        let outcome = RaftNetworkV2::append_entries(self.link, request, self.option.clone()).await;
        let is_complete = matches!(&outcome, Ok(Ok(stored)) if *stored == last);
        (outcome, is_complete)
    }
}
