//! Tests that pagination across shards returns every device once and in order, for any page size.

use std::collections::BTreeMap;

use actors::device::{DeviceView, RegistrationStatus};
use actors::id::DeviceId;
use actors::time::Timestamp;
use proptest::prelude::*;

use super::*;
use crate::api::FoundDevice;

fn found(id: &str) -> FoundDevice {
    let view = DeviceView {
        id: DeviceId::parse(id).unwrap(),
        status: RegistrationStatus::Enabled,
        etag: 1,
        version: 1,
        created_at: Timestamp(0),
        updated_at: Timestamp(0),
        automatic: false,
        connection: None,
        last_seq: 0,
        first_seq: 1,
        last_telemetry_at: None,
        twin_version: 0,
        gateway: None,
        credentials: actors::device::CredentialsKind::None,
        enrolled: None,
        assignment: None,
        messages: 0,
    };
    FoundDevice { view, twin: None }
}

#[test]
fn per_shard_limit_exceeds_even_share() {
    for (limit, shards, part) in [(1000, 64, 47), (100, 16, 28), (100, 1, 100), (10, 64, 10), (1, 1, 1)] {
        assert_eq!(per_shard_limit(limit, shards), part, "{limit} of {shards} shards");
    }
}

/// Models a shard's page from `reads::find`. `scanned_max` is its limit on scanned rows.
fn page(ids: &[(String, bool)], after: Option<&DeviceId>, limit: usize, scanned_max: usize) -> FoundPage {
    let mut page = FoundPage::default();
    let mut rest = ids
        .iter()
        .filter(|(id, _)| after.is_none_or(|after| id.as_str() > after.as_str()));
    let mut scanned = 0;
    while page.devices.len() < limit && scanned < scanned_max {
        let Some((id, matches)) = rest.next() else {
            page.next = None;
            return page;
        };
        scanned += 1;
        page.next = Some(DeviceId::parse(id).unwrap());
        page.devices.extend(matches.then(|| found(id)));
    }
    page
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn pages_over_shards_list_every_device_once_in_order(
        devices in proptest::collection::btree_map("[a-c]{1,4}", (0..4usize, any::<bool>()), 0..60),
        limit in 1..8usize,
        part in 1..8usize,
        scanned_max in 1..10usize,
        is_filtered in any::<bool>(),
    ) {
        let mut shards: BTreeMap<usize, Vec<(String, bool)>> = (0..4).map(|shard| (shard, Vec::new())).collect();
        for (id, (shard, matches)) in &devices {
            shards.get_mut(shard).unwrap().push((id.clone(), *matches || !is_filtered));
        }
        let (mut listed, mut after, mut requests) = (Vec::new(), None, 0);
        loop {
            let pages = shards.values().map(|ids| page(ids, after.as_ref(), part.min(limit), scanned_max)).collect();
            let merged = merge(pages, limit);
            prop_assert!(merged.devices.len() <= limit);
            prop_assert!(is_filtered || merged.next.is_none() || !merged.devices.is_empty());
            listed.extend(merged.devices.into_iter().map(|device| device.view.id.as_str().to_owned()));
            requests += 1;
            prop_assert!(requests <= devices.len() * 2 + 2, "pagination does not terminate");
            match merged.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        let matches = devices.into_iter().filter(|(_, (_, matches))| *matches || !is_filtered);
        let expected: Vec<String> = matches.map(|(id, _)| id).collect();
        prop_assert_eq!(listed, expected);
    }
}
