//! Simulated operator: changes desired properties, reads twins and calls methods during a run.
//!
//! Like the devices, it runs open-loop, and the seed determines the time and target of each request. Outcomes are
//! recorded in a separate history part.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::sync::Semaphore;

use super::api::{runtime, SimApiClient, SimApiReply, TenantApi};
use super::operator_schedule::{OperatorSchedule, SimOperatorAction};
use crate::drive::backlog::Backlog;
use crate::drive::ingest::escape;
use crate::drive::requests::RequestStats;
use crate::drive::{Endpoints, RunClock};
use crate::history::{HistoryOp, HistoryRecord, HistorySegmentHeader, HistoryWriter, SimOpKind, SimOpOutcome};
use crate::payloads::seeded_rng::{salt, SeededRng};
use crate::plan::presence::PlannedPresence;
use crate::plan::LoadPlan;

/// Maximum number of concurrent twin requests. Further due requests wait, and the wait counts toward their latency.
const CONCURRENCY: usize = 64;
/// Method calls wait for their device, so they have a separate, higher limit.
const CALL_CONCURRENCY: usize = 512;
/// Maximum number of requests that are in flight or waiting. Further due requests are recorded as never sent.
const PENDING_MAX: usize = 16_384;
/// After the operator is stopped, a request that has waited for this long is no longer sent, in µs.
const STOP_WAIT_US: u64 = 1_000_000;

/// The operator's live statistics.
#[derive(Default)]
struct OperatorProgress {
    completed: RequestStats,
    /// Kind and due time of the unanswered requests, by number.
    pending: BTreeMap<u64, (SimOpKind, u64)>,
}

fn lock(progress: &Mutex<OperatorProgress>) -> MutexGuard<'_, OperatorProgress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A running operator. Dropping it stops the thread.
pub struct SimOperator {
    stop: Arc<AtomicBool>,
    progress: Arc<Mutex<OperatorProgress>>,
    thread: Option<std::thread::JoinHandle<std::io::Result<u64>>>,
}

impl SimOperator {
    /// Returns `None` if the scenario has no operator actions. `from_us` is the start or resume time, in real µs.
    pub fn start(
        plan: &LoadPlan,
        endpoints: &Endpoints,
        clock: RunClock,
        run: u32,
        from_us: u64,
        dir: &Path,
        part: &str,
    ) -> std::io::Result<Option<Self>> {
        let schedule = OperatorSchedule::new(plan, clock.scenario_us(from_us));
        if schedule.is_empty() {
            return Ok(None);
        }
        let api = SimApiClient::new(endpoints).map_err(std::io::Error::other)?;
        let scenario = &plan.loaded.scenario;
        let header = HistorySegmentHeader::new(run, part, &scenario.name, scenario.seed);
        let writer = HistoryWriter::create(dir, header, None)?;
        let stop = Arc::new(AtomicBool::new(false));
        let progress = Arc::<Mutex<OperatorProgress>>::default();
        let context = Arc::new(SimOperatorContext {
            plan: plan.clone(),
            api,
            clock,
            run,
            writer: Mutex::new(writer),
            presence: PlannedPresence::new(&plan.loaded),
            progress: progress.clone(),
            permits: Semaphore::new(CONCURRENCY),
            call_permits: Semaphore::new(CALL_CONCURRENCY),
            stop: stop.clone(),
        });
        let thread = std::thread::Builder::new().name("operator".into()).spawn(move || {
            let runtime = runtime()?;
            runtime.block_on(run_schedule(&context, schedule));
            drop(runtime);
            let context = Arc::into_inner(context)
                .ok_or_else(|| std::io::Error::other("an operator request is still running"))?;
            let writer = context
                .writer
                .into_inner()
                .map_err(|_| std::io::Error::other("an operator request panicked"))?;
            writer.close()
        })?;
        Ok(Some(Self {
            stop,
            progress,
            thread: Some(thread),
        }))
    }

    /// Stops issuing new requests.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops the operator and waits until every request has an outcome, which the request timeout bounds.
    pub fn drain(&self) {
        self.stop();
        while self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Moves the outcomes since the last call into `requests`, and adds the waiting requests to `backlog`.
    pub fn take(&self, requests: &mut RequestStats, backlog: &mut Backlog, now_us: u64) {
        let mut progress = lock(&self.progress);
        requests.add(&std::mem::take(&mut progress.completed));
        for (kind, due_us) in progress.pending.values() {
            let ages = match kind {
                SimOpKind::Method => &mut backlog.methods,
                _ => &mut backlog.twins,
            };
            ages.record(now_us.saturating_sub(*due_us), 1);
        }
    }

    /// Waits for in-flight requests and returns the number of records written.
    pub fn finish(mut self) -> std::io::Result<u64> {
        self.stop();
        match self.thread.take() {
            Some(thread) => thread
                .join()
                .map_err(|_| std::io::Error::other("the operator panicked"))?,
            None => Ok(0),
        }
    }
}

impl Drop for SimOperator {
    fn drop(&mut self) {
        self.stop();
    }
}

struct SimOperatorContext {
    plan: LoadPlan,
    api: SimApiClient,
    clock: RunClock,
    run: u32,
    writer: Mutex<HistoryWriter>,
    presence: PlannedPresence,
    progress: Arc<Mutex<OperatorProgress>>,
    permits: Semaphore,
    call_permits: Semaphore,
    stop: Arc<AtomicBool>,
}

async fn run_schedule(context: &Arc<SimOperatorContext>, mut schedule: OperatorSchedule) {
    let mut in_flight = tokio::task::JoinSet::new();
    let mut number = 0;
    while !context.stop.load(Ordering::Relaxed) && !schedule.is_empty() {
        let due_us = schedule
            .next_due_us()
            .map_or(u64::MAX, |at_us| context.clock.real_us(at_us));
        let now = context.clock.now_us();
        if now < due_us {
            tokio::time::sleep(Duration::from_micros((due_us - now).min(100_000))).await;
            continue;
        }
        let Some((action, subject)) = schedule.pop() else { break };
        while in_flight.try_join_next().is_some() {}
        number += 1;
        if in_flight.len() >= PENDING_MAX {
            context.record_unsent(action, number, due_us, subject);
            continue;
        }
        lock(&context.progress).pending.insert(number, (action.kind(), due_us));
        in_flight.spawn(context.clone().perform(action, number, due_us, subject));
    }
    while in_flight.join_next().await.is_some() {}
}

#[derive(Deserialize)]
struct OperatorTwinBody {
    versions: OperatorTwinVersions,
}

#[derive(Deserialize)]
struct OperatorTwinVersions {
    desired: u64,
    #[serde(default)]
    reported: u64,
}

impl SimOperatorContext {
    async fn perform(self: Arc<Self>, action: SimOperatorAction, number: u64, due_us: u64, subject: u32) {
        let permits = match action {
            SimOperatorAction::Call => &self.call_permits,
            _ => &self.permits,
        };
        let _permit = permits.acquire().await;
        if self.stop.load(Ordering::Relaxed) && self.clock.now_us() >= due_us + STOP_WAIT_US {
            return self.record_unsent(action, number, due_us, subject);
        }
        let (id, _) = self.plan.roster.subject_id(&self.plan.loaded, subject);
        let device = format!("/api/v1/devices/{}", escape(&id));
        let sent_us = self.clock.now_us();
        let mut rng = SeededRng::fork(self.plan.loaded.scenario.seed, &[salt("deed"), number]);
        let mut op = match action {
            SimOperatorAction::WriteDesired | SimOperatorAction::Firmware => {
                self.write_desired(action, &device, number, subject, &mut rng).await
            }
            SimOperatorAction::Read => self.read(&device, number, subject).await,
            SimOperatorAction::Call => self.call(&device, number, subject).await,
        };
        (op.intended_us, op.sent_us, op.done_us) = (due_us, sent_us, self.clock.now_us());
        self.record(op);
    }

    fn record_unsent(&self, action: SimOperatorAction, number: u64, due_us: u64, subject: u32) {
        let mut op = HistoryOp::new(subject, action.kind(), number);
        (op.intended_us, op.sent_us, op.done_us) = (due_us, due_us, self.clock.now_us());
        (op.outcome, op.sends) = (SimOpOutcome::Dropped, 0);
        self.record(op);
    }

    fn record(&self, op: HistoryOp) {
        let mut progress = lock(&self.progress);
        progress.pending.remove(&op.n);
        progress.completed.record(&op, self.presence.may_be_offline(&op));
        drop(progress);
        if let Ok(mut writer) = self.writer.lock() {
            writer.record(&HistoryRecord::Op(op));
            writer.flush();
        }
    }

    fn tenant_api(&self, subject: u32) -> TenantApi<'_> {
        self.api
            .for_tenant(self.plan.tenant(self.plan.roster.fleet_of_subject(subject)))
    }

    async fn write_desired(
        &self,
        action: SimOperatorAction,
        device: &str,
        number: u64,
        subject: u32,
        rng: &mut SeededRng,
    ) -> HistoryOp {
        let fleet = self.plan.roster.fleet_of_subject(subject);
        let mut patch = json!({ "sim": { "run": self.run, "k": number } });
        if action == SimOperatorAction::Firmware {
            patch["firmware"] = json!(format!("2.{}.0", number % 10));
        } else if let Some(twin) = &self.plan.loaded.profile(fleet).twin {
            // The plan determines the send interval, so change only the properties that variables follow.
            let followed = twin.obey.iter().filter(|name| *name != "interval_secs");
            for name in followed {
                patch[name] = json!((rng.between(15.0, 25.0) * 10.0).round() / 10.0);
            }
        }
        let mut op = HistoryOp::new(subject, SimOpKind::DesiredWrite, number);
        match self
            .tenant_api(subject)
            .send_once(reqwest::Method::PATCH, &format!("{device}/twin/desired"), Some(&patch))
            .await
        {
            SimApiReply::Ok(bytes) => match serde_json::from_slice::<OperatorTwinBody>(&bytes) {
                Ok(written) => op.version = written.versions.desired,
                Err(_) => op.outcome = SimOpOutcome::Unknown,
            },
            SimApiReply::Refused(status, _) => op.outcome = SimOpOutcome::Refused(status),
            SimApiReply::Unknown(_) => op.outcome = SimOpOutcome::Unknown,
        }
        op
    }

    async fn read(&self, device: &str, number: u64, subject: u32) -> HistoryOp {
        let mut op = HistoryOp::new(subject, SimOpKind::OperatorRead, number);
        match self
            .tenant_api(subject)
            .send_once(reqwest::Method::GET, &format!("{device}/twin"), None)
            .await
        {
            SimApiReply::Ok(bytes) => match serde_json::from_slice::<OperatorTwinBody>(&bytes) {
                Ok(read) => (op.version, op.other) = (read.versions.desired, read.versions.reported),
                Err(_) => op.outcome = SimOpOutcome::Unknown,
            },
            SimApiReply::Refused(status, _) => op.outcome = SimOpOutcome::Refused(status),
            SimApiReply::Unknown(_) => op.outcome = SimOpOutcome::Unknown,
        }
        op
    }

    async fn call(&self, device: &str, number: u64, subject: u32) -> HistoryOp {
        let mut op = HistoryOp::new(subject, SimOpKind::Method, number);
        let body = json!({ "payload": { "k": number }, "timeout_ms": 5_000 });
        match self
            .tenant_api(subject)
            .send_once(reqwest::Method::POST, &format!("{device}/methods/sim"), Some(&body))
            .await
        {
            SimApiReply::Ok(bytes) => {
                let response: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
                op.version = response["status"].as_u64().unwrap_or(0);
                op.other = response["payload"]["k"].as_u64().unwrap_or(0);
            }
            SimApiReply::Refused(status, _) => op.outcome = SimOpOutcome::Refused(status),
            SimApiReply::Unknown(_) => op.outcome = SimOpOutcome::Unknown,
        }
        op
    }
}
