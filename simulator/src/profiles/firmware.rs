//! Device-side firmware update state machine: download, verify, install, reboot and report.
//!
//! The outcome is drawn when the update starts, so it does not depend on polling times.

use serde_json::{json, Map, Value};

use super::FirmwareProfile;
use crate::payloads::SeededRng;

/// Delay between the last report and the reboot, in scenario µs.
const REBOOT_DELAY_US: u64 = 500_000;
/// Maximum time that a reboot waits for the response to the last report.
const REPORT_TIMEOUT_US: u64 = 10_000_000;
const POLL_INTERVAL_US: u64 = 200_000;

/// The desired firmware version and the job that requested it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimFirmwareRequest {
    pub version: String,
    /// Empty if no job requested the update.
    pub job: String,
    /// URL of the image; empty if none was given. A new URL for the same image is not a new request.
    pub url: String,
}

impl SimFirmwareRequest {
    /// Parses the desired property `firmware`: a version string, or an object with a version.
    pub fn read(desired: &Value) -> Option<Self> {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        Some(Self {
            version: text(desired).or_else(|| text(&desired["version"]))?,
            job: text(&desired["job"]).unwrap_or_default(),
            url: text(&desired["url"]).unwrap_or_default(),
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimUpdateStep {
    Idle,
    Downloading,
    Verifying,
    Installing,
    /// The device has reported that it will reboot.
    PreparingReboot,
    Rebooting,
    /// The device is permanently offline.
    Bricked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SimUpdateOutcome {
    Success,
    Download,
    Verify,
    Install,
    Rollback,
    Brick,
}

#[derive(Clone, Debug)]
pub struct SimFirmwareUpdater {
    pub step: SimUpdateStep,
    pub version: String,
    /// The last accepted request. It is not retried automatically.
    current: SimFirmwareRequest,
    /// A request that arrived during an update.
    next: Option<SimFirmwareRequest>,
    /// End of the current step, in scenario µs.
    until_us: u64,
    reboot_deadline_us: u64,
    outcome: SimUpdateOutcome,
}

/// An action for the device to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum UpdaterAction {
    /// Report these properties.
    Report(Map<String, Value>),
    /// Go offline until this time in scenario µs; `u64::MAX` means permanently.
    Offline(u64),
}

impl SimFirmwareUpdater {
    pub fn new(plan: &FirmwareProfile) -> Self {
        Self {
            step: SimUpdateStep::Idle,
            version: plan.factory.clone(),
            current: SimFirmwareRequest::default(),
            next: None,
            until_us: u64::MAX,
            reboot_deadline_us: 0,
            outcome: SimUpdateOutcome::Success,
        }
    }

    /// The properties reported on the first connection, so that the device can be queried by version.
    pub fn initial_report(&self) -> Map<String, Value> {
        Map::from_iter([("firmware".to_owned(), json!({ "version": self.version }))])
    }

    /// Time at which the updater must be polled next.
    pub fn due_us(&self) -> u64 {
        self.until_us
    }

    /// Handles a desired version. If an update is in progress, the request is queued behind it.
    pub fn on_request(
        &mut self,
        request: SimFirmwareRequest,
        plan: &FirmwareProfile,
        now_us: u64,
        rng: &mut SeededRng,
    ) -> Option<UpdaterAction> {
        if (&request.version, &request.job) == (&self.current.version, &self.current.job) {
            self.next = None;
            return None;
        }
        if self.step != SimUpdateStep::Idle {
            self.next = Some(request);
            return None;
        }
        self.start(request, plan, now_us, rng)
    }

    fn start(
        &mut self,
        request: SimFirmwareRequest,
        plan: &FirmwareProfile,
        now_us: u64,
        rng: &mut SeededRng,
    ) -> Option<UpdaterAction> {
        self.current = request;
        if self.current.version == self.version {
            return None;
        }
        self.outcome = outcome(plan, rng);
        self.enter(SimUpdateStep::Downloading, now_us, plan.download_secs.draw(rng));
        Some(self.report("downloading", 0, None))
    }

    /// The URL of the current download, if any.
    pub fn download_url(&self) -> Option<&str> {
        (self.step == SimUpdateStep::Downloading && !self.current.url.is_empty()).then_some(self.current.url.as_str())
    }

    /// Extends the download step because the real download is still running.
    pub fn wait(&mut self, now_us: u64) {
        self.until_us = now_us + POLL_INTERVAL_US;
    }

    /// Marks the download as failed.
    pub fn fail_download(&mut self) {
        self.outcome = SimUpdateOutcome::Download;
    }

    /// Advances the update if the current step has ended. While `is_reporting`, the reboot waits for the report's
    /// response.
    pub fn poll(
        &mut self,
        plan: &FirmwareProfile,
        now_us: u64,
        is_reporting: bool,
        rng: &mut SeededRng,
    ) -> Vec<UpdaterAction> {
        if now_us < self.until_us {
            return Vec::new();
        }
        match (self.step, self.outcome) {
            (SimUpdateStep::Downloading, SimUpdateOutcome::Download) => vec![self.fail("the download failed", now_us)],
            (SimUpdateStep::Downloading, _) => {
                self.enter(SimUpdateStep::Verifying, now_us, 0.2);
                Vec::new()
            }
            (SimUpdateStep::Verifying, SimUpdateOutcome::Verify) => {
                vec![self.fail("the image digest does not match", now_us)]
            }
            (SimUpdateStep::Verifying, _) => {
                self.enter(SimUpdateStep::Installing, now_us, plan.install_secs.draw(rng));
                vec![self.report("installing", 50, None)]
            }
            (SimUpdateStep::Installing, SimUpdateOutcome::Install) => {
                vec![self.fail("the image installation failed", now_us)]
            }
            (SimUpdateStep::Installing, _) => {
                self.step = SimUpdateStep::PreparingReboot;
                self.until_us = now_us + REBOOT_DELAY_US;
                self.reboot_deadline_us = now_us + REPORT_TIMEOUT_US;
                vec![self.report("rebooting", 90, None)]
            }
            (SimUpdateStep::PreparingReboot, _) if is_reporting && now_us < self.reboot_deadline_us => {
                self.until_us = now_us + POLL_INTERVAL_US;
                Vec::new()
            }
            (SimUpdateStep::PreparingReboot, SimUpdateOutcome::Brick) => {
                self.step = SimUpdateStep::Bricked;
                self.until_us = u64::MAX;
                vec![UpdaterAction::Offline(u64::MAX)]
            }
            (SimUpdateStep::PreparingReboot, _) => {
                self.enter(SimUpdateStep::Rebooting, now_us, plan.reboot_secs.draw(rng));
                vec![UpdaterAction::Offline(self.until_us)]
            }
            // The device is unaware of the rollback and reports success with the old version.
            (SimUpdateStep::Rebooting, SimUpdateOutcome::Rollback) => {
                self.become_idle(now_us);
                vec![self.report("done", 100, None)]
            }
            (SimUpdateStep::Rebooting, _) => {
                self.version.clone_from(&self.current.version);
                self.become_idle(now_us);
                vec![self.report("done", 100, None)]
            }
            (SimUpdateStep::Idle, _) => {
                self.until_us = u64::MAX;
                let next = self.next.take();
                next.and_then(|request| self.start(request, plan, now_us, rng))
                    .into_iter()
                    .collect()
            }
            (SimUpdateStep::Bricked, _) => {
                self.until_us = u64::MAX;
                Vec::new()
            }
        }
    }

    fn enter(&mut self, step: SimUpdateStep, now_us: u64, secs: f64) {
        self.step = step;
        self.until_us = now_us + (secs.max(0.0) * 1e6) as u64;
    }

    /// Becomes idle, or immediately continues with a queued request.
    fn become_idle(&mut self, now_us: u64) {
        self.step = SimUpdateStep::Idle;
        self.until_us = if self.next.is_some() { now_us } else { u64::MAX };
    }

    fn fail(&mut self, reason: &str, now_us: u64) -> UpdaterAction {
        self.become_idle(now_us);
        self.report("failed", 0, Some(reason))
    }

    fn report(&self, state: &str, progress: u8, error: Option<&str>) -> UpdaterAction {
        let firmware = json!({ "version": self.version, "state": state, "progress": progress, "error": error });
        UpdaterAction::Report(Map::from_iter([("firmware".to_owned(), firmware)]))
    }
}

fn outcome(plan: &FirmwareProfile, rng: &mut SeededRng) -> SimUpdateOutcome {
    let bad = [
        (plan.fail_download, SimUpdateOutcome::Download),
        (plan.fail_verify, SimUpdateOutcome::Verify),
        (plan.fail_install, SimUpdateOutcome::Install),
        (plan.fail_rollback, SimUpdateOutcome::Rollback),
        (plan.fail_brick, SimUpdateOutcome::Brick),
    ];
    let mut drawn = rng.unit();
    for (share, outcome) in bad {
        drawn -= share;
        if drawn < 0.0 {
            return outcome;
        }
    }
    SimUpdateOutcome::Success
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::Dist;

    fn plan(fail: usize) -> FirmwareProfile {
        let share = |at| if at == fail { 1.0 } else { 0.0 };
        FirmwareProfile {
            factory: "1.0".into(),
            download_secs: Dist::Fixed(10.0),
            install_secs: Dist::Fixed(5.0),
            reboot_secs: Dist::Fixed(3.0),
            download_bytes: 0,
            fail_download: share(1),
            fail_verify: share(2),
            fail_install: share(3),
            fail_rollback: share(4),
            fail_brick: share(5),
        }
    }

    fn request(version: &str, job: &str) -> SimFirmwareRequest {
        SimFirmwareRequest {
            version: version.into(),
            job: job.into(),
            url: String::new(),
        }
    }

    fn state(action: &UpdaterAction) -> String {
        match action {
            UpdaterAction::Report(patch) => patch["firmware"]["state"].as_str().unwrap().to_owned(),
            UpdaterAction::Offline(until) => format!("away {until}"),
        }
    }

    /// Runs an update to completion and returns its actions and the final version.
    fn run(fail: usize) -> (Vec<String>, String) {
        let (plan, mut rng) = (plan(fail), SeededRng::new(1));
        let mut updater = SimFirmwareUpdater::new(&plan);
        let mut actions = vec![state(
            &updater.on_request(request("2.0", "j-1"), &plan, 0, &mut rng).unwrap(),
        )];
        while updater.due_us() != u64::MAX {
            let now = updater.due_us();
            actions.extend(updater.poll(&plan, now, false, &mut rng).iter().map(state));
        }
        (actions, updater.version)
    }

    #[test]
    fn updates_succeed_or_fail_in_five_ways() {
        let back = "away 18700000";
        let gone = format!("away {}", u64::MAX);
        for (fail, actions, version) in [
            (0, &["downloading", "installing", "rebooting", back, "done"][..], "2.0"),
            (1, &["downloading", "failed"], "1.0"),
            (2, &["downloading", "failed"], "1.0"),
            (3, &["downloading", "installing", "failed"], "1.0"),
            (4, &["downloading", "installing", "rebooting", back, "done"], "1.0"),
            (5, &["downloading", "installing", "rebooting", &gone], "1.0"),
        ] {
            let found = run(fail);
            let seen: Vec<&str> = found.0.iter().map(String::as_str).collect();
            assert_eq!((&seen[..], found.1.as_str()), (actions, version), "{fail}");
        }
    }

    /// The same job is not retried. A different job is accepted, even if it arrives during an update.
    #[test]
    fn a_request_is_processed_once() {
        let (plan, mut rng) = (plan(1), SeededRng::new(1));
        let mut updater = SimFirmwareUpdater::new(&plan);
        assert!(updater.on_request(request("2.0", "j-1"), &plan, 0, &mut rng).is_some());
        assert_eq!(
            updater.on_request(request("2.0", "j-2"), &plan, 1, &mut rng),
            None,
            "one update at a time"
        );
        let failed = updater.poll(&plan, 10_000_000, false, &mut rng);
        assert_eq!(failed.iter().map(state).collect::<Vec<_>>(), ["failed"]);
        let next = updater.poll(&plan, updater.due_us(), false, &mut rng);
        assert_eq!(next.iter().map(state).collect::<Vec<_>>(), ["downloading"], "j-2");
        updater.poll(&plan, updater.due_us(), false, &mut rng);
        assert_eq!((updater.step, updater.due_us()), (SimUpdateStep::Idle, u64::MAX));
        assert_eq!(
            updater.on_request(request("2.0", "j-2"), &plan, 30_000_000, &mut rng),
            None
        );
        assert!(updater
            .on_request(request("2.0", "j-3"), &plan, 30_000_000, &mut rng)
            .is_some());
    }

    #[test]
    fn reboot_waits_for_the_report() {
        let (plan, mut rng) = (plan(0), SeededRng::new(1));
        let mut updater = SimFirmwareUpdater::new(&plan);
        updater.on_request(request("2.0", ""), &plan, 0, &mut rng);
        while updater.step != SimUpdateStep::PreparingReboot {
            updater.poll(&plan, updater.due_us(), true, &mut rng);
        }
        assert_eq!(updater.poll(&plan, updater.due_us(), true, &mut rng), []);
        assert_eq!(updater.step, SimUpdateStep::PreparingReboot);
        assert_eq!(updater.poll(&plan, updater.due_us(), false, &mut rng).len(), 1);
        assert_eq!(updater.step, SimUpdateStep::Rebooting);
    }

    #[test]
    fn request_parses_from_string_or_object() {
        assert_eq!(SimFirmwareRequest::read(&json!("2.0")), Some(request("2.0", "")));
        let object = json!({"version": "2.0", "url": "http://h/a", "size": 7, "job": "j-17"});
        let read = SimFirmwareRequest::read(&object).unwrap();
        assert_eq!([read.version, read.job, read.url], ["2.0", "j-17", "http://h/a"]);
        assert_eq!(SimFirmwareRequest::read(&json!({"url": "x"})), None);
        assert_eq!(SimFirmwareRequest::read(&Value::Null), None);
    }
}
