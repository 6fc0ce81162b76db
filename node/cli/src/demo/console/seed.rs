//! Creates the demo's devices, telemetry and definitions through the HTTP API.

use std::time::Duration;

use actors::time::Timestamp;
use chaos::harness::HarnessError;
use chaos::local_cluster::LocalCluster;
use futures::{StreamExt, TryStreamExt};
use node_api::client::{ApiClient, ApiRequest, ClientError};
use reqwest::Method;
use serde::Deserialize;
use serde_json::{json, Value};

use super::fleet::SampleDevice;

const HISTORY_STEP_MS: u64 = 300_000;
const HISTORY_STEPS: u64 = 288;
/// Offline devices lack the latest steps.
const OFFLINE_STEPS: u64 = 30;
const CONCURRENCY: usize = 8;

/// The contents of `setup.toml`.
#[derive(Deserialize)]
struct DemoSetup {
    before_history: Vec<SetupRequest>,
    after_history: Vec<SetupRequest>,
}

#[derive(Deserialize)]
struct SetupRequest {
    #[serde(default)]
    post: bool,
    path: String,
    body: Value,
}

/// Uses all nodes, because a drill may stop one.
pub fn client(cluster: &LocalCluster) -> Result<ApiClient, HarnessError> {
    let urls = cluster
        .http()
        .iter()
        .map(|address| format!("http://{address}"))
        .collect();
    let client = ApiClient::new(urls, &cluster.file.token)
        .map_err(|error| HarnessError::new("failed to create a client", error))?;
    Ok(client.with_deadline(Duration::from_secs(60)))
}

pub async fn register(client: &ApiClient, devices: &[SampleDevice]) -> Result<(), ClientError> {
    for chunk in devices.chunks(100) {
        let records: Vec<_> = chunk
            .iter()
            .map(|device| json!({ "id": device.id, "tags": device.tags() }))
            .collect();
        send(client, Method::POST, "device-imports", json!({ "devices": records })).await?;
    }
    Ok(())
}

/// Uploads the day before `start`, and creates the models, rules and dashboards.
pub async fn populate(client: &ApiClient, devices: &[SampleDevice], start: Timestamp) -> Result<(), ClientError> {
    let setup: DemoSetup = toml::from_str(include_str!("setup.toml")).expect("the embedded file is valid");
    apply(client, setup.before_history).await?;
    let uploads = devices.iter().map(|device| {
        let steps = (if device.is_online { 1 } else { OFFLINE_STEPS }..=HISTORY_STEPS).rev();
        upload(
            client,
            device,
            start,
            steps
                .map(|step| Timestamp(start.0.saturating_sub(step * HISTORY_STEP_MS)))
                .collect(),
        )
    });
    futures::stream::iter(uploads)
        .buffer_unordered(CONCURRENCY)
        .try_collect::<()>()
        .await?;
    apply(client, setup.after_history).await?;
    report(client, devices, start).await;
    if let Err(error) = client.flush_archive().await {
        eprintln!("failed to archive the history; dashboards and SQL need holdfast-worker: {error}");
    }
    Ok(())
}

/// Sends one reading of each online device. Failures are expected, because the user may disable devices or stop nodes.
pub async fn report(client: &ApiClient, devices: &[SampleDevice], start: Timestamp) {
    let online = futures::stream::iter(devices.iter().filter(|device| device.is_online));
    let report = |device| async move { drop(upload(client, device, start, vec![node_base::clock::now()]).await) };
    online.for_each_concurrent(CONCURRENCY, report).await;
}

async fn upload(
    client: &ApiClient,
    device: &SampleDevice,
    start: Timestamp,
    times: Vec<Timestamp>,
) -> Result<(), ClientError> {
    let items = times.into_iter().map(|at| {
        let hours = (at.0 as f64 - start.0 as f64) / 3_600_000.0;
        json!({ "body": device.reading(hours), "device_time": node_base::rfc3339::text(at) })
    });
    send(
        client,
        Method::POST,
        &format!("devices/{}/telemetry/batch", device.id),
        items.collect(),
    )
    .await
}

async fn apply(client: &ApiClient, requests: Vec<SetupRequest>) -> Result<(), ClientError> {
    for SetupRequest { post, path, body } in requests {
        send(client, if post { Method::POST } else { Method::PUT }, &path, body).await?;
    }
    Ok(())
}

async fn send(client: &ApiClient, method: Method, path: &str, body: Value) -> Result<(), ClientError> {
    let request = ApiRequest {
        path: &format!("/api/v1/{path}"),
        headers: Vec::new(),
        body: Some(("application/json", body)),
    };
    client.send(method, request).await.map(drop)
}
