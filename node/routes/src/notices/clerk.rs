//! Collects what devices owe, and decides what goes out now: one by one, together, or when the night is over.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId, TenantId};
use actors::rules::{Book, Notice, Rule, Settled, Way};
use actors::time::{Steps, Timestamp};
use cluster::api::{DeviceNotices, NoticePlace, NoticeQuery};
use cluster::grid;
use cluster::requests::alarms::ListNotices;
use node_base::backend::Backend;
use node_base::clock::{now, steps};
use node_base::destinations::{Destination, Destinations, WebhookFormat};
use node_base::letter::covers_several_alarms;
use tokio::sync::watch;
use tokio::time::{sleep_until, Instant};
use tokio_util::sync::CancellationToken;

use super::alertmanager::RefreshRequest;
use super::calls::Calls;
use super::history::{ResolvedAction, RuleHistory};
use super::jobs::{JobMaker, Links};
use super::post::{settle, tenant_name, Due, Parcel, Post};

/// Between looks while somebody may be told something …
const LOOK: Duration = Duration::from_millis(500);
/// … and while no rule wants that.
const LOOK_SELDOM: Duration = Duration::from_secs(20);
/// Notices that are looked at together.
const HELD_MAX: usize = 20_000;
const DEADLINE: Duration = Duration::from_secs(5);
/// A notice that nobody took for so long is dead.
const PATIENCE_MS: u64 = 3 * 86_400_000;
/// The same for a method of a device that is not connected.
const CALL_PATIENCE_MS: u64 = 10 * 60_000;
/// Notifications in one request to a broker or an Alertmanager.
const TOGETHER_MAX: usize = 500;

pub struct Desk {
    pub backend: Arc<dyn Backend>,
    pub destinations: watch::Receiver<Arc<Destinations>>,
    pub links: Links,
}

/// What is known from one look to the next. It can be lost at any time.
#[derive(Default)]
struct Memory {
    posts: BTreeMap<Address, Rc<Post>>,
    places: Places,
    calls: Rc<Calls>,
    jobs: JobMaker,
    rules: RuleHistory,
}

type Address = (TenantId, String);
/// Where the list of a node goes on that is longer than one look takes.
type Places = BTreeMap<NodeId, NoticePlace>;
/// Rule, action and change of notices that may go out as one.
type Together = (String, Option<usize>, &'static str);

/// Works until `stop`.
pub async fn run(desk: Desk, stop: CancellationToken) {
    let mut memory = Memory::default();
    let (mut next, mut looked_at) = (grid::about(LOOK), None);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = sleep_until(next) => {}
        }
        // On every node, because any may become the sender.
        memory.rules.update(desk.backend.rules());
        // Also without a rule some may be owed something, of one that was there before.
        let is_seldom = memory.posts.is_empty() && !desk.somebody_is_told();
        if is_seldom && looked_at.is_some_and(|at: Instant| at.elapsed() < LOOK_SELDOM) {
            next = grid::about(LOOK);
            continue;
        }
        let begun = Instant::now();
        looked_at = Some(begun);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = desk.look(&mut memory) => {}
        }
        // A long list of what cannot be sent is not read all the time.
        next = Instant::now() + LOOK.max(begun.elapsed() * 5);
    }
}

impl Desk {
    /// Whether a rule wants that.
    fn somebody_is_told(&self) -> bool {
        let rules = self.backend.rules();
        let mut all = rules.tenants().flat_map(|(_, rules)| &rules.all);
        all.any(|rule| rule.notices().next().is_some())
    }

    async fn look(&self, memory: &mut Memory) {
        let (backend, posts) = (&self.backend, &mut memory.posts);
        if !backend.caught_up() || backend.quarantine().is_some() {
            return;
        }
        if backend.leader(ShardId::CATALOG) != Some(backend.node()) || backend.rules().restore().is_paused() {
            return posts.clear();
        }
        // Before what is owed: the devices of a job that is addressed here are not among those.
        let jobs = backend.jobs();
        let mut dues = self.collect(&mut memory.places).await;
        dues.retain(|due| !due.owed.is_deferred());
        let (for_jobs, dues): (Vec<Due>, Vec<Due>) = dues.into_iter().partition(|due| due.owed.is_job());
        let mut by_address: BTreeMap<Address, Vec<Due>> = BTreeMap::new();
        for due in dues {
            let address = (due.device.tenant, due.owed.to.to_string());
            by_address.entry(address).or_default().push(due);
        }
        let book = backend.rules();
        memory.rules.update(book.clone());
        let mut alertmanagers = self.alertmanagers(&book);
        for address in alertmanagers.keys() {
            by_address.entry(address.clone()).or_default();
        }
        posts.retain(|address, post| {
            let is_active = !post.takes_some() || !post.mail_retries.is_empty();
            post.is_failing() || by_address.contains_key(address) || is_active
        });
        for (address, mut dues) in by_address {
            let post = posts.entry(address.clone()).or_default().clone();
            dues.retain(|due| !post.mail_retries.contains(due));
            let destination = self.destination(&address);
            if let Ok(destination) = &destination {
                post.retry_if_changed(destination);
            }
            if !post.takes_some() {
                continue;
            }
            let dues = self.bury(dues).await;
            let rules = alertmanagers.remove(&address).filter(|_| post.needs_refresh());
            let refresh = rules.map(|rules| RefreshRequest {
                tenant: address.0,
                rules,
                pending: dues
                    .iter()
                    .map(|due| (due.device.device.clone(), due.owed.rule.clone()))
                    .collect(),
            });
            let format = destination.as_ref().ok().and_then(|destination| destination.format);
            let parcels = parcels(dues, &memory.rules, format, now());
            if parcels.is_empty() && refresh.is_none() {
                continue;
            }
            let backend = backend.clone();
            if address.1.is_empty() {
                for parcel in parcels {
                    for (due, wanted) in parcel.dues.into_iter().zip(parcel.wanted) {
                        memory.calls.begin(&backend, due, wanted);
                    }
                }
                continue;
            }
            tokio::task::spawn_local(post.send(backend, (address, destination), parcels, refresh));
        }
        let for_jobs = self.bury(for_jobs).await;
        memory.jobs.make(self, &jobs, for_jobs).await;
    }

    /// The Alertmanagers in use, each with the rules that send to it in its format.
    fn alertmanagers(&self, book: &Book) -> BTreeMap<Address, Vec<Arc<Rule>>> {
        let destinations = self.destinations.borrow().clone();
        let mut found: BTreeMap<Address, Vec<Arc<Rule>>> = BTreeMap::new();
        for (name, destination) in destinations.iter() {
            if destination.format != Some(WebhookFormat::Alertmanager) {
                continue;
            }
            let way = Way::Webhook(name.clone());
            for (tenant, rules) in book.enabled_tenants() {
                for rule in &rules.all {
                    let mut then = rule.notices().filter(|(index, _)| *index < rule.then.len());
                    if then.any(|(_, notice)| notice.way == way && notice.body.is_none()) {
                        found.entry((tenant, way.to())).or_default().push(rule.clone());
                    }
                }
            }
        }
        found
    }

    /// What devices owe, as their leaders know it. Those without a leader come later, and so do those for whom there is
    /// no room: what cannot be sent does not stand before the rest.
    async fn collect(&self, places: &mut Places) -> Vec<Due> {
        let (leaders, tenants) = (self.backend.leaders(), self.backend.tenants().borrow().clone());
        let room = HELD_MAX / leaders.len().max(1);
        let (mut former, mut dues) = (std::mem::take(places), Vec::new());
        for node in leaders {
            let (mut after, begin) = (former.remove(&node), dues.len());
            loop {
                let query = NoticeQuery {
                    tenant: None,
                    with_dead: false,
                    after: after.take(),
                    limit: 1_000,
                };
                let told = self.backend.ask(node, ListNotices(query).into(), DEADLINE).await;
                let Ok(Ok(page)) = told.map(cluster::api::NoticePage::try_from) else {
                    break;
                };
                for DeviceNotices { device, owed, .. } in page.devices {
                    // The notifications of a disabled tenant wait until it is enabled.
                    if !tenants.is_enabled(device.tenant) {
                        continue;
                    }
                    dues.extend(owed.into_iter().map(|owed| Due {
                        device: device.clone(),
                        owed,
                    }));
                }
                match page.next {
                    None => break,
                    Some(next) if dues.len() - begin >= room => {
                        places.insert(node, next);
                        break;
                    }
                    next => after = next,
                }
            }
        }
        dues
    }

    /// Gives up what nobody took for too long.
    async fn bury(&self, dues: Vec<Due>) -> Vec<Due> {
        let (now, steps) = (now(), steps());
        let pause_end = self.backend.rules().restore().pause_end(now);
        let is_old = |due: &Due| has_timed_out(due, pause_end, now, &steps);
        let (old, fresh): (Vec<Due>, Vec<Due>) = dues.into_iter().partition(is_old);
        if !old.is_empty() {
            let why = "delivery failed until the retry period ended".to_owned();
            settle(&*self.backend, &old, &|numbers| Settled::Died(numbers, why.clone())).await;
        }
        fresh
    }

    fn destination(&self, (tenant, to): &Address) -> Result<Arc<Destination>, String> {
        let (kind, name) = to.split_once('/').unwrap_or((to, ""));
        let tenant = tenant_name(&*self.backend, *tenant);
        let all = self.destinations.borrow().clone();
        let found = all.get(name).filter(|it| it.is_for(&tenant) && it.place.kind() == kind);
        found.cloned().ok_or_else(|| {
            let node = self.backend.node();
            format!("the configuration of node {node} names no destination {name} of this kind for this tenant")
        })
    }
}

/// Selects and groups what is sent to one destination now. The notifications of one alarm stay in order.
fn parcels(mut dues: Vec<Due>, rules: &RuleHistory, format: Option<WebhookFormat>, now: Timestamp) -> Vec<Parcel> {
    dues.sort_by_key(|due| due.owed.number);
    let mut seen = BTreeSet::new();
    let mut together: BTreeMap<Together, (Option<ResolvedAction<'_>>, Vec<Due>)> = BTreeMap::new();
    let (mut parcels, mut records) = (Vec::new(), Vec::new());
    for due in dues {
        let action = rules.resolve(due.device.tenant, &due.owed);
        let (index, notice) = action.map(|action| (action.index, action.notice)).unzip();
        // The next one of the same alarm has its turn at the next look.
        if !seen.insert((due.device.clone(), due.owed.rule.clone(), index)) {
            continue;
        }
        if notice.is_some_and(|notice| is_quiet(notice, now)) {
            continue;
        }
        let (to, wait_ms) = (&due.owed.to, notice.map_or(0, |notice| notice.wait_ms));
        let is_record = to.starts_with("mqtt/") || to.starts_with("kafka/");
        let is_grouped = match format.filter(|_| notice.is_none_or(|notice| notice.body.is_none())) {
            // An event is about one alarm.
            Some(WebhookFormat::PagerDuty) => false,
            // A burst of alarms would exceed the rate limit of a chat.
            Some(_) => true,
            None => !is_record && (wait_ms > 0 || (notice.is_none() && to.starts_with("email/"))),
        };
        if is_grouped {
            let key = (due.owed.rule.to_string(), index, due.owed.change.name());
            together.entry(key).or_insert_with(|| (action, Vec::new())).1.push(due);
        } else if wait_ms == 0 || due.owed.at.plus_millis(wait_ms) <= now {
            match is_record {
                true => records.push(due),
                false => parcels.push(Parcel::of(action, vec![due])),
            }
        }
    }
    for (action, mut dues) in together.into_values() {
        dues.sort_by(|one, other| one.device.cmp(&other.device));
        let oldest = dues.iter().map(|due| due.owed.at).min().unwrap_or(now);
        let wait_ms = action.map_or(0, |action| action.notice.wait_ms);
        if wait_ms > 0 && now < oldest.plus_millis(wait_ms) {
            continue;
        }
        let body = action.and_then(|action| action.notice.body.as_deref());
        match format {
            // One request would omit every alarm but the first.
            _ if body.is_some_and(|body| !covers_several_alarms(body)) => {
                parcels.extend(dues.into_iter().map(|due| Parcel::of(action, vec![due])));
            }
            Some(WebhookFormat::Alertmanager) => {
                parcels.extend(dues.chunks(TOGETHER_MAX).map(|part| Parcel::of(action, part.to_vec())));
            }
            _ => parcels.push(Parcel::of(action, dues)),
        }
    }
    records.sort_by(|one: &Due, other| one.device.cmp(&other.device));
    records.truncate(TOGETHER_MAX);
    parcels.extend((!records.is_empty()).then(|| Parcel::of(None, records)));
    parcels
}

/// Whether a notification has been undelivered for too long. Clock corrections do not count, nor does the pause after
/// a restore.
fn has_timed_out(due: &Due, pause_end: Timestamp, now: Timestamp, steps: &Steps) -> bool {
    let timeout_ms = match due.owed.to.is_empty() {
        true => CALL_PATIENCE_MS,
        false => PATIENCE_MS,
    };
    let since = due.owed.at.max(pause_end);
    steps.is_over(since, since.plus_millis(timeout_ms), now)
}

fn is_quiet(notice: &Notice, now: Timestamp) -> bool {
    notice.quiet.as_ref().is_some_and(|quiet| quiet.is_open(now))
}

#[cfg(test)]
pub mod tests {
    use actors::id::{DeviceId, DeviceKey};
    use actors::rules::{Alarm, Change, Owed, Severity};

    use super::*;
    use crate::notices::history::tests::history;

    pub fn due(rule: &str, number: u64) -> Due {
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
            told: Vec::new(),
        };
        Due {
            device: DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("pump").expect("an id")),
            owed: Owed {
                number,
                at: Timestamp(0),
                rule: rule.into(),
                revision: 1,
                action: 0,
                to: "kafka/lake".into(),
                change: Change::Raised,
                alarm: Box::new(alarm),
                merged: 0,
            },
        }
    }

    #[test]
    fn a_clock_correction_does_not_time_a_notification_out() {
        let (from, to) = (Timestamp(1_000), Timestamp(2 * PATIENCE_MS));
        let mut steps = Steps::default();
        assert!(has_timed_out(&due("hot", 1), Timestamp(0), to, &steps));
        steps.push(actors::time::Step { from, to });
        assert!(!has_timed_out(&due("hot", 1), Timestamp(0), to, &steps));
        assert!(has_timed_out(
            &due("hot", 1),
            Timestamp(0),
            to.plus_millis(PATIENCE_MS),
            &steps
        ));
    }

    /// The sizes of the parcels for three alarms of revision 1, a minute after they were raised.
    fn sizes(to: &str, format: Option<WebhookFormat>, revisions: &[&str]) -> Vec<usize> {
        let dues = ["a", "b", "c"].map(|id| {
            let mut due = due("hot", 1);
            (due.device.device, due.owed.to) = (DeviceId::parse(id).expect("an id"), to.into());
            due
        });
        let parcels = parcels(dues.into(), &history(revisions), format, Timestamp(60_000));
        parcels.iter().map(|parcel| parcel.dues.len()).collect()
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

    /// One rule gathers for an hour, and another one of the same destination does not.
    #[test]
    fn nobody_waits_for_what_another_rule_gathers() {
        let all = [
            ("patient", r#"{"raise":"true","then":[{"kafka":"lake","wait":"1h"}]}"#),
            ("prompt", r#"{"raise":"true","then":[{"kafka":"lake"}]}"#),
        ];
        let all = all.map(|(name, text)| Rule::read(name, 1, text).expect("a rule").expect("it is on"));
        let book = Book::new(1, all.map(|rule| (TenantId::DEFAULT, Arc::new(rule))));
        let mut rules = RuleHistory::default();
        rules.update(Arc::new(book));
        let sent = |now| {
            let parcels = parcels(vec![due("patient", 1), due("prompt", 2)], &rules, None, Timestamp(now));
            let dues = parcels.iter().flat_map(|parcel| &parcel.dues);
            dues.map(|due| due.owed.rule.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(sent(1_000), ["prompt"]);
        assert_eq!(sent(3_600_000), ["patient", "prompt"]);
    }
}
