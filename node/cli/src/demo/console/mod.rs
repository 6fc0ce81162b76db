//! `holdfast demo --console`: a local cluster with a sample fleet, for exploring the console.
//!
//! The simulator keeps the devices connected and installs their firmware. Telemetry is sent over HTTP, so that the
//! history and the live readings follow the same curves.

mod fleet;
mod seed;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use self::fleet::SampleDevice;
use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};
use node_api::client::{ApiClient, ClientError};
use simulator::run::{RunControl, RunObserver, RunProgress, SimRunOptions};

use super::DemoArgs;
use crate::launcher::CurrentBinaryLauncher;

const DEVICES: std::ops::RangeInclusive<u32> = 10..=1_000;
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub fn run(args: &DemoArgs, interrupt: &Interrupt) -> Result<u8, HarnessError> {
    if !DEVICES.contains(&args.devices) {
        return Err(HarnessError::Failed(
            "with --console, --devices must be 10 to 1000".to_owned(),
        ));
    }
    eprintln!("starting {} nodes", args.nodes);
    let parent = tempfile::Builder::new()
        .prefix("holdfast-")
        .disable_cleanup(args.keep)
        .tempdir();
    let parent = parent.map_err(|error| HarnessError::new("failed to create a temporary directory", error))?;
    let backup = parent.path().join("backup").display().to_string();
    let options = LocalClusterOptions {
        nodes: args.nodes,
        archive: true,
        keep: args.keep,
        parent: Some(parent.path().to_owned()),
        env: vec![
            ("HOLDFAST_CONSOLE_CLUSTER_NAME", "demo".to_owned()),
            ("HOLDFAST_CHAOS_ALLOW_DRILLS", "true".to_owned()),
            ("HOLDFAST_BACKUP_URL", backup.clone()),
        ],
        ..LocalClusterOptions::default()
    };
    let cluster = LocalCluster::up(&CurrentBinaryLauncher, options, interrupt)?;
    persist_settings(&cluster, backup).map_err(|error| HarnessError::new("failed to configure the nodes", error))?;
    let (devices, dir, has_ended) = (fleet::devices(args.devices), cluster.dir(), AtomicBool::new(false));
    let client = seed::client(&cluster)?;
    eprintln!("registering {} devices and uploading a day of history", devices.len());
    cluster
        .runtime()
        .block_on(seed::register(&client, &devices))
        .map_err(|error| HarnessError::new("failed to register the sample fleet", error))?;
    std::thread::scope(|scope| {
        let simulator = scope.spawn(|| connect(dir, &devices, args.duration, &has_ended));
        let result = cluster.runtime().block_on(async {
            let is_stopped = async {
                while interrupt.check().is_ok() && !simulator.is_finished() {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            tokio::select! {
                result = serve(&client, dir, &devices, args.duration) => result,
                () = is_stopped => Ok(()),
            }
        });
        has_ended.store(true, Ordering::Relaxed);
        simulator
            .join()
            .map_err(|_| HarnessError::Failed("the simulator panicked".to_owned()))??;
        result
            .map(|()| 0)
            .map_err(|error| HarnessError::new("failed to create the sample data", error))
    })
}

/// Nodes that the user restarts do not inherit the demo's environment.
fn persist_settings(cluster: &LocalCluster, backup: String) -> std::io::Result<()> {
    let url = toml::Value::String(backup);
    let settings =
        format!("\n[console]\ncluster_name = \"demo\"\n\n[chaos]\nallow_drills = true\n\n[backup]\nurl = {url}\n");
    cluster.file.nodes.iter().try_for_each(|node| {
        let file = node.data_dir().with_file_name("node.toml");
        std::fs::write(&file, std::fs::read_to_string(&file)? + &settings)
    })
}

async fn serve(
    client: &ApiClient,
    dir: &Path,
    devices: &[SampleDevice],
    duration: Duration,
) -> Result<(), ClientError> {
    let start = node_base::clock::now();
    seed::populate(client, devices, start).await?;
    println!("{}", client.create_sign_in_link().await?.body.url);
    eprintln!(
        "Open the link above. It works once; for another one, run: holdfast console --dir {}",
        crate::shell::quote(dir.display())
    );
    eprintln!("Ctrl-C stops the demo.");
    let (end, mut ticks) = (Instant::now() + duration, tokio::time::interval(REPORT_INTERVAL));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    while tokio::time::timeout_at(end.into(), ticks.tick()).await.is_ok() && Instant::now() < end {
        seed::report(client, devices, start).await;
    }
    Ok(())
}

/// Runs the simulator until `has_ended` is set.
fn connect(
    cluster: &Path,
    devices: &[SampleDevice],
    duration: Duration,
    has_ended: &AtomicBool,
) -> Result<(), HarnessError> {
    let mut text = include_str!("scenario.toml")
        .replace(
            "@CLUSTER@",
            &toml::Value::String(cluster.display().to_string()).to_string(),
        )
        .replace("@DURATION@", &format!("{}s", duration.as_secs() + 600));
    for kind in fleet::KINDS {
        let online = devices.iter().filter(|device| device.kind == kind && device.is_online);
        text = text.replace(&format!("@{}@", kind.name()), &online.count().to_string());
    }
    let out = cluster.with_file_name("fleet");
    let loaded = simulator::scenario::parse(&out.join("scenario.toml"), text)
        .map_err(|error| HarnessError::new("the demo's scenario", error))?;
    let options = SimRunOptions {
        out,
        run: super::RUN,
        worker: Vec::new(),
        version: String::new(),
        resume: false,
        agents: Vec::new(),
    };
    simulator::run::run(loaded, &options, &mut StopSignal(has_ended))
        .map(drop)
        .map_err(|error| HarnessError::new("the fleet", error))
}

struct StopSignal<'a>(&'a AtomicBool);

impl RunObserver for StopSignal<'_> {
    fn prepared(&mut self, _: &str) {}

    fn update(&mut self, _: &RunProgress<'_>) {}

    fn note(&mut self, _: &str) {}

    fn control(&self) -> RunControl {
        if self.0.load(Ordering::Relaxed) {
            RunControl::Abort
        } else {
            RunControl::Continue
        }
    }
}
