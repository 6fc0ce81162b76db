//! Staggers the flushes of different nodes.
//!
//! All replicas receive the same data, so with equal limits they would flush at the same time and keep a majority of
//! the disks busy. A write waits for the fastest majority.

use actors::id::NodeId;

/// This node's limit: between 3/5 and all of the common limit.
pub fn own_limit(node: NodeId, limit: u64) -> u64 {
    // Multiples of the golden ratio modulo 1 are evenly spread for any count. In units of 1/2^16.
    const GOLDEN: u64 = 0x9e37;
    let fraction = ((node & 0xffff) * GOLDEN) & 0xffff;
    limit * 3 / 5 + limit * 2 / 5 * fraction / 0x1_0000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_node_limits_differ_and_stay_in_range() {
        for first in (1..200).chain([u64::MAX - 3]) {
            let own: Vec<u64> = (first..first + 3).map(|node| own_limit(node, 1_000)).collect();
            assert!(own.iter().all(|own| (600..=1_000).contains(own)), "{own:?}");
            let apart = |a: usize, b: usize| own[a].abs_diff(own[b]);
            let least = apart(0, 1).min(apart(1, 2)).min(apart(0, 2));
            assert!(least >= 90, "{own:?}");
        }
    }
}
