//! Counts the records between two feed offsets. A restore leaves a gap in the offsets, so the count can be less than
//! their difference.

use std::io;
use std::ops::Range;

use actors::feed::FeedId;
use actors::wire::codec;

use super::writing::BatchIndexEntry;
use crate::keys;
use crate::raft::machine::GroupShared;

/// Counts the retained records in a range of offsets. Blocks, reading one small row per batch.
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
    if is_corrupt {
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "failed to decode a feed batch index",
        ))
    } else {
        Ok(count)
    }
}
