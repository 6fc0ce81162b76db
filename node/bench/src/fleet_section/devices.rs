//! The part `devices`: the same rate from few and from many registered devices, through the same gateways.

use std::time::Duration;

use actors::id::DeviceId;
use chaos::harness::HarnessError;
use chaos::process::ProcessHandle;
use node_api::devices::DeviceUpdateBody;

use super::args::FleetExpiry;
use super::generator::{PacedGenerator, PacedSchedule, PacedSenders, DEVICE_PREFIX, GATEWAY_PREFIX};
use super::sample::{FleetSample, FleetSeries, CPU, FIRST_PASS_CPU, SECOND_PASS_CPU};
use super::{pass_time, read_page, FleetBenchmark};
use crate::report::BenchReport;
use crate::systems::ComparedSystem;
use crate::{bulk, log_progress};

const CPU_RATIO_MAX: f64 = 1.5;
/// The default of `limits.gateway_children_max`.
const CHILDREN_MAX: u32 = 1_000;
/// With fewer gateways, their in-flight windows could limit the rate.
const GATEWAYS_MIN: u32 = 1_000;
/// The first pass also opens a session per device. Its backlog must not count towards the second.
const FIRST_PASS_DRAIN: Duration = Duration::from_secs(300);

pub(super) fn measure(bench: &FleetBenchmark<'_>, report: &mut BenchReport) -> Result<(), HarnessError> {
    let mut all = Vec::new();
    for &system in bench.systems.iter().filter(|system| system.is_holdfast()) {
        for devices in [bench.options.connected, bench.options.registered] {
            all.push(FleetSeries::new(
                &format!("{devices} devices behind gateways"),
                system,
                devices,
            ));
        }
    }
    bench.alternate(&mut all, report, |system, devices, _| run(bench, system, devices))?;
    let label = format!("{} devices", all[0].setup);
    all[1].add_ratio(report, CPU, &all[0], &label, CPU_RATIO_MAX);
    for (metric, _, value) in [FIRST_PASS_CPU, SECOND_PASS_CPU] {
        let name = format!("{}: {metric}, relative to {label}", all[1].name);
        report.add_ratio(name, &all[1].values(value), &all[0].values(value));
    }
    Ok(())
}

fn run(bench: &FleetBenchmark<'_>, system: ComparedSystem, devices: u32) -> Result<FleetSample, HarnessError> {
    let options = bench.options;
    let interrupt = bench.launcher.interrupt;
    let rate = options.highest_rate();
    let gateways = options.registered.div_ceil(CHILDREN_MAX).max(GATEWAYS_MIN).min(devices);
    let cluster = bench
        .launcher
        .start_cluster(system, bench.plan(FleetExpiry::None, rate))?;
    log_progress(&format!(
        "fleet: registering {devices} devices behind {gateways} gateways"
    ));
    bulk::register(&cluster, GATEWAY_PREFIX, gateways, interrupt)?;
    bulk::register_with(&cluster, DEVICE_PREFIX, devices, interrupt, |number| {
        let gateway = format!("{GATEWAY_PREFIX}-{}", (number - 1) % gateways + 1);
        DeviceUpdateBody {
            gateway: Some(Some(
                DeviceId::parse(&gateway).expect("a prefix and a number are a valid id"),
            )),
            ..DeviceUpdateBody::default()
        }
    })?;
    let senders = PacedSenders {
        devices,
        gateways: Some(gateways),
    };
    let mut generator = PacedGenerator::connect(&cluster.mqtt(), senders, interrupt)?;
    let nodes = cluster.processes()?;
    // Both fleets send as many messages, because a short run ends before the first compaction.
    let first_pass = PacedSchedule {
        rate,
        warm_up: Duration::ZERO,
        measured: pass_time(options.registered.max(devices), rate).max(bench.launcher.args.warm_up),
        drain: FIRST_PASS_DRAIN,
    };
    let second_pass = PacedSchedule {
        warm_up: Duration::ZERO,
        measured: first_pass.measured.max(options.measured),
        ..bench.schedule(rate, false)
    };
    let messages = (first_pass.measured + second_pass.measured).as_secs_f64() * f64::from(rate);
    // The total includes the work on each pass's backlog.
    let cpu_time = || nodes.iter().filter_map(ProcessHandle::cpu_time).sum::<Duration>();
    let cpu_before = cpu_time();
    let first = generator.publish(first_pass, &nodes, interrupt)?;
    log_progress(&format!("fleet: first pass: {first}"));
    let second = generator.publish(second_pass, &nodes, interrupt)?;
    let cpu = cpu_time().saturating_sub(cpu_before);
    let unanswered = first.unanswered + second.unanswered;
    // An MQTT 3.1.1 acknowledgement cannot report that a child was rejected.
    let last = format!("{DEVICE_PREFIX}-{devices}");
    if second.kept_up() && read_page(&cluster, &last)?.len() < 2 {
        return Err(HarnessError::Failed(format!("the messages of {last} are not stored")));
    }
    Ok(FleetSample {
        cpu_us: cpu.as_secs_f64() * 1e6 / (messages - unanswered),
        unanswered,
        first_pass_cpu_us: first.cpu_us,
        second_pass_cpu_us: second.cpu_us,
        ..second
    })
}
