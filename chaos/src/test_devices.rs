//! Creates a drill's devices on a cluster that requires credentials. The fault agent journals their deletion first, so
//! they are deleted even if the drill is killed.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use simulator::consumer::leftovers;
use simulator::run::directory::RunDir;
use simulator::scenario::LoadedScenario;
use simulator::target::devices::{TestDevices, TestDevicesError};

use crate::agent::AgentHandle;
use crate::fault_step::FaultStep;
use crate::run::DrillError;

/// Time for a killed drill to release its lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Prevents the deletion until the drill has audited the devices, and deletes them when it is dropped.
pub struct DrillDevices(TestDevices);

impl DrillDevices {
    /// Checks the token and creates the devices, if the cluster requires credentials.
    pub fn create(
        loaded: &mut LoadedScenario,
        run_dir: &Path,
        agent: &mut AgentHandle,
    ) -> Result<Option<Self>, DrillError> {
        let dir = std::path::absolute(run_dir).map_err(TestDevicesError::from)?;
        let devices = TestDevices::plan(loaded, &dir, false)?.map(Self);
        // The journal entry also covers the groups and routes of consumers.
        if devices.is_none() && loaded.scenario.consumer.is_empty() {
            return Ok(None);
        }
        agent.register_cleanup("test-devices", FaultStep::TestDevices { dir })?;
        devices.iter().try_for_each(|devices| devices.0.create())?;
        Ok(devices)
    }
}

impl Drop for DrillDevices {
    fn drop(&mut self) {
        // The fault agent retries a failed deletion and reports it.
        let _ = self.0.delete(None);
    }
}

/// The journaled cleanup. It leaves the devices to a drill that is still running, whose audit needs them.
pub(crate) fn delete(run_dir: &Path, token: &str) -> Result<(), TestDevicesError> {
    if let Err(error) = leftovers::remove(&RunDir(run_dir.to_owned()), Some(token)) {
        let _ = writeln!(
            std::io::stderr(),
            "warning: failed to remove the consumers' groups and routes: {error}"
        );
    }
    match TestDevices::open(run_dir, LOCK_TIMEOUT) {
        Ok(Some(mut devices)) => devices.delete(Some(token)).map(drop),
        Ok(None) if run_dir.exists() => Ok(()),
        // An error would block every later drill, although no retry can succeed.
        Ok(None) => {
            let advice = "delete any remaining devices of that drill manually; their IDs start with `drill`";
            let _ = writeln!(std::io::stderr(), "warning: {} is missing; {advice}", run_dir.display());
            Ok(())
        }
        Err(TestDevicesError::InUse) => Ok(()),
        Err(error) => Err(error),
    }
}
