//! Creates the jobs that rules request: one for all devices with a pending request, or one for each group alarm.
//!
//! Each request takes effect once, even if a node fails. A device removes its notification in the commit that accepts
//! its job execution, so a second job finds nothing to do. A group's job carries the ID of its notification, and the
//! catalog rejects a duplicate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::{DeviceKey, ImageId, TenantId};
use actors::rules::{group_filter, NotificationOutcome, NotificationTarget, Rule, RuleSet};
use actors::time::Timestamp;
use cluster::admin::CreateJob;
use cluster::catalog::plan::JobTarget;
use cluster::catalog::JobRegistry;
use node_base::clock::now;
use node_jobs::{ImageLinkInfo, InvalidJob};
use tokio::time::Instant;

use super::delivery::{settle, DueNotification, DEADLINE};
use super::scheduler::NotificationScheduler;

/// Delay before a device that did not accept its job execution triggers another job.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// Creates a link to a tenant's image that is valid until the given time.
pub type ImageLinkFactory =
    Arc<dyn Fn((TenantId, ImageId), Timestamp) -> Result<ImageLinkInfo, InvalidJob> + Send + Sync>;

/// Tenant, rule, and [`actors::rules::PendingForRule::to`].
type RuleJobKey = (TenantId, Box<str>, Box<str>);

#[derive(Default)]
pub struct RuleJobCreator {
    /// When a job was created for notifications that are still pending, by device and number.
    created_at: BTreeMap<(DeviceKey, u64), Instant>,
}

/// The result of looking up a job request in the current rules.
enum RuleJobLookup<'a> {
    Job {
        rule: &'a Rule,
        text: &'a str,
        wait_ms: u64,
    },
    /// The rule is newer than the rules that this node has loaded.
    Unknown,
    Removed,
}

impl RuleJobCreator {
    /// `jobs` must have been read before `dues` were collected.
    pub async fn create_jobs(
        &mut self,
        scheduler: &NotificationScheduler,
        jobs: &JobRegistry,
        dues: Vec<DueNotification>,
    ) {
        let pending: BTreeSet<(DeviceKey, u64)> = dues.iter().map(notification_key).collect();
        self.created_at
            .retain(|at, since| pending.contains(at) && since.elapsed() < RETRY_DELAY);
        let rule_set = scheduler.backend.rules();
        for (job_key, dues) in group_requests(dues) {
            let (rule, text, wait_ms) = match look_up_job(&rule_set, &job_key, &dues) {
                RuleJobLookup::Job { rule, text, wait_ms } => (rule, text, wait_ms),
                RuleJobLookup::Unknown => continue,
                RuleJobLookup::Removed => {
                    dead_letter(scheduler, &dues, "the rule no longer defines this job").await;
                    continue;
                }
            };
            let is_ready = |due: &DueNotification| due.notification.at.plus_millis(wait_ms) <= now();
            let needs_job =
                |due: &DueNotification| is_ready(due) && !self.created_at.contains_key(&notification_key(due));
            if !dues.iter().any(needs_job) || !jobs.has_capacity_for_rule_job(job_key.0) {
                continue;
            }
            let link = |id, until| (scheduler.links)((job_key.0, id), until);
            let job = match node_jobs::job_for_rule((job_key.0, &rule.name), text, now(), &link) {
                Ok(job) => job,
                Err(error) => {
                    dead_letter(scheduler, &dues, &error.to_string()).await;
                    continue;
                }
            };
            if rule.per.is_some() {
                for_groups(scheduler, (rule, &job), dues.iter().filter(|due| is_ready(due))).await;
            } else {
                self.for_devices(scheduler, jobs, (&job_key, job), &dues).await;
            }
        }
    }

    async fn for_devices(
        &mut self,
        scheduler: &NotificationScheduler,
        jobs: &JobRegistry,
        (job_key, mut job): (&RuleJobKey, CreateJob),
        dues: &[DueNotification],
    ) {
        let (tenant, rule, to) = job_key;
        job.plan.target = JobTarget::PendingForRule {
            rule: rule.to_string(),
            to: to.to_string(),
        };
        // Waits while the previous job is still being dispatched to its devices.
        let shards = scheduler.backend.shard_count();
        let mut same = jobs
            .for_tenant(*tenant)
            .filter(|(_, known)| known.plan.target == job.plan.target);
        if same.any(|(_, known)| !known.stage.is_finished() && !known.is_addressed(shards)) {
            return;
        }
        job.devices = dues.iter().map(|due| due.device.device.clone()).collect();
        if create(scheduler, rule, job).await {
            self.created_at
                .extend(dues.iter().map(|due| (notification_key(due), Instant::now())));
        }
    }
}

fn notification_key(due: &DueNotification) -> (DeviceKey, u64) {
    (due.device.clone(), due.notification.number)
}

/// Groups the oldest request of each device and rule, so that the job for a cleared alarm cannot overtake the job for
/// its raising.
fn group_requests(mut dues: Vec<DueNotification>) -> BTreeMap<RuleJobKey, Vec<DueNotification>> {
    dues.sort_by_key(|due| due.notification.number);
    let (mut seen, mut group_requests) = (BTreeSet::new(), BTreeMap::<RuleJobKey, Vec<DueNotification>>::new());
    for due in dues {
        if seen.insert((due.device.clone(), due.notification.rule.clone())) {
            let job_key = (
                due.device.tenant,
                due.notification.rule.clone(),
                due.notification.to.clone(),
            );
            group_requests.entry(job_key).or_default().push(due);
        }
    }
    group_requests
}

fn look_up_job<'a>(
    rule_set: &'a RuleSet,
    (tenant, rule, to): &RuleJobKey,
    dues: &[DueNotification],
) -> RuleJobLookup<'a> {
    let rule = rule_set.for_tenant(*tenant).and_then(|rules| rules.get(rule));
    let found = rule.filter(|rule| !rule.shadow).and_then(|rule| {
        rule.notifications().find_map(|(_, notice)| match &notice.target {
            NotificationTarget::Job(text) if notice.target.address() == **to => Some(RuleJobLookup::Job {
                rule,
                text,
                wait_ms: notice.wait_ms,
            }),
            _ => None,
        })
    });
    let is_newer = rule_set.is_behind
        || dues
            .iter()
            .any(|due| due.notification.revision > rule_set.definitions_version);
    found.unwrap_or(if is_newer {
        RuleJobLookup::Unknown
    } else {
        RuleJobLookup::Removed
    })
}

async fn for_groups(
    scheduler: &NotificationScheduler,
    (rule, job): (&Rule, &CreateJob),
    dues: impl Iterator<Item = &DueNotification>,
) {
    for due in dues {
        let only = std::slice::from_ref(due);
        let group = due.notification.alarm.group.as_deref();
        let Some(condition) = group.and_then(|group| group_filter(rule, group)) else {
            dead_letter(scheduler, only, "the rule now applies to groups").await;
            continue;
        };
        // A job whose condition no node can parse would never finish.
        if let Err(reason) = cluster::catalog::plan::condition(&condition) {
            dead_letter(
                scheduler,
                only,
                &format!("failed to select the group's devices: {reason}"),
            )
            .await;
            continue;
        }
        let mut job = job.clone();
        let mut spec: serde_json::Value = serde_json::from_str(&job.spec_json).unwrap_or_default();
        spec["where"] = condition.as_str().into();
        job.spec_json = spec.to_string();
        let notification = due.notification.id(&due.device);
        job.plan.target = JobTarget::Group {
            notification,
            condition,
        };
        if !create(scheduler, &rule.name, job).await {
            return;
        }
        settle(&*scheduler.backend, only, &NotificationOutcome::Sent).await;
    }
}

/// Returns whether the job certainly exists. The audit log names the rule as the actor.
async fn create(scheduler: &NotificationScheduler, rule: &str, job: CreateJob) -> bool {
    let by = AuditOrigin {
        who: format!("rule:{rule}"),
        name: String::new(),
        from: String::new(),
        node: scheduler.backend.node(),
        what: "job of a rule".to_owned(),
        detail: String::new(),
    };
    let result = scheduler.backend.admin(Some(by), Box::new(job).into(), DEADLINE).await;
    let is_created = matches!(result, Ok(Ok(_)));
    if !is_created {
        tracing::debug!(rule, done = ?result, "failed to create a rule's job; retrying");
    }
    is_created
}

async fn dead_letter(scheduler: &NotificationScheduler, dues: &[DueNotification], reason: &str) {
    let rule = dues.first().map(|due| &*due.notification.rule);
    tracing::warn!(
        rule,
        reason = reason,
        "failed to create a rule's job; `holdfast delivery list` shows its alarms"
    );
    settle(&*scheduler.backend, dues, &|numbers| {
        NotificationOutcome::Died(numbers, reason.to_owned())
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::super::scheduler::tests::due;
    use super::*;

    fn rule_set(defined: u64, rule: &str) -> RuleSet {
        let rule = Rule::compile("hot", defined, rule)
            .expect("a rule")
            .expect("the rule is enabled");
        let mut rule_set = RuleSet::new(1, [(TenantId::DEFAULT, Arc::new(rule))]);
        rule_set.definitions_version = defined;
        rule_set
    }

    #[test]
    fn clear_job_waits_for_raise_job() {
        let pending = |rule, number, to: &str| {
            let mut due = due(rule, number);
            due.notification.to = to.into();
            due
        };
        let dues = vec![
            pending("hot", 2, "job/off"),
            pending("hot", 1, "job/on"),
            pending("wet", 3, "job/dry"),
        ];
        let found: Vec<Box<str>> = group_requests(dues).into_keys().map(|(_, _, to)| to).collect();
        assert_eq!(found, ["job/on".into(), "job/dry".into()]);
    }

    #[test]
    fn job_request_survives_unrelated_rule_edits() {
        let first = r#"{"raise":"true","then":[{"job":{"do":{"status":"disabled"}}}]}"#;
        let rule = Rule::compile("hot", 1, first)
            .expect("a rule")
            .expect("the rule is enabled");
        let to = rule.notifications().map(|(_, notice)| notice.target.address()).next();
        let job_key = (TenantId::DEFAULT, "hot".into(), to.expect("a job").into());
        let dues = [due("hot", 1)];
        let moved = rule_set(2, &first.replace("[{", r#"[{"email":"ops"},{"#));
        assert!(matches!(
            look_up_job(&moved, &job_key, &dues),
            RuleJobLookup::Job { .. }
        ));
        let other = first.replace(r#""status":"disabled""#, r#""delete":true"#);
        assert!(matches!(
            look_up_job(&rule_set(2, &other), &job_key, &dues),
            RuleJobLookup::Removed
        ));
        assert!(matches!(
            look_up_job(&rule_set(0, &other), &job_key, &dues),
            RuleJobLookup::Unknown
        ));
    }
}
