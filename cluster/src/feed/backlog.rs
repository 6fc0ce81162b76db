//! Counts the records between two numbers of a feed. After a restore that is less than the difference of the numbers.

use std::io;
use std::ops::Range;

use actors::feed::FeedId;
use actors::wire::codec;

use super::writing::BatchNote;
use crate::raft::machine::GroupShared;
use crate::storage::keys;

/// Retained records with these numbers. Reads one small row for each batch, and blocks.
///
/// # Errors
/// The disk failed or holds damaged bytes.
pub(crate) fn count(shared: &GroupShared, feed: FeedId, numbers: Range<u64>) -> io::Result<u64> {
    let (space, view) = shared.pinned()?;
    let (mut count, mut is_damaged) = (0, false);
    let from = space.feed_note(feed, numbers.start);
    view.scan(&from, &space.feed_notes(feed).to, &mut |key, value| {
        match (keys::parse_feed_note(key), codec::decode::<BatchNote>(value)) {
            (Some(end), Ok(batch)) => count += end.min(numbers.end).saturating_sub(batch.first.max(numbers.start)),
            _ => is_damaged = true,
        }
        !is_damaged
    })?;
    match is_damaged {
        true => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a batch of a feed cannot be read",
        )),
        false => Ok(count),
    }
}
