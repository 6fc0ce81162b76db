//! Tests that audit chains are appended, trimmed and read consistently, and that verification detects every
//! modification.

use std::sync::Arc;

use actors::audit::{AuditOrigin, AuditRetention};
use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;
use proptest::prelude::*;

use super::verify::{AuditChainVerifier, ChainViolation, ChainViolationKind, HashedAuditRecord};
use super::*;

const CHAIN: ChainId = ChainId {
    tenant: TenantId::DEFAULT,
    shard: ShardId(7),
    lane: AuditChainKind::Changes,
};

fn record(seq: u64, text: &str) -> AuditRecord {
    let by = AuditOrigin {
        who: "token:0123456789ab".into(),
        name: "ci".into(),
        from: "127.0.0.1".into(),
        node: 2,
        what: "PATCH /api/v1/devices/{id}/twin".into(),
        detail: String::new(),
    };
    let details = ("device lamp".to_owned(), String::new(), text.to_owned());
    AuditRecord {
        seq,
        ..AuditRecord::of(AuditRecordKind::Changed, by, Timestamp(1_000 + seq), details)
    }
}

/// A valid chain of the records `first..=last`.
fn chain(first: u64, last: u64) -> (AuditChainHead, Vec<HashedAuditRecord>) {
    let anchor = if first == 1 { GENESIS } else { [9; 32] };
    let mut before = anchor;
    let records = (first..=last).map(|seq| {
        let record = record(seq, &format!("{{\"n\":{seq}}}"));
        let hash = record.hash(CHAIN, &before);
        let entry = HashedAuditRecord { record, before, hash };
        before = hash;
        entry
    });
    let records: Vec<HashedAuditRecord> = records.collect();
    let head = AuditChainHead {
        first,
        anchor,
        last,
        hash: records.last().map_or(anchor, |entry| entry.hash),
    };
    (head, records)
}

fn check(
    head: AuditChainHead,
    records: &[HashedAuditRecord],
    checkpoints: &[(u64, AuditHash)],
) -> Result<(), ChainViolation> {
    let mut checker = AuditChainVerifier::new(CHAIN, head, checkpoints.to_vec());
    for entry in records {
        checker.verify_next(entry);
    }
    checker.finish()
}

fn first_violation(head: AuditChainHead, records: &[HashedAuditRecord]) -> (u64, ChainViolationKind) {
    let fault = check(head, records, &[]).unwrap_err();
    (fault.seq, fault.kind)
}

#[test]
fn violations_are_classified() {
    let (head, intact) = chain(1, 9);
    assert_eq!(check(head, &intact, &[]), Ok(()));

    let mut edited = intact.clone();
    edited[3].record.who = "token:ffffffffffff".into();
    assert_eq!(first_violation(head, &edited), (4, ChainViolationKind::Edited));

    let mut dropped = intact.clone();
    dropped.drain(2..5);
    assert_eq!(
        first_violation(head, &dropped),
        (3, ChainViolationKind::Dropped { through: 5 })
    );

    let mut swapped = intact.clone();
    swapped.swap(4, 5);
    assert_eq!(
        first_violation(head, &swapped),
        (5, ChainViolationKind::Reordered { found: 6 })
    );

    let mut repeated = intact.clone();
    repeated.insert(6, intact[2].clone());
    assert_eq!(first_violation(head, &repeated), (3, ChainViolationKind::Repeated));

    assert_eq!(
        first_violation(head, &intact[..7]),
        (7, ChainViolationKind::Truncated { last: 9 })
    );
    assert_eq!(
        first_violation(head, &intact[1..]),
        (1, ChainViolationKind::Dropped { through: 1 })
    );

    // If the hash is recomputed too, the link from the next record breaks.
    let mut rewritten = intact.clone();
    rewritten[3].record.after = "{}".into();
    rewritten[3].hash = rewritten[3].record.hash(CHAIN, &rewritten[3].before);
    assert_eq!(first_violation(head, &rewritten), (5, ChainViolationKind::Rewritten));

    let empty = AuditChainHead {
        first: 1,
        ..AuditChainHead::default()
    };
    assert_eq!(check(empty, &[], &[]), Ok(()));
    assert_eq!(first_violation(empty, &intact[..1]), (1, ChainViolationKind::PastHead));
}

/// A rewrite of the entire chain, including hashes and head, is detected by a verifier that saved one earlier hash.
#[test]
fn rewritten_chain_is_detected_by_a_checkpoint() {
    let (_, original) = chain(1, 9);
    let checkpoints = [(5, original[4].hash)];
    let mut before = GENESIS;
    let mut records = original;
    for entry in &mut records {
        if entry.record.seq == 2 {
            entry.record.after = "{}".into();
        }
        entry.before = before;
        entry.hash = entry.record.hash(CHAIN, &before);
        before = entry.hash;
    }
    let head = AuditChainHead {
        first: 1,
        anchor: GENESIS,
        last: 9,
        hash: before,
    };
    assert_eq!(
        check(head, &records, &[]),
        Ok(()),
        "the rewritten chain is internally consistent"
    );
    let fault = check(head, &records, &checkpoints).unwrap_err();
    assert_eq!((fault.seq, fault.kind), (5, ChainViolationKind::CheckpointMismatch));
    // The chain cannot be shorter than it was known to be either.
    let (head, records) = chain(1, 4);
    let fault = check(head, &records, &checkpoints).unwrap_err();
    assert_eq!((fault.seq, fault.kind), (4, ChainViolationKind::Truncated { last: 5 }));
    // It also cannot start after the saved hash, as if that record had only been trimmed.
    let (intact, records) = chain(1, 9);
    let starts_late = AuditChainHead {
        first: 7,
        anchor: records[5].hash,
        ..intact
    };
    assert_eq!(check(starts_late, &records[6..], &[(6, records[5].hash)]), Ok(()));
    let fault = check(starts_late, &records[6..], &checkpoints).unwrap_err();
    assert_eq!(
        (fault.seq, fault.kind),
        (7, ChainViolationKind::CheckpointTooOld { checkpoint: 5 })
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    /// Applies one change: to any field, to the order, or to the number of records.
    #[test]
    fn any_single_change_is_detected(
        first in 1u64..4, len in 1u64..12, at in any::<prop::sample::Index>(), to in any::<prop::sample::Index>(),
        field in 0usize..16, kind in 0usize..4,
    ) {
        let (head, intact) = chain(first, first + len - 1);
        prop_assert_eq!(check(head, &intact, &[]), Ok(()));
        let mut records = intact.clone();
        let (at, to) = (at.index(records.len()), to.index(records.len()));
        match kind {
            0 => edit(&mut records[at], field),
            1 => { records.remove(at); }
            2 => records.swap(at, to),
            _ => records.truncate(at),
        }
        if records != intact {
            let fault = check(head, &records, &[]);
            prop_assert!(fault.is_err(), "{records:?}");
        }
    }

    /// This lets a search avoid holding the pages of all groups.
    #[test]
    fn incremental_merge_equals_single_merge(
        chains in proptest::collection::vec((0u64..8, 1u64..4, any::<bool>()), 1..6),
        limit in 1u32..12,
    ) {
        let pages = (0..).zip(chains).map(|(shard, (count, spacing, has_more))| {
            let chain = ChainId { shard: ShardId(shard), ..CHAIN };
            let records = (1..=count).map(|seq| (chain, record(seq * spacing, ""), GENESIS));
            let records: Vec<_> = records.collect();
            let last = records.last().filter(|_| has_more);
            let next = last.map(|(chain, record, _)| AuditCursor { at: record.at, chain: *chain, seq: record.seq });
            AuditSearchResult { records, next }
        });
        let pages: Vec<AuditSearchResult> = pages.collect();
        let merge = |parts| merge(parts, limit, AuditOrder::OldestFirst);
        let merged_together = merge(pages.clone());
        let found = pages.into_iter().fold(AuditSearchResult::default(), |found, page| merge(vec![found, page]));
        prop_assert_eq!(found, merged_together);
    }

    #[test]
    fn chain_names_round_trip(tenant in any::<u32>(), shard in any::<u16>(), lane in 0u8..2) {
        let lane = AuditChainKind::from_number(lane).unwrap();
        let shard = if lane == AuditChainKind::Refusals { ShardId::CATALOG } else { ShardId(shard) };
        let chain = ChainId { tenant: TenantId(tenant), shard, lane };
        prop_assert_eq!(chain.to_string().parse(), Ok(chain));
    }
}

fn edit(entry: &mut HashedAuditRecord, field: usize) {
    let record = &mut entry.record;
    match field {
        0 => record.seq += 1,
        1 => record.at.0 += 1,
        2 => record.kind = AuditRecordKind::Refused,
        3 => record.who.push('x'),
        4 => record.name.clear(),
        5 => record.from = "10.0.0.1".into(),
        6 => record.node += 1,
        // Moving a character between fields is detected, because lengths are hashed too.
        7 => {
            let moved = record.what.remove(0);
            record.from.push(moved);
        }
        8 => record.object.push(' '),
        9 => record.before.push('0'),
        10 => record.after.push(' '),
        11 => record.count += 1,
        12 => record.since.0 -= 1,
        13 => record.until.0 += 1,
        14 => entry.before[7] ^= 1,
        _ => entry.hash[31] ^= 128,
    }
}

#[test]
fn chains_have_one_spelling() {
    for bad in ["", "1", "1-", "-1", "01-1", "1-01", "1-65535", "1-x", "1-1-1", "+1-2"] {
        assert_eq!(bad.parse::<ChainId>(), Err(InvalidChainId), "{bad}");
    }
    assert_eq!("1-7".parse(), Ok(CHAIN));
}

mod stored {
    use super::*;
    use crate::audit::chains::AuditChains;
    use crate::background::BackgroundWorker;
    use crate::raft::machine::{GroupShared, RowWriter};
    use crate::storage::memory::MemoryState;
    use crate::storage::StateStore;

    /// The state of a Raft group that contains only audit chains.
    struct AuditChainFixture {
        shared: GroupShared,
        store: Arc<dyn StateStore>,
        chains: AuditChains,
    }

    impl AuditChainFixture {
        fn new() -> Self {
            let store: Arc<dyn StateStore> = Arc::new(MemoryState::new());
            let background = Arc::new(BackgroundWorker::start("test").unwrap());
            let shared = GroupShared::open(ShardId(7), store.clone(), background.clone(), background).unwrap();
            Self {
                chains: AuditChains::new(store.clone(), ShardId(7)),
                shared,
                store,
            }
        }

        fn add(&mut self, at: u64, retention: AuditRetention) {
            let record = AuditRecord {
                at: Timestamp(at),
                ..record(0, &format!("{{\"at\":{at}}}"))
            };
            let chains = &mut self.chains;
            let chain_key = (TenantId::DEFAULT, AuditChainKind::Changes);
            RowWriter::collect(self.shared.space(), |rows| {
                chains.append(chain_key, record, retention, rows)
            })
            .and_then(|batch| self.store.write(batch))
            .unwrap();
        }

        fn flush(&mut self) {
            let chains = &mut self.chains;
            RowWriter::collect(self.shared.space(), |rows| {
                chains.drain(rows);
                Ok(())
            })
            .and_then(|batch| self.store.write(batch))
            .unwrap();
        }

        /// Verifies the chain, and returns its head and the seqs of all retained records.
        fn verify_all(&mut self) -> (AuditChainHead, Vec<u64>) {
            self.flush();
            let (mut after, mut records) = (0, Vec::new());
            let head = loop {
                let page = page(&self.shared, CHAIN, after, 3).unwrap();
                let mut before = page.before;
                let Some((last, _)) = page.records.last() else {
                    break page.head;
                };
                after = last.seq;
                for (record, hash) in page.records {
                    records.push(HashedAuditRecord { record, before, hash });
                    before = hash;
                }
            };
            check(head, &records, &[]).unwrap();
            (head, records.into_iter().map(|entry| entry.record.seq).collect())
        }
    }

    const LONG_RETENTION: AuditRetention = AuditRetention {
        records_max: 1_000,
        age_secs: 1_000,
    };

    #[test]
    fn chain_continues_after_restart() {
        let mut fixture = AuditChainFixture::new();
        for at in 1..=5 {
            fixture.add(at, LONG_RETENTION);
        }
        fixture.flush();
        fixture.chains = AuditChains::new(fixture.store.clone(), ShardId(7));
        fixture.add(6, LONG_RETENTION);
        assert_eq!(fixture.verify_all().1, [1, 2, 3, 4, 5, 6]);
        assert_eq!(heads(&fixture.shared, &[TenantId(2)]).unwrap(), []);
        let (chain, head) = heads(&fixture.shared, &[TenantId::DEFAULT]).unwrap()[0];
        assert_eq!((chain, head.first, head.last), (CHAIN, 1, 6));
    }

    /// A leader whose clock is behind its predecessor's does not make the times decrease.
    #[test]
    fn chain_times_never_decrease() {
        let mut fixture = AuditChainFixture::new();
        for at in [50, 40, 60] {
            fixture.add(at, LONG_RETENTION);
        }
        fixture.flush();
        let page = page(&fixture.shared, CHAIN, 0, 10).unwrap();
        let times: Vec<u64> = page.records.iter().map(|(record, _)| record.at.0).collect();
        assert_eq!(times, [50, 50, 60]);
    }

    #[test]
    fn trimmed_chain_still_verifies() {
        for flushes in [false, true] {
            let short_retention = AuditRetention {
                records_max: 16,
                age_secs: 1_000,
            };
            let mut fixture = AuditChainFixture::new();
            for at in 1..=100 {
                fixture.add(at, short_retention);
                if flushes {
                    fixture.flush();
                }
            }
            let (head, retained) = fixture.verify_all();
            assert_eq!((head.last, retained.last()), (100, Some(&100)));
            assert!((16..=17).contains(&retained.len()), "{retained:?}");
            assert!(head.anchor != GENESIS);
            // Append a record more than 1,000 s after all others.
            let oldest = head.first;
            fixture.add((oldest + 2) * 1000 + 1_000_000, short_retention);
            let (_, retained) = fixture.verify_all();
            assert_eq!(retained, [101], "all other records have expired");
        }
    }

    #[test]
    fn search_filters_and_paginates() {
        let mut fixture = AuditChainFixture::new();
        for at in 1..=20 {
            fixture.add(at * 10, LONG_RETENTION);
        }
        fixture.flush();
        let mut search = AuditSearch {
            tenants: vec![TenantId::DEFAULT],
            since: Some(Timestamp(45)),
            until: Some(Timestamp(181)),
            limit: 4,
            ..AuditSearch::default()
        };
        for (order, expected) in [
            (AuditOrder::OldestFirst, Vec::from_iter(5..=18)),
            (AuditOrder::NewestFirst, (5..=18).rev().collect()),
        ] {
            let mut seqs = Vec::new();
            loop {
                let found = find(&fixture.shared, &search, order).unwrap();
                assert!(found.records.len() <= 4);
                seqs.extend(found.records.iter().map(|(_, record, _)| record.seq));
                match found.next {
                    Some(next) => search.after = Some(next),
                    None => break,
                }
            }
            assert_eq!(seqs, expected);
            search.after = None;
        }
        for other in [
            AuditSearch {
                who: "config".into(),
                ..search.clone()
            },
            AuditSearch {
                object: "device lam".into(),
                ..search.clone()
            },
            AuditSearch {
                what: "DELETE".into(),
                ..search.clone()
            },
            AuditSearch {
                kind: Some(AuditRecordKind::Refused),
                ..search.clone()
            },
            AuditSearch {
                tenants: vec![CLUSTER],
                ..search.clone()
            },
        ] {
            assert_eq!(
                find(&fixture.shared, &other, AuditOrder::OldestFirst).unwrap(),
                AuditSearchResult::default()
            );
        }
    }

    /// Many pages of records share one timestamp, so the cursor must identify a record, not a time.
    #[test]
    fn records_with_equal_time_are_paginated() {
        const RECORDS: u64 = 12_000;
        let mut fixture = AuditChainFixture::new();
        let long_retention = AuditRetention {
            records_max: 100_000,
            ..LONG_RETENTION
        };
        (0..RECORDS).for_each(|_| fixture.add(7, long_retention));
        fixture.flush();
        let mut search = AuditSearch {
            tenants: vec![TenantId::DEFAULT],
            limit: 1000,
            ..AuditSearch::default()
        };
        let mut seqs = Vec::new();
        for _ in 0..RECORDS / 100 {
            let found = find(&fixture.shared, &search, AuditOrder::OldestFirst).unwrap();
            seqs.extend(found.records.iter().map(|(_, record, _)| record.seq));
            let Some(next) = found.next else { break };
            search.after = Some(next);
        }
        assert_eq!(seqs, (1..=RECORDS).collect::<Vec<_>>());
    }

    /// A row that was edited directly in the store, bypassing the log, is detected.
    #[test]
    fn edited_row_is_detected() {
        let mut fixture = AuditChainFixture::new();
        for at in 1..=5 {
            fixture.add(at, LONG_RETENTION);
        }
        fixture.flush();
        let key = fixture.shared.space().audit(TenantId::DEFAULT, 0, 3);
        let bytes = fixture.store.get(&key).unwrap().unwrap();
        let mut row: crate::audit::chains::AuditRow = actors::wire::codec::decode(&bytes).unwrap();
        row.record.who = "config".into();
        RowWriter::collect(fixture.shared.space(), |rows| {
            rows.put(key, actors::wire::codec::encode(&row));
            Ok(())
        })
        .and_then(|batch| fixture.store.write(batch))
        .unwrap();
        let page = page(&fixture.shared, CHAIN, 0, 10).unwrap();
        let mut before = page.before;
        let entry = page.records.into_iter().map(|(record, hash)| {
            let entry = HashedAuditRecord { record, before, hash };
            before = hash;
            entry
        });
        let records: Vec<HashedAuditRecord> = entry.collect();
        assert_eq!(first_violation(page.head, &records), (3, ChainViolationKind::Edited));
    }
}
