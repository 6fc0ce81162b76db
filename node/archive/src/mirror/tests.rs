//! Tests the decisions of both stamps on manifests in memory.

use std::sync::Arc;

use actors::id::ShardId;
use actors::time::Timestamp;
use cluster::api::FeedExtent;
use cluster::catalog::stamps::ReplicationPhase::{self, Active, Copying, Fenced, Standby};
use cluster::catalog::stamps::{FailoverRecord, TenantReplication};
use worker_protocol::file::DataFile;
use worker_protocol::row::MessageRow;

use super::adoption::may_have_recovered_rows;
use super::copy::Installation;
use super::gap::query_notice;
use super::identity::RecoveredRows;
use super::merge::{is_ambiguous, MergeSource};
use super::plan::{local_record, merge_groups, Continuation, CopyPlan};
use super::rollups::{DaySpan, UnsharedRollups};
use super::state::{ArchiveFacts, MirrorState};
use crate::error::ArchiveError;
use crate::manifest::{Manifest, ManifestHeader, ShardPosition};

fn replication(phase: ReplicationPhase, epoch: u64) -> TenantReplication {
    TenantReplication {
        revision: 1,
        confirmed_revision: 0,
        peer: "us".into(),
        epoch,
        phase,
        since: Timestamp(epoch),
        timeline: 1,
        witness: None,
        failover: None,
        verify_from: Timestamp(0),
    }
}

/// A raw file of one day with one value per row. `number` is also its time of creation.
fn file(number: u64, rows: u64) -> DataFile {
    let mut file = DataFile {
        path: format!("telemetry/data/default/1970-01-01/{number:013}-{number:016x}.parquet"),
        policy: "default".into(),
        created_ms: number,
        ..DataFile::default()
    };
    (file.stats.rows, file.stats.values) = (rows, rows);
    file
}

fn copy_of(file: &DataFile) -> DataFile {
    local_record(file, 999_999).unwrap()
}

fn at_offset(offset: u64) -> ShardPosition {
    ShardPosition {
        offset,
        ..ShardPosition::default()
    }
}

fn manifest(files: impl IntoIterator<Item = DataFile>) -> Manifest {
    let mut manifest = Manifest {
        header: Some(ManifestHeader {
            mirror: Some(MirrorState::default()),
            ..ManifestHeader::default()
        }),
        positions: [(ShardId(0), at_offset(10))].into(),
        ..Manifest::default()
    };
    manifest.files.extend(files.into_iter().map(Arc::new));
    manifest
}

fn stage(manifest: &mut Manifest, file: &DataFile) {
    let copy = copy_of(file);
    manifest.staged.insert(copy.path.clone(), Arc::new(copy));
}

#[test]
fn a_standby_transfers_only_the_files_of_which_it_has_no_copy() {
    let rolled_up = DataFile {
        rolled_up_ms: vec![60],
        ..file(2, 1)
    };
    let active = manifest([file(1, 1), rolled_up.clone(), file(3, 1), file(4, 1)]);
    let mut own = manifest([copy_of(&file(1, 1)), copy_of(&file(2, 1)), file(5, 1)]);
    stage(&mut own, &file(3, 1));
    stage(&mut own, &file(6, 1));
    let expected = CopyPlan {
        missing: vec![Arc::new(file(4, 1))],
        remove: vec![file(5, 1).path],
        add: vec![copy_of(&rolled_up), copy_of(&file(3, 1))],
        unstage: vec![copy_of(&file(6, 1)).path],
    };
    assert_eq!(CopyPlan::new(&own, &active), expected);
}

#[test]
fn files_are_installed_only_where_the_feed_continues_them() {
    let (active, second) = (manifest([]), ShardId(1));
    let accepted = || Continuation::From([(second, at_offset(10))].into());
    // The standby's feed, and the end of the active stamp's. The files end at offset 10.
    for (oldest, end, active_end, expected) in [
        (0, 10, 30, accepted()),
        (10, 20, 30, accepted()),
        (11, 20, 30, Continuation::NeedsFlush),
        (0, 9, 30, Continuation::FeedIsBehind),
        (0, 9, 9, accepted()),
        (0, 8, 9, Continuation::FeedIsBehind),
    ] {
        let (applied, ends) = ((0, 0), [(ShardId(0), active_end)].into());
        let extents = [(second, FeedExtent { oldest, end, applied })].into();
        assert_eq!(Continuation::new(&active, &ends, &extents), expected);
        let without_position = Continuation::new(&Manifest::default(), &ends, &extents);
        assert_eq!(without_position, Continuation::NeedsFlush);
    }
}

#[test]
fn an_installation_never_shows_a_row_twice_and_announces_missing_ones() {
    for (files, is_atomic) in [(3, true), (5_000, false)] {
        let (record, active) = (replication(Standby, 0), manifest((0..files).map(|n| file(n, 1))));
        let mut own = manifest((files..2 * files).map(|n| file(n, 1)));
        active.files.values().for_each(|file| stage(&mut own, file));
        let mut installation = Installation {
            record: &record,
            active: &active,
            positions: [(ShardId(0), at_offset(20))].into(),
            deletion_changes: 1,
        };
        let after_an_erasure = installation.next_records(&own, 7);
        assert!(matches!(after_an_erasure, Err(ArchiveError::Conflict)));
        installation.deletion_changes = 0;
        let mut commits = 0;
        while let Some(records) = installation.next_records(&own, 7).ok().filter(|it| !it.is_empty()) {
            own.load(&records).unwrap();
            let copies = own.files.values().filter(|file| file.created_ms < files).count();
            assert!(copies == 0 || (copies == own.files.len() && own.positions == installation.positions));
            assert_eq!(query_notice(&own, &record).is_none(), copies as u64 == files);
            commits += 1;
        }
        assert_eq!((commits == 1, own.staged.len()), (is_atomic, 0));
        assert!(own.mirror().unwrap().is_synced(&record));
    }
}

#[test]
fn the_active_stamp_reads_only_files_that_may_have_other_rows() {
    let rollup = DataFile {
        every_ms: Some(60),
        ..file(3, 9)
    };
    // The other stamp's files, the time up to which they are known, the files to read, and whether rows have expired.
    for (case, theirs, known_until_ms, expected) in [
        ("a copy", vec![copy_of(&file(1, 5))], 0, None),
        ("archived by itself", vec![file(2, 5)], 0, None),
        ("a tail", vec![copy_of(&file(1, 5)), file(2, 1)], 0, Some((1, false))),
        ("copied and replaced since", vec![file(2, 9)], 3, None),
        ("only a rollup", vec![rollup], 0, Some((0, true))),
    ] {
        let (own, other) = (manifest([file(1, 5)]), manifest(theirs));
        let group = merge_groups(&own, &other, known_until_ms).pop();
        let found = group.map(|group| (group.unknown.len(), group.has_expired_rows));
        assert_eq!(found, expected, "{case}");
    }
}

#[test]
fn a_merge_warns_unless_one_stamp_has_all_earlier_values() {
    let state = |took_over_ms, is_partial: bool| MirrorState {
        epoch: 1,
        took_over_ms,
        is_partial,
        has_been_complete: !is_partial,
        ..MirrorState::default()
    };
    let (complete, partial, idle) = (state(Some(5), false), state(Some(5), true), state(None, false));
    let unshared = |policy: &str, day| MirrorState {
        unshared: UnsharedRollups {
            is_unknown: false,
            days: [(policy.to_owned(), DaySpan(day, day))].into(),
        },
        ..idle.clone()
    };
    // The last flags: the other stamp has archived all earlier messages, and the result.
    for (case, own, theirs, is_complete, expected) in [
        ("a failback", &complete, idle.clone(), false, false),
        (
            "a tail that was rolled up",
            &complete,
            unshared("default", 0),
            false,
            true,
        ),
        (
            "the same on another day",
            &complete,
            unshared("default", 3),
            false,
            false,
        ),
        (
            "the same in another policy",
            &complete,
            unshared("other", 0),
            false,
            false,
        ),
        ("an early switchover", &partial, idle.clone(), true, false),
        ("an early failover", &partial, idle.clone(), false, true),
        ("an adopted folder", &idle, idle.clone(), false, true),
        ("a new standby", &idle, state(None, true), false, false),
    ] {
        let (ours, other) = (manifest([file(1, 5)]), manifest([file(2, 1)]));
        let (group, state) = (merge_groups(&ours, &other, 0).remove(0), &theirs);
        let source = MergeSource::Peer { state, is_complete };
        assert_eq!(is_ambiguous(own, source, &group), expected, "{case}");
    }
}

/// Each step is a phase, an epoch, and what happens in it: `s` the standby becomes complete, `h` its feed has a hole,
/// `f` the epoch began with a failover.
#[test]
fn each_sequence_of_roles_leaves_the_right_work() {
    let synced = (Standby, 0, "s");
    // Whether history may be missing, rows may be there twice, and the other stamp's files must be merged.
    for (steps, expected) in [
        (vec![(Standby, 0, "")], (true, false, true)),
        (vec![synced, (Active, 1, "")], (false, false, false)),
        (vec![synced, (Active, 1, "f")], (false, false, true)),
        (vec![(Standby, 0, ""), (Active, 1, "")], (true, true, true)),
        (vec![synced, (Standby, 0, "h"), (Active, 1, "f")], (true, true, true)),
        (vec![synced, (Copying, 0, ""), (Standby, 0, "")], (false, false, true)),
        (
            vec![(Active, 0, ""), (Fenced, 1, ""), (Active, 2, "f")],
            (false, true, true),
        ),
        (
            vec![(Active, 0, ""), (Fenced, 1, ""), (Standby, 1, "s")],
            (false, false, true),
        ),
        (vec![(Active, 2, "")], (false, true, true)),
    ] {
        let mut state = None;
        for (phase, epoch, events) in steps.clone() {
            let mut record = replication(phase, epoch);
            record.failover = events.contains('f').then_some(FailoverRecord {
                epoch,
                at: Timestamp(0),
                lag_ms: 0,
                is_recovered: true,
            });
            let facts = ArchiveFacts {
                has_positions: true,
                has_hole: events.contains('h'),
                now_ms: 1,
            };
            let next = MirrorState::observe(state.as_ref(), &record, facts);
            let next = state.insert(next);
            if events.contains('s') {
                next.source = Some(("other".into(), 0));
                next.set_synced(&record, Some(&MirrorState::default()));
            }
        }
        let state = state.unwrap();
        let work = (
            state.is_partial,
            state.unchecked_from_ms.is_some(),
            state.merged.is_none(),
        );
        assert_eq!(work, expected, "{steps:?}");
    }
}

/// The tenant has switched over before either archive had a state or a position.
#[test]
fn a_merge_with_the_former_active_stamp_completes_the_history() {
    for (case, confirmed_revision, is_partial) in [("the former active stamp", 1, false), ("a new standby", 0, true)] {
        let standby = TenantReplication {
            confirmed_revision,
            ..replication(Standby, 1)
        };
        let mut active = MirrorState::observe(None, &replication(Active, 1), ArchiveFacts::default());
        active.set_merged(&MirrorState::observe(None, &standby, ArchiveFacts::default()));
        assert_eq!(active.is_partial, is_partial, "{case}");
    }
}

#[test]
fn only_the_original_of_a_recovered_message_is_removed() {
    let original = MessageRow {
        device: "meter".into(),
        enqueued_at: 1_800_000_000_123,
        payload: b"1".to_vec(),
        ..MessageRow::default()
    };
    let recovered = MessageRow {
        seq: 1 << 40,
        enqueued_at: original.enqueued_at + 60_000,
        device_time: Some(original.enqueued_at),
        properties: vec![("hf-recovered".into(), Timestamp(1_800_000_000_123).to_string())],
        ..original.clone()
    };
    let sent_again = MessageRow {
        enqueued_at: original.enqueued_at + 1,
        ..original.clone()
    };
    let (rows, mut found) = ([original, recovered, sent_again], RecoveredRows::default());
    rows.iter().for_each(|row| found.add(row));
    let scope = found.originals();
    assert_eq!(rows.map(|row| (scope.matches)(&row)), [true, false, false]);
    assert_eq!(scope.time.start, 1_800_000_000_000);
}

#[test]
fn an_adopted_archive_is_partial_until_it_has_the_rows_of_the_other_stamp() {
    let stored = MirrorState {
        has_been_complete: true,
        ..MirrorState::default()
    };
    for (phase, epoch, expected) in [
        (Standby, 0, false),
        (Standby, 1, true),
        (Fenced, 1, true),
        (Active, 1, false),
    ] {
        let record = replication(phase, epoch);
        assert_eq!(may_have_recovered_rows(Some(&stored), &record), expected, "{phase:?}");
    }
    for (phase, took_over_ms) in [(Active, Some(9)), (Standby, None)] {
        let record = replication(phase, 2);
        let adopted = MirrorState::awaiting_merge(None, &record, 9);
        let mut state = MirrorState::observe(Some(&adopted), &record, ArchiveFacts::default());
        assert_eq!((state.is_partial, state.took_over_ms), (true, took_over_ms));
        if phase == Active {
            state.set_merged(&stored);
        } else {
            state.set_synced(&record, Some(&stored));
        }
        assert!(!state.is_partial);
    }
}

#[test]
fn a_standby_is_incomplete_after_the_active_stamp_has_adopted_files() {
    let active = MirrorState {
        id: "a".into(),
        ..MirrorState::default()
    };
    let standby = MirrorState {
        synced_since_ms: Some(1),
        source: Some((active.id.clone(), 0)),
        ..MirrorState::default()
    };
    assert!(!standby.is_synced_with_other(Some(&active)));
    assert!(standby.is_synced_with_other(Some(&active.adopted())));
    assert!(standby.is_synced_with_other(None));
}

#[test]
fn a_merge_is_expected_before_the_takeover_is_observed() {
    let mut state = MirrorState::default();
    assert_eq!([0, 1].map(|epoch| state.awaits_merge(epoch)), [false, true]);
    (state.epoch, state.took_over_ms) = (1, Some(5));
    assert!(state.awaits_merge(1));
    state.set_merged(&MirrorState::default());
    assert!(!state.awaits_merge(1));
}
