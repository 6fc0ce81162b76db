//! Samples each probe and expected alert on its own thread, so that one that hangs delays neither the others nor the
//! drill's schedule.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::alert::{display_name, AlertRecord, AlertTimeline, SAMPLE_INTERVAL_US};
use super::client::{AlertClient, ProbeClient};
use super::model::{ExpectedAlert, ProbeFailureAction};
use super::record::{ProbeRecord, ProbeStage};
use crate::check::FaultInterval;
use crate::drill::Drill;

/// The default monitor has nothing to sample. Dropping a monitor cancels the samples in progress.
#[derive(Default)]
pub struct ProbeMonitor {
    shared: Arc<SharedProbeState>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct SharedProbeState {
    samples: Mutex<ProbeSamples>,
    stage_changed: Condvar,
}

#[derive(Default)]
struct ProbeSamples {
    stage: ProbeStage,
    probes: Vec<ProbeRecord>,
    alerts: Vec<(ExpectedAlert, AlertTimeline)>,
}

impl SharedProbeState {
    fn lock(&self) -> MutexGuard<'_, ProbeSamples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ProbeMonitor {
    /// Starts sampling. `now_us` is the current time since the start of the run.
    pub fn start(drill: &Drill, now_us: u64) -> Result<Self, String> {
        let (mut monitor, started) = (Self::default(), Instant::now());
        let clock = move || now_us + started.elapsed().as_micros() as u64;
        for (index, spec) in drill.probe.iter().cloned().enumerate() {
            let client = ProbeClient::new(&spec, &drill.dir).map_err(|(_, reason)| reason)?;
            monitor.shared.lock().probes.push(ProbeRecord::new(&spec));
            monitor.spawn(
                spec.interval.0,
                move |is_cancelled| client.sample(is_cancelled),
                move |samples, stage, sample| samples.probes[index].add(&spec, stage, clock(), sample),
            )?;
        }
        for (index, expected) in drill.expect_alert.iter().enumerate() {
            let client = AlertClient::new(expected, &drill.dir).map_err(|(_, reason)| reason)?;
            monitor
                .shared
                .lock()
                .alerts
                .push((expected.clone(), AlertTimeline::default()));
            monitor.spawn(
                Duration::from_micros(SAMPLE_INTERVAL_US),
                move |is_cancelled| (clock(), client.sample(is_cancelled)),
                move |samples, stage, (started_us, sample)| {
                    // The state was unknown for as long as a failed query took.
                    let at_us = if sample.is_ok() { clock() } else { started_us };
                    samples.alerts[index].1.add(stage, at_us, sample);
                },
            )?;
        }
        Ok(monitor)
    }

    fn spawn<T>(
        &mut self,
        interval: Duration,
        take_sample: impl Fn(&dyn Fn() -> bool) -> T + Send + 'static,
        record: impl Fn(&mut ProbeSamples, ProbeStage, T) + Send + 'static,
    ) -> Result<(), String> {
        let shared = self.shared.clone();
        let sample_until_stopped = move || loop {
            let (stage, started) = (shared.lock().stage, Instant::now());
            if stage == ProbeStage::Stopped {
                return;
            }
            let sample = take_sample(&|| shared.lock().stage == ProbeStage::Stopped);
            let mut samples = shared.lock();
            if samples.stage != ProbeStage::Stopped {
                record(&mut samples, stage, sample);
            }
            let pause = interval.saturating_sub(started.elapsed());
            drop(
                shared
                    .stage_changed
                    .wait_timeout_while(samples, pause, |samples| samples.stage == stage),
            );
        };
        let thread = std::thread::Builder::new()
            .name("probe".into())
            .spawn(sample_until_stopped);
        self.threads.push(thread.map_err(|error| error.to_string())?);
        Ok(())
    }

    /// Enters a stage, which starts a sample of everything immediately.
    pub fn enter(&self, stage: ProbeStage) {
        self.shared.lock().stage = stage;
        self.shared.stage_changed.notify_all();
    }

    /// Whether every probe and alert has a sample from the current stage.
    pub fn is_sampled(&self) -> bool {
        let samples = self.shared.lock();
        samples.probes.iter().all(|probe| probe.latest_stage == samples.stage)
            && samples
                .alerts
                .iter()
                .all(|(_, timeline)| timeline.latest_stage == samples.stage)
    }

    /// The reasons why the first fault must not be injected.
    pub fn gate_failures(&self) -> Vec<String> {
        let samples = self.shared.lock();
        let enforced = samples
            .probes
            .iter()
            .filter(|probe| probe.on_failure != ProbeFailureAction::Warn);
        let probes = enforced.filter_map(|probe| Some(probe.failure.as_ref()?.what.clone()));
        let alerts = samples.alerts.iter().filter_map(|(expected, timeline)| {
            Some(format!(
                "alert {} {}",
                display_name(expected),
                timeline.baseline_problem(u64::MAX)?
            ))
        });
        probes.chain(alerts).collect()
    }

    pub fn abort_reason(&self) -> Option<String> {
        let samples = self.shared.lock();
        let mut aborting = samples
            .probes
            .iter()
            .filter(|probe| probe.on_failure == ProbeFailureAction::Abort);
        aborting.find_map(|probe| Some(probe.failure.as_ref()?.what.clone()))
    }

    /// Whether a probe is failing but can still pass.
    pub fn is_recovering(&self) -> bool {
        self.shared.lock().probes.iter().any(ProbeRecord::is_recovering)
    }

    /// Fails the probes whose latest sample failed.
    pub fn end_recovery(&self) {
        self.shared
            .lock()
            .probes
            .iter_mut()
            .for_each(ProbeRecord::fail_if_failing);
    }

    pub fn probes(&self) -> Vec<ProbeRecord> {
        self.shared.lock().probes.clone()
    }

    pub fn alerts(&self, faults: &[FaultInterval]) -> Vec<AlertRecord> {
        let samples = self.shared.lock();
        samples
            .alerts
            .iter()
            .map(|(expected, timeline)| timeline.evaluate(expected, faults))
            .collect()
    }
}

impl Drop for ProbeMonitor {
    fn drop(&mut self) {
        self.enter(ProbeStage::Stopped);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
