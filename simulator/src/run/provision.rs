//! Registers what must exist before the fleet connects: gateways and their children, HTTP-only devices (which no
//! CONNECT registers), devices with a profile, and device credentials if the scenario requests it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use serde::de::IgnoredAny;
use serde_json::{json, Value};
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::api::{SimApiClient, SimApiError, TenantApi, REQUEST_TIMEOUT};
use crate::credentials::RegisteredCredential;
use crate::drive::ingest::escape;
use crate::plan::LoadPlan;
use crate::scenario::{DeviceProtocol, ScenarioFleet, TargetKind};
use crate::target::access::is_production;

/// Number of concurrent requests.
const CONCURRENCY: usize = 16;
/// Deadline of one request across all nodes.
const DEADLINE: Duration = Duration::from_secs(30);
/// Allowed clock skew between a node and the simulator.
const CLOCK_SKEW: Duration = Duration::from_secs(1);
const TENANT_TRIES: u32 = 20;

/// Whether anything has to be registered.
pub fn is_needed(plan: &LoadPlan) -> bool {
    let fleets = plan.loaded.scenario.fleet.iter().enumerate();
    plan.loaded.scenario.target.kind == TargetKind::Holdfast
        && fleets.into_iter().any(|(at, fleet)| {
            plan.loaded.profile(at).gateway.is_some()
                || fleet.protocols.contains_key(&DeviceProtocol::Http)
                || registers_credentials(fleet)
                || mqtt_profile(plan, at).is_some()
        })
}

/// Whether the fleet's credentials must be registered with the cluster.
pub(crate) fn registers_credentials(fleet: &ScenarioFleet) -> bool {
    fleet.credentials.as_ref().is_some_and(|with| with.register)
}

/// The profile with which the run registers the connected devices of a fleet. `None` if they are expected to exist.
pub(crate) fn mqtt_profile(plan: &LoadPlan, at: usize) -> Option<&str> {
    let fleet = &plan.loaded.scenario.fleet[at];
    let name = plan.loaded.profile(at).mqtt_profile.as_deref();
    name.filter(|_| fleet.is_anonymous() || registers_credentials(fleet))
}

/// Registers the devices, except the run's test devices, and counts progress in `done`. An existing device is replaced
/// only on a development cluster.
pub async fn provision(plan: &LoadPlan, api: &SimApiClient, done: &AtomicU64) -> Result<(), SimApiError> {
    let is_protected = is_production(api).await != Some(false);
    let is_created =
        |fleet: usize| plan.loaded.generated_key.is_some() && plan.loaded.scenario.fleet[fleet].is_anonymous();
    let devices = (0..plan.roster.devices()).map(|number| plan.device(number));
    let to_register = devices.filter(|device| !is_created(device.fleet)).flat_map(|device| {
        let has_credentials = registers_credentials(&plan.loaded.scenario.fleet[device.fleet]);
        let has_settings = has_credentials || mqtt_profile(plan, device.fleet).is_some();
        let includes_device = device.protocol == DeviceProtocol::Http || device.children > 0 || has_settings;
        let subjects = (u32::from(!includes_device)..=device.children).map(move |child| device.subject + child);
        subjects.collect::<Vec<_>>()
    });
    let requests = stream::iter(to_register).map(|subject| register_subject(plan, api, subject, is_protected, done));
    let mut requests = requests.buffer_unordered(CONCURRENCY);
    while let Some(result) = requests.next().await {
        result?;
    }
    Ok(())
}

/// The tenants that the fleets use.
pub fn tenants(plan: &LoadPlan) -> BTreeSet<&str> {
    let fleets = 0..plan.loaded.scenario.fleet.len();
    fleets.filter_map(|at| plan.tenant(at)).collect()
}

/// Checks that every tenant used by a fleet exists, before any device connects.
pub async fn check_tenants(plan: &LoadPlan, api: &SimApiClient) -> Result<(), SimApiError> {
    for tenant in tenants(plan) {
        let path = "/api/v1/devices?limit=1";
        let mut tries = 0;
        // A new tenant may reach some nodes later than others.
        while api
            .for_tenant(Some(tenant))
            .get::<IgnoredAny>(path, REQUEST_TIMEOUT)
            .await?
            .is_none()
        {
            tries += 1;
            if tries > TENANT_TRIES {
                return Err(SimApiError::NoTenant(tenant.to_owned()));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

async fn register_subject(
    plan: &LoadPlan,
    api: &SimApiClient,
    subject: u32,
    is_protected: bool,
    done: &AtomicU64,
) -> Result<(), SimApiError> {
    let (id, gateway) = plan.roster.subject_id(&plan.loaded, subject);
    let path = format!("/api/v1/devices/{}", escape(&id));
    let is_child = gateway.is_some();
    let fleet = plan.roster.fleet_of_subject(subject);
    let body = match (gateway, mqtt_profile(plan, fleet)) {
        (Some(gateway), _) => json!({ "gateway": gateway }),
        (None, Some(profile)) => json!({ "profile": profile }),
        (None, None) => json!({}),
    };
    let tenant_api = api.for_tenant(plan.tenant(fleet));
    let test_run = plan.loaded.test_run.as_ref();
    if let Some(run) = test_run.filter(|_| registers_credentials(&plan.loaded.scenario.fleet[fleet])) {
        // The test run has created the device. Setting its credentials again would take it from the run.
        let device = read(tenant_api, &path).await?;
        if device["enrollment"].as_str().is_some_and(|it| it.ends_with(&run.id)) {
            done.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
    }
    let create = if is_protected {
        tenant_api.with_precondition("If-None-Match", "*")
    } else {
        tenant_api
    };
    let started = OffsetDateTime::now_utc();
    let existed = match put(create, &path, &body).await {
        Err(SimApiError::PreconditionFailed(_)) => true,
        result => result.map(|()| false)?,
    };
    if existed && body != json!({}) && !contains(&read(tenant_api, &path).await?, &body) {
        return Err(SimApiError::ForeignDevice(id));
    }
    if registers_credentials(&plan.loaded.scenario.fleet[fleet]) && !is_child {
        let credentials = &plan.loaded.credentials[&fleet];
        let body = match credentials
            .registered_credential(&id)
            .map_err(SimApiError::Credentials)?
        {
            RegisteredCredential::SimDeviceKey(key) => json!({ "type": "keys", "primary_key": key }),
            RegisteredCredential::Thumbprint(digest) => json!({ "type": "thumbprints", "primary_thumbprint": digest }),
        };
        // A request with an unknown outcome may have created the device.
        let is_new = !existed || created_at(&read(tenant_api, &path).await?) >= Some(started - CLOCK_SKEW);
        let path = format!("{path}/credentials");
        let current = if existed {
            Some(read(tenant_api, &path).await?)
        } else {
            None
        };
        match current.filter(|current| !is_new || current["type"] != "none") {
            None => put(tenant_api, &path, &body).await?,
            Some(current) if contains(&current, &body) => {}
            Some(_) => return Err(SimApiError::ForeignDevice(id)),
        }
    }
    done.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

fn created_at(device: &Value) -> Option<OffsetDateTime> {
    OffsetDateTime::parse(device["created_at"].as_str()?, &Rfc3339).ok()
}

async fn read(tenant_api: TenantApi<'_>, path: &str) -> Result<Value, SimApiError> {
    Ok(tenant_api.get(path, DEADLINE).await?.unwrap_or_default())
}

/// Whether `current` has every string of `wanted`. Case is ignored, because thumbprints are hexadecimal.
fn contains(current: &Value, wanted: &Value) -> bool {
    let lowercase = |value: &Value| value.as_str().map(str::to_ascii_lowercase);
    let mut fields = wanted.as_object().into_iter().flatten();
    fields.all(|(name, value)| lowercase(&current[name]) == lowercase(value))
}

async fn put(tenant_api: TenantApi<'_>, path: &str, body: &Value) -> Result<(), SimApiError> {
    let started = Instant::now();
    // Retry on 404: a child's gateway may not have reached this node yet.
    while started.elapsed() < DEADLINE {
        let remaining = DEADLINE.saturating_sub(started.elapsed());
        let done = tenant_api
            .send_with_retries(reqwest::Method::PUT, path, Some(body), remaining, Ok)
            .await?;
        if done.is_some() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(SimApiError::Deadline {
        path: path.to_owned(),
        waited: started.elapsed(),
        last: "status 404".into(),
    })
}
