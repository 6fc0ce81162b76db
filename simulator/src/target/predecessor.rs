//! Waits for the cleanup of a lost run that still owns the device IDs of a new one, as when a killed job is retried. On a
//! development cluster, that cleanup would otherwise delete the devices while the new run uses them.

use std::time::{Duration, Instant};

use node_api::test_runs::{TestRunState, TestRunView};
use serde::Deserialize;

use super::devices::{TestDevicesError, TestDevicesObserver};
use super::stored_run;
use super::test_run::MARK_PREFIX;
use crate::drive::ingest::escape;
use crate::drive::Endpoints;
use crate::run::api::{runtime, SimApiClient};

/// Covers the default lease while a node is unreachable, and the cleanup.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const LOOKUP_DEADLINE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A controller that is alive renews its lease sooner.
const ANNOUNCE_IDLE_SECS: u32 = 4;

/// A device that exists and does not belong to the run.
pub struct TakenDevice {
    pub tenant: Option<String>,
    pub id: String,
}

#[derive(Deserialize)]
struct DeviceEnrollmentBody {
    enrollment: Option<String>,
}

/// Returns whether the device has been removed. It is not if it has no owner, or its owner is alive or keeps it.
pub fn await_removal(
    device: &TakenDevice,
    endpoints: &Endpoints,
    observer: &dyn TestDevicesObserver,
) -> Result<bool, TestDevicesError> {
    let (api, path) = (
        SimApiClient::new(endpoints)?,
        format!("/api/v1/devices/{}", escape(&device.id)),
    );
    let api = api.for_tenant(device.tenant.as_deref());
    let Some(found) = runtime()?.block_on(api.get::<DeviceEnrollmentBody>(&path, LOOKUP_DEADLINE))? else {
        return Ok(true);
    };
    let Some(id) = found.enrollment.as_deref().and_then(|it| it.strip_prefix(MARK_PREFIX)) else {
        return Ok(false);
    };
    let (client, started) = (stored_run::client(endpoints)?, Instant::now());
    let (mut idle_secs, mut is_announced) = (None, false);
    while let Some(run) = client.get(id)?.filter(|run| is_expiring(run, idle_secs)) {
        if run.state == TestRunState::Ended {
            return Ok(true);
        }
        if observer.is_cancelled() {
            break;
        }
        if started.elapsed() >= WAIT_TIMEOUT {
            observer.notice(&format!(
                "warning: the cluster has not removed test run {id} yet, and may delete its devices during this run"
            ));
            break;
        }
        idle_secs = run.idle_secs;
        if !is_announced && (run.state == TestRunState::Cleaning || idle_secs >= Some(ANNOUNCE_IDLE_SECS)) {
            is_announced = true;
            observer.notice(&format!(
                "device {} belongs to the earlier test run {id}; waiting until the cluster has removed that run",
                device.id
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(false)
}

/// Whether the run does not keep its devices, and has not been renewed since it was idle for `idle_secs`.
fn is_expiring(run: &TestRunView, idle_secs: Option<u32>) -> bool {
    !run.keep_devices && (run.idle_secs.is_none() || run.idle_secs >= idle_secs)
}
