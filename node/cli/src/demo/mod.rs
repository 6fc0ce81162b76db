//! `holdfast demo`: runs a simulated fleet against a local cluster, kills one node, and reports whether acknowledged
//! data was lost.
//!
//! Takes about a minute and cleans up afterwards, even if it is interrupted or fails.

mod console;

use std::fmt;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use chaos::harness::{parse_duration, HarnessError, Interrupt, EXIT_HARNESS};
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};
use chaos::scripted::{self, stamps};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use node_command::progress::StatusDisplay;
use node_formats::numbers::grouped;
use simulator::audit::{AuditFindings, AuditInvariant};
use simulator::report::conclude::{conclude, AuditMode};
use simulator::report::{SimulatorReport, SimulatorVerdict};
use simulator::run::{self, RunControl, RunObserver, RunProgress, SimRunOptions};
use simulator::scenario::{self, LoadedScenario};

use super::launcher::CurrentBinaryLauncher;
use super::output::Spinner;

/// Downtime of the killed node.
const DOWNTIME: Duration = Duration::from_secs(4);
/// Connections opened per second during ramp-up.
const CONNECT_RATE: u32 = 200;
/// Run number used in message ids.
const RUN: u32 = 1;
/// Scenario template; device count and durations are substituted.
const SCENARIO: &str = include_str!("demo.toml");

/// Run a local cluster under load, kill a node, and check that nothing acknowledged is lost
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  holdfast demo\n  holdfast demo --console\n  holdfast demo --regions\n  holdfast demo --duration 2m --devices 500\n\n\
         Exit codes: 0 if no acknowledged data was lost, 1 if some was lost, 75 if the demo itself failed."
)]
pub struct DemoArgs {
    /// How long the fleet publishes; the node is killed halfway through (10s..1h)
    #[arg(long, default_value = "30s", default_value_if("console", "true", "1h"), value_parser = parse_duration)]
    pub duration: Duration,
    /// Number of simulated devices, each with its own connection
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub devices: u32,
    /// Number of nodes; a majority survives the kill
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=9))]
    pub nodes: u16,
    /// Keep the cluster's directory (data, logs) and print its path; the nodes are still stopped
    #[arg(long)]
    pub keep: bool,
    /// Run two linked clusters, lose one of them entirely, fail over, and fail back
    #[arg(long)]
    pub regions: bool,
    /// Instead, run a sample fleet with a day of history and print a link to the console; stops after --duration (1h)
    #[arg(long, conflicts_with = "regions")]
    pub console: bool,
}

/// Runs the demo and returns the exit code: 0 if nothing was lost, 1 for a violated guarantee, 75 for a harness
/// failure.
pub async fn run(args: DemoArgs) -> u8 {
    if args.regions {
        return regions(&args).await.unwrap_or_else(|error| failed(&error));
    }
    let interrupt = match Interrupt::install() {
        Ok(interrupt) => interrupt,
        Err(error) => return failed(&error),
    };
    let demo = if args.console { console::run } else { demo };
    match tokio::task::spawn_blocking(move || demo(&args, &interrupt)).await {
        Ok(Ok(code)) => code,
        Ok(Err(error)) => failed(&error),
        Err(error) => failed(&HarnessError::new("the demo ended early", error)),
    }
}

async fn regions(args: &DemoArgs) -> Result<u8, HarnessError> {
    let out = tempfile::Builder::new()
        .prefix("holdfast-")
        .disable_cleanup(args.keep)
        .tempdir();
    let out = out.map_err(|error| HarnessError::new("failed to create a temporary directory", error))?;
    let options = scripted::ScriptOptions {
        launcher: &crate::launcher::CurrentBinaryLauncher,
        forge_uplink: node_local::uplink::forge,
        version: node_base::version::report_label(),
        devices: args.devices,
        nodes: args.nodes,
        steady: args.duration / 3,
        base_port: None,
        seed: 1,
        rerun: "holdfast demo --regions".to_owned(),
    };
    let result = scripted::run(&stamps::LOSS, options, out.path()).await;
    let result = result.map_err(|error| HarnessError::new(error.message, error.cause))?;
    if args.keep {
        println!("report: {}", out.path().join("report.html").display());
    }
    result.notes.iter().for_each(|note| println!("{note}"));
    let count = |fact| {
        result
            .findings
            .as_ref()
            .map_or("?".to_owned(), |findings| grouped(findings.count(fact)))
    };
    let (lost, duplicated) = (count(AuditInvariant::AckedSurvive), count(AuditInvariant::StoredOnce));
    println!(
        "acknowledged {} · lost {lost} · duplicated {duplicated} · 2 regions of {} nodes",
        grouped(result.acknowledged),
        args.nodes
    );
    println!("verdict: {}: {}", result.verdict, result.reasons.join("; "));
    Ok(result.verdict.exit_code())
}

fn failed(error: &HarnessError) -> u8 {
    eprintln!("the demo could not be completed: {error}");
    eprintln!("This does not indicate a cluster failure. Processes were stopped and temporary files removed.");
    EXIT_HARNESS
}

fn demo(args: &DemoArgs, interrupt: &Interrupt) -> Result<u8, HarnessError> {
    let mut screen = DemoProgress::new(args.duration + ramp(args.devices));
    screen.status.set_status(&format!("starting {} nodes", args.nodes));
    let mut cluster = LocalCluster::up(
        &CurrentBinaryLauncher,
        LocalClusterOptions {
            nodes: args.nodes,
            keep: args.keep,
            ..LocalClusterOptions::default()
        },
        interrupt,
    )?;
    let (nodes, shards) = (cluster.file.nodes.len(), usize::from(cluster.file.shards));
    screen.status.set_status(&format!(
        "{nodes} nodes serve {shards} shards; connecting {} devices",
        args.devices
    ));
    let out = cluster.dir().with_file_name("report");
    let loaded = scenario(args, cluster.dir(), &out)?;
    let options = SimRunOptions {
        out: out.clone(),
        run: RUN,
        worker: Vec::new(),
        version: node_base::version::report_label(),
        resume: false,
        agents: Vec::new(),
    };
    let mut driver = DemoFaultDriver::new(args, &mut cluster, &mut screen, interrupt);
    let result = run::run(loaded, &options, &mut driver);
    driver.finish()?;
    result.map_err(|e| HarnessError::new("the fleet", e))?;
    screen.status.set_status("reading back what was acknowledged");
    let report = verify(&out, interrupt)?;
    drop(screen);
    if args.keep {
        println!("kept: {}", cluster.dir().display());
        println!("report: {}", out.join("report.html").display());
    }
    print_verdict(&report, (nodes, shards));
    Ok(report.verdict.exit_code())
}

/// Duration of the ramp-up, in which devices connect and the load rises.
fn ramp(devices: u32) -> Duration {
    Duration::from_secs(u64::from(devices.div_ceil(CONNECT_RATE)).max(2))
}

fn scenario(args: &DemoArgs, cluster: &Path, out: &Path) -> Result<LoadedScenario, HarnessError> {
    let quoted = |path: &Path| toml::Value::String(path.display().to_string()).to_string();
    let text = SCENARIO
        .replace("@CLUSTER@", &quoted(cluster))
        .replace("@DEVICES@", &args.devices.to_string())
        .replace("@RAMP@", &format!("{}ms", ramp(args.devices).as_millis()))
        .replace("@DURATION@", &format!("{}ms", args.duration.as_millis()));
    scenario::parse(&out.join("scenario.toml"), text).map_err(|e| HarnessError::new("the demo's scenario", e))
}

/// Kills a leader halfway through the run and restarts it later.
struct DemoFaultDriver<'a> {
    cluster: &'a mut LocalCluster,
    screen: &'a mut DemoProgress,
    interrupt: &'a Interrupt,
    kill_at: Duration,
    heal_at: Duration,
    victim: Option<u64>,
    /// The restart runs on its own thread while the fleet continues.
    healing: Option<JoinHandle<Result<(), HarnessError>>>,
    healed: bool,
    notes: Vec<String>,
    failure: Option<HarnessError>,
}

impl<'a> DemoFaultDriver<'a> {
    fn new(
        args: &DemoArgs,
        cluster: &'a mut LocalCluster,
        screen: &'a mut DemoProgress,
        interrupt: &'a Interrupt,
    ) -> Self {
        let kill_at = ramp(args.devices) + args.duration / 2;
        Self {
            cluster,
            screen,
            interrupt,
            kill_at,
            heal_at: kill_at + DOWNTIME.min(args.duration / 4),
            victim: None,
            healing: None,
            healed: false,
            notes: Vec::new(),
            failure: None,
        }
    }

    fn kill(&mut self) -> Result<(), HarnessError> {
        let (victim, led) = self.cluster.busiest_leader()?;
        let process = self.cluster.process(victim)?;
        process.kill().map_err(|e| HarnessError::new("the kill", e))?;
        self.victim = Some(victim);
        let shards = self.cluster.file.shards;
        self.record_event(format!("kill -9 of node {victim}, which led {led} of {shards} shards"));
        Ok(())
    }

    fn heal(&mut self, victim: u64) {
        self.record_event(format!("restarting node {victim}"));
        self.healing = Some(std::thread::spawn(self.cluster.starter(victim)));
    }

    /// Waits for the restart to complete.
    fn join(&mut self) -> Result<(), HarnessError> {
        if let Some(healing) = self.healing.take() {
            let healed = healing.join();
            healed.map_err(|_| HarnessError::Failed("the restart panicked".into()))??;
            self.cluster.reload()?;
            self.healed = true;
            if let Some(victim) = self.victim {
                self.record_event(format!("node {victim} is ready again"));
            }
        }
        Ok(())
    }

    fn record_event(&mut self, text: String) {
        self.screen.status.note(&text);
        self.notes.push(text);
    }

    fn advance(&mut self, elapsed: Duration) -> Result<(), HarnessError> {
        match self.victim {
            None if elapsed >= self.kill_at => self.kill(),
            Some(victim) if elapsed >= self.heal_at && self.healing.is_none() && !self.healed => {
                self.heal(victim);
                Ok(())
            }
            _ if self.healing.as_ref().is_some_and(JoinHandle::is_finished) => self.join(),
            _ => Ok(()),
        }
    }

    fn finish(mut self) -> Result<(), HarnessError> {
        let joined = self.join();
        self.interrupt.check()?;
        match self.failure.take() {
            Some(failure) => Err(failure),
            None => joined,
        }
    }
}

impl RunObserver for DemoFaultDriver<'_> {
    fn prepared(&mut self, _: &str) {}

    fn update(&mut self, view: &RunProgress<'_>) {
        let elapsed = Duration::from_micros(view.elapsed_us);
        let counts = format!(
            "{} acknowledged, {} twin reports, {} of {} devices connected, {} connections lost",
            grouped(view.total.counts.acked),
            grouped(view.total.counts.reports_acked),
            view.states.connected,
            view.devices,
            grouped(view.total.counts.lost),
        );
        self.screen.progress(elapsed, &counts);
        if self.failure.is_none() && view.mode == simulator::drive::DriveMode::Run {
            self.failure = self.advance(elapsed).err();
        }
    }

    fn note(&mut self, _: &str) {}

    fn control(&self) -> RunControl {
        if self.failure.is_some() || self.interrupt.check().is_err() {
            RunControl::Abort
        } else {
            RunControl::Continue
        }
    }

    fn external_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }
}

/// Reads all data back and verifies it. On interruption the reader thread is detached and exits with the process.
fn verify(out: &Path, interrupt: &Interrupt) -> Result<SimulatorReport, HarnessError> {
    let dir: PathBuf = out.to_owned();
    let reading = std::thread::spawn(move || conclude(&dir, AuditMode::Now, &AtomicU64::new(0)));
    while !reading.is_finished() {
        interrupt.sleep(Duration::from_millis(50))?;
    }
    let concluded = reading
        .join()
        .map_err(|_| HarnessError::Failed("reading back panicked".into()))?;
    match concluded {
        Ok((report, None)) => Ok(report),
        Ok((_, Some(error))) | Err(error) => Err(HarnessError::new("reading back", error)),
    }
}

/// Prints the results. The summary is always the last line.
fn print_verdict(report: &SimulatorReport, (nodes, shards): (usize, usize)) {
    let none = AuditFindings::default();
    let (counts, audit) = (&report.counts, report.audit.as_ref().unwrap_or(&none));
    println!(
        "{} telemetry messages and {} twin reports acknowledged, {} outcomes unknown ({} of them stored), {} \
         connections lost",
        grouped(counts.acked),
        grouped(counts.reports_acked),
        grouped(audit.unknown_stored + audit.unknown_absent),
        grouped(audit.unknown_stored),
        grouped(counts.lost),
    );
    for violation in audit.violations.iter().take(20) {
        println!("VIOLATION {violation}");
    }
    if report.verdict != SimulatorVerdict::Pass {
        println!("{}: {}", report.verdict, report.reasons.join("; "));
    }
    let summary = DemoSummary {
        acknowledged: counts.acked + counts.reports_acked,
        lost: audit.count(AuditInvariant::AckedSurvive) + audit.count(AuditInvariant::TwinWritesSurvive),
        duplicated: audit.count(AuditInvariant::StoredOnce),
        longest_gap: Duration::from_secs_f64(report.longest_wait_ms / 1e3),
        nodes,
        shards,
    };
    println!("{summary}");
}

/// The final summary line.
struct DemoSummary {
    acknowledged: u64,
    lost: u64,
    duplicated: u64,
    longest_gap: Duration,
    nodes: usize,
    shards: usize,
}

impl fmt::Display for DemoSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "acknowledged {} · lost {} · duplicated {} · longest gap {} ms · {} nodes, {} shards",
            grouped(self.acknowledged),
            grouped(self.lost),
            grouped(self.duplicated),
            grouped(self.longest_gap.as_millis() as u64),
            self.nodes,
            self.shards
        )
    }
}

/// Shows a progress bar on a terminal, otherwise a line every few seconds.
struct DemoProgress {
    status: Spinner,
    last_line: Option<Instant>,
}

impl DemoProgress {
    const LINE_INTERVAL: Duration = Duration::from_secs(5);

    fn new(duration: Duration) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
            let style = ProgressStyle::with_template("{spinner} {wide_bar} {elapsed}\n  {msg}");
            bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
            bar.enable_steady_tick(Duration::from_millis(120));
            bar
        });
        Self {
            status: Spinner { bar },
            last_line: None,
        }
    }

    fn progress(&mut self, elapsed: Duration, counts: &str) {
        if let Some(bar) = &self.status.bar {
            bar.set_position(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX));
            bar.set_message(counts.to_owned());
        } else if self.last_line.is_none_or(|at| at.elapsed() >= Self::LINE_INTERVAL) {
            self.last_line = Some(Instant::now());
            eprintln!("{:>4} s  {counts}", elapsed.as_secs());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// The scenario is valid for the smallest and largest accepted arguments.
    #[test]
    fn scenario_is_valid_for_every_size() {
        use clap::Parser;
        #[derive(Parser)]
        struct DemoCommandLine {
            #[command(flatten)]
            args: DemoArgs,
        }
        for (devices, duration) in [("1", "10s"), ("100", "30s"), ("10000", "1h")] {
            let line = DemoCommandLine::parse_from(["demo", "--devices", devices, "--duration", duration]);
            let out = Path::new("/tmp/a \"demo\"");
            let loaded = scenario(&line.args, out, out).unwrap();
            assert_eq!(loaded.scenario.fleet[0].count.to_string(), devices);
            let seconds: f64 = loaded.scenario.phase.iter().map(|p| p.duration.as_secs_f64()).sum();
            assert_eq!(seconds, (line.args.duration + ramp(line.args.devices)).as_secs_f64());
            assert!(loaded.scenario.audit.enabled);
        }
    }

    #[test]
    fn summary_line_format() {
        let summary = DemoSummary {
            acknowledged: 61_204,
            lost: 0,
            duplicated: 0,
            longest_gap: Duration::from_millis(412),
            nodes: 3,
            shards: 16,
        };
        assert_eq!(
            summary.to_string(),
            "acknowledged 61,204 · lost 0 · duplicated 0 · longest gap 412 ms · 3 nodes, 16 shards"
        );
    }
}
