//! Merges per-shard pages into one page in device order.

use actors::id::DeviceId;

/// One shard's items and its continuation, if it stopped early.
pub type ShardPage<T> = (Vec<T>, Option<DeviceId>);

/// Returns the first `limit` items of all pages, but none beyond the lowest continuation of any shard.
pub fn merge_pages<T>(parts: Vec<ShardPage<T>>, limit: usize, id: impl Fn(&T) -> &DeviceId) -> ShardPage<T> {
    let cutoff = parts.iter().filter_map(|(_, next)| next.clone()).min();
    let mut all: Vec<T> = parts.into_iter().flat_map(|(items, _)| items).collect();
    all.sort_by(|a, b| id(a).cmp(id(b)));
    if let Some(cutoff) = &cutoff {
        all.retain(|item| id(item) <= cutoff);
    }
    if all.len() <= limit {
        return (all, cutoff);
    }
    all.truncate(limit);
    let next = all.last().map(|last| id(last).clone());
    (all, next)
}
