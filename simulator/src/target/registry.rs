//! Creates and deletes test devices without a test run: on a cluster below feature level 3, and for the run directories
//! of earlier releases.
//!
//! A device belongs to a run exactly if its primary key is derived from the run's group key. A device is created
//! together with its key, so this also holds after a crash or a request with an unknown outcome.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::{ready, Future};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use reqwest::Method;
use serde_json::{json, Value};

use super::devices::TestDevicesError;
use super::stored_run::{self, TestDevicesState, KEY_FILE};
use crate::credentials::SimDeviceKey;
use crate::drive::ingest::escape;
use crate::drive::Endpoints;
use crate::plan::LoadPlan;
use crate::run::api::{runtime, unless_cancelled, SimApiClient, SimApiError, TenantApi};
use crate::run::clean::RunCleanupCounts;
use crate::run::directory::RunDir;

const CONCURRENCY: usize = 16;
/// Deadline of one request across all nodes.
const DEADLINE: Duration = Duration::from_secs(30);

/// Creates the devices with the key in `dir`. Idempotent.
pub fn create(
    plan: &LoadPlan,
    endpoints: &Endpoints,
    dir: &RunDir,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<(), TestDevicesError> {
    let (api, group_key) = (
        &SimApiClient::new(endpoints)?,
        &SimDeviceKey::read(&dir.file(KEY_FILE))?,
    );
    let registry = TestDeviceRegistry { plan, api, group_key };
    Ok(runtime()?.block_on(unless_cancelled(registry.create(), is_cancelled))?)
}

/// Deletes the rule and the devices of the run in `dir`, and then its key. Idempotent. `token` overrides that of the
/// scenario. With `is_dry_run`, only counts the devices.
pub fn remove(
    dir: &RunDir,
    state: &mut TestDevicesState,
    token: Option<&str>,
    is_dry_run: bool,
) -> Result<RunCleanupCounts, TestDevicesError> {
    let has_key = dir.file(KEY_FILE).exists();
    if !has_key && state.rule.is_none() {
        return Ok(RunCleanupCounts::default());
    }
    let (plan, endpoints) = &stored_run::load(dir, token)?;
    let (api, runtime) = (&SimApiClient::new(endpoints)?, runtime()?);
    if let Some(rule) = state.rule.as_ref().filter(|_| !is_dry_run) {
        let path = format!("/api/v1/rules/{}", escape(rule));
        let tenants: BTreeSet<_> = (0..plan.roster.fleets()).map(|fleet| plan.tenant(fleet)).collect();
        for tenant in tenants {
            let api = api.for_tenant(tenant);
            runtime.block_on(api.send_with_retries(Method::DELETE, &path, None, DEADLINE, Ok))?;
        }
        state.rule = None;
        let _ = state.write(dir);
    }
    if !has_key {
        return Ok(RunCleanupCounts::default());
    }
    let group_key = &SimDeviceKey::read(&dir.file(KEY_FILE))?;
    let registry = TestDeviceRegistry { plan, api, group_key };
    if is_dry_run {
        return Ok(runtime.block_on(registry.delete(true))?);
    }
    // The run stays auditable if the cluster is unreachable or rejects the token.
    runtime.block_on(registry.check_access())?;
    state.deleted = true;
    // A full disk must not prevent the cleanup. The missing key file then records it.
    let _ = state.write(dir);
    let counts = runtime.block_on(registry.delete(false))?;
    dir.remove(KEY_FILE)?;
    Ok(counts)
}

struct TestDeviceRegistry<'a> {
    plan: &'a LoadPlan,
    api: &'a SimApiClient,
    group_key: &'a SimDeviceKey,
}

enum DeviceOwnership {
    Absent,
    Foreign,
    Own { etag: String },
}

impl TestDeviceRegistry<'_> {
    /// Creates the devices that do not exist yet.
    async fn create(&self) -> Result<(), SimApiError> {
        self.for_each_device(|subjects| async move {
            for subject in subjects {
                self.create_one(subject).await?;
            }
            Ok(())
        })
        .await
    }

    /// Verifies that the cluster responds and accepts the token.
    async fn check_access(&self) -> Result<(), SimApiError> {
        let (id, _) = self.plan.roster.subject_id(&self.plan.loaded, 0);
        self.ownership(self.tenant_api(0), &id).await.map(drop)
    }

    /// Deletes the run's devices, children before their gateway. With `is_dry_run`, only counts them.
    async fn delete(&self, is_dry_run: bool) -> Result<RunCleanupCounts, SimApiError> {
        let counts = &RefCell::new(RunCleanupCounts::default());
        self.for_each_device(|subjects| async move {
            for subject in subjects.rev() {
                match self.delete_one(subject, is_dry_run).await? {
                    DeviceOwnership::Absent => counts.borrow_mut().missing += 1,
                    DeviceOwnership::Foreign => counts.borrow_mut().not_of_the_run += 1,
                    DeviceOwnership::Own { .. } => counts.borrow_mut().deleted += 1,
                }
            }
            Ok(())
        })
        .await?;
        Ok(counts.take())
    }

    /// Runs `action` on the subjects of each device. After an error, requests in flight are completed, so that no
    /// device is created after the cleanup has looked for it.
    async fn for_each_device<F>(&self, action: impl Fn(std::ops::RangeInclusive<u32>) -> F) -> Result<(), SimApiError>
    where
        F: Future<Output = Result<(), SimApiError>>,
    {
        let first_error = RefCell::new(None);
        let devices = (0..self.plan.roster.devices())
            .map(|number| self.plan.device(number))
            .filter(|device| self.plan.loaded.scenario.fleet[device.fleet].is_anonymous())
            .take_while(|_| first_error.borrow().is_none());
        stream::iter(devices)
            .map(|device| action(device.subject..=device.subject + device.children))
            .buffer_unordered(CONCURRENCY)
            .for_each(|result| {
                if let Err(error) = result {
                    first_error.borrow_mut().get_or_insert(error);
                }
                ready(())
            })
            .await;
        first_error.into_inner().map_or(Ok(()), Err)
    }

    fn tenant_api(&self, subject: u32) -> TenantApi<'_> {
        let fleet = self.plan.roster.fleet_of_subject(subject);
        self.api.for_tenant(self.plan.tenant(fleet))
    }

    async fn create_one(&self, subject: u32) -> Result<(), SimApiError> {
        let (id, gateway) = self.plan.roster.subject_id(&self.plan.loaded, subject);
        let api = self.tenant_api(subject);
        // Only the Azure-compatible endpoint creates a device and its key in one commit.
        let path = format!("/devices/{}?api-version=2021-04-12", escape(&id));
        let keys = json!({
            "primaryKey": self.group_key.derive(&id).expose(),
            "secondaryKey": SimDeviceKey::random().expose(),
        });
        let body = json!({ "authentication": { "type": "sas", "symmetricKey": keys } });
        let create = api.with_precondition("If-None-Match", "*");
        match create
            .send_with_retries(Method::PUT, &path, Some(&body), DEADLINE, Ok)
            .await
        {
            Ok(Some(_)) => {}
            Ok(None) => return Err(SimApiError::Credentials(format!("{path} returned status 404"))),
            Err(SimApiError::PreconditionFailed(_)) => {
                if !matches!(self.ownership(api, &id).await?, DeviceOwnership::Own { .. }) {
                    return Err(SimApiError::ForeignDevice(id));
                }
            }
            Err(error) => return Err(error),
        }
        if let Some(gateway) = gateway {
            let body = json!({ "gateway": gateway });
            api.send_with_retries(Method::PATCH, &device_path(&id), Some(&body), DEADLINE, Ok)
                .await?;
        }
        Ok(())
    }

    async fn delete_one(&self, subject: u32, is_dry_run: bool) -> Result<DeviceOwnership, SimApiError> {
        let (id, _) = self.plan.roster.subject_id(&self.plan.loaded, subject);
        let api = self.tenant_api(subject);
        let ownership = self.ownership(api, &id).await?;
        if let (DeviceOwnership::Own { etag }, false) = (&ownership, is_dry_run) {
            let (delete, path) = (api.with_precondition("If-Match", etag), device_path(&id));
            if let Err(error) = delete
                .send_with_retries(Method::DELETE, &path, None, DEADLINE, Ok)
                .await
            {
                // An earlier attempt may have succeeded, or the device may have been replaced.
                if matches!(self.ownership(api, &id).await?, DeviceOwnership::Own { .. }) {
                    return Err(error);
                }
            }
        }
        Ok(ownership)
    }

    async fn ownership(&self, api: TenantApi<'_>, id: &str) -> Result<DeviceOwnership, SimApiError> {
        let path = device_path(id);
        // The ETag is read first, so that a later change of the key makes the deletion fail.
        let Some(device) = api.get::<Value>(&path, DEADLINE).await? else {
            return Ok(DeviceOwnership::Absent);
        };
        let credentials = api.get::<Value>(&format!("{path}/credentials"), DEADLINE).await?;
        Ok(match credentials {
            None => DeviceOwnership::Absent,
            Some(found) if found["primary_key"] == self.group_key.derive(id).expose() => DeviceOwnership::Own {
                etag: device["etag"].to_string(),
            },
            Some(_) => DeviceOwnership::Foreign,
        })
    }
}

fn device_path(id: &str) -> String {
    format!("/api/v1/devices/{}", escape(id))
}
