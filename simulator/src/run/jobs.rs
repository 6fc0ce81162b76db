//! Starts each of a scenario's jobs exactly once and polls its state during the run.
//!
//! Observations are written to `jobs.json`, and the audit evaluates them.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngCore as _;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{json, Value};

use super::api::{runtime, SimApiClient, SimApiReply, TenantApi};
use super::directory::RunDir;
use super::job_status::SimJobStatus;
use crate::drive::ingest::escape;
use crate::drive::{Endpoints, RunClock};
use crate::payloads::seeded_rng::{salt, SeededRng};
use crate::plan::LoadPlan;
use crate::scenario::{ScenarioJob, TargetKind};

pub const FILE: &str = "jobs.json";
/// Method calls made by jobs are numbered from this value, above the operator's own calls.
pub const JOB_CALL_NUMBER_BASE: u64 = 1 << 40;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for creating a job. It is long because the cluster may be under fault injection.
const CREATE_TIMEOUT: Duration = Duration::from_secs(90);
/// After this time, an unanswered create request is known to have failed. It exceeds the lifetime of any request in the
/// cluster.
const UNKNOWN_OUTCOME_WAIT: Duration = Duration::from_secs(20);
/// Size of the firmware image generated for a job that specifies none.
const IMAGE_BYTES: usize = 64 * 1024;
/// Maximum number of count mismatches recorded per job.
const RECORDED_MISMATCHES_MAX: usize = 20;

/// A job of this run and its observed state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SimJobRecord {
    /// Index of the job in the scenario.
    pub number: usize,
    /// The job ID assigned by the cluster.
    pub id: String,
    #[serde(default)]
    pub tenant: Option<String>,
    /// Start time, in real µs since the start of the run.
    pub at_us: u64,
    /// Number of targeted devices; `None` until targeting has completed.
    #[serde(default)]
    pub addressed: Option<u64>,
    /// Number of times that the counts were polled.
    #[serde(rename = "looks")]
    pub polls: u64,
    /// Number of polls in which the counts did not add up.
    pub wrong: u64,
    /// Time and description of the first mismatches.
    pub sums: Vec<(u64, String)>,
    /// The devices of the fleets in `must_finish`.
    #[serde(default)]
    pub required: BTreeSet<String>,
    /// Whether the job has a result on all of them.
    #[serde(default)]
    pub required_ended: bool,
    #[serde(default)]
    pub status: Option<SimJobStatus>,
}

impl SimJobRecord {
    /// Whether a device that must finish the job has no result yet.
    pub fn is_awaited(&self) -> bool {
        !self.required.is_empty() && !self.required_ended
    }
}

/// Returns a description if a job's counts are inconsistent. `before` is the previously observed number of targeted
/// devices.
pub fn count_mismatch(job: &Value, before: Option<u64>) -> Option<String> {
    let counts = job["counts"].as_object()?;
    let total: u64 = counts.values().filter_map(Value::as_u64).sum();
    let addressed = job["addressed"].as_u64()?;
    if let Some(before) = before.filter(|before| *before != addressed) {
        return Some(format!(
            "the number of targeted devices changed from {before} to {addressed}: {}",
            job["counts"]
        ));
    }
    (total != addressed).then(|| {
        format!(
            "the job targets {addressed} devices, but the states add up to {total}: {}",
            job["counts"]
        )
    })
}

pub(super) fn tenant<'a>(plan: &'a LoadPlan, job: &ScenarioJob) -> Option<&'a str> {
    plan.tenant(
        plan.loaded
            .scenario
            .fleet
            .iter()
            .position(|fleet| is_for(job, &fleet.name))?,
    )
}

/// Whether the request is for a firmware job whose image the simulator generates.
pub(super) fn needs_image(request: &Value) -> bool {
    request
        .pointer("/do/firmware")
        .is_some_and(|firmware| firmware["artifact"].is_null())
}

/// The thread that starts a scenario's jobs. Dropping the handle stops it.
pub struct SimJobRunner {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<io::Result<()>>>,
}

impl SimJobRunner {
    /// Returns `None` if the scenario has no jobs. Jobs due before `from_us` (real µs) are skipped.
    pub fn start(
        plan: &LoadPlan,
        endpoints: &Endpoints,
        clock: RunClock,
        run: u32,
        from_us: u64,
        dir: &RunDir,
    ) -> io::Result<Option<Self>> {
        let scenario = &plan.loaded.scenario;
        if scenario.job.is_empty() || scenario.target.kind != TargetKind::Holdfast {
            return Ok(None);
        }
        let stop = Arc::new(AtomicBool::new(false));
        let task = SimJobTask {
            plan: plan.clone(),
            api: SimApiClient::new(endpoints).map_err(io::Error::other)?,
            clock,
            run,
            dir: dir.clone(),
            stop: stop.clone(),
            notes: dir.read_json(FILE).unwrap_or_default(),
        };
        let thread = std::thread::Builder::new()
            .name("jobs".into())
            .spawn(move || runtime()?.block_on(task.run_jobs(from_us)))?;
        Ok(Some(Self {
            stop,
            thread: Some(thread),
        }))
    }

    /// Stops polling. The jobs keep running in the cluster.
    ///
    /// # Errors
    /// Fails if a job could not be started or `jobs.json` could not be written.
    pub fn finish(mut self) -> io::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        match self.thread.take() {
            Some(thread) => thread.join().map_err(|_| io::Error::other("the job thread panicked"))?,
            None => Ok(()),
        }
    }
}

impl Drop for SimJobRunner {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

struct SimJobTask {
    plan: LoadPlan,
    api: SimApiClient,
    clock: RunClock,
    run: u32,
    dir: RunDir,
    stop: Arc<AtomicBool>,
    notes: Vec<SimJobRecord>,
}

impl SimJobTask {
    async fn run_jobs(mut self, from_us: u64) -> io::Result<()> {
        let jobs = self.plan.loaded.scenario.job.iter().enumerate();
        let due = jobs.map(|(number, job)| (self.clock.real_us(job.at.micros()), number));
        let mut due: Vec<(u64, usize)> = due.filter(|(at, _)| *at >= from_us).collect();
        due.sort_unstable();
        due.reverse();
        while !self.stop.load(Ordering::Relaxed) {
            if let Some((_, number)) = due.last().copied().filter(|(at, _)| *at <= self.clock.now_us()) {
                due.pop();
                let note = self.create_job(number).await?;
                self.notes.push(note);
                self.dir.write_json(FILE, &self.notes)?;
            }
            if self.poll().await {
                self.dir.write_json(FILE, &self.notes)?;
            }
            self.check_required().await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.dir.write_json(FILE, &self.notes)
    }

    /// Creates a job exactly once. If the request is unanswered, looks the job up by name before retrying.
    async fn create_job(&self, number: usize) -> io::Result<SimJobRecord> {
        let job = &self.plan.loaded.scenario.job[number];
        let tenant = tenant(&self.plan, job).map(str::to_owned);
        let api = self.api.for_tenant(tenant.as_deref());
        let mut request = self.build_request(number, job);
        if needs_image(&request) {
            request["do"]["firmware"]["artifact"] = self.upload_image(number, api).await?.into();
        }
        let name = request["name"].as_str().unwrap_or_default();
        let owned = api.in_test_run(&self.plan.loaded);
        let started = Instant::now();
        loop {
            let result = match owned.send_once(Method::POST, "/api/v1/jobs", Some(&request)).await {
                SimApiReply::Ok(bytes) => {
                    id(&serde_json::from_slice(&bytes).unwrap_or_default()).ok_or("the response has no job ID")
                }
                SimApiReply::Refused(0 | 429 | 503, _) => Err("no node accepted the request"),
                SimApiReply::Refused(_, refusal) => {
                    return Err(io::Error::other(format!(
                        "job[{number}] was rejected: {}",
                        refusal.message
                    )));
                }
                SimApiReply::Unknown(_) => find(api, name).await.ok_or("the request was not answered"),
            };
            match result {
                Ok(id) => {
                    return Ok(SimJobRecord {
                        number,
                        id,
                        tenant,
                        at_us: self.clock.now_us(),
                        required: self
                            .devices_of(|fleet| job.must_finish.iter().any(|name| name == fleet))
                            .into_iter()
                            .collect(),
                        ..Default::default()
                    })
                }
                Err(result) if started.elapsed() >= CREATE_TIMEOUT || self.stop.load(Ordering::Relaxed) => {
                    return Err(io::Error::other(format!("failed to start job[{number}]: {result}")));
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Builds the create request, with a unique name and a call number that lets devices identify the job's method
    /// calls.
    fn build_request(&self, number: usize, job: &ScenarioJob) -> Value {
        let mut request = job.order.clone();
        let name = request.get("name").and_then(Value::as_str).unwrap_or("simulated");
        let name = format!("{name} ({}.{number})", self.run);
        request.insert("name".into(), name.into());
        if let Some(Value::Object(method)) = request.get_mut("do").and_then(|work| work.get_mut("method")) {
            let payload = method.entry("payload").or_insert_with(|| json!({}));
            if let Value::Object(payload) = payload {
                payload.insert("k".into(), (JOB_CALL_NUMBER_BASE + number as u64).into());
            }
        }
        if !request.contains_key("where") && !request.contains_key("devices") {
            request.insert("devices".into(), json!(self.devices_of(|fleet| is_for(job, fleet))));
        }
        request.into()
    }

    /// The ids of the devices of the selected fleets, without the children of gateways.
    fn devices_of(&self, is_selected: impl Fn(&str) -> bool) -> Vec<String> {
        let (loaded, roster) = (&self.plan.loaded, &self.plan.roster);
        let fleets = loaded.scenario.fleet.iter().enumerate();
        let fleets = fleets.filter(|(_, fleet)| is_selected(&fleet.name));
        let subjects = fleets.flat_map(|(at, _)| roster.subjects_of(at));
        let devices = subjects.map(|subject| roster.subject_id(loaded, subject));
        devices
            .filter(|(_, gateway)| gateway.is_none())
            .map(|(id, _)| id)
            .collect()
    }

    /// Records when the required devices of a job have a result. A drill keeps the fleet running until then.
    async fn check_required(&mut self) -> io::Result<()> {
        let mut has_changed = false;
        for note in self
            .notes
            .iter_mut()
            .filter(|note| note.is_awaited() && note.addressed.is_some())
        {
            let path = format!(
                "/api/v1/jobs/{}/devices?state=waiting,sent,working&limit=1000",
                escape(&note.id)
            );
            let SimApiReply::Ok(bytes) = self
                .api
                .for_tenant(note.tenant.as_deref())
                .send_once(Method::GET, &path, None)
                .await
            else {
                continue;
            };
            let page: Value = serde_json::from_slice(&bytes).unwrap_or_default();
            let is_required = |row: &Value| row["device"].as_str().is_some_and(|id| note.required.contains(id));
            let has_none = page["items"]
                .as_array()
                .is_some_and(|open| !open.iter().any(is_required));
            note.required_ended = has_none && page["next"].is_null();
            has_changed |= note.required_ended;
        }
        if has_changed {
            self.dir.write_json(FILE, &self.notes)
        } else {
            Ok(())
        }
    }

    /// Uploads a generated firmware image and returns its artifact ID.
    async fn upload_image(&self, number: usize, api: TenantApi<'_>) -> io::Result<String> {
        let mut image = vec![0; IMAGE_BYTES];
        // An image is identified by its content, and belongs to one test run.
        let owner = self
            .plan
            .loaded
            .test_run
            .as_ref()
            .map_or("image", |run| run.id.as_str());
        SeededRng::fork(self.plan.loaded.scenario.seed, &[salt(owner), number as u64]).fill_bytes(&mut image);
        let api = api.in_test_run(&self.plan.loaded);
        let started = Instant::now();
        loop {
            let reason = match api.upload("/api/v1/artifacts?name=simulated", image.clone()).await {
                SimApiReply::Ok(bytes) => {
                    let stored: Value = serde_json::from_slice(&bytes).unwrap_or_default();
                    let name = stored["artifact"].as_str().map(str::to_owned);
                    return name.ok_or_else(|| {
                        io::Error::other("the firmware image was uploaded, but the response has no artifact ID")
                    });
                }
                SimApiReply::Refused(_, refusal) => refusal.message,
                SimApiReply::Unknown(reason) => reason,
            };
            if started.elapsed() >= CREATE_TIMEOUT || self.stop.load(Ordering::Relaxed) {
                return Err(io::Error::other(format!(
                    "failed to upload the firmware image for job[{number}]: {reason}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads every job, and returns whether a status has changed.
    async fn poll(&mut self) -> bool {
        let mut has_changed = false;
        for note in &mut self.notes {
            let path = format!("/api/v1/jobs/{}", escape(&note.id));
            // A failed poll is retried in the next round.
            let SimApiReply::Ok(bytes) = self
                .api
                .for_tenant(note.tenant.as_deref())
                .send_once(Method::GET, &path, None)
                .await
            else {
                continue;
            };
            let job: Value = serde_json::from_slice(&bytes).unwrap_or_default();
            note.polls += 1;
            if let Some(status) = SimJobStatus::of(&job) {
                has_changed |= note.status.as_ref() != Some(&status);
                note.status = Some(status);
            }
            let mismatch = count_mismatch(&job, note.addressed);
            if job["state"] != "addressing" && job["partial"] != true && note.addressed.is_none() {
                note.addressed = job["addressed"].as_u64();
            }
            if let Some(mismatch) = mismatch {
                note.wrong += 1;
                if note.sums.len() < RECORDED_MISMATCHES_MAX {
                    note.sums.push((self.clock.now_us(), mismatch));
                }
            }
        }
        has_changed
    }
}

fn is_for(job: &ScenarioJob, fleet: &str) -> bool {
    job.fleet.as_deref().is_none_or(|name| name == fleet)
}

fn id(job: &Value) -> Option<String> {
    job["id"].as_str().map(str::to_owned)
}

/// Waits for the job with this name to appear. Returns `None` if it was never created.
async fn find(api: TenantApi<'_>, name: &str) -> Option<String> {
    let since = Instant::now();
    while since.elapsed() < UNKNOWN_OUTCOME_WAIT {
        if let SimApiReply::Ok(bytes) = api.send_once(Method::GET, "/api/v1/jobs?limit=100", None).await {
            let page: Value = serde_json::from_slice(&bytes).unwrap_or_default();
            let mut jobs = page["items"].as_array().into_iter().flatten();
            if let Some(found) = jobs.find(|job| job["name"] == name).and_then(id) {
                return Some(found);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::{SocketAddr, TcpListener, TcpStream};
    use std::path::Path;
    use std::sync::Mutex;

    use super::*;
    use crate::drive::clock::unix_us;
    use crate::scenario;

    /// Reads the request line and body of a request.
    fn read_request(stream: &TcpStream) -> (String, Value) {
        let mut reader = BufReader::new(stream);
        let (mut first, mut line, mut length) = (String::new(), String::new(), 0);
        reader.read_line(&mut first).unwrap();
        while line != "\r\n" {
            line.clear();
            reader.read_line(&mut line).unwrap();
            if let Some(bytes) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = bytes.trim().parse().unwrap();
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).unwrap();
        (first, serde_json::from_slice(&body).unwrap_or_default())
    }

    /// A mock node that creates a job but responds with 504, and reports inconsistent counts. Also returns the jobs
    /// that it created.
    fn node() -> (SocketAddr, Arc<Mutex<Vec<Value>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let created = Arc::new(Mutex::new(Vec::<Value>::new()));
        let jobs = created.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let (line, mut body) = read_request(&stream);
                let mut jobs = jobs.lock().unwrap();
                let (status, response) = if line.starts_with("POST") {
                    body["id"] = "j-1".into();
                    jobs.push(body);
                    (504, json!({}))
                } else if line.contains("/jobs?") {
                    (200, json!({ "items": *jobs }))
                } else {
                    (200, json!({"addressed": 3, "counts": {"done": 2}}))
                };
                let text = response.to_string();
                let length = text.len();
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{text}"
                );
            }
        });
        (address, created)
    }

    #[test]
    fn unanswered_job_is_found_and_not_created_twice() {
        let text = "name = \"t\"\n[target]\nmqtt = [\"h:1\"]\n[[fleet]]\nname = \"a\"\nprofile = \"idle\"\ncount = 3\n\
             [[phase]]\nkind = \"steady\"\nduration = \"10s\"\n[[job]]\nat = \"0s\"\n\
             do = { method = { name = \"x\" } }\n";
        let plan = LoadPlan::new(Arc::new(scenario::parse(Path::new("t.toml"), text.into()).unwrap()));
        let (address, created) = node();
        let endpoints = Endpoints {
            http: vec![address.into()],
            ..Default::default()
        };
        let dir = tempfile::tempdir().unwrap();
        let files = RunDir(dir.path().to_owned());
        let jobs = SimJobRunner::start(&plan, &endpoints, RunClock::new(unix_us(), 1.0), 7, 0, &files)
            .unwrap()
            .unwrap();
        let started = Instant::now();
        let notes = || files.read_json::<Vec<SimJobRecord>>(FILE).unwrap_or_default();
        while notes().is_empty() {
            assert!(started.elapsed() < CREATE_TIMEOUT, "no job was started");
            std::thread::sleep(Duration::from_millis(20));
        }
        jobs.finish().unwrap();
        let created = created.lock().unwrap();
        assert_eq!(created.len(), 1, "{created:?}");
        assert_eq!(created[0]["name"], "simulated (7.0)");
        assert_eq!(created[0]["devices"], json!(["a-1", "a-2", "a-3"]));
        assert_eq!(created[0]["do"]["method"]["payload"]["k"], JOB_CALL_NUMBER_BASE);
        let notes = notes();
        assert_eq!((notes.len(), notes[0].id.as_str()), (1, "j-1"));
        assert!(notes[0].wrong > 0 && notes[0].wrong == notes[0].polls, "{notes:?}");
    }

    #[test]
    fn count_mismatches_are_reported() {
        let job = |addressed: u64| json!({"addressed": addressed, "counts": {"waiting": 2, "done": 5, "missed": 0}});
        assert_eq!(
            (count_mismatch(&job(7), None), count_mismatch(&job(7), Some(7))),
            (None, None)
        );
        let mismatch = |addressed, before| count_mismatch(&job(addressed), before).unwrap();
        assert!(mismatch(8, None).starts_with("the job targets 8 devices, but the states add up to 7"));
        assert!(mismatch(7, Some(9)).starts_with("the number of targeted devices changed from 9 to 7"));
        assert_eq!(
            count_mismatch(&json!({"state": "addressing"}), None),
            None,
            "a job without counts has no mismatch"
        );
    }
}
