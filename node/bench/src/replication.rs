//! Measures replication between two stamps. The same load runs alternately on a new cluster without and with a standby,
//! at half of the rate that the cluster sustains without one.

use std::time::{Duration, Instant};

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use chaos::stamps::{self, NetworkState};
use tokio::sync::watch;

use crate::fleet::{BenchFleet, BenchLoad};
use crate::report::BenchReport;
use crate::sampling::{CpuWindow, DRAIN};
use crate::{log_progress, BenchArgs};

const TENANT: &str = "default";
const WINDOW: u16 = 16;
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
    report.add("replication: offered load", "msg/s", &[capacity / 2.0]);
    report.add("replication: throughput", "msg/s", &column(|it| it.per_second));
    report.add("replication: server CPU without a standby", "ms/1k msg", &alone);
    let name = "replication: CPU of the active stamp, relative to no standby";
    report
        .add_ratio(name, &column(|it| it.cpu_ms), &alone)
        .at_most(CPU_RATIO_MAX);
    report
        .add("replication: maximum lag", "ms", &column(|it| it.lag_ms_max))
        .at_most(LAG_MS_MAX);
    Ok(())
}

fn run(
    args: &BenchArgs,
    (active, standby): (&LocalCluster, Option<&LocalCluster>),
    load: BenchLoad,
    interrupt: &Interrupt,
) -> Result<RunResult, HarnessError> {
    let fleet = BenchFleet::start(&args.fleet(active.mqtt(), load))?;
    fleet.warm_up(args.warm_up, interrupt)?;
    let end = Instant::now() + args.time;
    let mut lag_ms_max = 0;
    let window = CpuWindow::measure(&fleet, &active.processes()?, || {
        while Instant::now() < end {
            interrupt.sleep(LAG_POLL)?;
            lag_ms_max = lag_ms_max.max(standby.map_or(Ok(0), lag_ms)?);
        }
        Ok(())
    })?;
    let acked = window.acked(&fleet.finish(DRAIN)?)?.max(1);
    Ok(RunResult {
        per_second: window.per_second(acked),
        cpu_ms: window.cpu_ms_per_1k(acked),
        lag_ms_max: lag_ms_max as f64,
    })
}

fn lag_ms(standby: &LocalCluster) -> Result<u64, HarnessError> {
    let status = standby.runtime().block_on(standby.clients()[0].replication(TENANT));
    let status = status.map_err(|error| HarnessError::new("failed to query the replication lag", error))?;
    let missing = || HarnessError::Failed("the standby reports no replication lag".into());
    status.body.lag_ms.ok_or_else(missing)
}
