//! Tests that retention by size deletes the oldest telemetry of all replicas, and no more than it must.

use std::time::Duration;

use actors::time::{ClockSteps, Timestamp};

use crate::feed::ShardCommand;
use crate::payload::PAYLOAD_FEED;
use crate::shard::due::DueSweeper;
use crate::shard::expiry::TelemetryExpiry;
use crate::shard::size_limit::{SizeCutoff, TelemetrySurvey};
use crate::testing::applied::{commit, entry, replica, AppliedReplica};
use crate::testing::fleet::{payload, TestFleet};

const START: Timestamp = Timestamp(100_000_000_000);
/// Long after the last message, so that the rate is far from constant.
const NOW: Timestamp = Timestamp(START.0 + 86_400_000);

struct SizedShard {
    fleet: TestFleet,
    replicas: [AppliedReplica; 1],
    sweeps: DueSweeper,
}

impl SizedShard {
    /// Stores 1,000 bytes at each of these seconds after the start.
    fn new(seconds: impl IntoIterator<Item = u64>) -> Self {
        let mut fleet = TestFleet::default();
        let mut replicas = [replica()];
        commit(
            &mut replicas,
            &entry(PAYLOAD_FEED, &ShardCommand::EnableMetering(START)),
        );
        for second in seconds {
            fleet.now = START.plus_millis(second * 1_000);
            commit(
                &mut replicas,
                &fleet.report(&format!("meter-{}", second % 3), vec![0; 1_000]),
            );
        }
        let sweeps = DueSweeper::default();
        Self {
            fleet,
            replicas,
            sweeps,
        }
    }

    /// Returns the number of trims.
    fn sweep(&mut self, cutoff: Option<SizeCutoff>) -> usize {
        let expiry = TelemetryExpiry::new(NOW, ClockSteps::default(), Duration::from_secs(30 * 86_400));
        let due = self
            .sweeps
            .sweep(&self.replicas[0].0, expiry.with_cutoff(cutoff))
            .unwrap();
        for (key, command) in &due {
            commit(
                &mut self.replicas,
                &payload(&[self.fleet.decide(key, command).unwrap()]),
            );
        }
        due.len()
    }
}

fn check(shards: &[SizedShard], bytes_max: u64) -> (u64, Option<SizeCutoff>) {
    let survey = TelemetrySurvey {
        replicas: shards
            .iter()
            .map(|shard| shard.replicas[0].0.pinned().unwrap())
            .collect(),
        is_cancelled: &|| false,
    };
    let retained = survey.measure().unwrap();
    (retained.payload_bytes, survey.cutoff(retained, bytes_max, NOW).unwrap())
}

#[test]
fn uneven_shards_within_the_limit_lose_nothing() {
    let shards = [SizedShard::new(0..99), SizedShard::new([5])];
    assert_eq!(check(&shards, 100_000), (100_000, None));
}

#[test]
fn only_the_oldest_messages_are_deleted_even_if_a_shard_lags() {
    let mut shards = [
        SizedShard::new(0..10),
        SizedShard::new(10..90),
        SizedShard::new(90..100),
    ];
    let (_, cutoff) = check(&shards, 80_000);
    assert!(cutoff.unwrap().is_urgent);
    assert!((0..3).all(|_| shards[1].sweep(None) == 0) && shards[1].sweeps.is_idle());
    assert_eq!([shards[1].sweep(cutoff), shards[2].sweep(cutoff)], [3, 0]);

    let (bytes, repeated) = check(&shards, 80_000);
    assert_eq!(bytes, 85_000);
    assert_eq!(shards.each_mut().map(|shard| shard.sweep(repeated)), [3, 0, 0]);
    assert_eq!(check(&shards, 80_000), (75_000, None));
}

#[test]
fn one_old_message_does_not_stall_retention() {
    let mut shards = [SizedShard::new([0]), SizedShard::new(86_000..86_080)];
    let (_, cutoff) = check(&shards, 80_000);
    assert_eq!(shards.each_mut().map(|shard| shard.sweep(cutoff)), [1, 3]);
    assert_eq!(check(&shards, 80_000), (75_000, None));
}
