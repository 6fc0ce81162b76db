//! Measures replication between two stamps. The same load runs alternately on a new cluster without and with a standby,
//! at half of the rate that the cluster sustains without one.

use std::time::{Duration, Instant};

use chaos::process::ProcessHandle;
use tokio::sync::watch;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::harness::{ClusterLauncher, HarnessError, Interrupt};
use crate::local_cluster::LocalCluster;
use crate::report::{BenchReport, MeasuredSystem};
use crate::stamps::{self, NetworkState};
use crate::{log_progress, BenchArgs};

const TENANT: &str = "default";
const WINDOW: u16 = 16;
const DRAIN: Duration = Duration::from_secs(10);
const LAG_POLL: Duration = Duration::from_millis(200);
/// The targets.
const CPU_RATIO_MAX: f64 = 1.3;
const LAG_MS_MAX: f64 = 2_000.0;

struct RunResult {
    per_second: f64,
    /// Of the active stamp, per 1,000 messages.
    cpu_ms: f64,
    lag_ms_max: f64,
}

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let (runtime, network) = (stamps::proxy_runtime()?, watch::Sender::new(NetworkState::default()));
    let start = |name| stamps::start((name, args.plan()), (&runtime, &network), launcher, interrupt);
    log_progress("replication: maximum load");
    let capacity = run(
        args,
        (&start("eu")?, None),
        BenchLoad::Closed { window: WINDOW },
        interrupt,
    )?
    .per_second;
    let load = BenchLoad::Open {
        per_second: capacity / 2.0,
        window: WINDOW,
    };
    let (mut alone, mut replicated) = (Vec::new(), Vec::new());
    for _ in 0..args.repetitions {
        log_progress("replication: half of it, without and with a standby");
        alone.push(run(args, (&start("eu")?, None), load, interrupt)?.cpu_ms);
        let (active, standby) = (start("eu")?, start("us")?);
        stamps::link(&active, &standby, "us")?;
        active.command(&["tenant", "replicate", TENANT, "--to", "us", "--wait"])?;
        replicated.push(run(args, (&active, Some(&standby)), load, interrupt)?);
    }

    let column = |value: fn(&RunResult) -> f64| replicated.iter().map(value).collect::<Vec<f64>>();
    let system = MeasuredSystem::Holdfast;
    report.add(system, "replication: offered load", "msg/s", &[capacity / 2.0]);
    report.add(system, "replication: throughput", "msg/s", &column(|it| it.per_second));
    report.add(system, "replication: server CPU without a standby", "ms/1k msg", &alone);
    let name = "replication: CPU of the active stamp, relative to no standby";
    report
        .add_ratio(name, &column(|it| it.cpu_ms), &alone)
        .at_most(CPU_RATIO_MAX);
    report
        .add(system, "replication: maximum lag", "ms", &column(|it| it.lag_ms_max))
        .at_most(LAG_MS_MAX);
    Ok(())
}

fn run(
    args: &BenchArgs,
    (active, standby): (&LocalCluster, Option<&LocalCluster>),
    load: BenchLoad,
    interrupt: &Interrupt,
) -> Result<RunResult, HarnessError> {
    let fleet = BenchFleet::start(&FleetSpec {
        payload_bytes: args.payload,
        threads: args.threads,
        ..FleetSpec::new(active.mqtt(), "bench", args.devices, load)
    })?;
    fleet.wait_publishing(interrupt)?;
    interrupt.sleep(args.warm_up)?;
    let processes = active.processes()?;
    let cpu = || -> Duration { processes.iter().filter_map(ProcessHandle::cpu_time).sum() };
    let (from_us, before, end, mut lag_ms_max) = (fleet.now_us(), cpu(), Instant::now() + args.time, 0);
    while Instant::now() < end {
        interrupt.sleep(LAG_POLL)?;
        lag_ms_max = lag_ms_max.max(standby.map_or(Ok(0), lag_ms)?);
    }
    let (to_us, used) = (fleet.now_us(), cpu().saturating_sub(before));
    let acked = fleet.finish(DRAIN)?.interval(from_us, to_us)?.acked.max(1) as f64;
    Ok(RunResult {
        per_second: acked * 1e6 / (to_us - from_us) as f64,
        cpu_ms: used.as_secs_f64() * 1e6 / acked,
        lag_ms_max: lag_ms_max as f64,
    })
}

fn lag_ms(standby: &LocalCluster) -> Result<u64, HarnessError> {
    let status = standby.runtime().block_on(standby.clients()[0].replication(TENANT));
    let status = status.map_err(|error| HarnessError::new("failed to query the replication lag", error))?;
    let missing = || HarnessError::Failed("the standby reports no replication lag".into());
    status.body.lag_ms.ok_or_else(missing)
}
