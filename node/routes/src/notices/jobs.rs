//! Makes the jobs that rules want: one for all devices that owe it by now, or one for each alarm of a group.
//!
//! Once, whoever dies. A device gives up its notice in the commit in which it takes its share, so a second job finds
//! nothing to take. A group's job bears the id of its notice, and the catalog makes no second one with that id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::audit::By;
use actors::id::{DeviceKey, ImageId, TenantId};
use actors::rules::{devices_of, Book, Rule, Settled, Way};
use actors::time::Timestamp;
use cluster::admin::CreateJob;
use cluster::catalog::plan::Target;
use cluster::catalog::Jobs;
use node_base::clock::now;
use node_base::jobs::{self, Linked, Mistake};
use tokio::time::Instant;

use super::clerk::Desk;
use super::post::{settle, Due, DEADLINE};

/// Before a device that did not take its share causes another job.
const PAUSE: Duration = Duration::from_secs(600);

/// Makes a link to a tenant's image that is good until that moment.
pub type Links = Arc<dyn Fn((TenantId, ImageId), Timestamp) -> Result<Linked, Mistake> + Send + Sync>;

/// Tenant, rule, and [`actors::rules::Owed::to`].
type Wish = (TenantId, Box<str>, Box<str>);

#[derive(Default)]
pub struct JobMaker {
    /// When a job was made for notices that are owed still, by device and number.
    listed: BTreeMap<(DeviceKey, u64), Instant>,
}

/// What the rules of now say to a wish.
enum Wanted<'a> {
    Job {
        rule: &'a Rule,
        text: &'a str,
        wait_ms: u64,
    },
    /// The rule is newer than what this node has read.
    Unknown,
    Gone,
}

impl JobMaker {
    /// `jobs`: as they were before `dues` were collected.
    pub async fn make(&mut self, desk: &Desk, jobs: &Jobs, dues: Vec<Due>) {
        let owed: BTreeSet<(DeviceKey, u64)> = dues.iter().map(place).collect();
        self.listed
            .retain(|at, since| owed.contains(at) && since.elapsed() < PAUSE);
        let book = desk.backend.rules();
        for (wish, dues) in wishes(dues) {
            let (rule, text, wait_ms) = match wanted(&book, &wish, &dues) {
                Wanted::Job { rule, text, wait_ms } => (rule, text, wait_ms),
                Wanted::Unknown => continue,
                Wanted::Gone => {
                    give_up(desk, &dues, "its rule has no such job any more").await;
                    continue;
                }
            };
            let is_ripe = |due: &Due| due.owed.at.plus_millis(wait_ms) <= now();
            let has_turn = |due: &Due| is_ripe(due) && !self.listed.contains_key(&place(due));
            if !dues.iter().any(has_turn) || !jobs.has_room_for_rules(wish.0) {
                continue;
            }
            let link = |id, until| (desk.links)((wish.0, id), until);
            let job = match jobs::of_rule((wish.0, &rule.name), text, now(), &link) {
                Ok(job) => job,
                Err(mistake) => {
                    give_up(desk, &dues, &mistake.to_string()).await;
                    continue;
                }
            };
            if rule.per.is_some() {
                for_groups(desk, (rule, &job), dues.iter().filter(|due| is_ripe(due))).await;
            } else {
                self.for_devices(desk, jobs, (&wish, job), &dues).await;
            }
        }
    }

    async fn for_devices(&mut self, desk: &Desk, jobs: &Jobs, (wish, mut job): (&Wish, CreateJob), dues: &[Due]) {
        let (tenant, rule, to) = wish;
        job.plan.target = Target::Owed {
            rule: rule.to_string(),
            to: to.to_string(),
        };
        // The one before is still taking its devices.
        let shards = desk.backend.shard_count();
        let mut same = jobs
            .of(*tenant)
            .filter(|(_, known)| known.plan.target == job.plan.target);
        if same.any(|(_, known)| !known.stage.is_over() && !known.is_addressed(shards)) {
            return;
        }
        job.devices = dues.iter().map(|due| due.device.device.clone()).collect();
        if create(desk, rule, job).await {
            self.listed.extend(dues.iter().map(|due| (place(due), Instant::now())));
        }
    }
}

fn place(due: &Due) -> (DeviceKey, u64) {
    (due.device.clone(), due.owed.number)
}

/// Of each device and rule the oldest: the job for the end of an alarm does not overtake that for its beginning.
fn wishes(mut dues: Vec<Due>) -> BTreeMap<Wish, Vec<Due>> {
    dues.sort_by_key(|due| due.owed.number);
    let (mut seen, mut wishes) = (BTreeSet::new(), BTreeMap::<Wish, Vec<Due>>::new());
    for due in dues {
        if seen.insert((due.device.clone(), due.owed.rule.clone())) {
            let wish = (due.device.tenant, due.owed.rule.clone(), due.owed.to.clone());
            wishes.entry(wish).or_default().push(due);
        }
    }
    wishes
}

fn wanted<'a>(book: &'a Book, (tenant, rule, to): &Wish, dues: &[Due]) -> Wanted<'a> {
    let rule = book.of(*tenant).and_then(|rules| rules.get(rule));
    let found = rule.filter(|rule| !rule.shadow).and_then(|rule| {
        rule.notices().find_map(|(_, notice)| match &notice.way {
            Way::Job(text) if notice.way.to() == **to => Some(Wanted::Job {
                rule,
                text,
                wait_ms: notice.wait_ms,
            }),
            _ => None,
        })
    });
    let is_newer = book.is_behind || dues.iter().any(|due| due.owed.revision > book.defined);
    found.unwrap_or(if is_newer { Wanted::Unknown } else { Wanted::Gone })
}

async fn for_groups(desk: &Desk, (rule, job): (&Rule, &CreateJob), dues: impl Iterator<Item = &Due>) {
    for due in dues {
        let only = std::slice::from_ref(due);
        let group = due.owed.alarm.group.as_deref();
        let Some(condition) = group.and_then(|group| devices_of(rule, group)) else {
            give_up(desk, only, "its rule is about groups now").await;
            continue;
        };
        // A job whose condition no node can read would never end.
        if let Err(reason) = cluster::catalog::plan::condition(&condition) {
            give_up(desk, only, &format!("the group cannot be addressed: {reason}")).await;
            continue;
        }
        let mut job = job.clone();
        let mut told: serde_json::Value = serde_json::from_str(&job.told).unwrap_or_default();
        told["where"] = condition.as_str().into();
        job.told = told.to_string();
        let notice = due.owed.id(&due.device);
        job.plan.target = Target::Group { notice, condition };
        if !create(desk, &rule.name, job).await {
            return;
        }
        settle(&*desk.backend, only, &Settled::Sent).await;
    }
}

/// Whether it is certainly there. The audit log names the rule.
async fn create(desk: &Desk, rule: &str, job: CreateJob) -> bool {
    let by = By {
        who: format!("rule:{rule}"),
        name: String::new(),
        from: String::new(),
        node: desk.backend.node(),
        what: "job of a rule".to_owned(),
        detail: String::new(),
    };
    let done = desk.backend.admin(Some(by), Box::new(job).into(), DEADLINE).await;
    let is_made = matches!(done, Ok(Ok(_)));
    if !is_made {
        tracing::debug!(rule, ?done, "a rule's job is made later");
    }
    is_made
}

async fn give_up(desk: &Desk, dues: &[Due], why: &str) {
    let rule = dues.first().map(|due| &*due.owed.rule);
    tracing::warn!(
        rule,
        reason = why,
        "a rule's job is not made; `holdfast delivery list` has its alarms"
    );
    settle(&*desk.backend, dues, &|numbers| Settled::Died(numbers, why.to_owned())).await;
}

#[cfg(test)]
mod tests {
    use super::super::clerk::tests::due;
    use super::*;

    fn book(defined: u64, rule: &str) -> Book {
        let rule = Rule::read("hot", defined, rule).expect("a rule").expect("it is on");
        let mut book = Book::new(1, [(TenantId::DEFAULT, Arc::new(rule))]);
        book.defined = defined;
        book
    }

    #[test]
    fn the_job_for_the_end_of_an_alarm_waits_for_that_of_its_beginning() {
        let owed = |rule, number, to: &str| {
            let mut due = due(rule, number);
            due.owed.to = to.into();
            due
        };
        let dues = vec![
            owed("hot", 2, "job/off"),
            owed("hot", 1, "job/on"),
            owed("wet", 3, "job/dry"),
        ];
        let found: Vec<Box<str>> = wishes(dues).into_keys().map(|(_, _, to)| to).collect();
        assert_eq!(found, ["job/on".into(), "job/dry".into()]);
    }

    #[test]
    fn a_job_outlasts_a_change_of_its_rule_unless_it_is_changed_itself() {
        let first = r#"{"raise":"true","then":[{"job":{"do":{"status":"disabled"}}}]}"#;
        let rule = Rule::read("hot", 1, first).expect("a rule").expect("it is on");
        let to = rule.notices().map(|(_, notice)| notice.way.to()).next();
        let wish = (TenantId::DEFAULT, "hot".into(), to.expect("a job").into());
        let dues = [due("hot", 1)];
        let moved = book(2, &first.replace("[{", r#"[{"email":"ops"},{"#));
        assert!(matches!(wanted(&moved, &wish, &dues), Wanted::Job { .. }));
        let other = first.replace(r#""status":"disabled""#, r#""delete":true"#);
        assert!(matches!(wanted(&book(2, &other), &wish, &dues), Wanted::Gone));
        assert!(matches!(wanted(&book(0, &other), &wish, &dues), Wanted::Unknown));
    }
}
