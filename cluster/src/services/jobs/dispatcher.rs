//! Dispatches job executions in the shards that this node leads: assigns new jobs to devices, starts executions in
//! queue order and within the job's rate, and fires their timers. Dispatch is idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actors::device::jobs::{rollout_position, JobAction, MethodCallResult};
use actors::device::{Command, CommandResponse, ExecutionReason, ExecutionRequest, JobId, Refusal};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallResult, ReplyTo};
use actors::time::Timestamp;
use futures::{stream, StreamExt as _};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::ActiveJobs;
use crate::api::{DeviceQuery, MethodError};
use crate::catalog::jobs::{JobKey, JobStage};
use crate::catalog::plan::{condition, JobTarget, Rate};
use crate::catalog::{job_rows, CatalogCommand, JobChange, JobRecord, JobRegistry};
use crate::freshness::CatalogVersion;
use crate::handle::Cluster;
use crate::keys::{self, DueKind, KeyRange};
use crate::requests::barrier;
use crate::requests::catalog::ChangeCatalog;
use crate::shard::runtime::{ShardHandle, ShardMsg};
use crate::shard::{job_executions, reads};

/// Interval between rounds while there are active jobs.
const TICK: Duration = Duration::from_millis(500);
/// Interval between cleanups of evicted jobs.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
/// Number of shards processed concurrently.
const SHARD_CONCURRENCY: usize = 8;
/// Maximum devices per shard and round.
const DEVICES_MAX: usize = 2_000;
/// Maximum concurrent device commands per shard.
const DEVICE_CONCURRENCY: usize = 64;
/// How often in one round a permit that started no execution is offered to the next device.
const OFFERS_MAX: usize = 4;
/// Queued devices that are checked in one round for whether they need a permit at all.
const SCREENED_MAX: usize = 256;
/// Timeout for recording in the catalog that a shard's executions have been created.
const DEADLINE: Duration = Duration::from_secs(5);
/// Timeout for storing a method's result in the device state, which is its only record.
const RETURN_DEADLINE: Duration = Duration::from_secs(30);
/// Bytes of a method response that are retained.
const BODY_BYTES_MAX: usize = 150;

/// In-memory dispatch progress of one job in one shard.
#[derive(Default)]
struct DispatchProgress {
    /// The last device that the job was assigned to.
    last_assigned: Option<DeviceId>,
    unknown: u64,
    /// The fractional permits available, and when they were last refilled.
    tokens: Option<(f64, Instant)>,
}

pub struct JobDispatcher {
    cluster: Cluster,
    progress_by_job: Mutex<BTreeMap<(ShardId, JobKey), DispatchProgress>>,
}

/// The devices found by one scan of a shard.
#[derive(Default)]
struct DueDevices {
    devices: BTreeSet<DeviceKey>,
    /// Whether the scan was truncated.
    more: bool,
}

impl JobDispatcher {
    pub fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            progress_by_job: Mutex::default(),
        }
    }

    pub async fn run(self) {
        let mut watched = self.cluster.running.jobs.clone();
        let mut cleared = None;
        loop {
            let jobs = watched.borrow_and_update().clone();
            if cleared.is_none_or(|cleared: Instant| cleared.elapsed() > CLEANUP_INTERVAL) {
                self.clean_up(&jobs).await;
                cleared = Some(Instant::now());
            }
            let version = CatalogVersion {
                jobs: jobs.version,
                ..CatalogVersion::default()
            };
            self.cluster.freshness().wait_installed(version).await;
            let busy = self.round(&jobs).await;
            tokio::select! {
                changed = watched.changed() => if changed.is_err() { return },
                () = self.cluster.running.service.driver_contacts.granted() => {}
                // Without active jobs, only the cleanup needs to run.
                () = tokio::time::sleep(if jobs.unfinished().next().is_some() { TICK } else { CLEANUP_INTERVAL }), if !busy => {}
                () = std::future::ready(()), if busy => {}
            }
        }
    }

    /// Removes the shard data of jobs that the catalog has evicted.
    async fn clean_up(&self, jobs: &JobRegistry) {
        let handles = self.cluster.running.router.handles();
        for group in handles
            .into_iter()
            .map(|handle| handle.group)
            .filter(|group| group.role().leading)
        {
            let tallied = group.shared.jobs_with_executions().into_iter();
            let evicted = tallied.filter(|at| at.1 <= jobs.last && jobs.job(*at).is_none());
            for at in evicted {
                if let Err(error) = group.delete_job(at).await {
                    tracing::debug!(job = %at.1, ?error, "failed to delete the data of an evicted job; will retry");
                }
            }
        }
    }

    async fn round(&self, jobs: &JobRegistry) -> bool {
        let live = super::active(&self.cluster, jobs);
        let is_live = |at: &JobKey| live.iter().any(|(known, _)| known == at);
        self.progress_by_job().retain(|(_, at), _| is_live(at));
        if live.is_empty() || self.cluster.policy().get().active_jobs.is_stale {
            return false;
        }
        let handles = self.cluster.running.router.handles();
        let led = handles.into_iter().filter(|handle| handle.group.role().leading);
        let rounds = stream::iter(led.map(|handle| self.dispatch_shard(handle, &live)));
        let rounds = rounds.buffer_unordered(SHARD_CONCURRENCY).map(|done| {
            done.unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to dispatch a shard's job executions; will retry");
                false
            })
        });
        rounds.fold(false, |any, busy| async move { any || busy }).await
    }

    /// Runs one round for a shard. Returns whether more work is ready.
    async fn dispatch_shard(&self, handle: ShardHandle, live: &ActiveJobs) -> Result<bool, CallError> {
        let shard = handle.group.shard;
        let mut busy = false;
        for (at, job) in live.iter().filter(|(_, job)| !job.addressed.contains(&shard)) {
            busy |= self.assign_devices(&handle, *at, job).await?;
        }
        let now = self.cluster.clock().now();
        let (group, jobs) = (handle.group.clone(), live.clone());
        let disabled = self.cluster.policy().get().active_jobs.disabled.clone();
        let service = &self.cluster.running.service;
        let found = service
            .scan_rows(&handle.group.shared, move |space, view| {
                scan_due(&group.shared, (space, view), &jobs, &disabled, now)
            })
            .await?;
        wake(&handle, found.devices.into_iter().collect()).await;
        // Without the driver no threshold is evaluated, so no execution starts.
        let is_open = |job: &JobRecord| job.opened > 0 && job.stage == JobStage::Running;
        for (at, job) in live {
            if is_open(job) && service.driver_contacts.is_recent(shard) {
                busy |= self.start_queued(&handle, *at, job).await?;
            }
        }
        Ok(busy || found.more)
    }

    /// Starts as many queued executions of the job as its rate allows. Returns whether more work is ready.
    async fn start_queued(&self, handle: &ShardHandle, at: JobKey, job: &JobRecord) -> Result<bool, CallError> {
        let (shard, service) = (handle.group.shard, &self.cluster.running.service);
        let waiting = || {
            handle
                .group
                .shared
                .job_counts(at.0, at.1)
                .0
                .get(&ExecutionReason::Queued)
                .copied()
        };
        let waiting_before = waiting();
        if waiting_before.is_none() {
            return Ok(false);
        }
        let mut permits = match job.rate() {
            None => DEVICES_MAX,
            Some(rate) if self.cluster.running.router.level.get() < Level::JOB_CONTROL => {
                self.local_permits(shard, at, rate)
            }
            Some(_) => service.driver_contacts.take_permits(shard, at) as usize,
        };
        if permits == 0 {
            return Ok(false);
        }
        let (opened, limit) = (job.opened, permits + SCREENED_MAX);
        let queue = service
            .scan_rows(&handle.group.shared, move |space, view| {
                job_executions::startable_devices(view, space, (at.0, at.1, opened), limit)
            })
            .await?;
        let is_long = queue.len() == limit;
        let mut queue = queue.into_iter().map(|(_, key)| key);
        for _ in 0..OFFERS_MAX {
            let keys: Vec<DeviceKey> = queue.by_ref().take(permits).collect();
            let starts = stream::iter(keys).map(|key| self.start(handle, key, at.1, job));
            let used: Vec<bool> = starts.buffer_unordered(DEVICE_CONCURRENCY).collect().await;
            permits -= used.into_iter().filter(|is_used| *is_used).count();
        }
        if permits > 0 {
            service
                .driver_contacts
                .refund(shard, at, u32::try_from(permits).unwrap_or(0));
            // Devices that are blocked or have the change already leave the queue without a permit.
            wake(handle, queue.collect()).await;
        }
        Ok(is_long && (permits > 0 || job.rate().is_none()) && waiting() != waiting_before)
    }

    /// Returns whether the execution may have started, which uses a permit.
    async fn start(&self, handle: &ShardHandle, key: DeviceKey, id: JobId, job: &JobRecord) -> bool {
        let alias = match job.plan.work {
            JobAction::Delete => self.cluster.alias_of(&key, Instant::now() + DEADLINE).await.ok(),
            _ => None,
        };
        let result = send_to_device(handle, key.clone(), ExecutionRequest::Start { job: id }).await;
        if let Some(alias) = alias.flatten() {
            if let Err(error) = self
                .cluster
                .release_alias(&key, &alias, Instant::now() + DEADLINE)
                .await
            {
                tracing::debug!(device = %key, %error, "failed to remove a login alias");
            }
        }
        if matches!(job.plan.work, JobAction::Delete | JobAction::Status(_)) {
            if let Err(error) = self.cluster.reconcile_modules(&key, Instant::now() + DEADLINE).await {
                tracing::warn!(device = %key, %error, "failed to delete or disconnect the device's modules");
            }
        }
        match result {
            Ok(reply) if matches!(&reply.answer, CommandResponse::Started(jobs) if jobs.contains(&id)) => {
                self.call_method(handle.group.shard, key, id, &job.plan.work);
                true
            }
            Ok(_) | Err(CallError::Refused(_)) => false,
            Err(error) => {
                tracing::debug!(device = %key, %error, "failed to start a job execution; will retry");
                true
            }
        }
    }

    /// Assigns a new job to the next batch of devices. Returns `true` while more remain.
    async fn assign_devices(&self, handle: &ShardHandle, at: JobKey, job: &JobRecord) -> Result<bool, CallError> {
        let shard = handle.group.shard;
        let after = self
            .progress_by_job()
            .entry((shard, at))
            .or_default()
            .last_assigned
            .clone();
        if after.is_none() {
            barrier(handle).await?;
        }
        let (devices, next) = self.next_devices(handle, (at, job), after).await?;
        let requests = devices.into_iter().map(|device| async move {
            let key = DeviceKey::new(at.0, device);
            let position = rollout_position(at.1, &key);
            let request = match &job.plan.target {
                JobTarget::PendingForRule { rule, to } => ExecutionRequest::AssignForAlarm {
                    job: at.1,
                    position,
                    rule: rule.clone(),
                    to: to.clone(),
                },
                _ => ExecutionRequest::Assign { job: at.1, position },
            };
            send_to_device(handle, key, request).await
        });
        let mut requests = stream::iter(requests).buffer_unordered(DEVICE_CONCURRENCY);
        let mut unknown = 0;
        while let Some(result) = requests.next().await {
            match result {
                Ok(_) => {}
                Err(CallError::Refused(Refusal::NotRegistered)) => unknown += 1,
                // The device must be restored first; it learns of running jobs then.
                Err(CallError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let unknown = {
            let mut progress_by_job = self.progress_by_job();
            let progress = progress_by_job.entry((shard, at)).or_default();
            progress.unknown += unknown;
            progress.last_assigned.clone_from(&next);
            progress.unknown
        };
        if next.is_some() {
            return Ok(true);
        }
        let change = JobChange::Addressed { at, shard, unknown };
        let request = ChangeCatalog(CatalogCommand::Jobs(Box::new(change)));
        let rpc = &self.cluster.running.rpc;
        rpc.leader(ShardId::CATALOG, request, DEADLINE).await.map(|_| false)
    }

    /// The next batch of target devices, and the continuation.
    async fn next_devices(
        &self,
        handle: &ShardHandle,
        (at, job): (JobKey, &JobRecord),
        after: Option<DeviceId>,
    ) -> Result<(Vec<DeviceId>, Option<DeviceId>), CallError> {
        let service = &self.cluster.running.service;
        let (shared, shard) = (handle.group.shared.clone(), handle.group.shard);
        match &job.plan.target {
            JobTarget::Where(text) | JobTarget::Group { condition: text, .. } => {
                // Validated at job creation, so this only fails for syntax from a newer version.
                let filter = condition(text).map_err(|_| CallError::Unknown)?;
                let query = DeviceQuery {
                    tenant: at.0,
                    after,
                    limit: 1000,
                    filter,
                };
                let now = Some(self.cluster.clock().now());
                let page = service
                    .scan(move || reads::devices_at(&shared, &query, reads::SCAN_ROWS_MAX, now))
                    .await?;
                Ok((page.devices.into_iter().map(|device| device.id).collect(), page.next))
            }
            JobTarget::Devices(_) | JobTarget::PendingForRule { .. } => {
                let catalog = service.catalog.get().ok_or(CallError::Unknown)?.shared.clone();
                let mut listed = service.scan(move || job_rows::list(&catalog, at, shard)).await?;
                listed.sort();
                let mut rest = listed
                    .into_iter()
                    .filter(|device| after.as_ref().is_none_or(|after| device > after));
                let devices: Vec<DeviceId> = rest.by_ref().take(DEVICES_MAX).collect();
                let next = rest.next().and(devices.last().cloned());
                Ok((devices, next))
            }
            JobTarget::Retry { job, reasons } => {
                let (tenant, job, reasons) = (at.0, *job, reasons.clone());
                let read = move || {
                    let (space, view) = shared.pinned()?;
                    let (mut devices, mut next) = (Vec::new(), None);
                    job_executions::scan(&*view, space, (tenant, job, after.as_ref()), &mut |key, row| {
                        if devices.len() == DEVICES_MAX {
                            next = devices.last().cloned();
                            return false;
                        }
                        if reasons.contains(&row.share.reason) {
                            devices.push(key.device);
                        }
                        true
                    })?;
                    Ok((devices, next))
                };
                service.scan(read).await
            }
        }
    }

    /// The shard's permits below [`Level::JOB_CONTROL`], where the driver grants none: an equal part of the rate.
    fn local_permits(&self, shard: ShardId, at: JobKey, rate: Rate) -> usize {
        let per_sec = rate.per_second() / f64::from(self.cluster.shard_count().max(1));
        let mut progress_by_job = self.progress_by_job();
        let progress = progress_by_job.entry((shard, at)).or_default();
        let now = Instant::now();
        // Give each shard a different phase, so that they do not start in the same second.
        let initial_tokens =
            f64::from(rollout_position(at.1, &DeviceKey::new(at.0, phase(shard)))) / f64::from(u32::MAX);
        let (tokens, since) = progress.tokens.unwrap_or((initial_tokens, now));
        let tokens = (tokens + per_sec * now.duration_since(since).as_secs_f64()).min(per_sec.max(1.0) + 1.0);
        progress.tokens = Some((tokens.fract(), now));
        tokens as usize
    }

    /// Calls the method of an execution that this node has just started. No other node calls it.
    fn call_method(&self, shard: ShardId, key: DeviceKey, job: JobId, work: &JobAction) {
        let JobAction::Method {
            name,
            payload,
            timeout_secs,
        } = work
        else {
            return;
        };
        let (cluster, name, payload) = (self.cluster.clone(), name.clone(), payload.clone());
        let timeout = Duration::from_secs(u64::from(*timeout_secs));
        tokio::task::spawn_local(async move {
            let answered = cluster.invoke(None, &key, (&name, payload), timeout).await;
            let result = answered.map_or_else(method_failure, method_result);
            if matches!(result, MethodCallResult::NotDelivered(_)) {
                cluster
                    .running
                    .service
                    .driver_contacts
                    .refund(shard, (key.tenant, job), 1);
            }
            store_method_result(&cluster, &key, job, result).await;
        });
    }

    fn progress_by_job(&self) -> std::sync::MutexGuard<'_, BTreeMap<(ShardId, JobKey), DispatchProgress>> {
        self.progress_by_job.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn method_result(answer: crate::api::DeviceMethodResponse) -> MethodCallResult {
    let end = (0..=BODY_BYTES_MAX)
        .rev()
        .find(|end| answer.payload.is_char_boundary(*end));
    let body = answer.payload.get(..end.unwrap_or(0)).unwrap_or(&answer.payload);
    MethodCallResult::Status(answer.status, body.to_owned())
}

fn method_failure(error: MethodError) -> MethodCallResult {
    match error {
        MethodError::Unknown | MethodError::InvalidResponse { .. } => MethodCallResult::Unknown(error.to_string()),
        _ => MethodCallResult::NotDelivered(error.to_string()),
    }
}

async fn store_method_result(cluster: &Cluster, key: &DeviceKey, job: JobId, method_result: MethodCallResult) {
    let command = Command::JobExecution(ExecutionRequest::MethodReturned {
        job,
        returned: method_result,
    });
    if let Err(error) = cluster.call(key, command, RETURN_DEADLINE).await {
        tracing::warn!(device = %key, %job, %error, "failed to store a method result; the call counts as unanswered");
    }
}

/// A synthetic device id from which a shard's phase is hashed.
fn phase(shard: ShardId) -> DeviceId {
    DeviceId::parse(&format!("shard-{shard}")).expect("the id is valid")
}

/// Makes devices evaluate their executions, without starting any.
async fn wake(handle: &ShardHandle, devices: Vec<DeviceKey>) {
    let wakes = stream::iter(devices).for_each_concurrent(DEVICE_CONCURRENCY, |key| async move {
        if let Err(error) = send_to_device(handle, key.clone(), ExecutionRequest::Evaluate).await {
            tracing::debug!(device = %key, %error, "failed to evaluate job executions; will retry");
        }
    });
    wakes.await;
}

async fn send_to_device(handle: &ShardHandle, key: DeviceKey, request: ExecutionRequest) -> CallResult {
    let (tx, rx) = oneshot::channel();
    handle.send(ShardMsg::Call {
        key,
        command: Command::JobExecution(request),
        reply: ReplyTo::new(move |result| {
            let _ = tx.send(result);
        }),
        queued: None,
    });
    rx.await.unwrap_or(Err(CallError::Unknown))
}

/// Devices of a shard with an execution whose timer has expired, or whose job is being stopped.
fn scan_due(
    shared: &crate::raft::machine::GroupShared,
    (space, view): (keys::KeySpace, &dyn crate::storage::StateView),
    jobs: &[(JobKey, Arc<JobRecord>)],
    disabled: &BTreeSet<TenantId>,
    now: Timestamp,
) -> io::Result<DueDevices> {
    let mut found = DueDevices::default();
    let KeyRange { from, to } = space.due_until(DueKind::JobExecutions, now);
    view.scan(&from, &to, &mut |key, _| {
        let device = keys::parse_due(key).map(|due| due.device);
        found
            .devices
            .extend(device.filter(|device| !disabled.contains(&device.tenant)));
        found.devices.len() < DEVICES_MAX
    })?;
    for ((tenant, id), job) in jobs {
        let stops = matches!(job.stage, JobStage::Stopping(_));
        if stops && shared.job_counts(*tenant, *id).open() > 0 {
            let mut open = 0;
            job_executions::scan(view, space, (*tenant, *id, None), &mut |key, row| {
                if !row.share.state().is_terminal() {
                    open += 1;
                    found.devices.insert(key);
                }
                open < DEVICES_MAX
            })?;
            found.more |= open == DEVICES_MAX;
        }
    }
    Ok(found)
}
