//! Decisions for the devices of test runs (`docs/internals/adr/0121`).
//!
//! The enrollment record of such a device names its run. It is written with the registration and deleted with it, so a
//! device that is registered again under the same id belongs to no run.

use super::DecisionContext;
use crate::device::{Event, NewDevice, Precondition, Refusal, RegistrationStatus};

/// The id of an enrollment group cannot contain a slash.
pub const TEST_RUN_MARK_PREFIX: &str = "test-run/";

/// The text that marks an object as belonging to a test run.
pub fn test_run_mark(run: &str) -> String {
    format!("{TEST_RUN_MARK_PREFIX}{run}")
}

impl DecisionContext<'_> {
    pub(super) fn create_test_device(&self, new: &NewDevice, run: &str) -> Result<Vec<Event>, Refusal> {
        if self.test_run() == Some(run) {
            // A run that is resumed with another token has other keys. Only an operator's change ends the ownership.
            let mut events = self.patch_device(None, None, &new.credentials, Precondition::None)?;
            events.retain(|event| !matches!(event, Event::Enrolled { .. }));
            return Ok(events);
        }
        let mut events = self.put_with_twin(new, Precondition::Absent)?;
        let group = test_run_mark(run);
        events.push(Event::Enrolled { group });
        Ok(events)
    }

    pub(super) fn retire_test_device(&self, run: &str) -> Result<Vec<Event>, Refusal> {
        if self.test_run() != Some(run) {
            return Err(Refusal::NotRegistered);
        }
        let mut events = self.patch_device(Some(RegistrationStatus::Disabled), None, &None, Precondition::None)?;
        events.extend(self.trim_telemetry(self.state.telemetry.last_seq.saturating_add(1), None));
        Ok(events)
    }

    /// The event that ends the ownership, if the device belongs to a run.
    pub(super) fn leave_test_run(&self) -> Option<Event> {
        self.test_run().map(|_| Event::Enrolled { group: String::new() })
    }

    fn test_run(&self) -> Option<&str> {
        let enrolled = self.state.registration.as_ref()?.enrolled.as_deref()?;
        enrolled.group.strip_prefix(TEST_RUN_MARK_PREFIX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::{
        apply, decide, Command, DeviceCredentials, DeviceState, Policy, TelemetryMessage, WriteOrigin,
    };
    use crate::id::{DeviceId, DeviceKey, TenantId};
    use crate::time::Timestamp;

    fn execute(state: &mut DeviceState, command: &Command) -> Result<(), Refusal> {
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp").unwrap());
        for event in decide(&key, state, command, &Policy::default(), Timestamp(1))? {
            apply(state, &event, Timestamp(1)).unwrap();
        }
        Ok(())
    }

    fn create(run: &str) -> Command {
        let new = NewDevice {
            status: RegistrationStatus::Enabled,
            gateway: None,
            credentials: None,
            writes: Vec::new(),
        };
        Command::CreateTestDevice(Box::new(new), run.to_owned())
    }

    #[test]
    fn a_run_changes_the_credentials_of_its_device_and_keeps_it() {
        let (mut state, mut again) = (DeviceState::default(), create("a"));
        execute(&mut state, &again).unwrap();
        if let Command::CreateTestDevice(new, _) = &mut again {
            new.credentials = Some(Box::new(DeviceCredentials::Authority));
        }
        execute(&mut state, &again).unwrap();
        assert!(state.registration.as_ref().unwrap().credentials.is_some());
        execute(&mut state, &Command::RetireTestDevice("a".to_owned())).unwrap();
    }

    #[test]
    fn a_run_retires_only_its_own_device() {
        let condition = Precondition::None;
        let credentials = Some(Box::new(DeviceCredentials::Authority));
        let send = Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry: TelemetryMessage::default(),
        };
        for (history, is_owned) in [
            (vec![create("a"), create("a")], true),
            (vec![create("b")], false),
            (vec![Command::register()], false),
            (
                vec![create("a"), Command::DeleteDevice { condition }, Command::register()],
                false,
            ),
            (
                vec![create("a"), Command::SetCredentials { credentials, condition }],
                false,
            ),
        ] {
            let mut state = DeviceState::default();
            for command in history.iter().chain([&send]) {
                execute(&mut state, command).unwrap();
            }
            assert_eq!(execute(&mut state, &create("a")).is_ok(), is_owned, "{history:?}");
            let retired = execute(&mut state, &Command::RetireTestDevice("a".to_owned()));
            assert_eq!(retired.is_ok(), is_owned, "{history:?}");
            assert_eq!(state.telemetry.has_rows(), !is_owned, "{history:?}");
            assert_eq!(execute(&mut state, &send).is_ok(), !is_owned, "{history:?}");
        }
    }
}
