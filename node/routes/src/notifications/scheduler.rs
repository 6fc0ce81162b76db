//! Collects pending notifications from devices and decides which to send now: individually, grouped, or after quiet
//! hours.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId, TenantId};
use actors::rules::{NotificationAction, NotificationOutcome, NotificationTarget, Rule, RuleSet};
use actors::time::{ClockSteps, Timestamp};
use cluster::aligned_tick;
use cluster::api::{DeviceNotifications, NotificationCursor, NotificationQuery};
use cluster::requests::alarms::ListNotifications;
use node_backend::Backend;
use node_base::clock::{now, steps};
use node_config::destinations::{Destination, Destinations, WebhookFormat};
use tokio::sync::watch;
use tokio::time::{sleep_until, Instant};
use tokio_util::sync::CancellationToken;

use super::alertmanager::RefreshRequest;
use super::delivery::{settle, tenant_name, DueNotification, NotificationBatch, NotificationSender};
use super::history::{ResolvedAction, RuleHistory};
use super::jobs::{ImageLinkFactory, RuleJobCreator};
use super::methods::RuleMethodCaller;
use crate::email_template::covers_several_alarms;

/// Poll interval while any rule has a notification action.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Poll interval while no rule has one.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(20);
/// Maximum notifications collected per poll.
const COLLECT_MAX: usize = 20_000;
const DEADLINE: Duration = Duration::from_secs(5);
/// A notification that stays undelivered for this long is dead-lettered.
const DELIVERY_TIMEOUT_MS: u64 = 3 * 86_400_000;
/// The same timeout for a method call to a disconnected device.
const CALL_TIMEOUT_MS: u64 = 10 * 60_000;
/// Maximum notifications in one request to a broker or an Alertmanager.
const GROUP_MAX: usize = 500;

#[derive(Clone)]
pub struct NotificationScheduler {
    pub backend: Arc<dyn Backend>,
    pub destinations: watch::Receiver<Arc<Destinations>>,
    pub links: ImageLinkFactory,
}

/// State carried between polls. Losing it is harmless.
#[derive(Default)]
struct NotificationSchedulerState {
    senders: BTreeMap<TenantDestination, Rc<NotificationSender>>,
    cursors: NotificationCursors,
    calls: Rc<RuleMethodCaller>,
    jobs: RuleJobCreator,
    rules: RuleHistory,
}

type TenantDestination = (TenantId, String);
/// For each node whose list exceeded one poll, the position at which to resume.
type NotificationCursors = BTreeMap<NodeId, NotificationCursor>;
/// Grouping key of notifications that may be sent together: rule, action and change.
type NotificationGroupKey = (String, Option<usize>, &'static str);

/// Runs until `stop` is cancelled.
pub async fn run(scheduler: NotificationScheduler, stop: CancellationToken) {
    let mut state = NotificationSchedulerState::default();
    let (mut next, mut polled_at) = (aligned_tick::next_aligned(POLL_INTERVAL), None);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = sleep_until(next) => {}
        }
        // On every node, because any may become the sender.
        state.rules.update(scheduler.backend.rules());
        // Polls even without such a rule, because a deleted rule may have left pending notifications.
        let is_idle = state.senders.is_empty() && !scheduler.has_notification_rules();
        if is_idle && polled_at.is_some_and(|at: Instant| at.elapsed() < IDLE_POLL_INTERVAL) {
            next = aligned_tick::next_aligned(POLL_INTERVAL);
            continue;
        }
        let started = Instant::now();
        polled_at = Some(started);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = scheduler.poll(&mut state) => {}
        }
        // Backs off in proportion to the poll's duration, so that a large backlog is not read continuously.
        next = Instant::now() + POLL_INTERVAL.max(started.elapsed() * 5);
    }
}

impl NotificationScheduler {
    /// Whether any rule has a notification action.
    fn has_notification_rules(&self) -> bool {
        let rules = self.backend.rules();
        let mut all = rules.tenants().flat_map(|(_, rules)| rules.alarm_sources());
        all.any(|rule| rule.notifications().next().is_some())
    }

    async fn poll(&self, state: &mut NotificationSchedulerState) {
        let (backend, senders) = (&self.backend, &mut state.senders);
        if !backend.caught_up() || backend.quarantine().is_some() {
            return;
        }
        if backend.leader(ShardId::CATALOG) != Some(backend.node()) || backend.rules().restore().is_paused() {
            return senders.clear();
        }
        // Read before the notifications, so that devices of a job that is already fully dispatched are not among them.
        let jobs = backend.jobs();
        let mut dues = self.collect(&mut state.cursors).await;
        dues.retain(|due| !due.notification.is_deferred());
        let (for_jobs, dues): (Vec<DueNotification>, Vec<DueNotification>) =
            dues.into_iter().partition(|due| due.notification.is_job());
        let mut by_address: BTreeMap<TenantDestination, Vec<DueNotification>> = BTreeMap::new();
        for due in dues {
            let address = (due.device.tenant, due.notification.to.to_string());
            by_address.entry(address).or_default().push(due);
        }
        let rule_set = backend.rules();
        state.rules.update(rule_set.clone());
        let mut alertmanagers = self.alertmanagers(&rule_set);
        for address in alertmanagers.keys() {
            by_address.entry(address.clone()).or_default();
        }
        senders.retain(|address, sender| {
            let is_active = !sender.is_ready() || !sender.mail_retries.is_empty();
            sender.is_failing() || by_address.contains_key(address) || is_active
        });
        for (address, mut dues) in by_address {
            let sender = senders.entry(address.clone()).or_default().clone();
            dues.retain(|due| !sender.mail_retries.contains(due));
            let destination = self.destination(&address);
            if let Ok(destination) = &destination {
                sender.retry_if_changed(destination);
            }
            if !sender.is_ready() {
                continue;
            }
            let dues = self.expire(dues).await;
            let rules = alertmanagers.remove(&address).filter(|_| sender.needs_refresh());
            let refresh = rules.map(|rules| RefreshRequest {
                tenant: address.0,
                rules,
                pending: dues
                    .iter()
                    .map(|due| (due.device.device.clone(), due.notification.rule.clone()))
                    .collect(),
            });
            let format = destination.as_ref().ok().and_then(|destination| destination.format);
            let plan_batches = batches(dues, &state.rules, format, now());
            if plan_batches.is_empty() && refresh.is_none() {
                continue;
            }
            let backend = backend.clone();
            if address.1.is_empty() {
                for batch in plan_batches {
                    for (due, channel) in batch.notifications.into_iter().zip(batch.channel) {
                        state.calls.start(&backend, due, channel);
                    }
                }
                continue;
            }
            tokio::task::spawn_local(sender.send(backend, (address, destination), plan_batches, refresh));
        }
        let for_jobs = self.expire(for_jobs).await;
        state.jobs.create_jobs(self, &jobs, for_jobs).await;
    }

    /// The Alertmanagers in use, each with the rules that send to it in its format.
    fn alertmanagers(&self, rule_set: &RuleSet) -> BTreeMap<TenantDestination, Vec<Arc<Rule>>> {
        let destinations = self.destinations.borrow().clone();
        let mut found: BTreeMap<TenantDestination, Vec<Arc<Rule>>> = BTreeMap::new();
        for (name, destination) in destinations.iter() {
            if destination.format != Some(WebhookFormat::Alertmanager) {
                continue;
            }
            let way = NotificationTarget::Webhook(name.clone());
            for (tenant, rules) in rule_set.enabled_tenants() {
                for rule in rules.alarm_sources() {
                    let mut then = rule.notifications().filter(|(index, _)| *index < rule.then.len());
                    if then.any(|(_, notice)| notice.target == way && notice.body.is_none()) {
                        found.entry((tenant, way.address())).or_default().push(rule.clone());
                    }
                }
            }
        }
        found
    }

    /// Collects pending notifications from the shard leaders. Shards without a leader and notifications beyond the
    /// limit are left for later polls, which resume there, so undeliverable ones do not block the rest.
    async fn collect(&self, cursors: &mut NotificationCursors) -> Vec<DueNotification> {
        let (leaders, tenants) = (self.backend.leaders(), self.backend.tenants().borrow().clone());
        let inactive = self.backend.rules().disabled.clone();
        let node_limit = COLLECT_MAX / leaders.len().max(1);
        let (mut former, mut dues) = (std::mem::take(cursors), Vec::new());
        for node in leaders {
            let (mut after, start) = (former.remove(&node), dues.len());
            loop {
                let query = NotificationQuery {
                    tenant: None,
                    with_dead: false,
                    after: after.take(),
                    limit: 1_000,
                };
                let response = self.backend.ask(node, ListNotifications(query).into(), DEADLINE).await;
                let Ok(Ok(page)) = response.map(cluster::api::NotificationPage::try_from) else {
                    break;
                };
                for DeviceNotifications { device, pending, .. } in page.devices {
                    // The notifications of a disabled tenant wait until it is enabled. A standby sends none.
                    if !tenants.is_enabled(device.tenant) || inactive.contains(&device.tenant) {
                        continue;
                    }
                    dues.extend(pending.into_iter().map(|pending| DueNotification {
                        device: device.clone(),
                        notification: pending,
                    }));
                }
                match page.next {
                    None => break,
                    Some(next) if dues.len() - start >= node_limit => {
                        cursors.insert(node, next);
                        break;
                    }
                    next => after = next,
                }
            }
        }
        dues
    }

    /// Dead-letters notifications that have timed out and returns the others.
    async fn expire(&self, dues: Vec<DueNotification>) -> Vec<DueNotification> {
        let (now, steps) = (now(), steps());
        let pause_end = self.backend.rules().restore().pause_end(now);
        let is_old = |due: &DueNotification| has_timed_out(due, pause_end, now, &steps);
        let (old, fresh): (Vec<DueNotification>, Vec<DueNotification>) = dues.into_iter().partition(is_old);
        if !old.is_empty() {
            let reason = "delivery failed until the retry period ended".to_owned();
            settle(&*self.backend, &old, &|numbers| {
                NotificationOutcome::Died(numbers, reason.clone())
            })
            .await;
        }
        fresh
    }

    fn destination(&self, (tenant, to): &TenantDestination) -> Result<Arc<Destination>, String> {
        let (kind, name) = to.split_once('/').unwrap_or((to, ""));
        let tenant = tenant_name(&*self.backend, *tenant);
        let all = self.destinations.borrow().clone();
        let found = all
            .get(name)
            .filter(|it| it.allows_tenant(&tenant) && it.target.kind() == kind);
        found.cloned().ok_or_else(|| {
            let node = self.backend.node();
            format!("the configuration of node {node} has no destination {name} that supports this action and tenant")
        })
    }
}

/// Selects and groups what is sent to one destination now. The notifications of one alarm stay in order.
fn batches(
    mut dues: Vec<DueNotification>,
    rules: &RuleHistory,
    format: Option<WebhookFormat>,
    now: Timestamp,
) -> Vec<NotificationBatch> {
    dues.sort_by_key(|due| due.notification.number);
    let mut seen = BTreeSet::new();
    let mut groups: BTreeMap<NotificationGroupKey, (Option<ResolvedAction<'_>>, Vec<DueNotification>)> =
        BTreeMap::new();
    let (mut batches, mut records) = (Vec::new(), Vec::new());
    for due in dues {
        let action = rules.resolve(due.device.tenant, &due.notification);
        let (index, notice) = action.map(|action| (action.index, action.notice)).unzip();
        // The next notification of the same alarm waits for the next poll.
        if !seen.insert((due.device.clone(), due.notification.rule.clone(), index)) {
            continue;
        }
        if notice.is_some_and(|notice| is_quiet(notice, now)) {
            continue;
        }
        let (to, wait_ms) = (&due.notification.to, notice.map_or(0, |notice| notice.wait_ms));
        let is_record = to.starts_with("mqtt/") || to.starts_with("kafka/");
        let is_grouped = match format.filter(|_| notice.is_none_or(|notice| notice.body.is_none())) {
            // A PagerDuty event covers one alarm.
            Some(WebhookFormat::PagerDuty) => false,
            // A burst of alarms would exceed the rate limit of a chat service.
            Some(_) => true,
            None => !is_record && (wait_ms > 0 || (notice.is_none() && to.starts_with("email/"))),
        };
        if is_grouped {
            let key = (due.notification.rule.to_string(), index, due.notification.change.name());
            groups.entry(key).or_insert_with(|| (action, Vec::new())).1.push(due);
        } else if wait_ms == 0 || due.notification.at.plus_millis(wait_ms) <= now {
            if is_record {
                records.push(due)
            } else {
                batches.push(NotificationBatch::new(action, vec![due]))
            }
        }
    }
    for (action, mut dues) in groups.into_values() {
        dues.sort_by(|one, other| one.device.cmp(&other.device));
        let oldest = dues.iter().map(|due| due.notification.at).min().unwrap_or(now);
        let wait_ms = action.map_or(0, |action| action.notice.wait_ms);
        if wait_ms > 0 && now < oldest.plus_millis(wait_ms) {
            continue;
        }
        let body = action.and_then(|action| action.notice.body.as_deref());
        match format {
            // One request would omit every alarm but the first.
            _ if body.is_some_and(|body| !covers_several_alarms(body)) => {
                batches.extend(dues.into_iter().map(|due| NotificationBatch::new(action, vec![due])));
            }
            Some(WebhookFormat::Alertmanager) => {
                batches.extend(
                    dues.chunks(GROUP_MAX)
                        .map(|part| NotificationBatch::new(action, part.to_vec())),
                );
            }
            _ => batches.push(NotificationBatch::new(action, dues)),
        }
    }
    records.sort_by(|one: &DueNotification, other| one.device.cmp(&other.device));
    records.truncate(GROUP_MAX);
    batches.extend((!records.is_empty()).then(|| NotificationBatch::new(None, records)));
    batches
}

/// Whether a notification has been undelivered for too long. Clock corrections do not count, nor does the pause after
/// a restore.
fn has_timed_out(due: &DueNotification, pause_end: Timestamp, now: Timestamp, steps: &ClockSteps) -> bool {
    let timeout_ms = if due.notification.to.is_empty() {
        CALL_TIMEOUT_MS
    } else {
        DELIVERY_TIMEOUT_MS
    };
    let since = due.notification.at.max(pause_end);
    steps.has_elapsed(since, since.plus_millis(timeout_ms), now)
}

fn is_quiet(notice: &NotificationAction, now: Timestamp) -> bool {
    notice.quiet.as_ref().is_some_and(|quiet| quiet.is_open(now))
}

#[cfg(test)]
pub mod tests {
    use actors::id::{DeviceId, DeviceKey};
    use actors::rules::{Alarm, AlarmTransition, PendingNotification, Severity};

    use super::*;
    use crate::notifications::history::tests::history;

    pub fn due(rule: &str, number: u64) -> DueNotification {
        let alarm = Alarm {
            number,
            severity: Severity::Warning,
            shadow: false,
            since: Timestamp(0),
            raised_at: None,
            over_at: None,
            ended_at: None,
            acknowledged: None,
            snoozed_until: None,
            values: String::new(),
            steps: Vec::new(),
            group: None,
            notified: Vec::new(),
        };
        DueNotification {
            device: DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("pump").expect("an id")),
            notification: PendingNotification {
                number,
                at: Timestamp(0),
                rule: rule.into(),
                revision: 1,
                action: 0,
                to: "kafka/lake".into(),
                change: AlarmTransition::Raised,
                alarm: Box::new(alarm),
                merged: 0,
            },
        }
    }

    #[test]
    fn a_clock_correction_does_not_time_a_notification_out() {
        let (from, to) = (Timestamp(1_000), Timestamp(2 * DELIVERY_TIMEOUT_MS));
        let mut steps = ClockSteps::default();
        assert!(has_timed_out(&due("hot", 1), Timestamp(0), to, &steps));
        steps.push(actors::time::ClockStep { from, to });
        assert!(!has_timed_out(&due("hot", 1), Timestamp(0), to, &steps));
        assert!(has_timed_out(
            &due("hot", 1),
            Timestamp(0),
            to.plus_millis(DELIVERY_TIMEOUT_MS),
            &steps
        ));
    }

    /// The batch sizes for three alarms of revision 1, a minute after they were raised.
    fn sizes(to: &str, format: Option<WebhookFormat>, revisions: &[&str]) -> Vec<usize> {
        let dues = ["a", "b", "c"].map(|id| {
            let mut due = due("hot", 1);
            (due.device.device, due.notification.to) = (DeviceId::parse(id).expect("an id"), to.into());
            due
        });
        let plan_batches = batches(dues.into(), &history(revisions), format, Timestamp(60_000));
        plan_batches.iter().map(|batch| batch.notifications.len()).collect()
    }

    #[test]
    fn waiting_notifications_follow_edits() {
        let quiet = r#"[{"email":"ops","quiet":{"cron":"* * * * *","for":"8h"}}]"#;
        let (plain, slow) = (r#"[{"email":"ops"}]"#, r#"[{"email":"ops","wait":"1h"}]"#);
        for (revisions, expected) in [
            (vec![quiet, quiet], vec![]),
            (vec![quiet, plain], vec![3]),
            (vec![plain, quiet], vec![]),
            (vec![plain, slow], vec![]),
            (vec![quiet, ""], vec![]),
            // The rule was deleted before this node started.
            (vec![], vec![3]),
        ] {
            assert_eq!(sizes("email/ops", None, &revisions), expected, "{revisions:?}");
        }
    }

    #[test]
    fn the_format_decides_the_grouping() {
        let (prompt, slow) = (r#"[{"webhook":"x"}]"#, r#"[{"webhook":"x","wait":"5s"}]"#);
        assert_eq!(sizes("webhook/x", None, &[prompt]), [1, 1, 1]);
        assert_eq!(sizes("webhook/x", Some(WebhookFormat::Slack), &[prompt]), [3]);
        assert_eq!(sizes("webhook/x", Some(WebhookFormat::PagerDuty), &[slow]), [1, 1, 1]);
    }

    #[test]
    fn a_body_about_one_alarm_is_sent_for_each() {
        let one = r#"[{"webhook":"x","wait":"5s","body":"[{{ device }}, {{ tags.account }}]"}]"#;
        let all = r#"[{"webhook":"x","wait":"5s","body":"{{ alarms }}"}]"#;
        assert_eq!(sizes("webhook/x", None, &[one]), [1, 1, 1]);
        assert_eq!(sizes("webhook/x", None, &[all]), [3]);
    }

    /// One rule groups notifications for an hour; another with the same destination does not.
    #[test]
    fn grouping_delay_of_one_rule_does_not_delay_another() {
        let all = [
            ("patient", r#"{"raise":"true","then":[{"kafka":"lake","wait":"1h"}]}"#),
            ("prompt", r#"{"raise":"true","then":[{"kafka":"lake"}]}"#),
        ];
        let all = all.map(|(name, text)| {
            Rule::compile(name, 1, text)
                .expect("a rule")
                .expect("the rule is enabled")
        });
        let rule_set = RuleSet::new(1, all.map(|rule| (TenantId::DEFAULT, Arc::new(rule))));
        let mut rules = RuleHistory::default();
        rules.update(Arc::new(rule_set));
        let sent = |now| {
            let plan_batches = batches(vec![due("patient", 1), due("prompt", 2)], &rules, None, Timestamp(now));
            let dues = plan_batches.iter().flat_map(|batch| &batch.notifications);
            dues.map(|due| due.notification.rule.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(sent(1_000), ["prompt"]);
        assert_eq!(sent(3_600_000), ["patient", "prompt"]);
    }
}
