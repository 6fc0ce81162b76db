//! Lists, sorts and counts devices by querying the leader of every shard.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey, ShardId, ShardMap, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use tokio::time::Instant;

use super::merged::merge_pages;
use super::Cluster;
use crate::api::{CountQuery, DeviceCount, DeviceQuery, FirstDevices, FoundDevice, FoundPage, SortQuery, SortedPage};
use crate::requests::devices::{CountDevices, FindDevices, ListDevices, ReadDevices, SortDevices};

impl Cluster {
    /// Lists devices across all shards in id order, optionally with twins, and the position that the page reflects. A
    /// page may be short or empty and still have a continuation. Below [`Level::EXPRESSIONS`], twins and position are
    /// omitted and only simple filters work.
    ///
    /// # Errors
    /// `NotLeader` or `Overloaded` if a shard did not respond in time. Partial pages are never returned.
    pub async fn find_devices(
        &self,
        query: DeviceQuery,
        with_twins: bool,
        deadline: Duration,
    ) -> Result<FoundPage, CallError> {
        let shards = self.shard_count();
        let limit = query.limit.clamp(1, 1000);
        let query = DeviceQuery {
            limit: per_shard_limit(limit, shards),
            ..query
        };
        let list = query.to_list().filter(|_| self.level() < Level::EXPRESSIONS);
        let (rpc, all) = (&self.running.rpc, ShardMap::new(shards).shards());
        let pages = match list {
            Some(query) => {
                let requests = all.map(|shard| {
                    (
                        shard,
                        ListDevices {
                            shard,
                            query: query.clone(),
                        },
                    )
                });
                rpc.all_leaders(requests, deadline)
                    .await?
                    .into_iter()
                    .map(FoundPage::from)
                    .collect()
            }
            None => {
                let query = query.to_find(shards, with_twins);
                rpc.all_leaders(
                    all.map(|shard| {
                        (
                            shard,
                            FindDevices {
                                shard,
                                query: query.clone(),
                            },
                        )
                    }),
                    deadline,
                )
                .await?
            }
        };
        Ok(merge(pages, limit as usize))
    }

    /// Counts devices on each shard and sums the results. Requires [`Level::EXPRESSIONS`].
    pub async fn count_devices(&self, query: CountQuery, deadline: Duration) -> Result<DeviceCount, CallError> {
        let (end, query) = (Instant::now() + deadline, query.to_wire());
        let mut pending: Vec<_> = self
            .shard_map()
            .shards()
            .map(|shard| CountDevices {
                shard,
                query: query.clone(),
            })
            .collect();
        let mut all = DeviceCount::default();
        while !pending.is_empty() {
            let requests = pending.iter().map(|request| (request.shard, request.clone()));
            let remaining = end.saturating_duration_since(Instant::now());
            let parts = self.running.rpc.all_leaders(requests, remaining).await?;
            for (request, mut part) in pending.iter_mut().zip(parts) {
                if request.query.after.is_some() {
                    // Report the position of the first page; later pages may be more recent.
                    part.as_of.clear();
                }
                request.query.after = part.next.take();
                all.merge(part);
            }
            pending.retain(|request| request.query.after.is_some());
        }
        Ok(all)
    }

    /// Returns the first matching devices of all shards, in order. Requires [`Level::SORTED_LISTS`].
    pub async fn sort_devices(&self, query: SortQuery, deadline: Duration) -> Result<SortedPage, CallError> {
        let (end, wire) = (Instant::now() + deadline, query.to_wire(self.shard_count()));
        let request = |shard| SortDevices {
            shard,
            query: wire.clone(),
        };
        let mut pending: Vec<_> = self.shard_map().shards().map(request).collect();
        let (mut first, mut as_of) = (FirstDevices::new(&query.order, query.limit), Vec::new());
        while !pending.is_empty() {
            let requests = pending.iter().map(|request| (request.shard, request.clone()));
            let remaining = end.saturating_duration_since(Instant::now());
            let parts = self.running.rpc.all_leaders(requests, remaining).await?;
            for (request, part) in pending.iter_mut().zip(parts) {
                if request.query.after.is_none() {
                    as_of.extend(part.as_of);
                }
                request.query.after = part.next;
                for (id, json) in part.devices {
                    first.add(id, &json, || json.clone());
                }
            }
            pending.retain(|request| request.query.after.is_some());
        }
        Ok(SortedPage {
            devices: first.into_sorted(),
            next: None,
            as_of,
        })
    }

    /// Reads those of the devices that exist, in any order. Requires [`Level::SORTED_LISTS`].
    pub async fn read_devices(
        &self,
        tenant: TenantId,
        ids: Vec<DeviceId>,
        with_twins: bool,
        deadline: Duration,
    ) -> Result<Vec<FoundDevice>, CallError> {
        let mut by_shard = BTreeMap::<ShardId, Vec<DeviceId>>::new();
        for id in ids {
            let key = DeviceKey::new(tenant, id);
            by_shard.entry(self.shard_of(&key)).or_default().push(key.device);
        }
        let requests = by_shard.into_iter().map(|(shard, ids)| {
            let request = ReadDevices {
                shard,
                tenant,
                ids,
                with_twins,
            };
            (shard, request)
        });
        let pages = self.running.rpc.all_leaders(requests, deadline).await?;
        Ok(pages.into_iter().flat_map(|page| page.devices).collect())
    }
}

/// The number of devices to request per shard for a page of `limit`. Assumes an even distribution; if one shard has
/// more, the page ends early.
pub(crate) fn per_shard_limit(limit: u32, shards: u16) -> u32 {
    let even = 2 * limit / u32::from(shards.max(1));
    limit.min(even + 16)
}

fn merge(pages: Vec<FoundPage>, limit: usize) -> FoundPage {
    let as_of = pages.iter().flat_map(|page| page.as_of.iter().copied()).collect();
    let parts = pages.into_iter().map(|page| (page.devices, page.next));
    let (devices, next) = merge_pages(parts.collect(), limit, |device| &device.view.id);
    FoundPage { devices, next, as_of }
}

#[cfg(test)]
mod tests;
