//! Measures the cost of a message through a profile. The same payloads are sent natively and through profiles in turn.

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_api::devices::DeviceUpdateBody;

use crate::payloads::publisher::{BurstPublisher, NATIVE_TOPIC};
use crate::payloads::{readings, sparkplug};
use crate::report::BenchReport;
use crate::{bulk, BenchArgs};

/// The target.
const CPU_RATIO_MAX: f64 = 1.15;

/// The profile, the topic and the format of the payloads.
type ProfileSetup = (Option<&'static str>, &'static str, &'static str);

const SETUPS: [ProfileSetup; 7] = [
    (None, NATIVE_TOPIC, "json"),
    (Some("tasmota"), "tele/{id}/SENSOR", "json"),
    // This profile reads the time from the payload.
    (Some("thingsboard"), "v1/devices/me/telemetry", "json"),
    (None, NATIVE_TOPIC, "text"),
    (Some("esphome"), "{id}/sensor/temperature/state", "text"),
    (None, NATIVE_TOPIC, "sparkplug"),
    (Some("sparkplug"), "spBv1.0/bench/NDATA/{id}", "sparkplug"),
];

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let publishers = SETUPS.into_iter().map(|setup| connect(args, cluster, setup, interrupt));
    let mut publishers = publishers.collect::<Result<Vec<_>, _>>()?;
    let turns: [usize; SETUPS.len()] = std::array::from_fn(|at| at);
    let [json, tasmota, thingsboard, text, esphome, binary, sparkplug] =
        args.alternate(Some("profiles:"), turns, |at, _| {
            let cost = publishers[at].cpu_per_message(args, cluster, interrupt);
            cluster.runtime().block_on(cost)
        })?;
    report.add("profiles: server CPU for native JSON", "ms/1k msg", &json);
    report.add("profiles: server CPU for native text", "ms/1k msg", &text);
    report.add("profiles: server CPU for native binary", "ms/1k msg", &binary);
    for (profile, cost, native) in [
        ("tasmota", &tasmota, &json),
        ("thingsboard", &thingsboard, &json),
        ("esphome", &esphome, &text),
        ("sparkplug", &sparkplug, &binary),
    ] {
        let name = format!("profiles: server CPU through {profile}, relative to native");
        report.add_ratio(name, cost, native).at_most(CPU_RATIO_MAX);
    }
    Ok(())
}

/// Registers and connects the devices of one set-up.
fn connect(
    args: &BenchArgs,
    cluster: &LocalCluster,
    (profile, topic, format): ProfileSetup,
    interrupt: &Interrupt,
) -> Result<BurstPublisher, HarnessError> {
    let prefix = format!("{}-{format}", profile.unwrap_or("native"));
    bulk::register_with(cluster, &prefix, args.devices, interrupt, |_| DeviceUpdateBody {
        profile: profile.map(|name| Some(name.to_owned())),
        ..DeviceUpdateBody::default()
    })?;
    let payloads = match format {
        "sparkplug" => sparkplug::data(),
        _ => readings::encoded(format),
    };
    let endpoints = cluster.mqtt();
    let publisher = BurstPublisher::connect(&endpoints, (&prefix, args.devices), topic, payloads);
    let mut publisher = cluster.runtime().block_on(publisher)?;
    if profile == Some("sparkplug") {
        publisher.begin_with("spBv1.0/bench/NBIRTH/{id}", &sparkplug::birth());
    }
    Ok(publisher)
}
