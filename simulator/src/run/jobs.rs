//! Jobs that the operator begins: ordered once each, looked at all the time.
//!
//! What was seen goes into `jobs.json`. Whether it was right is the audit's to say.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngCore as _;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{json, Value};

use super::api::{runtime, Api, Reply, TenantApi};
use super::directory::RunDir;
use crate::drive::ingest::escape;
use crate::drive::{Clock, Endpoints};
use crate::payloads::seeded_rng::{salt, SeededRng};
use crate::plan::Plan;
use crate::scenario::{Job, TargetKind};

pub const FILE: &str = "jobs.json";
/// Calls by jobs are numbered from here, behind those of the operator himself.
pub const CALLED_BY_JOB: u64 = 1 << 40;
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A cluster that is being broken takes an order late.
const PATIENCE: Duration = Duration::from_secs(90);
/// After this an order without an answer was not taken: longer than any request lives within the cluster.
const UNKNOWN_FOR: Duration = Duration::from_secs(20);
/// Size of an image that is made up for a job that names none.
const IMAGE_BYTES: usize = 64 * 1024;
/// Sums that were wrong, told of each job.
const TOLD_MAX: usize = 20;

/// A job of this run, and what was seen of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobNote {
    /// Its place in the scenario, from 0.
    pub number: usize,
    /// As the cluster calls it.
    pub id: String,
    #[serde(default)]
    pub tenant: Option<String>,
    /// When it was begun; real µs since the run began.
    pub at_us: u64,
    /// Devices that it addresses, once all of them were told; `None`: they were not yet.
    #[serde(default)]
    pub addressed: Option<u64>,
    /// How often its counts were read …
    pub looks: u64,
    /// … and how often they did not add up.
    pub wrong: u64,
    /// When, and how; the first ones.
    pub sums: Vec<(u64, String)>,
    /// The devices of the fleets in `must_finish`.
    #[serde(default)]
    pub required: BTreeSet<String>,
    /// Whether the job has a result on all of them.
    #[serde(default)]
    pub required_ended: bool,
}

impl JobNote {
    /// Whether a device that must finish the job has no result yet.
    pub fn is_awaited(&self) -> bool {
        !self.required.is_empty() && !self.required_ended
    }
}

/// Says what is wrong with the counts of a job, if something is. `before`: how many devices it addressed earlier.
pub fn sum(job: &Value, before: Option<u64>) -> Option<String> {
    let counts = job["counts"].as_object()?;
    let sum: u64 = counts.values().filter_map(Value::as_u64).sum();
    let addressed = job["addressed"].as_u64()?;
    if let Some(before) = before.filter(|before| *before != addressed) {
        return Some(format!(
            "{before} devices were addressed, and now there are {addressed}: {}",
            job["counts"]
        ));
    }
    (sum != addressed).then(|| {
        format!(
            "{addressed} devices are addressed, and the states have {sum}: {}",
            job["counts"]
        )
    })
}

/// A thread that begins the jobs of a scenario; dropping it ends it.
pub struct Jobs {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<io::Result<()>>>,
}

impl Jobs {
    /// `None` when the scenario has none. `from_us`: what was due before is over; real µs.
    ///
    /// # Errors
    /// The thread or its client cannot be made.
    pub fn start(
        plan: &Plan,
        endpoints: &Endpoints,
        clock: Clock,
        run: u32,
        from_us: u64,
        dir: &RunDir,
    ) -> io::Result<Option<Self>> {
        let scenario = &plan.loaded.scenario;
        if scenario.job.is_empty() || scenario.target.kind != TargetKind::Holdfast {
            return Ok(None);
        }
        let stop = Arc::new(AtomicBool::new(false));
        let office = Office {
            plan: plan.clone(),
            api: Api::new(endpoints).map_err(io::Error::other)?,
            clock,
            run,
            dir: dir.clone(),
            stop: stop.clone(),
            notes: dir.read_json(FILE).unwrap_or_default(),
        };
        let thread = std::thread::Builder::new()
            .name("jobs".into())
            .spawn(move || runtime()?.block_on(office.work(from_us)))?;
        Ok(Some(Self {
            stop,
            thread: Some(thread),
        }))
    }

    /// Looks no more; the jobs go on.
    ///
    /// # Errors
    /// A job could not be begun, or what was seen could not be written.
    pub fn finish(mut self) -> io::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        match self.thread.take() {
            Some(thread) => thread
                .join()
                .map_err(|_| io::Error::other("who begins jobs panicked"))?,
            None => Ok(()),
        }
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

struct Office {
    plan: Plan,
    api: Api,
    clock: Clock,
    run: u32,
    dir: RunDir,
    stop: Arc<AtomicBool>,
    notes: Vec<JobNote>,
}

impl Office {
    async fn work(mut self, from_us: u64) -> io::Result<()> {
        let jobs = self.plan.loaded.scenario.job.iter().enumerate();
        let due = jobs.map(|(number, job)| (self.clock.real_us(job.at.micros()), number));
        let mut due: Vec<(u64, usize)> = due.filter(|(at, _)| *at >= from_us).collect();
        due.sort_unstable();
        due.reverse();
        while !self.stop.load(Ordering::Relaxed) {
            if let Some((_, number)) = due.last().copied().filter(|(at, _)| *at <= self.clock.now_us()) {
                due.pop();
                let note = self.begin(number).await?;
                self.notes.push(note);
                self.dir.write_json(FILE, &self.notes)?;
            }
            self.look().await;
            self.check_required().await?;
            tokio::time::sleep(LOOK_EVERY).await;
        }
        self.dir.write_json(FILE, &self.notes)
    }

    fn tenant(&self, job: &Job) -> Option<String> {
        let fleets = self.plan.loaded.scenario.fleet.iter();
        let mut meant = fleets.enumerate().filter(|(_, fleet)| is_for(job, &fleet.name));
        let (at, _) = meant.next()?;
        self.plan.tenant(at).map(str::to_owned)
    }

    /// Orders a job, once: without an answer it is looked for by its name before it is ordered again.
    async fn begin(&self, number: usize) -> io::Result<JobNote> {
        let job = &self.plan.loaded.scenario.job[number];
        let tenant = self.tenant(job);
        let api = self.api.of(tenant.as_deref());
        let mut order = self.order(number, job);
        if order
            .pointer("/do/firmware")
            .is_some_and(|firmware| firmware["artifact"].is_null())
        {
            order["do"]["firmware"]["artifact"] = self.image(number, api).await?.into();
        }
        let name = order["name"].as_str().unwrap_or_default();
        let began = Instant::now();
        loop {
            let why = match api.once(Method::POST, "/api/v1/jobs", Some(&order)).await {
                Reply::Ok(bytes) => {
                    id(&serde_json::from_slice(&bytes).unwrap_or_default()).ok_or("an answer without an id")
                }
                Reply::Refused(0 | 429 | 503) => Err("no node takes it"),
                Reply::Refused(status) => {
                    let why = format!(
                        "job[{number}] was refused with status {status}; `holdfast job run` tells why: {order}"
                    );
                    return Err(io::Error::other(why));
                }
                Reply::Unknown(_) => find(api, name).await.ok_or("no answer came"),
            };
            match why {
                Ok(id) => {
                    return Ok(JobNote {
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
                Err(why) if began.elapsed() >= PATIENCE || self.stop.load(Ordering::Relaxed) => {
                    return Err(io::Error::other(format!("job[{number}] could not be begun: {why}")));
                }
                Err(_) => tokio::time::sleep(LOOK_EVERY).await,
            }
        }
    }

    /// The job as the cluster wants it, with a name that no other has, and a number by which devices know its calls.
    fn order(&self, number: usize, job: &Job) -> Value {
        let mut order = job.order.clone();
        let name = order.get("name").and_then(Value::as_str).unwrap_or("simulated");
        let name = format!("{name} ({}.{number})", self.run);
        order.insert("name".into(), name.into());
        if let Some(Value::Object(method)) = order.get_mut("do").and_then(|work| work.get_mut("method")) {
            let payload = method.entry("payload").or_insert_with(|| json!({}));
            if let Value::Object(payload) = payload {
                payload.insert("k".into(), (CALLED_BY_JOB + number as u64).into());
            }
        }
        if !order.contains_key("where") && !order.contains_key("devices") {
            order.insert("devices".into(), json!(self.devices_of(|fleet| is_for(job, fleet))));
        }
        order.into()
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
            let Reply::Ok(bytes) = self.api.of(note.tenant.as_deref()).once(Method::GET, &path, None).await else {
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
        match has_changed {
            true => self.dir.write_json(FILE, &self.notes),
            false => Ok(()),
        }
    }

    /// Stores an image of its own, and returns how the cluster calls it.
    async fn image(&self, number: usize, api: TenantApi<'_>) -> io::Result<String> {
        let mut image = vec![0; IMAGE_BYTES];
        SeededRng::fork(self.plan.loaded.scenario.seed, &[salt("image"), number as u64]).fill_bytes(&mut image);
        let began = Instant::now();
        loop {
            let why = match api.upload("/api/v1/artifacts?name=simulated", image.clone()).await {
                Reply::Ok(bytes) => {
                    let stored: Value = serde_json::from_slice(&bytes).unwrap_or_default();
                    let name = stored["artifact"].as_str().map(str::to_owned);
                    return name.ok_or_else(|| io::Error::other("an image was stored, and nobody says as what"));
                }
                Reply::Refused(status) => format!("status {status}"),
                Reply::Unknown(why) => why,
            };
            if began.elapsed() >= PATIENCE || self.stop.load(Ordering::Relaxed) {
                return Err(io::Error::other(format!(
                    "job[{number}] needs an image, which nobody stores: {why}"
                )));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn look(&mut self) {
        for note in &mut self.notes {
            let path = format!("/api/v1/jobs/{}", escape(&note.id));
            // Whoever does not answer just now is asked again.
            let Reply::Ok(bytes) = self.api.of(note.tenant.as_deref()).once(Method::GET, &path, None).await else {
                continue;
            };
            let job: Value = serde_json::from_slice(&bytes).unwrap_or_default();
            note.looks += 1;
            let wrong = sum(&job, note.addressed);
            if job["state"] != "addressing" && job["partial"] != true && note.addressed.is_none() {
                note.addressed = job["addressed"].as_u64();
            }
            if let Some(wrong) = wrong {
                note.wrong += 1;
                if note.sums.len() < TOLD_MAX {
                    note.sums.push((self.clock.now_us(), wrong));
                }
            }
        }
    }
}

fn is_for(job: &Job, fleet: &str) -> bool {
    job.fleet.as_deref().is_none_or(|name| name == fleet)
}

fn id(job: &Value) -> Option<String> {
    job["id"].as_str().map(str::to_owned)
}

/// The job of that name, once it is there; `None`: it never came to be.
async fn find(api: TenantApi<'_>, name: &str) -> Option<String> {
    let since = Instant::now();
    while since.elapsed() < UNKNOWN_FOR {
        if let Reply::Ok(bytes) = api.once(Method::GET, "/api/v1/jobs?limit=100", None).await {
            let page: Value = serde_json::from_slice(&bytes).unwrap_or_default();
            let mut jobs = page["items"].as_array().into_iter().flatten();
            if let Some(found) = jobs.find(|job| job["name"] == name).and_then(id) {
                return Some(found);
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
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

    /// Line and body of a request.
    fn asked(stream: &TcpStream) -> (String, Value) {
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

    /// A node that takes a job and dies before it says so; its counts do not add up. Tells the jobs it took.
    fn node() -> (SocketAddr, Arc<Mutex<Vec<Value>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let taken = Arc::new(Mutex::new(Vec::<Value>::new()));
        let jobs = taken.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let (line, mut body) = asked(&stream);
                let mut jobs = jobs.lock().unwrap();
                let (status, answer) = if line.starts_with("POST") {
                    body["id"] = "j-1".into();
                    jobs.push(body);
                    (504, json!({}))
                } else if line.contains("/jobs?") {
                    (200, json!({ "items": *jobs }))
                } else {
                    (200, json!({"addressed": 3, "counts": {"done": 2}}))
                };
                let text = answer.to_string();
                let length = text.len();
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{text}"
                );
            }
        });
        (address, taken)
    }

    #[test]
    fn a_job_without_an_answer_is_found_again_and_not_ordered_twice() {
        let text = "name = \"t\"\n[target]\nmqtt = [\"h:1\"]\n[[fleet]]\nname = \"a\"\nprofile = \"idle\"\ncount = 3\n\
                    [[phase]]\nkind = \"steady\"\nduration = \"10s\"\n[[job]]\nat = \"0s\"\ndo = { method = { name = \"x\" } }\n";
        let plan = Plan::new(Arc::new(scenario::parse(Path::new("t.toml"), text.into()).unwrap()));
        let (address, taken) = node();
        let endpoints = Endpoints {
            http: vec![address.into()],
            ..Default::default()
        };
        let dir = tempfile::tempdir().unwrap();
        let files = RunDir(dir.path().to_owned());
        let jobs = Jobs::start(&plan, &endpoints, Clock::new(unix_us(), 1.0), 7, 0, &files)
            .unwrap()
            .unwrap();
        let began = Instant::now();
        let notes = || files.read_json::<Vec<JobNote>>(FILE).unwrap_or_default();
        while notes().is_empty() {
            assert!(began.elapsed() < PATIENCE, "no job was begun");
            std::thread::sleep(Duration::from_millis(20));
        }
        jobs.finish().unwrap();
        let taken = taken.lock().unwrap();
        assert_eq!(taken.len(), 1, "{taken:?}");
        assert_eq!(taken[0]["name"], "simulated (7.0)");
        assert_eq!(taken[0]["devices"], json!(["a-1", "a-2", "a-3"]));
        assert_eq!(taken[0]["do"]["method"]["payload"]["k"], CALLED_BY_JOB);
        let notes = notes();
        assert_eq!((notes.len(), notes[0].id.as_str()), (1, "j-1"));
        assert!(notes[0].wrong > 0 && notes[0].wrong == notes[0].looks, "{notes:?}");
    }

    #[test]
    fn counts_that_do_not_add_up_are_told() {
        let job = |addressed: u64| json!({"addressed": addressed, "counts": {"waiting": 2, "done": 5, "missed": 0}});
        assert_eq!((sum(&job(7), None), sum(&job(7), Some(7))), (None, None));
        let said = |addressed, before| sum(&job(addressed), before).unwrap();
        assert!(said(8, None).starts_with("8 devices are addressed, and the states have 7"));
        assert!(said(7, Some(9)).starts_with("9 devices were addressed, and now there are 7"));
        assert_eq!(sum(&json!({"state": "addressing"}), None), None, "nothing was said");
    }
}
