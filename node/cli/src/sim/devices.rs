//! Creates the test devices of `sim run` and deletes them afterwards. A watchdog process deletes them if the run is
//! killed.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use chaos::permissions::token_error;
use chaos::signals::Signals;
use node_formats::numbers::grouped;
use simulator::audit::AuditError;
use simulator::report::conclude::{conclude, AuditMode, ConcludeError};
use simulator::run::api::SimApiError;
use simulator::run::SimRunError;
use simulator::scenario::LoadedScenario;
use simulator::target::devices::{TestDevices, TestDevicesError};

use super::drive::to_cli_error;
use crate::failure::{CliError, Exit};
use crate::output;

/// Time for the workers and pending requests of a killed run to end.
const WATCHDOG_DELAY: Duration = Duration::from_secs(2);

/// Deletes the test devices when it is dropped.
pub struct TestDevicesGuard {
    devices: TestDevices,
    watchdog: Child,
    is_audit_pending: bool,
}

#[derive(Clone, Copy, Default)]
pub struct ProvisionOptions {
    pub resume: bool,
    pub keep: bool,
}

/// Checks the token, and creates devices with credentials if the cluster requires them.
pub fn provision(
    loaded: &mut LoadedScenario,
    out: &Path,
    options: ProvisionOptions,
) -> Result<Option<TestDevicesGuard>, CliError> {
    let failed = |error| provision_error(error, out);
    let Some(devices) = TestDevices::plan(loaded, out, options.resume).map_err(failed)? else {
        return Ok(None);
    };
    let watchdog = start_watchdog(out)
        .map_err(|error| CliError::new(Exit::Harness, "failed to start the cleanup watchdog").because(error))?;
    let mut guard = TestDevicesGuard {
        devices,
        watchdog,
        is_audit_pending: options.resume && !out.join("audit.json").exists(),
    };
    output::warn("the cluster requires credentials; creating the run's devices");
    guard.devices.create().map_err(failed)?;
    if options.keep {
        guard.devices.keep().map_err(failed)?;
    }
    Ok(Some(guard))
}

pub fn provision_error(error: TestDevicesError, out: &Path) -> CliError {
    match error {
        TestDevicesError::Token(error) => token_error(&error),
        TestDevicesError::Endpoints(error) => to_cli_error(error.into(), out),
        TestDevicesError::Cluster(error) => to_cli_error(SimRunError::Provision(error), out),
        TestDevicesError::Disk(error) => to_cli_error(SimRunError::Disk(error), out),
        TestDevicesError::UnscopedJob(_) => CliError::new(Exit::BadInput, "failed to start the run").because(error),
        TestDevicesError::Scenario(_) | TestDevicesError::InUse => {
            CliError::new(Exit::Harness, "failed to start the run").because(error)
        }
    }
}

pub fn foreign_device_error(error: &SimApiError) -> CliError {
    CliError::new(Exit::BadInput, "failed to create the run's devices")
        .because(error)
        .advise("give the fleet another `id` pattern, or delete an earlier run's devices: holdfast sim clean DIR")
}

impl TestDevicesGuard {
    /// Deletes the devices, unless they are needed to repeat a failed or cancelled audit.
    pub fn finish(mut self, is_audit_pending: bool) {
        self.is_audit_pending = is_audit_pending;
    }
}

impl Drop for TestDevicesGuard {
    fn drop(&mut self) {
        let advice = format!("delete them with: holdfast sim clean {}", self.devices.dir().display());
        output::warn(&if self.is_audit_pending || self.devices.is_kept() {
            format!("the run's devices were kept; {advice}")
        } else {
            match self.devices.delete(None) {
                Ok(counts) => format!("deleted the run's {} devices", grouped(counts.deleted)),
                Err(error) => format!("failed to delete the run's devices: {error}; {advice}"),
            }
        });
        let _ = self.watchdog.kill();
        let _ = self.watchdog.wait();
    }
}

fn start_watchdog(out: &Path) -> std::io::Result<Child> {
    Command::new(node_base::program::current_binary())
        .args(["sim", "clean", "--watchdog", "--"])
        .arg(out)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(File::create(out.join("cleanup.log"))?)
        // Signals to the run's process group must not reach the watchdog.
        .process_group(0)
        .spawn()
}

/// Main function of the watchdog. Standard input ends when the run is killed. The audit comes first, because the
/// deletion removes the stored messages.
pub fn watch(dir: &Path) -> Result<u8, CliError> {
    Signals::ignore()?;
    let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    std::thread::sleep(WATCHDOG_DELAY);
    let failed = |error| CliError::new(Exit::Harness, "failed to delete the run's devices").because(error);
    match TestDevices::open(dir, Duration::ZERO) {
        Ok(Some(mut devices)) if !devices.is_kept() => {
            if let Err(error) | Ok((_, Some(error))) = conclude(dir, AuditMode::Now, &AtomicU64::new(0)) {
                output::warn(&format!("the audit failed: {error}"));
                // Only this failure can be resolved by repeating the audit.
                if matches!(error, ConcludeError::Audit(AuditError::Cluster(_))) {
                    return Err(CliError::new(Exit::Unavailable, "the run's devices were kept")
                        .advise("run `holdfast sim audit DIR`, then `holdfast sim clean DIR`"));
                }
            }
            let deleted = devices.delete(None).map_err(failed)?.deleted;
            output::warn(&format!("the run was killed; deleted its {} devices", grouped(deleted)));
        }
        // A resumed run has its own watchdog.
        Ok(_) | Err(TestDevicesError::InUse) => {}
        Err(error) => return Err(failed(error)),
    }
    Ok(Exit::Success as u8)
}
