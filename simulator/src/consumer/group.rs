//! The lifecycle of one consumer group: its thread, its resources on the server and its results.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{mpsc, Arc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use nix::time::ClockId;
use node_formats::latency::histogram;
use node_formats::numbers::format_duration;
use tokio::sync::oneshot;

use super::context::ConsumerContext;
use super::results::{ConsumerResults, ConsumerSample};
use super::spec::ConsumerProtocol;
use super::tracker::EXAMPLES_MAX;
use super::{kafka, mqtt, webhook};
use crate::run::api::runtime;

/// Time for the server to commit the final offsets of closed connections, which would recreate a deleted group.
const FINAL_COMMIT_TIME: Duration = Duration::from_secs(1);

/// Dropping the group stops its clients and removes its resources.
pub struct SimConsumerGroup {
    pub context: Arc<ConsumerContext>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<io::Result<()>>>,
    /// Latency since the last sample of the timeline, in µs.
    recent: Histogram<u64>,
}

impl SimConsumerGroup {
    /// Returns once the group is certain to receive every later message.
    pub fn start(context: ConsumerContext) -> io::Result<Self> {
        if !context.is_broker() && context.endpoints.http.is_empty() {
            return Err(io::Error::other("the target has no http endpoint"));
        }
        let context = Arc::new(context);
        let ((stop, stopped), (ready, started)) = (oneshot::channel(), mpsc::channel());
        let (shared, runtime) = (context.clone(), runtime()?);
        let thread = std::thread::Builder::new().name("consumer".into()).spawn(move || {
            tokio::task::LocalSet::new().block_on(&runtime, async {
                let _ = ready.send(subscribe(&shared).await);
                tokio::task::spawn_local(measure_saturation(shared.clone()));
                let _ = stopped.await;
            });
            std::thread::sleep(FINAL_COMMIT_TIME);
            runtime.block_on(remove_resources(&shared))
        })?;
        let group = Self {
            context,
            stop: Some(stop),
            thread: Some(thread),
            recent: histogram(),
        };
        started.recv().map_err(io::Error::other)??;
        Ok(group)
    }

    /// Asks the thread to stop, without waiting.
    pub fn stop(&mut self) {
        self.stop = None;
    }

    /// Stops the thread. Fails if the resources could not be removed.
    pub fn join(&mut self) -> io::Result<()> {
        self.stop();
        let result = self.thread.take().map_or(Ok(Ok(())), JoinHandle::join);
        result.map_err(|_| io::Error::other("the consumer thread panicked"))?
    }

    /// Updates `results`, and adds a sample to the timeline once per `interval_us`.
    pub fn collect(&mut self, results: &mut ConsumerResults, now_us: u64, interval_us: u64) {
        let (plan, mut total) = (&self.context.plan, results.latency_us.histogram());
        let mut tracker = self.context.tracker();
        results.pending_ages = tracker.expire(now_us);
        results.oldest_pending_ms = results.pending_ages.oldest_us() as f64 / 1e3;
        results.counts = tracker.counts;
        total += &tracker.latency;
        self.recent += &tracker.latency;
        tracker.latency.reset();
        results.lost_examples.extend(tracker.lost.drain(..).map(|message| {
            let (device, _) = plan.roster.subject_id(&plan.loaded, message.subject);
            format!(
                "message {} of {device}, due at {}",
                message.n,
                format_duration(message.due_us)
            )
        }));
        drop(tracker);
        results.saturated_share = self.context.saturated_us.load(Ordering::Relaxed) as f64 / now_us.max(1) as f64;
        results.lost_examples.truncate(EXAMPLES_MAX);
        results.last_error.clone_from(&self.context.last_error());
        (results.end_to_end_ms, results.latency_us) = ((&total).into(), (&total).into());
        if results
            .timeline
            .last()
            .is_none_or(|last| now_us >= last.at_us + interval_us)
        {
            results.timeline.push(ConsumerSample {
                at_us: now_us,
                p99_ms: (!self.recent.is_empty()).then(|| self.recent.value_at_quantile(0.99) as f64 / 1e3),
                pending: results.counts.pending,
            });
            self.recent.reset();
        }
    }
}

impl Drop for SimConsumerGroup {
    fn drop(&mut self) {
        let _ = self.join();
    }
}

async fn subscribe(context: &Arc<ConsumerContext>) -> io::Result<()> {
    match context.spec.protocol {
        ConsumerProtocol::Kafka => {
            context.reserve_group(&context.resource).await?;
            kafka::start(context).await
        }
        ConsumerProtocol::Mqtt => {
            context.reserve_group(&mqtt::group_name(context)).await?;
            mqtt::start(context).await
        }
        ConsumerProtocol::Webhook => webhook::start(context).await,
    }
}

/// Removes the groups, sessions, routes and destination of a consumer, if they exist.
pub async fn remove_resources(context: &Arc<ConsumerContext>) -> io::Result<()> {
    match context.spec.protocol {
        ConsumerProtocol::Kafka => context.delete_group(&context.resource).await,
        ConsumerProtocol::Mqtt => mqtt::remove(context).await,
        ConsumerProtocol::Webhook => webhook::remove(context).await,
    }
}

/// Adds up the intervals in which the current thread was busy for at least 90% of the time.
async fn measure_saturation(context: Arc<ConsumerContext>) {
    let cpu = || {
        ClockId::CLOCK_THREAD_CPUTIME_ID
            .now()
            .map_or(Duration::ZERO, Duration::from)
    };
    loop {
        let (started, before) = (Instant::now(), cpu());
        tokio::time::sleep(Duration::from_secs(1)).await;
        let elapsed = started.elapsed();
        if cpu().saturating_sub(before) >= elapsed.mul_f64(0.9) {
            context
                .saturated_us
                .fetch_add(elapsed.as_micros() as u64, Ordering::Relaxed);
        }
    }
}
