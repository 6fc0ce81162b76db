//! Tests of the delivery tracker.

use super::*;
use crate::payloads::SeededRng;

const SECOND: u64 = 1_000_000;

fn message(n: u64) -> PublishedMessage {
    (0, n, n as u32, n * SECOND, n * SECOND, true, false).into()
}

fn delivery(n: u64, at_us: u64) -> ConsumerDelivery {
    ConsumerDelivery {
        subject: 0,
        n: Some(n),
        digest: n as u32,
        at_us,
        member: None,
    }
}

#[test]
fn counts_are_the_same_for_any_interleaving_of_acknowledgements() {
    let cases: [(&[u64], [u64; 3]); 6] = [
        (&[1, 2, 3, 4], [0, 0, 0]),
        (&[], [4, 0, 0]),
        (&[1, 3], [2, 0, 0]),
        (&[1, 2, 3, 2, 3, 4], [0, 2, 0]),
        (&[1, 1, 3, 4], [1, 1, 0]),
        (&[1, 3, 2, 4], [0, 0, 1]),
    ];
    for seed in 0..200 {
        let mut rng = SeededRng::new(seed);
        for (deliveries, expected) in cases {
            let (mut tracker, mut messages) = (DeliveryTracker::new(100), (1..=4).map(message));
            for &n in deliveries {
                messages
                    .by_ref()
                    .take(rng.below(3) as usize)
                    .for_each(|it| tracker.published(it));
                tracker.delivered(ConsumerDelivery {
                    n: (seed < 100).then_some(n),
                    ..delivery(n, 5 * SECOND)
                });
                tracker.expire(5 * SECOND);
            }
            messages.for_each(|it| tracker.published(it));
            tracker.finish(9 * SECOND, true);
            let counts = tracker.counts;
            assert_eq!(
                [counts.lost, counts.duplicates, counts.reordered],
                expected,
                "seed {seed}: {deliveries:?}"
            );
            assert_eq!((counts.received + counts.lost, tracker.latency.len()), (4, 4));
        }
    }
}

#[test]
fn long_outage_is_latency_from_the_due_time_and_not_loss() {
    let mut tracker = DeliveryTracker::new(100);
    tracker.published(PublishedMessage {
        sent_us: 300 * SECOND,
        ..message(1)
    });
    tracker.expire(301 * SECOND);
    assert_eq!(tracker.expire(601 * SECOND).oldest_us(), 600 * SECOND);
    tracker.delivered(delivery(1, 601 * SECOND));
    assert_eq!((tracker.counts.lost, tracker.latency.max() / SECOND), (0, 600));
}

#[test]
fn steady_loss_and_duplication_are_counted_during_the_run_in_bounded_memory() {
    let mut tracker = DeliveryTracker::new(40);
    for n in 1..=10_000 {
        tracker.published(message(n));
        for _ in 0..n % 2 * 2 {
            tracker.delivered(delivery(n, n * SECOND));
        }
        tracker.expire(n * SECOND);
    }
    let counts = tracker.counts;
    assert!(
        counts.lost > 4_900 && counts.duplicates > 4_900 && counts.unverified == 0,
        "{counts:?}"
    );
}

#[test]
fn altered_message_is_lost_and_unacknowledged_message_is_not() {
    let mut tracker = DeliveryTracker::new(100);
    tracker.published(message(1));
    tracker.published(PublishedMessage {
        is_acked: false,
        ..message(2)
    });
    tracker.delivered(ConsumerDelivery {
        digest: 9,
        ..delivery(1, SECOND)
    });
    tracker.finish(9 * SECOND, true);
    assert_eq!(tracker.lost, [message(1)]);
}

#[test]
fn overflow_is_unverified_and_never_a_violation() {
    for is_published_first in [true, false] {
        let mut tracker = DeliveryTracker::new(3);
        for publishes in [is_published_first, !is_published_first] {
            (1..=5).for_each(|n| {
                if publishes {
                    tracker.published(message(n))
                } else {
                    tracker.delivered(delivery(n, 6 * SECOND))
                }
            });
        }
        tracker.finish(9 * SECOND, true);
        let counts = tracker.counts;
        assert!(
            counts.unverified > 0 && counts.lost + counts.duplicates == 0,
            "{counts:?}"
        );
    }
}

#[test]
fn unanswered_message_with_an_equal_payload_causes_no_loss() {
    let mut tracker = DeliveryTracker::new(100);
    tracker.published(PublishedMessage {
        is_acked: false,
        digest: 2,
        ..message(1)
    });
    tracker.published(message(2));
    tracker.delivered(ConsumerDelivery {
        n: None,
        ..delivery(2, 2 * SECOND)
    });
    tracker.finish(9 * SECOND, true);
    assert_eq!((tracker.counts.received, tracker.counts.lost), (1, 0));
}

#[test]
fn gaps_lag_and_undelivered_qos0_are_distinguished() {
    let mut tracker = DeliveryTracker::new(100);
    (1..=3).for_each(|n| tracker.published(message(n)));
    tracker.published(PublishedMessage {
        is_acked: false,
        is_qos0: true,
        ..message(4)
    });
    tracker.delivered(delivery(2, 2 * SECOND));
    assert_eq!(tracker.awaited(), 3);
    tracker.finish(9 * SECOND, true);
    let counts = tracker.counts;
    assert_eq!((counts.lost, counts.gaps, counts.undelivered_qos0), (2, 1, 1));
    let results = crate::consumer::ConsumerResults {
        counts,
        ..Default::default()
    };
    let checks = results.checks(&toml::from_str("end_to_end_p99 = '1h'").unwrap(), &Default::default());
    assert_eq!(checks.last().unwrap().status_label(), "NOT EVALUATED");
}
