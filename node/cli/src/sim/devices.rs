//! Starts the test run of `sim run` and of each step of `sim capacity`, and translates its errors.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;

use chaos::permissions::token_error;
use chaos::signals::Signals;
use chaos::test_runs::TestDevicesGuard;
use simulator::run::api::SimApiError;
use simulator::run::SimRunError;
use simulator::scenario::LoadedScenario;
use simulator::target::devices::{TestDevices, TestDevicesError, TestDevicesObserver, TestDevicesOptions};
use simulator::target::test_run::TestRunError;

use super::drive::to_cli_error;
use crate::failure::{CliError, Exit};
use crate::output;

/// Creates the devices of successive runs.
#[derive(Default)]
pub struct DeviceProvisioner {
    pub options: TestDevicesOptions,
    signals: Option<Signals>,
    /// A capacity search prints each notice only once.
    printed: RefCell<BTreeSet<String>>,
}

impl DeviceProvisioner {
    /// Installs the signal handlers on first use. Until then, a signal ends the process.
    pub fn signals(&mut self) -> Result<Signals, CliError> {
        let signals = self.signals.take().map_or_else(Signals::install, Ok)?;
        Ok(self.signals.insert(signals).clone())
    }

    /// Checks the token, starts the test run and creates its devices.
    pub fn provision(&mut self, loaded: &mut LoadedScenario, out: &Path) -> Result<Option<TestDevicesGuard>, CliError> {
        let failed = |error| provision_error(error, out);
        let Some(devices) = TestDevices::plan(loaded, out, self.options, self).map_err(failed)? else {
            return Ok(None);
        };
        let mut guard = TestDevicesGuard::new(devices, Some(self.signals()?));
        guard.is_audit_pending = self.options.resume && !out.join("audit.json").exists();
        guard.devices().create(loaded, self).map_err(failed)?;
        Ok(Some(guard))
    }
}

impl TestDevicesObserver for DeviceProvisioner {
    fn notice(&self, text: &str) {
        if self.printed.borrow_mut().insert(text.to_owned()) {
            output::warn(text);
        }
    }

    fn is_cancelled(&self) -> bool {
        self.signals.as_ref().is_some_and(|signals| signals.received() > 0)
    }
}

pub fn provision_error(error: TestDevicesError, out: &Path) -> CliError {
    match error {
        TestDevicesError::Token(error) => token_error(&error),
        TestDevicesError::Endpoints(error) => to_cli_error(error.into(), out),
        TestDevicesError::Cluster(error) => to_cli_error(SimRunError::Provision(error), out),
        TestDevicesError::Disk(error) => to_cli_error(SimRunError::Disk(error), out),
        TestDevicesError::UnscopedJob(_)
        | TestDevicesError::Hidden(_)
        | TestDevicesError::TestRun(TestRunError::Refused { .. }) => {
            CliError::new(Exit::BadInput, "failed to start the run").because(error)
        }
        TestDevicesError::TestRun(TestRunError::Unanswered(_) | TestRunError::Unsupported) => {
            CliError::new(Exit::Unavailable, "failed to start the run").because(error)
        }
        TestDevicesError::Scenario(_) | TestDevicesError::InUse | TestDevicesError::TestRun(_) => {
            CliError::new(Exit::Harness, "failed to start the run").because(error)
        }
    }
}

pub fn foreign_device_error(error: &SimApiError) -> CliError {
    CliError::new(Exit::BadInput, "failed to create the run's devices")
        .because(error)
        .advise(
            "give the fleet another `id` pattern, or delete an earlier run's devices: holdfast sim clean EARLIER_DIR",
        )
}
