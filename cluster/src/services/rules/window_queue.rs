//! The windows of one group rule that have ended and are not evaluated yet, with the sums of the shards that have
//! answered. Pure.

use std::collections::{BTreeSet, VecDeque};

use actors::id::{ShardId, ShardMap};
use actors::rules::{GroupWindow, Rule};
use actors::sums::RunningStats;
use actors::time::Timestamp;

use crate::api::GroupAggregates;

/// Maximum number of pending windows per rule. Beyond that, the oldest ones and the latest are retained.
const WINDOWS_MAX: usize = 64;

pub struct PendingWindow {
    pub window: GroupWindow,
    pub sums: GroupAggregates,
    /// Shards whose sums are missing.
    pub missing: BTreeSet<ShardId>,
    /// A later window had ended when this one was queued, so devices may have discarded its data.
    pub is_late: bool,
}

impl PendingWindow {
    /// The groups to evaluate. An empty window is evaluated only if it began at or after `complete_since`:
    /// before that, an outage or an edit may be the reason why it is empty.
    pub fn conclusive_groups(
        &self,
        complete_since: Timestamp,
    ) -> impl Iterator<Item = (&String, &Vec<Option<RunningStats>>)> {
        let is_complete = !self.is_late && self.window.from >= complete_since;
        let groups = self.sums.groups.iter();
        groups.filter(move |(_, sums)| is_complete || sums.iter().any(Option::is_some))
    }
}

pub struct WindowQueue {
    /// Revision of the rule's definition.
    pub revision: u64,
    /// The end of the last evaluated window.
    pub evaluated: Option<Timestamp>,
    /// The oldest first.
    pub pending: VecDeque<PendingWindow>,
    /// Groups for which an alarm was raised after the sums of a pending window were read.
    pub raised: BTreeSet<String>,
    /// When an edit last discarded the sums of the devices.
    pub reset_at: Timestamp,
}

impl WindowQueue {
    pub fn new(revision: u64, evaluated: Option<Timestamp>) -> Self {
        Self {
            revision,
            evaluated,
            pending: VecDeque::new(),
            raised: BTreeSet::new(),
            reset_at: Timestamp(0),
        }
    }

    /// The queue for the current revision of the rule. An edit that keeps the devices' sums keeps the pending windows.
    pub fn migrated(self, rule: &Rule, now: Timestamp) -> Self {
        let revision = rule.revision;
        match rule.shares_state_with(self.revision) {
            Some(true) => Self { revision, ..self },
            _ => Self {
                reset_at: now,
                ..Self::new(revision, None)
            },
        }
    }

    /// Queues the windows that have ended by `now`. Returns whether any was dropped because the queue is full.
    pub fn extend(&mut self, rule: &Rule, now: Timestamp, shards: u16) -> bool {
        let latest = GroupWindow::latest(rule, now);
        let mut newest = self.pending.back().map(|last| last.window.to).or(self.evaluated);
        if newest == Some(latest.to) {
            return false;
        }
        // Silence is a present state, and a clock that was set back makes the queued windows meaningless.
        if rule.silent_ms.is_some() || newest > Some(latest.to) {
            self.pending.clear();
            newest = None;
        }
        let mut next = newest.map_or_else(|| latest.clone(), |end| GroupWindow::after(rule, end));
        while next.to < latest.to && self.pending.len() < WINDOWS_MAX - 1 {
            let following = GroupWindow::after(rule, next.to);
            self.push(std::mem::replace(&mut next, following), shards, true);
        }
        let has_dropped = next.to < latest.to || self.pending.len() == WINDOWS_MAX;
        self.pending.truncate(WINDOWS_MAX - 1);
        self.push(latest, shards, false);
        has_dropped
    }

    fn push(&mut self, window: GroupWindow, shards: u16, is_late: bool) {
        self.pending.push_back(PendingWindow {
            window,
            sums: GroupAggregates::default(),
            missing: ShardMap::new(shards).shards().collect(),
            is_late,
        });
    }

    /// Marks the oldest window as evaluated.
    pub fn pop(&mut self) {
        self.evaluated = self.pending.pop_front().map(|done| done.window.to).or(self.evaluated);
        if self.pending.is_empty() {
            self.raised.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOWED: &str = r#"{"per":"tags.site","window":{"tumbling":"10s"},"raise":"avg(body.t) > 50"}"#;
    const SILENT: &str = r#"{"per":"tags.site","silent":"100s","raise":"share(silent) >= 0.5"}"#;

    /// The ends of the pending windows in seconds, and whether one was dropped.
    fn queued(queue: &mut WindowQueue, rule: &str, now_secs: u64) -> (Vec<u64>, bool) {
        let rule = Rule::compile("r", 1, rule).unwrap().unwrap();
        let has_dropped = queue.extend(&rule, Timestamp(now_secs * 1000), 2);
        let ends = queue.pending.iter().map(|pending| pending.window.to.0 / 1000);
        (ends.collect(), has_dropped)
    }

    #[test]
    fn windows_that_end_during_an_outage_wait_in_order() {
        let mut queue = WindowQueue::new(1, None);
        assert_eq!(queued(&mut queue, WINDOWED, 105), (vec![100], false));
        queue.pop();
        assert_eq!(queued(&mut queue, WINDOWED, 106), (vec![], false));
        assert_eq!(queued(&mut queue, WINDOWED, 115), (vec![110], false));
        assert_eq!(queued(&mut queue, WINDOWED, 135), (vec![110, 120, 130], false));
        assert_eq!(
            queued(&mut queue, WINDOWED, 55),
            (vec![50], false),
            "the clock was set back"
        );
    }

    #[test]
    fn new_leader_resumes_after_recorded_window_within_limit() {
        let mut queue = WindowQueue::new(1, Some(Timestamp(100_000)));
        for now in [100_005, 100_015] {
            let (ends, has_dropped) = queued(&mut queue, WINDOWED, now);
            assert!(has_dropped);
            assert_eq!(
                (ends.len(), ends[0], ends[WINDOWS_MAX - 1]),
                (WINDOWS_MAX, 110, now - 5)
            );
        }
    }

    #[test]
    fn an_empty_window_is_evaluated_only_if_it_began_after_the_outage() {
        let mut queue = WindowQueue::new(1, None);
        queued(&mut queue, WINDOWED, 105);
        let pending = &mut queue.pending[0];
        let reading = Some(RunningStats::of(Timestamp(95_000), 1.0));
        pending.sums.groups = [("empty".to_owned(), vec![]), ("heard".to_owned(), vec![reading])].into();
        for (outage_end, expected) in [(90_000, &["empty", "heard"][..]), (90_001, &["heard"][..])] {
            let groups = pending.conclusive_groups(Timestamp(outage_end));
            assert_eq!(groups.map(|(name, _)| name.as_str()).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn pending_windows_survive_an_edit_that_keeps_the_sums() {
        let (first, now) = (Rule::compile("r", 1, WINDOWED).unwrap().unwrap(), Timestamp(106_000));
        for (text, expected) in [
            (WINDOWED.replace("50", "60"), (1, Timestamp(0))),
            (WINDOWED.replace("body.t", "body.p"), (0, now)),
        ] {
            let mut queue = WindowQueue::new(1, None);
            queued(&mut queue, WINDOWED, 105);
            let edited = Rule::compile("r", 2, &text).unwrap().unwrap().replacing(&first, now);
            let queue = queue.migrated(&edited, now);
            assert_eq!((queue.pending.len(), queue.reset_at), expected, "{text}");
        }
    }

    #[test]
    fn silence_is_evaluated_for_the_present_only() {
        let mut queue = WindowQueue::new(1, Some(Timestamp(100_000)));
        assert_eq!(queued(&mut queue, SILENT, 205), (vec![200], false));
    }
}
