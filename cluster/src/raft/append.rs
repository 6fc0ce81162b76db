//! Sends appends to one replica sequentially and coalesces commit notifications.
//!
//! openraft sends an empty append as soon as entries are committed, so that the follower applies them. Under load, the
//! next entries follow shortly with the same information, so an empty append is delayed briefly and dropped if entries
//! supersede it. A follower without readers also gets small appends with an earlier commit index, so that it applies
//! several entries at once.

use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::RPCError;
use openraft::network::v2::RaftNetworkV2;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use openraft::OptionalSend;
use tokio::time::Instant;

use super::network::GroupLink;
use super::types::{payload_len, LogId, TypeConfig};

/// A follower that has received this much gets the commit index, so that applying it takes little time.
const WITHHELD_BYTES_MAX: usize = 16 * 1024;
/// So close to the deadline, an append carries the commit index, because the next one may be too late.
const DEADLINE_MARGIN: Duration = Duration::from_millis(100);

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
    commit: CommitAnnouncement,
}

/// The commit index that the follower has received.
#[derive(Default)]
struct CommitAnnouncement {
    sent: Option<LogId>,
    /// When a later commit index must be sent.
    deadline: Option<Instant>,
    bytes_since: usize,
}

impl CommitAnnouncement {
    /// The commit of the request's own entries causes another request, which carries the withheld index.
    fn withhold_or_record(&mut self, request: &mut RaftAppendRequest, may_withhold: bool) {
        self.bytes_since += request
            .entries
            .iter()
            .map(|entry| payload_len(&entry.payload))
            .sum::<usize>();
        let has_uncommitted = !request.entries.is_empty() && request.last_log_id() > request.leader_commit;
        let has_time = self
            .deadline
            .is_some_and(|deadline| Instant::now() + DEADLINE_MARGIN < deadline);
        if may_withhold && has_uncommitted && has_time && self.bytes_since < WITHHELD_BYTES_MAX {
            request.leader_commit = self.sent;
        } else {
            *self = Self {
                sent: request.leader_commit,
                ..Self::default()
            };
        }
    }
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
        commit: CommitAnnouncement::default(),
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
                    let latest = Instant::now() + self.link.commit_linger();
                    let deadline = self.commit.deadline.map_or(latest, |earlier| earlier.min(latest));
                    self.commit.deadline = Some(deadline);
                    linger.as_mut().reset(deadline);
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

    async fn send(&mut self, mut request: RaftAppendRequest) -> (AppendOutcome, bool) {
        self.commit.withhold_or_record(&mut request, self.link.has_no_readers());
        self.sent_entries |= !request.entries.is_empty();
        let last = request.last_log_id();
        let outcome = RaftNetworkV2::append_entries(self.link, request, self.option.clone()).await;
        let is_complete = matches!(&outcome, Ok(Ok(stored)) if *stored == last);
        (outcome, is_complete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log::log_id;
    use crate::raft::types::RaftVote;
    use crate::testing::normal;

    #[tokio::test(start_paused = true)]
    async fn commit_index_is_withheld_only_if_a_later_request_follows_in_time() {
        for (case, bytes, committed, left_ms, may_withhold, sent) in [
            ("small append", Some(100), 8, 300, true, 5),
            ("reader", Some(100), 8, 300, false, 8),
            ("deadline", Some(100), 8, 50, true, 8),
            ("large append", Some(WITHHELD_BYTES_MAX), 8, 300, true, 8),
            ("already committed", Some(100), 9, 300, true, 9),
            ("no entries", None, 7, 300, true, 7),
        ] {
            let mut request = RaftAppendRequest {
                vote: RaftVote::new(1, 1),
                prev_log_id: Some(log_id(1, 8)),
                leader_commit: Some(log_id(1, committed)),
                entries: Vec::from_iter(bytes.map(|bytes| normal(1, 9, bytes::Bytes::from(vec![0; bytes])))),
            };
            let mut commit = CommitAnnouncement {
                sent: Some(log_id(1, 5)),
                deadline: Some(Instant::now() + Duration::from_millis(left_ms)),
                bytes_since: 0,
            };
            commit.withhold_or_record(&mut request, may_withhold);
            assert_eq!(request.leader_commit, Some(log_id(1, sent)), "{case}");
        }
    }
}
