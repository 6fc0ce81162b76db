//! Measures the cost of a message through a profile. The same payloads are sent natively and through profiles in turn.

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_api::devices::DeviceUpdateBody;

use crate::payloads::publisher::{BurstPublisher, ID_PREFIX, NATIVE_TOPIC};
use crate::payloads::readings;
use crate::report::BenchReport;
use crate::{bulk, BenchArgs};

/// The target.
const CPU_RATIO_MAX: f64 = 1.15;

/// The profile, the topic and the format of the payloads.
type ProfileSetup = (Option<&'static str>, &'static str, &'static str);

const SETUPS: [ProfileSetup; 5] = [
    (None, NATIVE_TOPIC, "json"),
    (Some("tasmota"), "tele/{id}/SENSOR", "json"),
    // This profile reads the time from the payload.
    (Some("thingsboard"), "v1/devices/me/telemetry", "json"),
    (None, NATIVE_TOPIC, "text"),
    (Some("esphome"), "{id}/sensor/temperature/state", "text"),
];

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let [json, tasmota, thingsboard, text, esphome] = args.alternate(Some("profiles:"), SETUPS, |setup, _| {
        let cluster = LocalCluster::up(launcher, args.plan(), interrupt)?;
        cpu_per_message(args, &cluster, setup, interrupt)
    })?;
    report.add("profiles: server CPU for native JSON", "ms/1k msg", &json);
    report.add("profiles: server CPU for native text", "ms/1k msg", &text);
    for (profile, cost, native) in [
        ("tasmota", &tasmota, &json),
        ("thingsboard", &thingsboard, &json),
        ("esphome", &esphome, &text),
    ] {
        let name = format!("profiles: server CPU through {profile}, relative to native");
        report.add_ratio(name, cost, native).at_most(CPU_RATIO_MAX);
    }
    Ok(())
}

/// In microseconds.
fn cpu_per_message(
    args: &BenchArgs,
    cluster: &LocalCluster,
    (profile, topic, format): ProfileSetup,
    interrupt: &Interrupt,
) -> Result<f64, HarnessError> {
    bulk::register_with(cluster, ID_PREFIX, args.devices, interrupt, |_| DeviceUpdateBody {
        profile: profile.map(|name| Some(name.to_owned())),
        ..DeviceUpdateBody::default()
    })?;
    cluster.runtime().block_on(async {
        let payloads = readings::encoded(format);
        let mut publisher = BurstPublisher::connect(&cluster.mqtt(), args.devices, topic, payloads).await?;
        publisher.cpu_per_message(args, cluster, interrupt).await
    })
}
