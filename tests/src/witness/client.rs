//! One device of the reference fleet: a task that connects, publishes, reconnects and records its ledger.
//!
//! It owns the socket and the clock; `session` decides what to resend and `protocol` encodes packets. A device needs
//! one task, one socket and two small buffers: the read buffer is shared per thread, and resent messages are rebuilt
//! from their number.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use rand::rngs::SmallRng;
use rand::Rng;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until, timeout};

use super::fleet::WitnessLoad;
use super::ledger::{DeviceLedger, RejectedPublish};
use super::link::{exchange, flush, WitnessConnection, WitnessConnectionError, WitnessWorker};
use super::progress::WitnessProgress;
use super::protocol::{self, PubackOutcome, WitnessPacket, WitnessProtocolError};
use super::session::{PublishContent, WitnessSession, WINDOW_MAX};
use crate::clients::raw;

/// How long an acknowledged twin report waits for its response before it is recorded without one.
const TWIN_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff after a rejected publish.
const REJECTION_BACKOFF: Duration = Duration::from_millis(50);
/// Buffers larger than this many bytes are freed when they are empty.
const BUFFER_RETAINED_MAX: usize = 16 * 1024;

/// Current phase of the fleet, which every device follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WitnessPhase {
    /// Connect without publishing.
    Hold,
    Publish,
    /// Stop publishing, wait for outstanding messages, then disconnect.
    Drain,
    /// Disconnect immediately.
    Abort,
}

#[derive(Deserialize)]
struct WitnessTwinResponse {
    status: u16,
    #[serde(default)]
    version: u64,
}

/// The twin report in flight; a device has at most one.
struct InFlightTwinReport {
    k: u32,
    acknowledged: Option<Instant>,
    version: Option<u64>,
}

pub(crate) struct WitnessDevice {
    pub lane: Rc<WitnessWorker>,
    pub session: WitnessSession,
    pub shard: u16,
    pub rng: SmallRng,
    pub endpoint: usize,
    pub phase: watch::Receiver<WitnessPhase>,
    pub ledger: DeviceLedger,
    pub acks_max: usize,
    /// Open loop: scheduled time of the next message.
    pub next_due: Option<Instant>,
    pub twin_due: Option<Instant>,
    link: WitnessConnection,
    twin: Option<InFlightTwinReport>,
    pause_until: Option<Instant>,
}

/// Parameters for creating a [`WitnessDevice`].
pub(crate) struct WitnessDeviceParams {
    pub lane: Rc<WitnessWorker>,
    pub session: WitnessSession,
    pub shard: u16,
    pub rng: SmallRng,
    pub endpoint: usize,
    pub phase: watch::Receiver<WitnessPhase>,
    pub acks_max: usize,
}

impl WitnessDevice {
    pub fn new(params: WitnessDeviceParams) -> Self {
        let profile = &params.session.profile;
        let ledger = DeviceLedger {
            device: profile.device.clone(),
            run: profile.run,
            payload_bytes: profile.payload_bytes,
            ..Default::default()
        };
        Self {
            lane: params.lane,
            session: params.session,
            shard: params.shard,
            rng: params.rng,
            endpoint: params.endpoint,
            phase: params.phase,
            ledger,
            acks_max: params.acks_max,
            next_due: None,
            twin_due: None,
            link: WitnessConnection::new(),
            twin: None,
            pause_until: None,
        }
    }

    /// Runs until the fleet drains or aborts, and returns the device's ledger.
    pub async fn run(mut self) -> DeviceLedger {
        let mut abort = self.phase.clone();
        tokio::select! {
            () = self.connection_loop() => {}
            // An error means that the fleet was dropped, which also stops the device.
            _ = abort.wait_for(|phase| *phase == WitnessPhase::Abort) => {}
        }
        self.finish()
    }

    async fn connection_loop(&mut self) {
        let mut failures = 0u32;
        let mut first = true;
        loop {
            if self.is_done(*self.phase.borrow()) {
                return;
            }
            match self.connect(first).await {
                Ok(mut stream) => {
                    if !first {
                        self.ledger.reconnects += 1;
                        WitnessProgress::add(&self.lane.progress.reconnects, 1);
                    }
                    first = false;
                    WitnessProgress::add(&self.lane.progress.connected, 1);
                    let result = self.serve(&mut stream).await;
                    self.lane
                        .progress
                        .connected
                        .fetch_sub(1, std::sync::atomic::Ordering::Relaxed);
                    match result {
                        Ok(()) => return,
                        Err(error) => tracing::debug!(device = %self.ledger.device, %error, "connection lost"),
                    }
                    // A connection that is accepted and closed immediately counts as a failure.
                    failures = if self.link.made_progress { 0 } else { failures + 1 };
                }
                Err(error) => {
                    tracing::debug!(device = %self.ledger.device, %error, "connect failed");
                    failures += 1;
                }
            }
            self.endpoint = (self.endpoint + 1) % self.lane.endpoints.len();
            sleep(self.backoff(failures)).await;
        }
    }

    /// Capped exponential backoff with 50% jitter, to avoid a thundering herd.
    fn backoff(&mut self, failures: u32) -> Duration {
        let timing = &self.lane.timing;
        let full = timing
            .backoff
            .saturating_mul(1 << failures.min(10))
            .min(timing.backoff_max);
        full.mul_f64(self.rng.random_range(0.5..1.0))
    }

    async fn connect(&mut self, first: bool) -> Result<TcpStream, WitnessConnectionError> {
        let lane = self.lane.clone();
        let _permit = if first {
            lane.connecting.acquire().await.ok()
        } else {
            None
        };
        let address = lane.endpoints[self.endpoint];
        let deadline = lane.timing.connect_timeout;
        self.link = WitnessConnection::new();
        let attempt = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            self.open(&mut stream, first).await?;
            Ok(stream)
        };
        timeout(deadline, attempt)
            .await
            .unwrap_or(Err(WitnessConnectionError::Silent))
    }

    /// Exchanges CONNECT and CONNACK, then queues the subscription and all outstanding messages.
    async fn open(&mut self, stream: &mut TcpStream, first: bool) -> Result<(), WitnessConnectionError> {
        let lane = self.lane.clone();
        let version = self.session.version;
        let timing = &lane.timing;
        let device = &self.session.profile.device;
        let connect = protocol::connect(version, device, timing.keep_alive_secs, timing.session_expiry_secs);
        self.link.out.extend(connect);
        let (present, receive_maximum) = loop {
            match protocol::read(version, &mut self.link.input)? {
                Some(WitnessPacket::Connack {
                    code: 0,
                    session_present,
                    receive_maximum,
                }) => break (session_present, receive_maximum),
                Some(WitnessPacket::Connack { code, .. }) => {
                    if !protocol::is_retryable(version, code) {
                        WitnessProgress::add(&lane.progress.permanent_rejections, 1);
                    }
                    return Err(WitnessConnectionError::Refused(code));
                }
                Some(_) => return Err(WitnessProtocolError.into()),
                None => exchange(stream, &lane, &mut self.link.input, &mut self.link.out).await?,
            }
        };
        // Reserve a slot for a twin report in addition to a full telemetry window.
        let reserved = u16::from(self.twin_due.is_some());
        let window = lane
            .load
            .window()
            .min(WINDOW_MAX)
            .min(receive_maximum.saturating_sub(reserved))
            .max(1);
        self.link.window = usize::from(window);
        self.link.receive_maximum = usize::from(receive_maximum);
        if self.twin_due.is_some() && (first || !present) {
            let id = self.session.packet_id();
            let filter = self.session.profile.twin_response_filter();
            self.link.out.extend(raw::subscribe(version, id, filter, 1));
        }
        self.shed(Instant::now());
        self.session.resend(&mut self.link.out);
        let now = Instant::now();
        self.link.last_write = now;
        self.link.waiting_since = (!self.session.outstanding().is_empty()).then_some(now);
        Ok(())
    }

    async fn serve(&mut self, stream: &mut TcpStream) -> Result<(), WitnessConnectionError> {
        let lane = self.lane.clone();
        let mut timer = std::pin::pin!(sleep_until(Instant::now().into()));
        // Packets that arrived with the CONNACK are already buffered and trigger no wakeup.
        self.process_packets()?;
        loop {
            let now = Instant::now();
            let phase = *self.phase.borrow_and_update();
            self.housekeeping(now)?;
            self.fill(phase, now);
            if self.is_done(phase) {
                self.link.out.extend(protocol::DISCONNECT);
                flush(stream, &mut self.link.out).await;
                return Ok(());
            }
            let wake = self.wake(phase, now);
            // Resetting a timer costs more than a spurious wakeup, so it is only moved to an earlier time.
            if timer.is_elapsed() || wake < timer.deadline().into_std() {
                timer.as_mut().reset(wake.into());
            }
            let link = &mut self.link;
            tokio::select! {
                biased;
                read = exchange(stream, &lane, &mut link.input, &mut link.out) => {
                    read?;
                    self.link.ping_sent = None;
                    self.process_packets()?;
                }
                () = &mut timer => {}
                changed = self.phase.changed() => if changed.is_err() { return Ok(()) },
            }
        }
    }

    fn is_done(&self, phase: WitnessPhase) -> bool {
        phase == WitnessPhase::Abort
            || phase == WitnessPhase::Drain
                && self.session.outstanding().is_empty()
                && self.twin.as_ref().is_none_or(|report| report.acknowledged.is_none())
    }

    /// Writes the messages that are due and fit into the window.
    fn fill(&mut self, phase: WitnessPhase, now: Instant) {
        let before = self.link.out.len();
        if phase == WitnessPhase::Publish && self.pause_until.is_none_or(|until| until <= now) {
            if self.window_is_full() {
                self.shed(now);
            }
            while let Some(intended) = self.next_telemetry(now) {
                self.session.publish_telemetry(intended, &mut self.link.out);
                WitnessProgress::add(&self.lane.progress.published, 1);
                if let (Some(due), Some(interval)) = (&mut self.next_due, self.lane.load.interval()) {
                    *due += interval;
                }
            }
            self.fill_twin(now);
        }
        if self.link.out.len() > before {
            self.link.last_write = now;
            self.link.waiting_since.get_or_insert(now);
        }
    }

    /// Scheduled time of the next message, if one may be sent now.
    fn next_telemetry(&mut self, now: Instant) -> Option<Instant> {
        if !self.may_publish() {
            return None;
        }
        match self.lane.load {
            WitnessLoad::Closed { .. } => Some(now),
            WitnessLoad::Open { .. } | WitnessLoad::Shed { .. } => {
                // A random phase per device spreads the fleet's messages over the interval.
                let interval = self.lane.load.interval()?;
                let due = *self
                    .next_due
                    .get_or_insert_with(|| now + interval.mul_f64(self.rng.random_range(0.0..1.0)));
                (due <= now).then_some(due)
            }
        }
    }

    /// Drops the messages that became due while sending was blocked.
    fn shed(&mut self, now: Instant) {
        let (true, Some(due), Some(interval)) = (self.lane.load.sheds(), self.next_due, self.lane.load.interval())
        else {
            return;
        };
        if due > now {
            return;
        }
        let missed = now.duration_since(due).as_nanos() / interval.as_nanos().max(1) + 1;
        let missed = u32::try_from(missed).unwrap_or(u32::MAX);
        self.next_due = Some(due + interval * missed);
        WitnessProgress::add(&self.lane.progress.dropped, u64::from(missed));
    }

    fn window_is_full(&self) -> bool {
        self.session.outstanding().len() >= self.link.window
    }

    fn may_publish(&self) -> bool {
        let has_capacity = self.ledger.acks.len() + self.session.telemetry_outstanding() < self.acks_max;
        has_capacity
            && !self.window_is_full()
            && self.session.telemetry_sent() < self.lane.timing.messages_per_device_max
    }

    fn fill_twin(&mut self, now: Instant) {
        let Some(due) = self.twin_due else { return };
        let pending = self
            .session
            .outstanding()
            .iter()
            .any(|o| matches!(o.content, PublishContent::Twin { .. }));
        let has_capacity = self.session.outstanding().len() < self.link.receive_maximum;
        if due > now || self.twin.is_some() || pending || !has_capacity {
            return;
        }
        let k = self.session.publish_twin(now, &mut self.link.out);
        self.twin = Some(InFlightTwinReport {
            k,
            acknowledged: None,
            version: None,
        });
        self.twin_due = self.lane.timing.twin_interval.map(|interval| now + interval);
    }

    /// Checks timeouts and sends keep-alives.
    fn housekeeping(&mut self, now: Instant) -> Result<(), WitnessConnectionError> {
        let timing = &self.lane.timing;
        let late = |since: Option<Instant>| since.is_some_and(|since| now >= since + timing.ack_timeout);
        if late(self.link.waiting_since) || late(self.link.ping_sent) {
            return Err(WitnessConnectionError::Silent);
        }
        if now >= self.link.last_write + timing.ping_interval() && self.link.ping_sent.is_none() {
            self.link.out.extend(protocol::PINGREQ);
            (self.link.last_write, self.link.ping_sent) = (now, Some(now));
        }
        let acknowledged = self.twin.as_ref().and_then(|report| report.acknowledged);
        if acknowledged.is_some_and(|at| now >= at + TWIN_RESPONSE_TIMEOUT) {
            self.complete_twin(now);
        }
        Ok(())
    }

    fn wake(&self, phase: WitnessPhase, now: Instant) -> Instant {
        let timing = &self.lane.timing;
        let mut wake = self.link.last_write + timing.ping_interval();
        let mut earliest = |at: Option<Instant>| wake = wake.min(at.unwrap_or(wake));
        earliest(self.link.waiting_since.map(|since| since + timing.ack_timeout));
        earliest(self.link.ping_sent.map(|since| since + timing.ack_timeout));
        earliest(
            self.twin
                .as_ref()
                .and_then(|f| f.acknowledged)
                .map(|at| at + TWIN_RESPONSE_TIMEOUT),
        );
        if phase == WitnessPhase::Publish {
            earliest(self.pause_until.filter(|until| *until > now));
            // With a full window, the next acknowledgement wakes the task.
            earliest(self.next_due.filter(|_| !self.window_is_full()));
            earliest(self.twin_due.filter(|due| *due > now));
        }
        wake.max(now + Duration::from_micros(500))
    }

    fn process_packets(&mut self) -> Result<(), WitnessConnectionError> {
        let now = Instant::now();
        if self.window_is_full() {
            // Shed before the acknowledgements free the window.
            self.shed(now);
        }
        while let Some(incoming) = protocol::read(self.session.version, &mut self.link.input)? {
            match incoming {
                WitnessPacket::Puback(packet_id, outcome) => {
                    match self.session.settle(packet_id) {
                        None => self.ledger.acks_unexpected += 1,
                        Some((settled, oldest)) => {
                            self.link.made_progress = true;
                            self.ledger.acks_out_of_order += u32::from(!oldest);
                            self.settled(settled, outcome, now);
                        }
                    }
                    self.link.waiting_since = (!self.session.outstanding().is_empty()).then_some(now);
                }
                WitnessPacket::Publish {
                    topic,
                    payload,
                    packet_id,
                } => {
                    if let Some(id) = packet_id {
                        self.link.out.extend(protocol::puback(id));
                    }
                    self.on_twin_response(&topic, &payload, now);
                }
                WitnessPacket::Disconnect(code) => return Err(WitnessConnectionError::Disconnected(code)),
                WitnessPacket::Suback(0x80..) => {
                    tracing::warn!(device = %self.ledger.device, "subscription refused")
                }
                _ => {}
            }
        }
        for buffer in [&mut self.link.input, &mut self.link.out] {
            if buffer.is_empty() && buffer.capacity() > BUFFER_RETAINED_MAX {
                *buffer = BytesMut::new();
            }
        }
        Ok(())
    }

    fn settled(&mut self, settled: super::session::UnackedPublish, outcome: PubackOutcome, now: Instant) {
        let lane = self.lane.clone();
        let since_start = |at: Instant| at.saturating_duration_since(lane.progress.started);
        match (settled.content, outcome) {
            (PublishContent::Telemetry { n }, PubackOutcome::Stored(receipt)) => {
                if lane.record {
                    self.ledger.record(n, since_start(now), receipt);
                }
                lane.record_latency(now.saturating_duration_since(settled.intended));
                lane.progress.shard_acknowledged(self.shard, since_start(now));
                WitnessProgress::add(&lane.progress.acknowledged, 1);
            }
            (PublishContent::Telemetry { n }, PubackOutcome::Refused(code)) => {
                if lane.record {
                    self.ledger.refused.push(RejectedPublish {
                        n,
                        code,
                        resent: settled.sends > 1,
                    });
                }
                // A load that tests the server's limits does not back off.
                if !lane.load.sheds() {
                    self.pause_until = Some(now + REJECTION_BACKOFF);
                }
                WitnessProgress::add(&lane.progress.refused, 1);
            }
            (PublishContent::Twin { k }, PubackOutcome::Stored(_)) => {
                if let Some(report) = self.twin.as_mut().filter(|report| report.k == k) {
                    report.acknowledged = Some(now);
                    if report.version.is_some() {
                        self.complete_twin(now);
                    }
                }
            }
            (PublishContent::Twin { .. }, PubackOutcome::Refused(_)) => {
                self.twin = None;
            }
        }
    }

    fn on_twin_response(&mut self, topic: &str, payload: &[u8], now: Instant) {
        let Some(report) = self.twin.as_mut() else { return };
        let rid = format!("{}-{}", self.session.profile.run, report.k);
        if topic.rsplit('/').next() != Some(rid.as_str()) {
            return;
        }
        match serde_json::from_slice::<WitnessTwinResponse>(payload) {
            Ok(response) if response.status < 300 => {
                report.version = Some(response.version);
                if report.acknowledged.is_some() {
                    self.complete_twin(now);
                }
            }
            _ => {
                self.twin = None;
            }
        }
    }

    /// Records the twin report in flight as acknowledged.
    fn complete_twin(&mut self, now: Instant) {
        if let Some(report) = self.twin.take() {
            let at = now.saturating_duration_since(self.lane.progress.started);
            self.ledger.record_twin(report.k, at, report.version.unwrap_or(0));
            WitnessProgress::add(&self.lane.progress.twin_acknowledged, 1);
        }
    }

    fn finish(mut self) -> DeviceLedger {
        let now = Instant::now();
        match &self.twin {
            // Like a PUBACK, a response proves that the report is durable.
            Some(report) if report.acknowledged.is_some() || report.version.is_some() => self.complete_twin(now),
            Some(report) => self.ledger.twin_unknown.push(report.k),
            None => {}
        }
        for outstanding in self.session.outstanding() {
            if let PublishContent::Telemetry { n } = outstanding.content {
                self.ledger.unknown.push(n);
            }
        }
        self.ledger.sent = self.session.telemetry_sent();
        self.ledger
    }
}
