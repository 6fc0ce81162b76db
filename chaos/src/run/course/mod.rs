//! The course of a drill.

mod faults;
mod jobs;
mod liveness;
mod residue;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use simulator::drive::clock::unix_us;
use simulator::run::directory::{Lines, RunFile};
use simulator::run::RunControl;
use simulator::scenario;

use super::observe::observe;
use super::observer::Observer;
use super::others::{By, Cause, Others};
use super::result::{DrillResult, FaultRecord, Phase, Times};
use super::rule::Watch;
use super::stage::Stage;
use super::{after, DrillError, Environment, Options, Screen};
use crate::check::{Alarms, Presence};
use crate::drill::{self, Drill, Planned, Reach, View};
use crate::site::Http;

const TICK: Duration = Duration::from_millis(50);
/// How often it is looked what others do to the nodes.
const LOOK_EVERY: Duration = Duration::from_millis(300);
const TELL_EVERY: Duration = Duration::from_secs(5);
/// How long devices may take to connect, beyond the ramp.
const CONNECT: Duration = Duration::from_secs(60);
/// How long presence may take to come right after devices left.
const LEAVING: Duration = Duration::from_secs(45);

type Simulated = std::thread::JoinHandle<Result<RunFile, String>>;

/// Runs a drill on a cluster that is ready, and writes the verdict's directory.
///
/// # Errors
/// It could not begin. Whatever goes wrong later is in the result, as a harness failure.
pub fn run(
    drill: &Drill,
    options: &Options,
    environment: &mut Environment,
    screen: &dyn Screen,
) -> Result<DrillResult, DrillError> {
    let failed = |source| DrillError::Out {
        path: options.out.clone(),
        source,
    };
    fs::create_dir_all(&options.out).map_err(failed)?;
    let text = toml::to_string(drill).unwrap_or_default();
    fs::write(options.out.join("drill.toml"), text).map_err(failed)?;
    let mut course = Course::begin(drill, options, environment, screen)?;
    let ended = course.phases();
    // Whatever happened: nothing stays broken, and the load ends.
    let healed = course.heal_all();
    if let Err(cause) = ended.and(healed) {
        course.causes.push(cause);
        course.stage.control(RunControl::Stop);
    }
    course.conclude()
}

/// A drill under way.
pub(super) struct Course<'a> {
    pub drill: &'a Drill,
    pub options: &'a Options,
    pub environment: &'a mut Environment,
    pub screen: &'a dyn Screen,
    stage: Stage,
    load: Option<Simulated>,
    observer: Option<Observer>,
    pub plan: Vec<Planned>,
    log: Lines,
    pub http: Http,
    pub view: View,
    pub records: Vec<FaultRecord>,
    pub phases: Vec<Phase>,
    pub times: Times,
    pub presence: Option<Presence>,
    watch: Option<Watch>,
    /// What became of the drill's rule, if it has one.
    pub alarms: Option<Result<Alarms, String>>,
    /// Why there is no verdict, if there is none, and what others did meanwhile.
    pub causes: Vec<Cause>,
    others: Others,
    looked: Instant,
    pub notes: Vec<String>,
    /// Rulings of the course itself: whether everything was healed and served again.
    pub unhealed: Vec<String>,
    pub unserved: Option<String>,
    pub aborted: Option<String>,
    /// Nodes that synced what was written in the steady phase.
    writers: BTreeSet<u64>,
    steady_rate: f64,
    began_unix_us: u64,
    told: Instant,
}

impl<'a> Course<'a> {
    fn begin(
        drill: &'a Drill,
        options: &'a Options,
        environment: &'a mut Environment,
        screen: &'a dyn Screen,
    ) -> Result<Self, DrillError> {
        let plan = drill::plan(drill, options.seed);
        let http = Http::new(&environment.site.token)?;
        let view =
            observe(&http, &environment.site.current()).ok_or_else(|| DrillError::Load("no node answers".into()))?;
        let reach = reach(&plan, environment, options)?;
        let text = drill::scenario(drill, options.seed, &plan, &reach);
        let loaded = scenario::parse(&options.out.join("scenario.toml"), text);
        let loaded = loaded.map_err(|error| DrillError::Load(error.to_string()))?;
        let nodes = environment.site.current();
        let watch = drill
            .rule
            .as_ref()
            .map(|rule| Watch::begin((&http, &nodes), rule, &options.prefix, environment.receiver.as_ref()));
        let watch = watch.transpose().map_err(DrillError::Load)?;
        let stage = Stage::new();
        let failed = |source| DrillError::Out {
            path: options.out.clone(),
            source,
        };
        let log = Lines::append(&options.out.join("faults.jsonl")).map_err(failed)?;
        let observer = Observer::start(&environment.site, &stage, &options.out.join("sightings.jsonl"))?;
        let mut eye = stage.watcher();
        let spec = simulator::run::Options {
            out: options.out.join("run"),
            run: options.run,
            worker: Vec::new(),
            version: options.version.clone(),
            resume: false,
        };
        let load = std::thread::Builder::new()
            .name("load".into())
            .spawn(move || simulator::run::run(loaded, &spec, &mut eye).map_err(|error| error.to_string()))
            .map_err(failed)?;
        Ok(Self {
            notes: environment.notes.clone(),
            drill,
            options,
            environment,
            screen,
            stage,
            load: Some(load),
            observer: Some(observer),
            plan,
            log,
            http,
            view,
            records: Vec::new(),
            phases: Vec::new(),
            times: Times::default(),
            presence: None,
            watch,
            alarms: None,
            causes: Vec::new(),
            others: Others::default(),
            looked: Instant::now(),
            unhealed: Vec::new(),
            unserved: None,
            aborted: None,
            writers: BTreeSet::new(),
            steady_rate: 0.0,
            began_unix_us: unix_us(),
            told: Instant::now(),
        })
    }

    fn now(&self) -> u64 {
        self.stage.now_us().unwrap_or(0)
    }

    fn phase(&mut self, name: &str) {
        let now = self.now();
        if let Some(last) = self.phases.last_mut() {
            (last.to_us, last.connected) = (now, self.stage.figures().1);
        }
        self.phases.push(Phase {
            name: name.to_owned(),
            from_us: now,
            to_us: now,
            connected: 0,
        });
        self.screen.say(&format!("{name}: {}", meaning(name)));
    }

    /// One tick. An error ends the phases.
    fn tick(&mut self) -> Result<(), Cause> {
        std::thread::sleep(TICK);
        if self.screen.is_interrupted() {
            return Err(cause(By::SomebodyElse, "interrupted".into()));
        }
        if let Some(why) = self.environment.warden.gone() {
            return Err(cause(By::SomebodyElse, why));
        }
        if self.load.as_ref().is_some_and(std::thread::JoinHandle::is_finished) {
            return Err(cause(By::Bench, "the load ended before its time".into()));
        }
        if self.looked.elapsed() >= LOOK_EVERY {
            self.looked = Instant::now();
            let now = self.now();
            let new = self.others.look(&self.environment.site, now, &self.records);
            new.iter().for_each(|what| self.screen.say(what));
        }
        if self.told.elapsed() >= TELL_EVERY {
            self.told = Instant::now();
            let (acked, connected, devices) = self.stage.figures();
            let now = self.now();
            self.screen.progress(&format!(
                "{:>4} s  {acked} acknowledged, {:.0}/s, {connected} of {devices} devices connected",
                now / 1_000_000,
                self.stage.rate_since(now.saturating_sub(TELL_EVERY.as_micros() as u64))
            ));
        }
        Ok(())
    }

    fn phases(&mut self) -> Result<(), Cause> {
        self.phase("set-up");
        let phases = &self.drill.phases;
        let steady_from = phases.ramp.micros();
        self.connected(steady_from)?;
        self.phase("steady");
        // Devices that connect late shift everything but what the load itself has planned.
        let steady_from = steady_from.max(self.now());
        let faults_from = steady_from + phases.steady.micros();
        let before = self.marks();
        while self.now() < faults_from {
            self.tick()?;
        }
        self.note_writers(&before);
        self.steady_rate = self.stage.rate_since(steady_from);
        if self.steady_rate <= 0.0 {
            let why = "nothing was acknowledged before anything was broken";
            return Err(cause(By::Unknown, why.into()));
        }
        self.phase("faults");
        self.faults(faults_from)?;
        self.phase("heal");
        self.heal_all()?;
        self.phase("liveness");
        self.liveness()
    }

    /// Until the ramp is over and most devices are there.
    fn connected(&mut self, until_us: u64) -> Result<(), Cause> {
        let end = Instant::now() + CONNECT + Duration::from_micros(until_us);
        loop {
            self.tick()?;
            let (_, connected, devices) = self.stage.figures();
            let devices = devices.saturating_sub(drill::guests(&self.plan));
            if self.now() >= until_us && u64::from(connected) * 10 >= u64::from(devices) * 8 {
                return Ok(());
            }
            if Instant::now() >= end {
                let why = format!("only {connected} of {devices} devices could connect");
                return Err(cause(By::Unknown, why));
            }
        }
    }

    fn conclude(mut self) -> Result<DrillResult, DrillError> {
        self.phase("audit");
        self.stage.control(RunControl::Finish);
        let ran = match self.load.take().map(std::thread::JoinHandle::join) {
            Some(Ok(ran)) => ran,
            _ => Err("the load's thread panicked".into()),
        };
        let ended = self.now();
        if let Some(last) = self.phases.last_mut() {
            last.to_us = ended;
        }
        if let Some(presence) = &mut self.presence {
            presence.listed_after_leaving = after::left(
                &self.http,
                &self.environment.site.current(),
                &self.options.prefix,
                LEAVING,
            );
        }
        let watch = self.watch.take();
        let (nodes, receiver) = (self.environment.site.current(), self.environment.receiver.as_ref());
        self.alarms = watch.map(|watch| watch.end((&self.http, &nodes), receiver));
        self.causes.append(&mut self.others.causes);
        let sightings = self.observer.take().map_or_else(Vec::new, Observer::finish);
        let began = self.began_unix_us;
        after::conclude(self, ran, sightings, began)
    }
}

fn cause(by: By, what: String) -> Cause {
    Cause {
        by,
        what,
        ..Default::default()
    }
}

fn meaning(phase: &str) -> &'static str {
    match phase {
        "set-up" => "devices connect",
        "steady" => "everything is as it should be before anything is broken",
        "faults" => "faults by plan",
        "heal" => "every fault is undone",
        "liveness" => "everything has to serve again",
        _ => "everything is read back and judged",
    }
}

/// Where the load goes: through proxies, where the drill has faults of clients.
fn reach(plan: &[Planned], environment: &mut Environment, options: &Options) -> Result<Reach, DrillError> {
    let nodes = environment.site.current();
    let mqtt = match plan.iter().any(|planned| planned.entry.family == "clients") {
        true => environment
            .warden
            .proxies()?
            .into_iter()
            .map(|(_, listen)| listen)
            .collect(),
        false => nodes.iter().map(|node| node.mqtt.clone()).collect(),
    };
    Ok(Reach {
        mqtt,
        http: nodes.iter().map(|node| node.http.clone()).collect(),
        token_env: options.token_env.clone(),
        prefix: options.prefix.clone(),
    })
}

/// Copies the ends of node logs into the verdict's directory.
pub(super) fn copy_logs(environment: &Environment, out: &Path) -> std::io::Result<()> {
    use std::io::{Read, Seek, SeekFrom};
    const BYTES_MAX: u64 = 8 << 20;
    let to = out.join("nodes");
    fs::create_dir_all(&to)?;
    for node in environment.site.current() {
        let Ok(entry) = environment.site.entry(node.id) else {
            continue;
        };
        let mut file = fs::File::open(&entry.log)?;
        let from = file.metadata()?.len().saturating_sub(BYTES_MAX);
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(BYTES_MAX).read_to_end(&mut bytes)?;
        fs::write(to.join(format!("node-{}.log", node.id)), bytes)?;
    }
    Ok(())
}
