//! Measures the cost of encryption at rest. The same load runs alternately on new clusters without and with it.

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};

use crate::fleet::BenchLoad;
use crate::report::BenchReport;
use crate::sampling::total_cost;
use crate::BenchArgs;

/// The targets.
const CPU_RATIO_MAX: f64 = 1.15;
const DISK_RATIO_MAX: f64 = 1.2;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let light = BenchLoad::Open {
        per_second: args.devices.into(),
        window: 16,
    };
    for (name, load) in [
        ("maximum load", BenchLoad::Closed { window: 16 }),
        ("1 message/s per device", light),
    ] {
        let samples = args.alternate(Some(&format!("encryption: {name},")), [false, true], |is_on, _| {
            let env = vec![("HOLDFAST_STORAGE_ENCRYPTION", is_on.to_string())];
            let cluster = LocalCluster::up(launcher, LocalClusterOptions { env, ..args.plan() }, interrupt)?;
            let (cpu, acked) = total_cost(args, &cluster, &args.fleet(cluster.mqtt(), load), interrupt)?;
            Ok((cpu, cluster.stop_and_measure_tables()? as f64 / acked as f64))
        })?;
        let [(plain_cpu, plain_bytes), (cpu, bytes)]: [(Vec<f64>, Vec<f64>); 2] =
            samples.map(|samples| samples.into_iter().unzip());
        let named = |what| format!("encryption: {what} per message at {name}, relative to plaintext");
        report
            .add_ratio(named("server CPU"), &cpu, &plain_cpu)
            .at_most(CPU_RATIO_MAX);
        report
            .add_ratio(named("stored bytes"), &bytes, &plain_bytes)
            .at_most(DISK_RATIO_MAX);
    }
    Ok(())
}
