//! Tells upstream what goes wrong on the edge: the health of its rules and of the node, and the messages that it rejects.
//! The first occurrence is reported within seconds. Counts that keep growing are reported less and less often.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::edge::EdgeCommand;
use actors::id::TenantId;
use actors::ports::CallError;
use actors::rules::SkipReason;
use cluster::api::NotificationQuery;
use cluster::requests::alarms::ListNotifications;
use cluster::requests::delivery_errors::ListDeliveryErrors;
use tokio::time::{sleep, Instant};

use super::{EdgeUplink, PROBLEM_CHARS_MAX};
use crate::protocol::RuleHealth;
use crate::{lock, DEADLINE};

const TICK: Duration = Duration::from_secs(2);
/// The longest pause between two reports of the same kind.
const PAUSE_MAX: Duration = Duration::from_secs(900);
/// A method call that is still pending after this long has failed at least once.
const METHOD_OVERDUE_MS: u64 = 10_000;
/// The part of a status report that the health of rules may use.
const RULES_BYTES_MAX: usize = 2_500;
const DETAIL_CHARS_MAX: usize = 120;
const NODE_PROBLEMS_MAX: usize = 3;

/// What the status reports of it.
#[derive(Clone, Default)]
pub(super) struct Diagnostics {
    pub rules: Vec<RuleHealth>,
    pub problems: Vec<String>,
}

/// Spaces repeated reports: the pause doubles with each, and starts over after a quiet period.
struct ReportPace {
    pause: Duration,
    next_at: Instant,
}

impl ReportPace {
    fn new() -> Self {
        Self {
            pause: Duration::ZERO,
            next_at: Instant::now(),
        }
    }

    /// Whether there may be a report now.
    fn admit(&mut self) -> bool {
        let Some(quiet) = Instant::now().checked_duration_since(self.next_at) else {
            return false;
        };
        self.pause = if quiet > self.pause + TICK {
            TICK
        } else {
            (self.pause * 2).clamp(TICK, PAUSE_MAX)
        };
        self.next_at = Instant::now() + self.pause;
        true
    }
}

impl RuleHealth {
    /// Equal for two states that differ only in their counts and examples.
    fn kind(&self) -> impl PartialEq + '_ {
        let reasons: Vec<_> = self
            .unevaluated
            .iter()
            .chain(&self.mixed_series)
            .map(|it| it.reason)
            .collect();
        let counts = [self.undecided, self.retrying, self.failed].map(|count| count > 0);
        (&self.name, reasons, self.is_disabled, counts)
    }

    fn problem(&self) -> Option<String> {
        let (name, error) = (&self.name, self.error.as_deref().unwrap_or_default());
        if self.is_disabled {
            Some(format!(
                "the rule {name} failed and is disabled on the edge; change it, or report a bug"
            ))
        } else if self.failed > 0 {
            Some(format!(
                "{} notifications or method calls of the rule {name} failed on the edge: {error}",
                self.failed
            ))
        } else {
            (self.retrying > 0).then(|| {
                format!("a notification or method call of the rule {name} failed on the edge, and is retried: {error}")
            })
        }
    }
}

fn shortened(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).collect()
}

impl EdgeUplink {
    pub(super) async fn report_diagnostics(&self) {
        let (mut rule_pace, mut rejection_pace) = (ReportPace::new(), ReportPace::new());
        let (mut rules, mut node_issues) = (Vec::<RuleHealth>::new(), Vec::new());
        let mut lost_alarm_pace = ReportPace::new();
        let mut could_mirror_children = self.can_mirror_children();
        loop {
            sleep(TICK).await;
            if let Ok(current) = self.rule_health().await {
                let is_new_kind = !current
                    .iter()
                    .map(RuleHealth::kind)
                    .eq(rules.iter().map(RuleHealth::kind));
                if is_new_kind || current != rules && rule_pace.admit() {
                    rules = current;
                }
            }
            // The status has its own texts for a full disk, and an issue that passes within a tick is no problem.
            let issues = self.cluster.health().current().into_iter();
            let issues = issues.filter(|issue| !matches!(issue.reason.as_str(), "disk_low" | "disk_full"));
            let before = std::mem::replace(&mut node_issues, issues.map(|issue| issue.says).collect());
            let lasting = node_issues.iter().filter(|issue| before.contains(*issue)).cloned();
            let problems = lasting
                .take(NODE_PROBLEMS_MAX)
                .chain(rules.iter().find_map(RuleHealth::problem));
            *lock(&self.diagnostics) = Diagnostics {
                problems: problems.map(|text| shortened(&text, PROBLEM_CHARS_MAX)).collect(),
                rules: rules.clone(),
            };

            let has_rejections = self.connection.borrow().is_up() && !lock(&self.admission.rejecting).is_empty();
            if has_rejections && self.mirrors_whole_devices() && rejection_pace.admit() {
                let devices = std::mem::take(&mut *lock(&self.admission.rejecting));
                for device in devices {
                    // If this fails, the next comparison with upstream finds the device.
                    let _ = self.apply(&device, EdgeCommand::ReportRejections).await;
                }
            }
            // Upstream does not announce every way in which such an alarm can end.
            if self.lost_alarms_problem().is_some() && lost_alarm_pace.admit() {
                let devices = lock(&self.lost_alarms).devices();
                self.work.send_modify(|work| work.changed.extend(devices));
            }
            if !std::mem::replace(&mut could_mirror_children, self.can_mirror_children()) && could_mirror_children {
                self.work.send_modify(|work| work.needs_resync = true);
            }
        }
    }

    /// The rules with a fault, the worst first, as far as they fit into a report.
    async fn rule_health(&self) -> Result<Vec<RuleHealth>, CallError> {
        let rule_set = self.cluster.policy().get().rules;
        let Some(rules) = rule_set
            .for_tenant(TenantId::DEFAULT)
            .filter(|rules| !rules.all.is_empty())
        else {
            return Ok(Vec::new());
        };
        let mut all = BTreeMap::new();
        for rule in &rules.all {
            let mut health = RuleHealth {
                name: rule.name.clone(),
                unevaluated: rule.unevaluated.counts(),
                undecided: rule.undecided.undecided().unwrap_or(0),
                is_disabled: rule.is_quarantined(),
                ..RuleHealth::default()
            };
            for count in &mut health.unevaluated {
                count.detail = shortened(&count.detail, DETAIL_CHARS_MAX);
            }
            let mixed = health
                .unevaluated
                .iter()
                .position(|it| it.reason == SkipReason::MixedSeries);
            health.mixed_series = mixed.map(|index| health.unevaluated.remove(index));
            all.insert(rule.name.as_str(), health);
        }
        let query = NotificationQuery {
            tenant: Some(TenantId::DEFAULT),
            with_dead: true,
            after: None,
            limit: 1_000,
        };
        let page = self
            .cluster
            .rpc()
            .node(self.cluster.gateway().node, ListNotifications(query), DEADLINE);
        let devices = page.await?.devices;
        let request = ListDeliveryErrors(Some(TenantId::DEFAULT));
        let errors = self
            .cluster
            .rpc()
            .node(self.cluster.gateway().node, request, DEADLINE)
            .await?
            .0;
        let overdue_before = self.cluster.clock().now().minus_millis(METHOD_OVERDUE_MS);
        for device in devices {
            // Others wait on purpose, for example during quiet hours.
            for pending in &device.pending {
                let error = errors
                    .get(&(TenantId::DEFAULT, pending.to.to_string()))
                    .map(String::as_str);
                let is_overdue = pending.to.is_empty() && pending.at < overdue_before;
                let error = error.or(is_overdue.then_some("the device has not answered the method call"));
                let (Some(health), Some(error)) = (all.get_mut(&*pending.rule), error) else {
                    continue;
                };
                health.retrying += 1;
                health.error.get_or_insert_with(|| shortened(error, DETAIL_CHARS_MAX));
            }
            for dead in &device.dead {
                let Some(health) = all.get_mut(&*dead.notification.rule) else {
                    continue;
                };
                health.failed += 1;
                health
                    .error
                    .get_or_insert_with(|| shortened(&dead.reason, DETAIL_CHARS_MAX));
            }
        }
        let is_faulty = |it: &RuleHealth| {
            it.problem().is_some() || !it.unevaluated.is_empty() || it.mixed_series.is_some() || it.undecided > 0
        };
        let mut faulty: Vec<_> = all.into_values().filter(is_faulty).collect();
        faulty.sort_by_key(|health| health.problem().is_none());
        let mut bytes = 0;
        faulty.retain(|health| {
            bytes += serde_json::json!(health).to_string().len();
            bytes <= RULES_BYTES_MAX
        });
        Ok(faulty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lasting_fault_is_reported_about_a_hundred_times_a_day() {
        let (mut pace, mut reports) = (ReportPace::new(), 0);
        for _ in 0..86_400 / TICK.as_secs() {
            reports += u32::from(pace.admit());
            tokio::time::advance(TICK).await;
        }
        assert!((90..120).contains(&reports), "{reports}");
        tokio::time::advance(PAUSE_MAX * 3).await;
        assert!(pace.admit());
        assert_eq!(pace.pause, TICK);
    }
}
