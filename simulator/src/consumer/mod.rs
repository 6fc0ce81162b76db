//! Consumers that read the fleet's telemetry and measure end-to-end latency, loss, duplicates and order.
//!
//! They run in the controller's process. Workers report each finished publish with their statistics, and `tracker`
//! matches these records with the deliveries (ADR 0091).

mod context;
mod group;
mod kafka;
pub mod leftovers;
mod mqtt;
pub mod output;
mod published;
pub mod results;
pub mod spec;
mod tracker;
mod webhook;

use std::io;
use std::time::{Duration, Instant};

use crate::drive::{Endpoints, RunClock};
use crate::plan::LoadPlan;
use crate::run::directory::RunDir;
use crate::run::{RunControl, RunObserver};
use context::ConsumerContext;
use group::SimConsumerGroup;
use leftovers::ResourceMarker;

pub use published::PublishedMessage;
pub use results::{ConsumerResults, DeliveryCounts};
pub use spec::{ConsumerProtocol, ScenarioConsumer};

const COLLECT_INTERVAL_US: u64 = 1_000_000;
/// Number of timeline samples in a long run.
const SAMPLES_MAX: u64 = 600;
const DRAIN_POLL: Duration = Duration::from_millis(250);
/// Minimum time without a delivery after which the remaining messages are lost, however short `run.drain` is.
const DRAIN_MIN: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
#[error("failed to start the consumer {name}: {reason}")]
pub struct ConsumerStartError {
    name: String,
    reason: io::Error,
}

/// All consumers of a run.
pub struct SimConsumers {
    groups: Vec<SimConsumerGroup>,
    marker: Option<ResourceMarker>,
    results: Vec<ConsumerResults>,
    dir: RunDir,
    drain: Duration,
    sample_interval_us: u64,
    collected_us: u64,
}

impl SimConsumers {
    /// Subscribes the scenario's consumers. In a resumed run, they continue the earlier results.
    ///
    /// # Errors
    /// Fails if a consumer cannot subscribe. The resources created until then are removed.
    pub fn start(
        plan: &LoadPlan,
        endpoints: &Endpoints,
        run: u32,
        dir: &RunDir,
        is_resumed: bool,
    ) -> Result<Self, ConsumerStartError> {
        let scenario = &plan.loaded.scenario;
        let mut results = results::empty(scenario);
        if is_resumed {
            results = results::read(dir, scenario);
        }
        let marker = results.first().map(|first| {
            let name = first.name.clone();
            ResourceMarker::create(dir, run, plan.loaded.test_run.as_ref())
                .map_err(|reason| ConsumerStartError { name, reason })
        });
        let start = |(index, results): (usize, &ConsumerResults)| {
            let context = ConsumerContext::new(plan, endpoints, run, index);
            context.tracker().counts = DeliveryCounts {
                expected: results.counts.expected.saturating_sub(results.counts.pending),
                pending: 0,
                ..results.counts
            };
            let name = results.name.clone();
            SimConsumerGroup::start(context).map_err(|reason| ConsumerStartError { name, reason })
        };
        // The marker remains if a consumer fails to start, because the cleanup may have failed too.
        let marker = marker.transpose()?;
        let groups: Result<Vec<_>, _> = results.iter().enumerate().map(start).collect();
        Ok(Self {
            marker,
            groups: groups?,
            results,
            dir: dir.clone(),
            drain: scenario.run.drain.0.max(DRAIN_MIN),
            sample_interval_us: plan.loaded.real_us(plan.curve.end_us()) / SAMPLES_MAX,
            collected_us: 0,
        })
    }

    /// Starts recording deliveries. Must be called before the first publish.
    pub fn set_clock(&self, clock: RunClock) {
        for group in &self.groups {
            group.context.clock.get_or_init(|| clock);
        }
    }

    pub fn results(&self) -> &[ConsumerResults] {
        &self.results
    }

    /// Adds the messages that the workers have published since the last call.
    pub fn update(&mut self, published: Vec<PublishedMessage>, now_us: u64) {
        for SimConsumerGroup { context, .. } in &self.groups {
            for message in &published {
                let fleet = context.plan.roster.known_fleet(message.subject);
                if fleet.is_some_and(|fleet| context.fleets.contains(&fleet)) {
                    context.tracker().published(*message);
                }
            }
        }
        if !self.groups.is_empty() && now_us >= self.collected_us + COLLECT_INTERVAL_US {
            // `finish` reports a failure to write.
            let _ = self.collect(now_us);
        }
    }

    /// Waits for the pending messages as long as they keep arriving, then stops the consumers and stores the results.
    pub fn finish(mut self, clock: RunClock, observer: &mut dyn RunObserver) -> io::Result<()> {
        if self.groups.is_empty() {
            return Ok(());
        }
        observer.prepared("waiting for the consumers");
        let (mut pending, mut progress_at) = (u64::MAX, Instant::now());
        while pending > 0 && progress_at.elapsed() < self.drain && observer.control() != RunControl::Abort {
            std::thread::sleep(DRAIN_POLL);
            let remaining = self.groups.iter().map(|group| group.context.tracker().awaited()).sum();
            if remaining < pending {
                (pending, progress_at) = (remaining, Instant::now());
            }
        }
        let (now_us, has_waited) = (clock.now_us(), progress_at.elapsed() >= self.drain);
        self.groups.iter_mut().for_each(SimConsumerGroup::stop);
        for (group, results) in self.groups.iter_mut().zip(&mut self.results) {
            let resource = group.context.resource.clone();
            results.cleanup_error = group
                .join()
                .err()
                .map(|error| format!("failed to remove the consumer resources {resource}: {error}"));
            group.context.tracker().finish(now_us, has_waited);
        }
        self.collect(now_us)?;
        let is_clean = self.results.iter().all(|results| results.cleanup_error.is_none());
        self.marker.filter(|_| is_clean).map_or(Ok(()), ResourceMarker::delete)
    }

    fn collect(&mut self, now_us: u64) -> io::Result<()> {
        self.collected_us = now_us;
        for (group, results) in self.groups.iter_mut().zip(&mut self.results) {
            group.collect(results, now_us, self.sample_interval_us);
        }
        self.dir.write(results::FILE, &serde_json::to_vec(&self.results)?)
    }
}
