//! Counts a message once if it fails first and arrives after a reconnect, and tells a restarted node when the outage
//! began (`docs/internals/adr/0148`).

use std::time::Duration;

use actors::level::Level;
use actors::time::Timestamp;
use cluster::requests::slos::SampleProbes;
use cluster::slo::history::SloHead;
use cluster::slo::{EventCounts, RecoveryCounts, RECOVERY_PERIOD};
use cluster::Cluster;
use futures::future::join_all;

use crate::cursors::HeadValue;

/// An abandoned message waits for its retry until the threshold, or at most for this time.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(60);
/// The time that a node needs to date and report a backlog.
const REPORT_DELAY: Duration = Duration::from_secs(9);
/// The time in which a node that responds reports the messages that a backlog on another node has replaced.
const MATCH_PERIOD: Duration = Duration::from_secs(20);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// Of the uptime.
const ASK_PERIOD: Duration = Duration::from_secs(60);

/// Asks the other nodes when the outage began that this one has returned from. They may have resumed without it.
pub async fn learn_disruptions(cluster: &Cluster) {
    let mut has_slo = cluster.meters().probes.has_ingest_slo.subscribe();
    if has_slo.wait_for(|it| *it).await.is_err() {
        return;
    }
    let mut answered = vec![cluster.gateway().node];
    while cluster.meters().uptime() < ASK_PERIOD {
        let mut nodes: Vec<_> = cluster.catalog().present().map(|(node, _)| node).collect();
        nodes.retain(|node| !answered.contains(node));
        if nodes.is_empty() || cluster.level() < Level::SLO_PROBES {
            return;
        }
        let answers = nodes.into_iter().map(async |node| {
            let since_evaluation = Duration::ZERO;
            let sample = cluster
                .rpc()
                .node(node, SampleProbes { since_evaluation }, ASK_TIMEOUT)
                .await;
            for (tenant, age) in sample.ok()?.disruptions {
                if let Some(meter) = cluster.meters().existing(tenant) {
                    meter.slis.note_disruption(age);
                }
            }
            Some(node)
        });
        answered.extend(join_all(answers).await.into_iter().flatten());
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}

/// Turns the good events that had waited on their devices into bad ones. Failures and downtime have already counted
/// some of these messages. Abandoned messages are charged later, and only if no backlog has replaced them.
pub fn reconcile(
    head: &mut SloHead,
    (at, threshold): (Timestamp, Duration),
    events: &mut EventCounts,
    recovery: RecoveryCounts,
    has_silent_node: bool,
) {
    let is_recovering = at.0 < HeadValue::RecoveryEnd.read(head);
    let pending = |value: HeadValue| if is_recovering { value.read(head) } else { 0 };
    let anticipated = pending(HeadValue::Anticipated) + recovery.failed - recovery.abandoned;
    let revoked = pending(HeadValue::Revoked) + recovery.delayed;
    let unanticipated = recovery.delayed.saturating_sub(anticipated);
    let mut returned = unanticipated + recovery.timely;
    // A backlog must not excuse the messages that a later incident loses.
    let is_matchable = at.0 < HeadValue::UnmatchedUntil.read(head);
    let is_extended = returned > 0 || is_matchable && has_silent_node;
    if is_matchable {
        returned += pending(HeadValue::Unmatched);
    }
    if is_extended {
        HeadValue::UnmatchedUntil.write(head, at.0 + MATCH_PERIOD.as_millis() as u64);
    }

    let earlier = HeadValue::Undecided.read(head);
    let is_expired = at.0 >= HeadValue::UndecidedUntil.read(head);
    let lost = if is_expired {
        earlier.saturating_sub(returned)
    } else {
        0
    };
    let abandoned = earlier - lost + recovery.abandoned;
    let undecided = abandoned.saturating_sub(returned);
    if undecided == 0 || earlier == 0 || is_expired {
        let until = at.0 + (threshold.min(RETRY_WAIT_MAX) + REPORT_DELAY).as_millis() as u64;
        HeadValue::UndecidedUntil.write(head, if undecided > 0 { until } else { 0 });
    }
    HeadValue::Undecided.write(head, undecided);
    HeadValue::Unmatched.write(head, returned.saturating_sub(abandoned));

    events.bad = events.bad - recovery.abandoned + unanticipated + lost;
    HeadValue::Anticipated.write(head, anticipated.saturating_sub(recovery.delayed) + lost);
    HeadValue::Revoked.write(head, revoked.saturating_sub(events.good));
    events.good = events.good.saturating_sub(revoked);
    if recovery != RecoveryCounts::default() {
        HeadValue::RecoveryEnd.write(head, at.0 + RECOVERY_PERIOD.as_millis() as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abandoned_message_is_bad_once_unless_its_retry_is_in_time() {
        // Each evaluation finds abandoned messages, late retries and timely retries.
        for (evaluations, expected) in [
            (&[(100, 0, 0)][..], 100),
            (&[(100, 0, 0), (0, 0, 100)], 0),
            (&[(100, 0, 0), (0, 60, 40)], 60),
            (&[(100, 0, 0), (0, 30, 20)], 80),
            // The node that was cut off reports last.
            (&[(0, 60, 40), (0, 0, 0), (100, 0, 0)], 60),
            // The devices return after the charge.
            (&[(100, 0, 0), (0, 0, 0), (0, 0, 0), (0, 0, 0), (0, 150, 0)], 150),
        ] {
            let (mut head, mut bad) = (SloHead::new(Timestamp(1)), 0);
            let evaluations = evaluations.iter().copied().chain([(0, 0, 0); 4]);
            for (number, (abandoned, delayed, timely)) in (1..).zip(evaluations) {
                let (good, failed) = (delayed + timely, abandoned);
                let mut events = EventCounts { good, bad: failed };
                let recovery = RecoveryCounts {
                    failed,
                    delayed,
                    abandoned,
                    timely,
                };
                let times = (Timestamp(number * 5_000), Duration::from_secs(3));
                reconcile(&mut head, times, &mut events, recovery, false);
                bad += events.bad;
            }
            assert_eq!(bad, expected);
        }
    }

    #[test]
    fn a_backlog_replaces_much_later_failures_only_if_a_node_was_silent() {
        for (has_silent_node, expected) in [(false, 100), (true, 0)] {
            let (mut head, mut bad) = (SloHead::new(Timestamp(1)), 0);
            for number in 1..=20 {
                let timely = if number == 1 { 150 } else { 0 };
                let failed = if number == 12 { 100 } else { 0 };
                let mut events = EventCounts {
                    good: timely,
                    bad: failed,
                };
                let recovery = RecoveryCounts {
                    failed,
                    delayed: 0,
                    abandoned: failed,
                    timely,
                };
                let times = (Timestamp(number * 5_000), Duration::from_secs(3));
                reconcile(&mut head, times, &mut events, recovery, has_silent_node && number < 12);
                bad += events.bad;
            }
            assert_eq!(bad, expected, "{has_silent_node}");
        }
    }
}
