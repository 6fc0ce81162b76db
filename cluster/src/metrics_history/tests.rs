//! Retention, rollups and persistence of the metrics history.

use super::HistoryTier::{Detail, Rollup};
use super::*;

fn samples(secs: impl IntoIterator<Item = u64>) -> Vec<ResourceSample> {
    let sample = |secs| ResourceSample {
        load: MetricsSample {
            at: Timestamp(secs * 1_000),
            connections: 60,
            ..MetricsSample::default()
        },
        disk_free_bytes: Some(secs),
        fsync_p99_secs: Some(secs as f64),
    };
    secs.into_iter().map(sample).collect()
}

fn empty() -> (tempfile::TempDir, MetricsHistory) {
    let dir = tempfile::tempdir().unwrap();
    let history = MetricsHistory::load(dir.path());
    (dir, history)
}

#[test]
fn retention_is_bounded_by_count_and_age() {
    let (_dir, history) = empty();
    let detail = history.tier(Detail);
    detail.merge(1, &samples(0..362));
    detail.merge(2, &samples([5]));
    assert_eq!(detail.after(1, None), samples(2..362));
    history.roll_up(Timestamp(3_960_000));
    assert_eq!((detail.nodes(), detail.after(1, None)), (vec![1], samples([360, 361])));
}

#[test]
fn a_peer_that_lost_its_samples_does_not_erase_the_copy() {
    let (_dir, history) = empty();
    for part in [samples([10, 20]), samples([20, 30]), Vec::new(), samples([50])] {
        history.tier(Detail).merge(2, &part);
    }
    assert_eq!(history.tier(Detail).after(2, None), samples([10, 20, 30, 50]));
}

#[test]
fn rollups_count_a_failover_once_and_keep_the_worst_values() {
    let (_dir, history) = empty();
    history.tier(Detail).merge(1, &samples((0..100).step_by(10)));
    history.tier(Detail).merge(2, &samples((100..300).step_by(10)));
    assert!(!history.roll_up(Timestamp(299_000)));
    assert!(history.roll_up(Timestamp(300_000)));
    // A rollup stays when its samples expire one by one.
    assert!(!history.roll_up(Timestamp(3_800_000)) && !history.roll_up(Timestamp(3_810_000)));
    let [first, second] = [1, 2].map(|node| history.tier(Rollup).after(node, None)[0]);
    assert_eq!(first.load.connections + second.load.connections, 60);
    assert_eq!(
        (second.disk_free_bytes, second.fsync_p99_secs),
        (Some(100), Some(290.0))
    );
}

#[test]
fn eight_days_survive_a_restart_a_wrong_clock_and_a_corrupt_detail_file() {
    let (dir, history) = empty();
    for hour in 0..240 {
        history
            .tier(Detail)
            .merge(1, &samples((hour * 3_600..(hour + 1) * 3_600).step_by(10)));
        history.roll_up(Timestamp((hour + 1) * 3_600_000));
    }
    for tier in [Detail, Rollup] {
        history.tier(tier).save(dir.path()).unwrap();
        assert_eq!(
            MetricsHistory::load(dir.path()).tier(tier).after(1, None),
            history.tier(tier).after(1, None)
        );
    }
    std::fs::write(dir.path().join(Detail.file()), b"nonsense").unwrap();
    let loaded = MetricsHistory::load(dir.path());
    assert!(loaded.tier(Detail).nodes().is_empty());
    loaded.roll_up(Timestamp(0));
    let rollups = loaded.tier(Rollup).after(1, None);
    assert_eq!(
        (rollups.len(), rollups[0].load.at),
        (8 * 288, Timestamp(2 * 86_400_000))
    );
}
