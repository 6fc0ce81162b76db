//! State shared by the simulated devices of one event loop thread.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use mio::Registry;

use super::clock::RunClock;
use super::download::{DownloadHandle, ImageDownloader};
use super::endpoints::Endpoints;
use super::sources::SourceAddresses;
use super::stats::{DeviceStateCounts, LoadStats};
use super::tls::TlsClientFactory;
use crate::consumer::PublishedMessage;
use crate::credentials::FleetCredentials;
use crate::history::{ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryRecord, HistoryWriter, SimOpKind};
use crate::plan::publication::StreamPublication;
use crate::plan::stream::StreamPlan;
use crate::plan::topic::TopicTemplate;
use crate::plan::LoadPlan;
use crate::profiles::DeviceProfile;
use crate::scenario::{LoopMode, ScenarioFleet, TargetKind};

/// The current stage of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DriveMode {
    Run = 0,
    /// The plan has ended. Devices send the messages that were due and wait for in-flight operations.
    Drain = 1,
    /// Devices send nothing new and wait for in-flight operations.
    Stop = 2,
    /// Devices disconnect immediately. In-flight operations are recorded as unknown.
    Abort = 3,
}

impl DriveMode {
    pub fn from_u8(value: u8) -> Self {
        match value {
            0 => Self::Run,
            1 => Self::Drain,
            2 => Self::Stop,
            _ => Self::Abort,
        }
    }
}

/// Settings shared by the devices of one fleet.
pub struct FleetContext {
    pub spec: ScenarioFleet,
    pub profile: DeviceProfile,
    pub streams: Arc<[StreamPlan]>,
    /// One for each stream.
    pub publications: Vec<StreamPublication>,
    pub subscriptions: Vec<TopicTemplate>,
    /// One bit for each subscription that the server has accepted from any device of this thread.
    pub accepted_subscriptions: Cell<u32>,
    pub qos: u8,
    pub message_ids: bool,
    pub offline_queue: u32,
    pub credentials: Option<FleetCredentials>,
    pub tenant: Option<String>,
}

impl FleetContext {
    pub fn new(plan: &LoadPlan, at: usize, endpoints: &Endpoints) -> Rc<Self> {
        let spec = plan.loaded.scenario.fleet[at].clone();
        let profile = plan.loaded.profile(at).clone();
        let generated_key = endpoints.generated_key.as_ref().filter(|_| spec.is_anonymous());
        let configured = plan.loaded.credentials.get(&at).cloned();
        Rc::new(Self {
            streams: plan.streams(at).clone(),
            publications: StreamPublication::of_fleet(&plan.loaded, at),
            subscriptions: spec
                .subscribe
                .iter()
                .map(|filter| TopicTemplate::new(filter, &spec, ""))
                .collect(),
            accepted_subscriptions: Cell::new(0),
            qos: spec.qos.unwrap_or(profile.qos),
            message_ids: spec.message_ids.unwrap_or(profile.message_ids),
            offline_queue: spec.offline_queue.unwrap_or(profile.offline_queue),
            credentials: configured.or(generated_key.map(FleetCredentials::generated)),
            tenant: plan.tenant(at).map(str::to_owned),
            spec,
            profile,
        })
    }
}

/// Per-thread state that devices use.
pub struct DriveContext {
    pub plan: LoadPlan,
    pub clock: RunClock,
    /// Real µs since the start of the run; refreshed on every loop iteration.
    pub now_us: u64,
    pub mode: DriveMode,
    pub endpoints: Arc<Endpoints>,
    pub dns: super::dns::DnsRefresher,
    /// `None` if no endpoint uses TLS.
    pub trust: Option<Arc<TlsClientFactory>>,
    /// Started on the first firmware download.
    pub fetcher: Option<ImageDownloader>,
    pub sources: SourceAddresses,
    /// Run ID used in message IDs. It distinguishes runs on the same devices.
    pub run: u32,
    pub registry: Registry,
    pub history: HistoryWriter,
    pub tally: LoadStats,
    pub states: DeviceStateCounts,
    /// Read buffer shared by all sockets.
    pub scratch: Vec<u8>,
    pub payload: Vec<u8>,
    pub text: Vec<u8>,
    pub topic: Vec<u8>,
    /// Why the scenario cannot be run as it is written. It ends the run without a verdict.
    pub failure: Option<String>,
}

impl DriveContext {
    pub fn is_closed_loop(&self) -> bool {
        self.plan.loaded.scenario.run.mode == LoopMode::Closed
    }

    pub fn is_holdfast(&self) -> bool {
        self.plan.loaded.scenario.target.kind == TargetKind::Holdfast
    }

    pub fn scenario_now_us(&self) -> u64 {
        self.clock.scenario_us(self.now_us)
    }

    /// Starts a download. Returns `None` if the downloader failed to start.
    pub fn fetch(&mut self, url: &str, bytes: u32) -> Option<DownloadHandle> {
        if self.fetcher.is_none() {
            self.fetcher = ImageDownloader::start(&self.endpoints).ok();
        }
        Some(self.fetcher.as_ref()?.fetch(url, bytes))
    }

    pub fn record(&mut self, op: HistoryOp) {
        if !self.plan.loaded.scenario.consumer.is_empty() {
            self.tally.published.extend(PublishedMessage::of(&op));
        }
        self.history.record(&HistoryRecord::Op(op));
    }

    /// Records a twin operation in the history and in the live statistics.
    pub fn record_request(&mut self, op: HistoryOp) {
        self.tally.requests.record(&op, false);
        self.record(op);
    }

    /// Records an abandoned message, either unsent or unanswered. It counts toward latency only if it waited for the
    /// server.
    pub fn record_abandoned(&mut self, op: HistoryOp) {
        let waited_us = op.done_us.saturating_sub(op.intended_us);
        if op.kind == SimOpKind::Telemetry && waited_us > 0 {
            self.tally.waited.saturating_record(waited_us);
        }
        self.record(op);
    }

    pub fn note(&mut self, subject: u32, kind: ConnectionEventKind, code: u16) {
        self.history
            .record(&HistoryRecord::ConnectionEvent(ConnectionEventRecord {
                subject,
                kind,
                at_us: self.now_us,
                code,
            }));
    }
}
