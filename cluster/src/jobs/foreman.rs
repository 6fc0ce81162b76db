//! Dispatches job executions in the shards that this node leads: assigns new jobs to devices, starts executions in
//! queue order and within the job's rate, and fires their timers. Dispatch is idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actors::device::jobs::{place_of, Returned, Work};
use actors::device::{Answer, Command, JobId, Refusal, ShareAsk, Why};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallResult, ReplyTo};
use actors::shell::supervisor::TaskError;
use actors::time::Timestamp;
use futures::{stream, StreamExt as _};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Live;
use crate::api::{DeviceQuery, MethodError};
use crate::catalog::jobs::{JobKey, Stage};
use crate::catalog::plan::{condition, Rate, Target};
use crate::catalog::{job_rows, CatalogCommand, Job, JobChange, Jobs};
use crate::freshness::CatalogVersion;
use crate::requests::barrier;
use crate::requests::catalog::ChangeCatalog;
use crate::shard::runtime::{ShardHandle, ShardMsg};
use crate::shard::{reads, shares};
use crate::storage::keys::{self, DueKind, KeyRange};
use crate::Cluster;

/// Between rounds while there are jobs.
const TICK: Duration = Duration::from_millis(500);
/// Between looks for what is left of forgotten jobs.
const CLEARING: Duration = Duration::from_secs(600);
/// Shards that are worked on at once.
const SHARDS_AT_ONCE: usize = 8;
/// Devices of a shard that are told in one round.
const DEVICES_MAX: usize = 2_000;
/// … and at once.
const DEVICES_AT_ONCE: usize = 64;
/// How often in one round a permit that started no execution is offered to the next device.
const OFFERS_MAX: usize = 4;
/// Queued devices that are checked in one round for whether they need a permit at all.
const SCREENED_MAX: usize = 256;
/// How long the catalog may take to write that a shard's devices know.
const DEADLINE: Duration = Duration::from_secs(5);
/// How long a device may take to write what came of a method; nothing else knows it.
const RETURN_DEADLINE: Duration = Duration::from_secs(30);
/// Bytes of a method's answer that are kept.
const BODY_BYTES_MAX: usize = 150;

/// What is worth remembering of a job in a shard; lost with the process.
#[derive(Default)]
struct Pace {
    /// The device that was told last.
    told: Option<DeviceId>,
    unknown: u64,
    /// Shares that may begin now, in part ones, and since when that was so.
    room: Option<(f64, Instant)>,
}

pub struct Foreman {
    cluster: Cluster,
    paces: Mutex<BTreeMap<(ShardId, JobKey), Pace>>,
}

/// What one look into a shard has found.
#[derive(Default)]
struct Found {
    devices: BTreeSet<DeviceKey>,
    /// There may be more.
    more: bool,
}

impl Foreman {
    pub fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            paces: Mutex::default(),
        }
    }

    /// # Errors
    /// The node ends.
    pub async fn run(self) -> Result<(), TaskError> {
        let mut watched = self.cluster.running.jobs.clone();
        let mut cleared = None;
        loop {
            let jobs = watched.borrow_and_update().clone();
            if cleared.is_none_or(|cleared: Instant| cleared.elapsed() > CLEARING) {
                self.clear(&jobs).await;
                cleared = Some(Instant::now());
            }
            let version = CatalogVersion {
                jobs: jobs.version,
                ..CatalogVersion::default()
            };
            self.cluster.freshness().wait_installed(version).await;
            let busy = self.round(&jobs).await;
            tokio::select! {
                changed = watched.changed() => changed?,
                () = self.cluster.running.service.driver_contacts.granted() => {}
                // Nothing begins or ends without a job.
                () = tokio::time::sleep(if jobs.live().next().is_some() { TICK } else { CLEARING }), if !busy => {}
                () = std::future::ready(()), if busy => {}
            }
        }
    }

    /// Removes what is left of jobs that the catalog has forgotten.
    async fn clear(&self, jobs: &Jobs) {
        let handles = self.cluster.running.router.handles();
        for group in handles
            .into_iter()
            .map(|handle| handle.group)
            .filter(|group| group.role().leading)
        {
            let tallied = group.shared.tallied().into_iter();
            let gone = tallied.filter(|at| at.1 <= jobs.last && jobs.job(*at).is_none());
            for at in gone {
                if let Err(error) = group.forget_job(at).await {
                    tracing::debug!(job = %at.1, ?error, "a job is forgotten later");
                }
            }
        }
    }

    async fn round(&self, jobs: &Jobs) -> bool {
        let live = super::active(&self.cluster, jobs);
        let is_live = |at: &JobKey| live.iter().any(|(known, _)| known == at);
        self.paces().retain(|(_, at), _| is_live(at));
        if live.is_empty() || self.cluster.policy().get().standing.is_behind {
            return false;
        }
        let handles = self.cluster.running.router.handles();
        let led = handles.into_iter().filter(|handle| handle.group.role().leading);
        let rounds = stream::iter(led.map(|handle| self.tend(handle, &live)));
        let rounds = rounds.buffer_unordered(SHARDS_AT_ONCE).map(|done| {
            done.unwrap_or_else(|error| {
                tracing::debug!(%error, "a shard's shares are looked at again later");
                false
            })
        });
        rounds.fold(false, |any, busy| async move { any || busy }).await
    }

    /// Whether there is more to do at once.
    async fn tend(&self, handle: ShardHandle, live: &Live) -> Result<bool, CallError> {
        let shard = handle.group.shard;
        let mut busy = false;
        for (at, job) in live.iter().filter(|(_, job)| !job.addressed.contains(&shard)) {
            busy |= self.address(&handle, *at, job).await?;
        }
        let now = self.cluster.clock().now();
        let (group, jobs) = (handle.group.clone(), live.clone());
        let disabled = self.cluster.policy().get().standing.disabled.clone();
        let service = &self.cluster.running.service;
        let found = service.scan(move || look(&group.shared, &jobs, &disabled, now)).await?;
        wake(&handle, found.devices.into_iter().collect()).await;
        // Without the driver no threshold is evaluated, so no execution starts.
        let is_open = |job: &Job| job.opened > 0 && job.stage == Stage::Running;
        for (at, job) in live {
            if is_open(job) && service.driver_contacts.is_recent(shard) {
                busy |= self.start_queued(&handle, *at, job).await?;
            }
        }
        Ok(busy || found.more)
    }

    /// Starts as many queued executions of the job as its rate allows. Returns whether there is more to do at once.
    async fn start_queued(&self, handle: &ShardHandle, at: JobKey, job: &Job) -> Result<bool, CallError> {
        let (shard, service) = (handle.group.shard, &self.cluster.running.service);
        let waiting = || handle.group.shared.tally(at.0, at.1).0.get(&Why::Turn).copied();
        let waiting_before = waiting();
        if waiting_before.is_none() {
            return Ok(false);
        }
        let mut permits = match job.rate() {
            None => DEVICES_MAX,
            Some(rate) if self.cluster.running.router.level.get() < Level::JOB_CONTROL => self.room(shard, at, rate),
            Some(_) => service.driver_contacts.take_permits(shard, at) as usize,
        };
        if permits == 0 {
            return Ok(false);
        }
        let (shared, opened, limit) = (handle.group.shared.clone(), job.opened, permits + SCREENED_MAX);
        let read = move || {
            let (space, view) = shared.pinned()?;
            shares::turns(&*view, space, (at.0, at.1, opened), limit)
        };
        let queue: Vec<(u32, DeviceKey)> = service.scan(read).await?;
        let is_long = queue.len() == limit;
        let mut queue = queue.into_iter().map(|(_, key)| key);
        for _ in 0..OFFERS_MAX {
            let keys: Vec<DeviceKey> = queue.by_ref().take(permits).collect();
            let starts = stream::iter(keys).map(|key| self.start(handle, key, at.1, job));
            let used: Vec<bool> = starts.buffer_unordered(DEVICES_AT_ONCE).collect().await;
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
    async fn start(&self, handle: &ShardHandle, key: DeviceKey, id: JobId, job: &Job) -> bool {
        match ask_device(handle, key.clone(), ShareAsk::Start { job: id }).await {
            Ok(reply) if matches!(&reply.answer, Answer::Started(jobs) if jobs.contains(&id)) => {
                self.call_method(handle.group.shard, key, id, &job.plan.work);
                true
            }
            Ok(_) | Err(CallError::Refused(_)) => false,
            Err(error) => {
                tracing::debug!(device = %key, %error, "failed to start a job execution; it is retried");
                true
            }
        }
    }

    /// Tells the next devices of a new job; `true` while there are more.
    async fn address(&self, handle: &ShardHandle, at: JobKey, job: &Job) -> Result<bool, CallError> {
        let shard = handle.group.shard;
        let after = self.paces().entry((shard, at)).or_default().told.clone();
        if after.is_none() {
            barrier(handle).await?;
        }
        let (devices, next) = self.next_devices(handle, (at, job), after).await?;
        let asks = devices.into_iter().map(|device| async move {
            let key = DeviceKey::new(at.0, device);
            let place = place_of(at.1, &key);
            let ask = match &job.plan.target {
                Target::Owed { rule, to } => ShareAsk::TakeOwed {
                    job: at.1,
                    place,
                    rule: rule.clone(),
                    to: to.clone(),
                },
                _ => ShareAsk::Take { job: at.1, place },
            };
            ask_device(handle, key, ask).await
        });
        let mut asks = stream::iter(asks).buffer_unordered(DEVICES_AT_ONCE);
        let mut unknown = 0;
        while let Some(told) = asks.next().await {
            match told {
                Ok(_) => {}
                Err(CallError::Refused(Refusal::NotRegistered)) => unknown += 1,
                // It has to be restored first, and is told of what goes on then.
                Err(CallError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let unknown = {
            let mut paces = self.paces();
            let pace = paces.entry((shard, at)).or_default();
            pace.unknown += unknown;
            pace.told.clone_from(&next);
            pace.unknown
        };
        if next.is_some() {
            return Ok(true);
        }
        let change = JobChange::Addressed { at, shard, unknown };
        let ask = ChangeCatalog(CatalogCommand::Jobs(Box::new(change)));
        let asking = &self.cluster.running.asking;
        asking.leader(ShardId::CATALOG, ask, DEADLINE).await.map(|_| false)
    }

    /// Devices that the job addresses, and where to go on.
    async fn next_devices(
        &self,
        handle: &ShardHandle,
        (at, job): (JobKey, &Job),
        after: Option<DeviceId>,
    ) -> Result<(Vec<DeviceId>, Option<DeviceId>), CallError> {
        let service = &self.cluster.running.service;
        let (shared, shard) = (handle.group.shared.clone(), handle.group.shard);
        match &job.plan.target {
            Target::Where(text) | Target::Group { condition: text, .. } => {
                // Checked when the job was made; another version knows more.
                let filter = condition(text).map_err(|_| CallError::Unknown)?;
                let query = DeviceQuery {
                    tenant: at.0,
                    after,
                    limit: 1000,
                    filter,
                };
                let page = service
                    .scan(move || reads::devices(&shared, &query, reads::SCAN_ROWS_MAX))
                    .await?;
                Ok((page.devices.into_iter().map(|device| device.id).collect(), page.next))
            }
            Target::Devices(_) | Target::Owed { .. } => {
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
            Target::Again { job, whys } => {
                let (tenant, job, whys) = (at.0, *job, whys.clone());
                let read = move || {
                    let (space, view) = shared.pinned()?;
                    let (mut devices, mut next) = (Vec::new(), None);
                    shares::each(&*view, space, (tenant, job, after.as_ref()), &mut |key, row| {
                        if devices.len() == DEVICES_MAX {
                            next = devices.last().cloned();
                            return false;
                        }
                        if whys.contains(&row.share.why) {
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
    fn room(&self, shard: ShardId, at: JobKey, rate: Rate) -> usize {
        let per_sec = rate.per_second() / f64::from(self.cluster.shard_count().max(1));
        let mut paces = self.paces();
        let pace = paces.entry((shard, at)).or_default();
        let now = Instant::now();
        // Shards do not all begin with the same second.
        let turn = f64::from(place_of(at.1, &DeviceKey::new(at.0, phase(shard)))) / f64::from(u32::MAX);
        let (room, since) = pace.room.unwrap_or((turn, now));
        let room = (room + per_sec * now.duration_since(since).as_secs_f64()).min(per_sec.max(1.0) + 1.0);
        pace.room = Some((room.fract(), now));
        room as usize
    }

    /// Calls the method of an execution that this node has just started. No other node calls it.
    fn call_method(&self, shard: ShardId, key: DeviceKey, job: JobId, work: &Work) {
        let Work::Method {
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
            let result = answered.map_or_else(not_returned, returned);
            if matches!(result, Returned::NotDelivered(_)) {
                cluster
                    .running
                    .service
                    .driver_contacts
                    .refund(shard, (key.tenant, job), 1);
            }
            note_return(&cluster, &key, job, result).await;
        });
    }

    fn paces(&self) -> std::sync::MutexGuard<'_, BTreeMap<(ShardId, JobKey), Pace>> {
        self.paces.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn returned(answer: crate::api::MethodAnswer) -> Returned {
    let end = (0..=BODY_BYTES_MAX)
        .rev()
        .find(|end| answer.payload.is_char_boundary(*end));
    let body = answer.payload.get(..end.unwrap_or(0)).unwrap_or(&answer.payload);
    Returned::Status(answer.status, body.to_owned())
}

fn not_returned(error: MethodError) -> Returned {
    match error {
        MethodError::Unknown | MethodError::BadAnswer { .. } => Returned::Unknown(error.to_string()),
        _ => Returned::NotDelivered(error.to_string()),
    }
}

async fn note_return(cluster: &Cluster, key: &DeviceKey, job: JobId, returned: Returned) {
    let command = Command::Share(ShareAsk::Returned { job, returned });
    if let Err(error) = cluster.call(key, command, RETURN_DEADLINE).await {
        tracing::warn!(device = %key, %job, %error, "what came of a method is not written; it counts as unanswered");
    }
}

/// Names a shard where a device is asked for.
fn phase(shard: ShardId) -> DeviceId {
    DeviceId::parse(&format!("shard-{shard}")).expect("a lawful id")
}

/// Makes devices evaluate their executions, without starting any.
async fn wake(handle: &ShardHandle, devices: Vec<DeviceKey>) {
    let wakes = stream::iter(devices).for_each_concurrent(DEVICES_AT_ONCE, |key| async move {
        if let Err(error) = ask_device(handle, key.clone(), ShareAsk::Tend).await {
            tracing::debug!(device = %key, %error, "failed to evaluate job executions; it is retried");
        }
    });
    wakes.await;
}

async fn ask_device(handle: &ShardHandle, key: DeviceKey, ask: ShareAsk) -> CallResult {
    let (tx, rx) = oneshot::channel();
    handle.send(ShardMsg::Call {
        key,
        command: Command::Share(ask),
        reply: ReplyTo::new(move |result| {
            let _ = tx.send(result);
        }),
        queued: None,
    });
    rx.await.unwrap_or(Err(CallError::Unknown))
}

/// Devices of a shard with an execution whose timer has expired, or whose job is being stopped.
fn look(
    shared: &crate::raft::machine::GroupShared,
    jobs: &[(JobKey, Arc<Job>)],
    disabled: &BTreeSet<TenantId>,
    now: Timestamp,
) -> io::Result<Found> {
    let (space, view) = shared.pinned()?;
    let mut found = Found::default();
    let KeyRange { from, to } = space.due_until(DueKind::Shares, now);
    view.scan(&from, &to, &mut |key, _| {
        let device = keys::parse_due(key).map(|due| due.device);
        found
            .devices
            .extend(device.filter(|device| !disabled.contains(&device.tenant)));
        found.devices.len() < DEVICES_MAX
    })?;
    for ((tenant, id), job) in jobs {
        let stops = matches!(job.stage, Stage::Stopping(_));
        if stops && shared.tally(*tenant, *id).open() > 0 {
            let mut open = 0;
            shares::each(&*view, space, (*tenant, *id, None), &mut |key, row| {
                if !row.share.state().is_end() {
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
