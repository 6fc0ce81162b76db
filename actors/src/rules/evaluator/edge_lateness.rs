//! Counts the holds that may be wrong because an edge has uploaded readings late.

use super::super::definition::RuleWindow;
use super::super::verdict::RuleVerdict;
use super::super::{Rule, SkipReason};
use super::RuleEvaluator;
use crate::edge::{EdgeContact, CLOCK_TOLERANCE_MS};
use crate::time::Timestamp;

const UNCONFIRMED_DETAIL: &str =
    "a hold elapsed while the edge was disconnected or uploading its backlog, so the alarm may be wrong";
const PREMATURE_DETAIL: &str =
    "an alarm was raised before the edge uploaded the reading that ended its condition within the hold";
const DISPLACED_DETAIL: &str =
    "the reading waited on an edge beyond its window, so the hold may be wrong; set `time = \"device\"`";
const UNTIMED_DETAIL: &str =
    "an event arrived while the edge was disconnected or uploading its backlog, so the hold may be wrong";

fn is_disconnected(edge: EdgeContact) -> bool {
    edge.connected_at == Timestamp(0)
}

impl RuleEvaluator<'_> {
    /// For an alarm that a timer has just raised: counts it if the edge may still have readings from its hold.
    pub(super) fn count_unconfirmed_alarm(&self, rule: &Rule, since: Timestamp) {
        let hold_end = since.plus_millis(rule.hold_ms);
        let is_behind = |edge: EdgeContact| is_disconnected(edge) || edge.watermark < hold_end.min(edge.connected_at);
        // The edge itself is known to be disconnected, and a silence has waited for the watermark.
        if self.outages.edge.is_some_and(is_behind) && !self.represents_edge() && rule.silent_ms.is_none() {
            self.count_as_late(rule, UNCONFIRMED_DETAIL);
        }
    }

    /// Counts a reading from an edge if it has ended the condition at `at`, within the hold of an alarm that is raised.
    pub(super) fn count_premature_alarm(&self, rule: &Rule, verdict: &RuleVerdict, at: Timestamp) {
        let (Some(false), Some(alarm)) = (verdict.raise, self.alarm(&rule.name)) else {
            return;
        };
        let hold = alarm.since..alarm.since.plus_millis(rule.hold_ms);
        if hold.contains(&at) && alarm.raised_at.is_some_and(|raised_at| at < raised_at) {
            self.count_as_late(rule, PREMATURE_DETAIL);
        }
    }

    /// For a hold on windows by ingestion time: counts a reading that the edge has stored at `at`, in an earlier window.
    pub(super) fn count_displaced_reading(&self, rule: &Rule, at: Timestamp) {
        let (RuleWindow::Hopping { hop_ms: step_ms, .. } | RuleWindow::Session { gap_ms: step_ms }) = rule.window
        else {
            return;
        };
        let delay_ms = self.now.0.saturating_sub(at.0);
        // A shorter delay may be an error of the edge's clock.
        let is_from_outage = |edge: EdgeContact| is_disconnected(edge) || at < edge.connected_at;
        let has_waited = delay_ms > CLOCK_TOLERANCE_MS || self.outages.edge.is_some_and(is_from_outage);
        if rule.hold_ms > 0 && rule.time.is_none() && has_waited && delay_ms > step_ms.min(rule.hold_ms) {
            self.count_as_late(rule, DISPLACED_DETAIL);
        }
    }

    /// Only telemetry has the time of the edge, so a hold on other events cannot be measured while the edge has a backlog.
    pub(super) fn count_untimed_change(&self, rule: &Rule) {
        let is_behind = |edge: EdgeContact| is_disconnected(edge) || edge.watermark < edge.connected_at;
        if rule.hold_ms > 0 && self.outages.edge.is_some_and(is_behind) && !self.represents_edge() {
            self.count_as_late(rule, UNTIMED_DETAIL);
        }
    }

    fn count_as_late(&self, rule: &Rule, detail: &str) {
        let device = self.key.device.as_str();
        rule.unevaluated
            .record_with(SkipReason::Late, device, || detail.to_owned());
    }
}
