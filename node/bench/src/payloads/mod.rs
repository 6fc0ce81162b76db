//! Measures the cost of decoders, models and anomaly detection. The same readings are sent in alternating set-ups.

pub mod publisher;
pub mod readings;
pub mod sparkplug;

use actors::rules::{DetectorInput, DetectorKind, DetectorSettings, DeviceRuleState};
use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_api::client::{ApiClient, ClientError};
use node_api::models::ModelAssignmentBody;
use serde_json::{json, Map};

use crate::report::BenchReport;
use crate::BenchArgs;
use publisher::{BurstPublisher, NATIVE_TOPIC};

const NAME: &str = "bench";
const MODEL: &str = "dtmi:holdfast:Bench;1";
const THRESHOLD: &str = "body.vibration > 1000000";
/// The targets.
const FORMAT_RATIO_MAX: f64 = 1.0;
const ANOMALY_RATIO_MAX: f64 = 1.25;
const ANOMALY_BYTES_MAX: f64 = 512.0;

#[derive(Clone, Copy)]
struct PayloadSetup {
    format: &'static str,
    raise: Option<&'static str>,
    has_model: bool,
}

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let plain = PayloadSetup {
        format: "json",
        raise: None,
        has_model: false,
    };
    let threshold = |format| PayloadSetup {
        format,
        raise: Some(THRESHOLD),
        ..plain
    };
    let setups = [
        plain,
        PayloadSetup {
            raise: Some("anomaly(body.vibration)"),
            ..plain
        },
        PayloadSetup {
            has_model: true,
            ..plain
        },
        threshold("json"),
        threshold("cbor"),
        threshold("protobuf"),
    ];
    let [plain, anomaly, model, json, cbor, protobuf] = args.alternate(Some("payloads:"), setups, |setup, _| {
        let cluster = LocalCluster::up(launcher, args.plan(), interrupt)?;
        let cost = cpu_per_message(args, &cluster, setup, interrupt);
        cluster.runtime().block_on(cost)
    })?;
    report.add("payloads: server CPU for JSON without rules", "ms/1k msg", &plain);
    for (name, cost) in [("CBOR", cbor), ("Protobuf", protobuf)] {
        report
            .add_ratio(
                format!("payloads: server CPU with a rule on {name}, relative to JSON"),
                &cost,
                &json,
            )
            .at_most(FORMAT_RATIO_MAX);
    }
    report.add_ratio("payloads: server CPU with a model, relative to none", &model, &plain);
    report
        .add_ratio("anomaly rule: server CPU, relative to no rules", &anomaly, &plain)
        .at_most(ANOMALY_RATIO_MAX);
    report
        .add(
            "anomaly rule: stored state per device",
            "bytes",
            &[anomaly_state_bytes()],
        )
        .at_most(ANOMALY_BYTES_MAX);
    Ok(())
}

/// In microseconds.
async fn cpu_per_message(
    args: &BenchArgs,
    cluster: &LocalCluster,
    setup: PayloadSetup,
    interrupt: &Interrupt,
) -> Result<f64, HarnessError> {
    let payloads = readings::encoded(setup.format);
    let mut publisher = BurstPublisher::connect(&cluster.mqtt(), (NAME, args.devices), NATIVE_TOPIC, payloads).await?;
    let defined = define(&cluster.clients()[0], setup).await;
    defined.map_err(|error| HarnessError::new("failed to set up the tenant", error))?;
    publisher.cpu_per_message(args, cluster, interrupt).await
}

async fn define(client: &ApiClient, setup: PayloadSetup) -> Result<(), ClientError> {
    if setup.format != "json" {
        client.put_decoder(NAME, &readings::decoder(setup.format)).await?;
    }
    if let Some(raise) = setup.raise {
        client
            .put_rule(NAME, &Map::from_iter([("raise".to_owned(), raise.into())]))
            .await?;
    }
    if setup.has_model {
        let contents = readings::FIELDS.map(|name| json!({ "@type": "Telemetry", "name": name, "schema": "double" }));
        client
            .put_model(
                MODEL,
                &json!({ "@context": "dtmi:dtdl:context;3", "@id": MODEL, "@type": "Interface", "contents": contents }),
                None,
            )
            .await?;
        let mut request = ModelAssignmentBody {
            condition: "true".to_owned(),
            remove: false,
            standing: false,
            cursor: None,
        };
        while let Some(next) = client.assign_model(MODEL, &request).await?.body.next {
            request.cursor = Some(next);
        }
    }
    Ok(())
}

/// The size of a device's row of rule state once its history is full.
fn anomaly_state_bytes() -> f64 {
    let mut state = DeviceRuleState::default();
    let settings = DetectorSettings {
        inputs: u32::MAX,
        history: 150_000,
        kind: DetectorKind::Routine,
    };
    for value in 0..settings.history {
        state.update_detectors(
            &DetectorInput {
                rule: NAME.to_owned(),
                settings,
                values: [Some(value.into()), None, None, None],
                taken_at: None,
            },
            actors::time::Timestamp(1_800_000_000_000 + u64::from(value) * 5_000),
        );
    }
    actors::wire::codec::encode(&state).len() as f64
}
