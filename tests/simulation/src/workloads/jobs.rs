//! Jobs that patch the tags of every device, and their audit. Nothing else writes those tags, so their version counts
//! how often a job was executed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use actors::device::{ExecutionState, JobId, TwinSection};
use actors::id::TenantId;
use cluster::api::{JobExecutionEntry, JobExecutionQuery};
use cluster::Cluster;
use node_api::job_spec::JobSpec;
use node_jobs::{plan_job, InvalidJob};
use serde_json::json;
use simulator::audit::{AuditFindings, AuditInvariant, AuditViolation};

use super::audit::read_twin;
use super::{admin, device_key, CreatedDefinitions};
use crate::machine::time::now_us;
use crate::world::{Violation, World, REQUEST_DEADLINE};

/// Sends the request once, because a retry could create a second job. The audit finds out whether it took effect.
pub(super) async fn create(
    world: Rc<World>,
    number: u32,
    created: Rc<RefCell<CreatedDefinitions>>,
) -> Result<(), Violation> {
    let name = format!("job_{number}");
    let mut rng = world.seeds.rng(&name);
    let devices = (0..world.schedule.load.devices).map(|device| device_key(device).device);
    let devices: Vec<String> = devices.map(|id| id.to_string()).collect();
    let spec = json!({ "name": name, "devices": devices, "until": "30d", "do": { "tags": { &name: true } } });
    let spec: JobSpec = serde_json::from_value(spec).expect("a valid job");
    let submit = async move |node: Cluster| {
        let no_images = |_, _| Err(InvalidJob::Image(String::new()));
        let job = plan_job(spec, TenantId::DEFAULT, node.clock().now(), &no_images);
        admin(&node, Box::new(job.expect("a valid job"))).await
    };
    if let Ok(Ok(_)) = world.call(world.random_node(&mut rng), submit).await {
        created.borrow_mut().jobs.push(name);
    }
    Ok(())
}

/// Waits for all jobs to end, and compares their executions with their counts and with the twins.
pub async fn audit(world: &World, acknowledged: &[String]) -> Result<AuditFindings, Violation> {
    let mut findings = AuditFindings::default();
    let mut executed: BTreeMap<String, u64> = BTreeMap::new();
    let mut violations = Vec::new();
    for job in list(world).await? {
        let has_ended = async || {
            let ended_at = |node: &Cluster| node.jobs().job((TenantId::DEFAULT, job)).and_then(|job| job.ended);
            world.clusters().iter().any(|(_, node)| ended_at(node).is_some())
        };
        if !world.wait_until(has_ended).await {
            violations.push((
                AuditInvariant::ExecutionsFinish,
                String::new(),
                format!("job {job} did not end"),
            ));
        }
        let (executions, counted) = read_executions(world, job).await?;
        let (listed, targets) = (executions.len() as u64, u64::from(world.schedule.load.devices));
        findings.shares += listed;
        if listed != targets || counted != targets {
            let what = format!("job {job} targets {targets} devices, lists {listed} and counts {counted}");
            violations.push((AuditInvariant::CountsAddUp, String::new(), what));
        }
        for JobExecutionEntry { device, execution, .. } in executions {
            *executed.entry(device.to_string()).or_default() += 1;
            if execution.state() != ExecutionState::Done {
                let what = format!("the execution of job {job} is {:?}", execution.reason);
                violations.push((AuditInvariant::ExecutionsFinish, device.to_string(), what));
            }
        }
    }
    for key in (0..world.schedule.load.devices).map(device_key) {
        let twin = read_twin(world, &key).await?;
        let tags = &twin.sections[TwinSection::Tags as usize];
        let writes = tags.version;
        if let Some(job) = acknowledged
            .iter()
            .find(|job| !tags.json.contains(&format!("\"{job}\"")))
        {
            let what = format!("{job} was acknowledged, but did not write its tag");
            violations.push((AuditInvariant::ExecutionsFinish, key.device.to_string(), what));
        }
        let (device, jobs) = (key.device.to_string(), executed.get(key.device.as_str()));
        if writes != jobs.copied().unwrap_or(0) {
            let what = format!("{} jobs wrote the tags {writes} times", jobs.unwrap_or(&0));
            violations.push((AuditInvariant::AtMostOnce, device, what));
        }
    }
    for (fact, device, what) in violations {
        findings.record_violation(AuditViolation {
            fact,
            device,
            n: 0,
            seq: 0,
            at_us: now_us(),
            receipt: None,
            what,
        });
    }
    Ok(findings)
}

/// The jobs that any node knows.
async fn list(world: &World) -> Result<Vec<JobId>, Violation> {
    let newest = || {
        world
            .clusters()
            .into_iter()
            .map(|(_, node)| node.jobs())
            .max_by_key(|jobs| jobs.version)
    };
    let jobs = newest().ok_or_else(|| Violation::new("serves_again", "no node is running"))?;
    Ok(jobs.for_tenant(TenantId::DEFAULT).map(|(id, _)| id).collect())
}

/// The executions of a job, and the sum of its counts.
async fn read_executions(world: &World, job: JobId) -> Result<(Vec<JobExecutionEntry>, u64), Violation> {
    let read = async move |node: Cluster| {
        let query = JobExecutionQuery {
            tenant: TenantId::DEFAULT,
            job,
            after: None,
            reasons: Vec::new(),
            limit: 1000,
        };
        let page = node.job_executions(query, REQUEST_DEADLINE).await?;
        let totals = node
            .job_totals(vec![((TenantId::DEFAULT, job), 0)], REQUEST_DEADLINE)
            .await?;
        Ok((page.executions, totals.iter().map(|totals| totals.counts.total()).sum()))
    };
    world.retry("read a job", read).await
}
