//! Counts the records between two numbers of a feed. After a restore that is less than the difference of the numbers.

use std::io;
use std::ops::Range;

use actors::feed::FeedId;
use actors::wire::codec;

use super::writing::BatchIndexEntry;
use crate::raft::machine::GroupShared;
use crate::storage::keys;

/// Retained records with these numbers. Reads one small row for each batch, and blocks.
///
/// # Errors
/// The disk failed or holds damaged bytes.
pub(crate) fn count(shared: &GroupShared, feed: FeedId, offsets: Range<u64>) -> io::Result<u64> {
    let (space, view) = shared.pinned()?;
    let (mut count, mut is_corrupt) = (0, false);
    let from = space.feed_summary(feed, offsets.start);
    view.scan(&from, &space.feed_summaries(feed).to, &mut |key, value| {
        match (keys::parse_feed_summary(key), codec::decode::<BatchIndexEntry>(value)) {
            (Some(end), Ok(batch)) => count += end.min(offsets.end).saturating_sub(batch.first.max(offsets.start)),
            _ => is_corrupt = true,
        }
        !is_corrupt
    })?;
    match is_corrupt {
        true => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a batch of a feed cannot be read",
        )),
        false => Ok(count),
    }
}
