//! Collects what devices owe, and decides what goes out now: one by one, together, or when the night is over.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{NodeId, ShardId, TenantId};
use actors::rules::{Book, Notice, Settled};
use actors::time::{Steps, Timestamp};
use cluster::api::{DeviceNotices, NoticePlace, NoticeQuery};
use cluster::grid;
use cluster::requests::alarms::ListNotices;
use node_base::backend::Backend;
use node_base::clock::{now, steps};
use node_base::destinations::{Destination, Destinations};
use tokio::sync::watch;
use tokio::time::{sleep_until, Instant};
use tokio_util::sync::CancellationToken;

use super::calls::Calls;
use super::jobs::{JobMaker, Links};
use super::post::{settle, Due, Parcel, Post};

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
/// Notices that go to a broker together.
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
}

type Address = (TenantId, String);
/// Where the list of a node goes on that is longer than one look takes.
type Places = BTreeMap<NodeId, NoticePlace>;
/// Rule, action and change of notices that may go out as one.
type Together = (String, u8, &'static str);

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
        posts.retain(|address, post| by_address.contains_key(address) || !post.takes_some());
        for (address, dues) in by_address {
            let post = posts.entry(address.clone()).or_default().clone();
            if !post.takes_some() {
                continue;
            }
            let dues = self.bury(dues).await;
            let parcels = parcels(dues, &backend.rules(), now());
            if parcels.is_empty() {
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
            let destination = self.destination(&address);
            tokio::task::spawn_local(post.send(backend, destination, (address.1, parcels)));
        }
        let for_jobs = self.bury(for_jobs).await;
        memory.jobs.make(self, &jobs, for_jobs).await;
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
            let why = "nobody took it for too long".to_owned();
            settle(&*self.backend, &old, &|numbers| Settled::Died(numbers, why.clone())).await;
        }
        fresh
    }

    fn destination(&self, (tenant, to): &Address) -> Result<Arc<Destination>, String> {
        let (kind, name) = to.split_once('/').unwrap_or((to, ""));
        let tenants = self.backend.tenants().borrow().clone();
        let tenant = tenants.get(*tenant).map_or("?", |tenant| &tenant.name);
        let all = self.destinations.borrow().clone();
        let found = all.get(name).filter(|it| it.is_for(tenant) && it.place.kind() == kind);
        found.cloned().ok_or_else(|| {
            let node = self.backend.node();
            format!("the configuration of node {node} names no destination {name} of this kind for this tenant")
        })
    }
}

/// What may go out now to one destination. Of one alarm nothing overtakes what came before it.
fn parcels(mut dues: Vec<Due>, book: &Book, now: Timestamp) -> Vec<Parcel> {
    dues.sort_by_key(|due| due.owed.number);
    let mut seen = BTreeSet::new();
    let mut together: BTreeMap<Together, (Notice, Vec<Due>)> = BTreeMap::new();
    let (mut parcels, mut records) = (Vec::new(), Vec::new());
    for due in dues {
        // The next one of the same alarm has its turn at the next look.
        if !seen.insert((due.device.clone(), due.owed.rule.clone(), due.owed.action)) {
            continue;
        }
        let rule = book.of(due.device.tenant).and_then(|rules| rules.get(&due.owed.rule));
        let rule = rule.filter(|rule| rule.revision == due.owed.revision);
        let notice = rule.and_then(|rule| rule.notices().find(|(place, _)| *place == usize::from(due.owed.action)));
        let notice = notice.map(|(_, notice)| notice.clone());
        if notice.as_ref().is_some_and(|notice| is_quiet(notice, now)) {
            continue;
        }
        let is_record = due.owed.to.starts_with("mqtt/") || due.owed.to.starts_with("kafka/");
        match notice {
            // Each is told by itself, whatever else is on its way.
            notice if is_record => {
                let wait_ms = notice.map_or(0, |notice| notice.wait_ms);
                records.extend((due.owed.at.plus_millis(wait_ms) <= now).then_some(due));
            }
            Some(notice) if notice.wait_ms > 0 => {
                let key = (due.owed.rule.to_string(), due.owed.action, due.owed.change.name());
                together.entry(key).or_insert_with(|| (notice, Vec::new())).1.push(due);
            }
            notice => parcels.push(Parcel::of(notice.as_ref(), vec![due])),
        }
    }
    for (notice, mut dues) in together.into_values() {
        dues.sort_by(|one, other| one.device.cmp(&other.device));
        let oldest = dues.iter().map(|due| due.owed.at).min().unwrap_or(now);
        if oldest.plus_millis(notice.wait_ms) <= now {
            parcels.push(Parcel::of(Some(&notice), dues));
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

impl Parcel {
    fn of(notice: Option<&Notice>, dues: Vec<Due>) -> Self {
        Self {
            dues,
            subject: notice.and_then(|notice| notice.subject.clone()),
            text: notice.and_then(|notice| notice.text.clone()),
            wanted: notice.map(|notice| notice.way.clone()),
        }
    }
}

#[cfg(test)]
pub mod tests {
    use actors::id::{DeviceId, DeviceKey};
    use actors::rules::{Alarm, Change, Owed, Rule, Severity};

    use super::*;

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

    /// One rule gathers for an hour, and another one of the same destination does not.
    #[test]
    fn nobody_waits_for_what_another_rule_gathers() {
        let all = [
            ("patient", r#"{"raise":"true","then":[{"kafka":"lake","wait":"1h"}]}"#),
            ("prompt", r#"{"raise":"true","then":[{"kafka":"lake"}]}"#),
        ];
        let all = all.map(|(name, text)| Rule::read(name, 1, text).expect("a rule").expect("it is on"));
        let book = Book::new(1, all.map(|rule| (TenantId::DEFAULT, Arc::new(rule))));
        let sent = |now| {
            let parcels = parcels(vec![due("patient", 1), due("prompt", 2)], &book, Timestamp(now));
            let dues = parcels.iter().flat_map(|parcel| &parcel.dues);
            dues.map(|due| due.owed.rule.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(sent(1_000), ["prompt"]);
        assert_eq!(sent(3_600_000), ["patient", "prompt"]);
    }
}
