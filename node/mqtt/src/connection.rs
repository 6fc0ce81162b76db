//! One device connection after CONNACK: a single loop over the socket, the mailbox and timers.
//!
//! Each iteration takes the responses that have arrived, acknowledges to the client in order, decodes all buffered
//! packets, submits their commands, and writes all output at once. `publish`, `subscribe` and `twin` interpret packets;
//! `inflight` handles retries.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::device::{CloseCause, Command, CommandResponse, SessionSubscription};
use actors::id::DeviceKey;
use actors::ports::{CallError, CallResult, Downlink, DownlinkBody, ReplyTo};
use cluster::quota::ConnectionSlot;
use node_auth::identity::Dialect;
use node_base::client_address::ClientAddress;
use node_trace::rejections::RejectedOperation;
use node_trace::TraceEventKind;
use rand::Rng;
use rmqtt_codec::v5::PublishProperties;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite};

use super::alias::TopicAliases;
use super::cadence::{SendCadence, DEVICE_PAUSE_MIN, GATEWAY_PAUSE_MIN};
use super::children::GatewayChildren;
use super::denial::{excerpt, Denial, VIOLATION};
use super::desired::DesiredVersionTracker;
use super::downlink::{match_subscriptions, DownlinkQueue};
use super::exactly_once::Qos2Exchanges;
use super::handshake::AdmittedDevice;
use super::inflight::{InFlightQueue, RetryDelayRange};
use super::input_queue::InputQueue;
use super::mailbox::{ConnectionStop, InFlightResponse, OWN_CHANNEL};
use super::messages::{self, MessageDeliveryState};
use super::methods::ConnectionMethodCalls;
use super::oversized::OversizedPublish;
use super::profile::ProfileConnection;
use super::proto::{ClientPacket, MqttProtocol, OutgoingPublish};
use super::reasons::{self, DisconnectCause, ProtocolViolation};
use super::session::SessionGuard;
use super::shared::GatewayContext;
use super::socket::{PacketFrame, Socket};
use super::waiting::{ConnectionTimer, ReadThrottle};
use super::withheld::WithheldPublishes;
use super::{closer, metrics, trace};

/// The number that identifies the response to an announcement. Commands count from 1.
const ANNOUNCEMENT: u64 = 0;
/// Delay before an announcement is retried.
pub(super) const ANNOUNCE_RETRY: Duration = Duration::from_millis(500);

/// A takeover within this time after connecting suggests that two clients use the same ID.
const DUPLICATE_ID_WINDOW: Duration = Duration::from_secs(60);

pub struct MqttConnection<S> {
    pub(super) shared: Arc<GatewayContext>,
    pub(super) key: DeviceKey,
    pub(super) session: SessionGuard,
    pub(super) peer: ClientAddress,
    /// Reasons of permanent rejections that were already logged and audited.
    pub(super) logged_rejections: Vec<&'static str>,
    /// The slot in the tenant's connection quota.
    pub(super) slot: ConnectionSlot,
    /// Set while reading pauses because the tenant's quota is exhausted.
    pub(super) quota_pause: Option<ReadThrottle>,
    pub(super) protocol: MqttProtocol,
    pub(super) dialect: Dialect,
    /// Set if a profile translates the topics instead of `dialect`.
    pub(super) profile: Option<Box<ProfileConnection>>,
    pub(super) socket: Socket<S>,
    pub(super) inflight: InFlightQueue,
    pub(super) qos2: Qos2Exchanges,
    pub(super) cadence: SendCadence,
    pub(super) downlinks: DownlinkQueue,
    pub(super) methods: ConnectionMethodCalls,
    pub(super) messages: MessageDeliveryState,
    /// Number of image chunks being read.
    pub(super) pending_chunks: usize,
    pub(super) subscriptions: Vec<SessionSubscription>,
    pub(super) aliases: TopicAliases,
    /// Packets that wait for their turn or for capacity.
    pub(super) input: InputQueue,
    /// Set while publishes wait for room on an edge.
    pub(super) withheld: Option<Box<WithheldPublishes>>,
    /// An oversized packet that is being skipped.
    pub(super) oversized: Option<Box<OversizedPublish>>,
    /// Since when packets have not been processed as they arrive.
    pub(super) backlogged_since: Option<Instant>,
    /// When the socket was last polled.
    pub(super) polled_at: Instant,
    /// A response arrived since the socket was last polled.
    pub(super) got_response: bool,
    pub(super) now: Instant,
    connected_at: Instant,
    /// Time without input after which the client is considered disconnected.
    pub(super) idle_timeout: Option<Duration>,
    pub(super) last_received_at: Instant,
    /// When the client's credentials expire.
    pub(super) valid_until: Option<Instant>,
    pub(super) expiry_secs: u32,
    has_will: bool,
    pub(super) keep_alive_secs: u16,
    /// A PUBACK may carry its receipt.
    pub(super) wants_receipts: bool,
    /// The session was created by this connection.
    pub(super) is_fresh: bool,
    pub(super) desired: DesiredVersionTracker,
    /// The children of a gateway device, created on first use.
    pub(super) children: Option<Box<GatewayChildren>>,
    /// Set once reading has stopped: the reason to close with after all commands are answered.
    pub(super) ending: Option<DisconnectCause>,
    /// The client sent DISCONNECT, so nothing more is sent.
    pub(super) client_disconnected: bool,
    /// Since when the client has been reading too slowly.
    pub(super) slow_since: Option<Instant>,
    pub(super) announce_at: Option<Instant>,
    pub(super) alarm: ConnectionTimer,
    /// Set during the first messages of a device that may be returning from a disruption.
    pub(super) backlog: Option<Box<super::backlog::ConnectionBacklog>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    pub fn new(shared: Arc<GatewayContext>, socket: Socket<S>, admitted: AdmittedDevice) -> Self {
        let now = Instant::now();
        let pause = RetryDelayRange {
            min: shared.limits.retry_min,
            max: shared.limits.retry_max,
        };
        let keep_alive = u64::from(admitted.keep_alive_secs);
        Self {
            backlog: super::backlog::ConnectionBacklog::start(&shared, &admitted.key, &admitted.slot.meter().slis),
            downlinks: DownlinkQueue::new(&shared.limits, admitted.client_receive_maximum),
            methods: ConnectionMethodCalls::default(),
            messages: MessageDeliveryState::new(admitted.messages),
            pending_chunks: 0,
            qos2: Qos2Exchanges::default(),
            cadence: SendCadence::new(now),
            inflight: InFlightQueue::new(admitted.generation, pause),
            session: SessionGuard::new(&shared, &admitted.key, admitted.generation, admitted.mailbox),
            slot: admitted.slot,
            peer: admitted.peer,
            logged_rejections: Vec::new(),
            quota_pause: None,
            key: admitted.key,
            protocol: admitted.protocol,
            dialect: admitted.dialect,
            profile: admitted.profile,
            valid_until: admitted.valid_for.map(|left| now + left),
            subscriptions: admitted.subscriptions,
            aliases: TopicAliases::default(),
            idle_timeout: (keep_alive > 0).then(|| Duration::from_millis(keep_alive * 1500)),
            expiry_secs: admitted.expiry_secs,
            has_will: admitted.has_will,
            keep_alive_secs: admitted.keep_alive_secs,
            wants_receipts: admitted.wants_receipts,
            is_fresh: admitted.is_fresh,
            desired: DesiredVersionTracker::new(admitted.desired),
            children: None,
            shared,
            socket,
            input: InputQueue::default(),
            withheld: None,
            oversized: None,
            backlogged_since: None,
            polled_at: now,
            got_response: false,
            now,
            connected_at: now,
            last_received_at: now,
            ending: admitted.is_connack_unsent.then_some(DisconnectCause::Lost),
            client_disconnected: false,
            slow_since: None,
            announce_at: None,
            alarm: ConnectionTimer::default(),
        }
    }

    /// Serves the client until the connection ends, then disconnects. The session's close is committed in the
    /// background.
    ///
    /// The connection and its shutdown future are boxed separately, because a future reserves memory for its largest
    /// state and most connections are idle.
    pub async fn run(mut self: Box<Self>) {
        self.wake_children();
        self.resume_profile();
        self.catch_up();
        let end = self.serve().await;
        Box::pin(self.finish(end)).await;
    }

    async fn serve(&mut self) -> DisconnectCause {
        loop {
            self.now = Instant::now();
            self.socket.trace.is_active = node_trace::is_active();
            let unsent = self.socket.output.len();
            let result = self.step();
            if self.socket.trace.is_active {
                self.trace_sent(unsent);
            }
            if let Err(end) = result {
                return end;
            }
            self.wait().await;
        }
    }

    fn step(&mut self) -> Result<(), DisconnectCause> {
        self.drain_mailbox()?;
        self.step_profile()?;
        self.acknowledge_finished()?;
        self.read_packets()?;
        // Locally decided entries are already finished and may have blocked further reads.
        while self.inflight.has_finished() {
            self.acknowledge_finished()?;
            self.read_packets()?;
        }
        let messages = self.session.finish_turn(self.now);
        if messages > 0 {
            self.slot.meter().count(messages);
        }
        self.submit_due();
        self.send_downlinks();
        self.send_calls();
        self.submit_messages();
        self.check_deadlines()?;
        self.socket.release_input_buffer();
        let withheld = self.withheld.as_ref().map_or(0, |withheld| withheld.bytes());
        let buffered = self.socket.buffered() + self.input.bytes() + withheld + self.downlinks.queued_bytes();
        if !self.session.buffered.set(buffered + self.qos2.bytes()) {
            return Err(DisconnectCause::BuffersFull);
        }
        match &self.ending {
            Some(end) if self.inflight.is_empty() && !self.is_awaited(end) => Err(end.clone()),
            _ => Ok(()),
        }
    }

    /// Whether a queued packet must be processed before closing. On drain or shutdown, only a packet that is already
    /// queued at the limiter is awaited: waiting for disk space or quota could take hours, and the client resends
    /// elsewhere.
    fn is_awaited(&self, end: &DisconnectCause) -> bool {
        let is_redirected = matches!(end, DisconnectCause::Draining | DisconnectCause::ShuttingDown);
        !self.input.is_empty() && (!is_redirected || self.session.is_queued())
    }

    fn drain_mailbox(&mut self) -> Result<(), DisconnectCause> {
        let contents = self.session.mailbox.take();
        self.session.granted(contents.granted);
        self.got_response |= !contents.responses.is_empty();
        for response in contents.responses {
            if response.result.is_err() {
                self.cadence.on_failure();
            }
            if response.channel != OWN_CHANNEL {
                self.on_child_response(response)?;
            } else if response.number == ANNOUNCEMENT {
                self.on_announced(response.result)?;
            } else if response.number == messages::SETTLEMENT {
                self.messages_settled(&response.result);
            } else {
                let InFlightResponse {
                    number,
                    attempt,
                    result,
                    ..
                } = response;
                self.inflight.on_response(number, attempt, result, self.now)?;
            }
        }
        for channel in contents.leader_changed {
            if channel != OWN_CHANNEL {
                self.on_child_leader_changed(channel);
                continue;
            }
            self.inflight.leader_changed(self.now);
            let spread = self
                .shared
                .limits
                .announce_spread
                .mul_f64(rand::rng().random_range(0.0..1.0));
            self.announce_at.get_or_insert(self.now + spread);
        }
        for taken in contents.fetched {
            self.messages_taken(taken)?;
        }
        for piece in contents.chunks {
            self.on_chunk_read(piece);
        }
        for downlink in contents.downlinks {
            self.on_downlink(downlink)?;
        }
        for (call, reply) in contents.calls {
            self.on_method_call(call, reply);
        }
        match contents.stop {
            None => Ok(()),
            Some(ConnectionStop::Now) => Err(DisconnectCause::ShuttingDown),
            Some(ConnectionStop::Disabled) => Err(DisconnectCause::NotAuthorised),
            Some(ConnectionStop::Redirected) => Err(DisconnectCause::TenantInactive),
            Some(ConnectionStop::Draining) => {
                self.ending.get_or_insert(DisconnectCause::Draining);
                Ok(())
            }
            Some(ConnectionStop::ShuttingDown) => {
                self.ending.get_or_insert(DisconnectCause::ShuttingDown);
                Ok(())
            }
        }
    }

    fn on_downlink(&mut self, downlink: Downlink) -> Result<(), DisconnectCause> {
        let device = &downlink.key.device;
        if self.generation_of(device) != Some(downlink.generation) {
            return Ok(());
        }
        match downlink.body {
            DownlinkBody::TakenOver => self.session_lost(device, DisconnectCause::TakenOver),
            DownlinkBody::NotAuthorised => self.session_lost(device, DisconnectCause::NotAuthorised),
            DownlinkBody::DesiredChanged { json, version, .. } => {
                let has_gap = *device == self.key.device && !self.desired.changed(version);
                if has_gap && (self.profile.is_none() || self.wants_desired()) {
                    return Err(DisconnectCause::Missed);
                }
                if self.profile.is_some() {
                    self.on_mapped_desired(device, &json, version);
                    return Ok(());
                }
                // A change that does not fit is dropped and counted. The client gets the entire section after its next
                // acknowledgement.
                let own = (*device == self.key.device).then_some(version);
                let topic = self.dialect.desired(device, version);
                let patch = self.dialect.desired_patch(json, version);
                self.publish_to_device(topic, patch.into_bytes(), None, own);
                Ok(())
            }
            DownlinkBody::Message(pushed) if *device == self.key.device => {
                self.message_pushed(*pushed);
                Ok(())
            }
            // The cluster passes it to the edge service instead.
            DownlinkBody::EdgeDeviceChanged(_) => Ok(()),
            DownlinkBody::Message(_) | DownlinkBody::MessagesWaiting => {
                if *device == self.key.device {
                    self.messages.mark_available();
                    // Without subscriptions there is no fetch to show that the device is connected, so the session is
                    // announced.
                    if self.subscriptions.is_empty() {
                        self.announce_at.get_or_insert(self.now);
                    }
                } else if let Some(children) = &mut self.children {
                    children.messages_noticed(device);
                }
                Ok(())
            }
        }
    }

    /// Whether the client subscribed to changes of its desired properties.
    pub(super) fn wants_desired(&self) -> bool {
        if let Some(profile) = &self.profile {
            return profile.sends_desired() && !self.subscriptions.is_empty();
        }
        let topic = self.dialect.desired(&self.key.device, 0);
        match_subscriptions(&self.subscriptions, &topic).is_some()
    }

    /// Publishes to the device at its subscribed QoS, if it is subscribed. `properties` apply to MQTT 5. `desired` is
    /// the version of the desired properties in the payload.
    pub(super) fn publish_to_device(
        &mut self,
        topic: String,
        payload: Vec<u8>,
        properties: Option<Box<PublishProperties>>,
        desired: Option<u64>,
    ) {
        match match_subscriptions(self.subscriptions_to(&topic), &topic) {
            None => {
                self.trace_unsent(&topic, "the device is not subscribed");
                metrics::downlink_dropped("not_subscribed");
            }
            Some(grant) => {
                let outgoing = OutgoingPublish {
                    topic,
                    payload,
                    at_least_once: grant.qos == actors::device::Qos::AtLeastOnce,
                    properties: grant.properties(properties),
                };
                if !self.downlinks.push(&self.shared.limits, outgoing, desired) {
                    if let Some(tracer) = self.tracer() {
                        tracer.record(TraceEventKind::Throttled, "PUBLISH to the device: dropped: queue_full");
                    }
                    if desired.is_some() {
                        self.desired.mark_dropped();
                    }
                }
            }
        }
    }

    fn acknowledge_finished(&mut self) -> Result<(), DisconnectCause> {
        while let Some(finished) = self.inflight.pop_finished() {
            let latency = self.now.duration_since(finished.since);
            self.session.complete(finished.bytes, latency);
            self.cadence.on_response(self.now);
            metrics::answered(latency);
            self.count_stored(&finished, latency);
            self.send_outcome(finished.after, finished.outcome)?;
        }
        Ok(())
    }

    fn read_packets(&mut self) -> Result<(), DisconnectCause> {
        self.input.try_again();
        while self.can_process_packet() {
            let Some(next) = self.input.next() else { break };
            self.process_packet(next)?;
        }
        self.expire_input()?;
        self.release_withheld()?;
        while self.processes_immediately() || self.reads_ahead() {
            if !self.read_packet()? {
                break;
            }
        }
        if self.processes_immediately() {
            self.backlogged_since = None;
        } else {
            self.backlogged_since.get_or_insert(self.now);
        }
        Ok(())
    }

    /// Processes the packet at the front of the input. Returns whether there was one.
    fn read_packet(&mut self) -> Result<bool, DisconnectCause> {
        self.drop_oversized();
        match self.socket.front() {
            PacketFrame::Malformed => return Err(self.protocol_violation(ProtocolViolation::Malformed)),
            PacketFrame::Packet { remaining, .. } if remaining > self.shared.limits.packet_bytes_max => {
                // Handled in order, like any other packet.
                return Ok(self.processes_immediately() && self.skip_oversized()?);
            }
            PacketFrame::Packet { is_complete: true, .. } => {}
            PacketFrame::Packet { is_complete: false, .. } | PacketFrame::Partial => {
                match self.socket.ended {
                    true if self.input.is_empty() => _ = self.ending.get_or_insert(DisconnectCause::Lost),
                    true => self.on_client_disconnected(),
                    false => {}
                }
                return Ok(false);
            }
        }
        let before = self.socket.input.len();
        let decoded = self.protocol.decode(&mut self.socket.input);
        let bytes = before - self.socket.input.len();
        let mut incoming = decoded.map_err(|violation| self.protocol_violation(violation))?;
        if let ClientPacket::Publish(publish) = &mut incoming {
            let resolved = self.aliases.resolve(publish, self.shared.limits.topic_alias_max);
            resolved.map_err(|violation| self.protocol_violation(violation))?;
        }
        if self.socket.trace.is_active {
            self.trace_received(&incoming);
        }
        if self.processes_immediately() {
            self.input.start_new(bytes);
            self.process_packet(incoming)?;
        } else {
            self.queue_packet(incoming, bytes)?;
        }
        Ok(true)
    }

    /// Processes a packet, or holds it until there is capacity.
    pub(super) fn process_packet(&mut self, incoming: ClientPacket) -> Result<(), DisconnectCause> {
        match incoming {
            ClientPacket::Publish(publish) => {
                let pause_min = if self.children.is_some() {
                    GATEWAY_PAUSE_MIN
                } else {
                    DEVICE_PAUSE_MIN
                };
                self.cadence.on_publish(self.now, pause_min);
                self.on_publish(publish)
            }
            ClientPacket::PubAck { packet_id, accepted } => {
                let version = self.downlinks.acknowledged(packet_id);
                self.desired_acknowledged(version);
                if !self.messages.acknowledged(packet_id, accepted) {
                    if let Some(children) = &mut self.children {
                        children.acknowledged(packet_id, accepted);
                    }
                }
                Ok(())
            }
            ClientPacket::PubRel { packet_id } if self.accepts_qos2() => {
                self.on_release(packet_id);
                Ok(())
            }
            ClientPacket::Subscribe(subscribe) => self.on_subscribe(subscribe),
            ClientPacket::Unsubscribe { packet_id, filters } => {
                self.on_unsubscribe(packet_id, filters);
                Ok(())
            }
            ClientPacket::Ping => {
                self.protocol.pong(&mut self.socket.output);
                Ok(())
            }
            ClientPacket::Disconnect { with_will, expiry_secs } => self.on_disconnect(with_will, expiry_secs),
            ClientPacket::Connect => Err(self.protocol_violation(ProtocolViolation::SecondConnect)),
            ClientPacket::Unexpected | ClientPacket::PubRel { .. } => {
                Err(self.protocol_violation(ProtocolViolation::UnexpectedPacket))
            }
        }
    }

    /// Packets received before DISCONNECT are still processed.
    fn on_disconnect(&mut self, with_will: bool, expiry_secs: Option<u32>) -> Result<(), DisconnectCause> {
        if self.expiry_secs == 0 && expiry_secs.is_some_and(|secs| secs > 0) {
            return Err(self.protocol_violation(ProtocolViolation::Protocol));
        }
        self.ending = Some(DisconnectCause::Goodbye {
            expiry_secs,
            with_will,
            is_answered: self.inflight.unacknowledged() == 0 && self.socket.output.is_empty(),
        });
        self.client_disconnected = true;
        Ok(())
    }

    pub(super) fn protocol_violation(&self, violation: ProtocolViolation) -> DisconnectCause {
        self.protocol_violation_on(violation, "")
    }

    /// `topic` is that of the offending packet.
    pub(super) fn protocol_violation_on(&self, violation: ProtocolViolation, topic: &str) -> DisconnectCause {
        self.report_rejection(RejectedOperation::Session, violation.label(), topic);
        self.audit_rejection(VIOLATION, violation.label(), topic);
        metrics::violation(violation.label());
        tracing::debug!(device = %self.key, reason = violation.label(), "MQTT protocol violation by the client");
        DisconnectCause::ProtocolViolation(violation)
    }

    /// # Errors
    /// The response exceeds the client's maximum packet size, so the client would wait for it forever.
    pub(super) fn ensure_fits(&self, fits: bool) -> Result<(), DisconnectCause> {
        if fits {
            Ok(())
        } else {
            Err(self.protocol_violation(ProtocolViolation::PacketTooLarge))
        }
    }

    /// Logs and audits a permanent rejection, once per connection and reason. An MQTT 3.1.1 client may not have been
    /// notified.
    pub(super) fn log_rejection(&mut self, operation: &'static str, reason: &'static str, topic: &str) {
        if self.logged_rejections.contains(&reason) {
            return;
        }
        self.logged_rejections.push(reason);
        // Logged with quoting, because the topic is untrusted input.
        let shown: String = topic.chars().take(256).collect();
        tracing::info!(device = %self.key, why = reason, topic = ?shown, "{operation} permanently rejected");
        self.audit_rejection(operation, reason, topic);
    }

    fn audit_rejection(&self, operation: &'static str, reason: &'static str, topic: &str) {
        let device = self.key.device.as_str();
        let denial = Denial {
            actor: format!("device:{device}"),
            operation,
            device,
            after: json!({ "refused": reason.replace('_', "-"), "topic": excerpt(topic) }),
        };
        denial.record(&self.shared, self.key.tenant, self.peer.ip());
    }

    pub(super) fn is_client_disconnected(&self) -> bool {
        self.client_disconnected
    }

    /// Whether there is capacity to process another packet.
    pub(super) fn can_process_packet(&self) -> bool {
        let limits = &self.shared.limits;
        // MQTT 5 clients know the window. 3.1.1 has none, so those clients are made to wait.
        let window = usize::from(limits.receive_maximum);
        let fits_window = self.inflight.unacknowledged() < window;
        fits_window
            && !self.client_disconnected
            && !self.is_throttled()
            && !self.input.is_blocked()
            && !self.session.is_queued()
            && self.inflight.len() < limits.in_flight_max
            && self.socket.output.len() <= limits.write_buffer_bytes_max
    }

    /// Whether packets are processed as they arrive, because none is queued.
    pub(super) fn processes_immediately(&self) -> bool {
        self.input.is_empty() && self.can_process_packet()
    }

    fn submit_due(&mut self) {
        let mut submitted = false;
        while let Some(due) = self.inflight.due(self.now) {
            self.submit(due.number, due.attempt, due.command);
            submitted = true;
        }
        if let Some(children) = &mut self.children {
            children.submit_due(&self.cadence, self.now);
        }
        if submitted {
            metrics::admitted(self.now.elapsed());
        }
        if self.announce_at.is_some_and(|at| at <= self.now) {
            self.announce_at = None;
            let command = Command::AnnounceSession {
                generation: self.session.generation,
                gateway: self.shared.devices.gateway(),
            };
            self.submit(ANNOUNCEMENT, 0, command);
        }
    }

    pub(super) fn submit(&self, number: u64, attempt: u32, command: Command) {
        let mailbox = self.session.mailbox.clone();
        let reply = ReplyTo::new(move |result| {
            mailbox.respond(InFlightResponse {
                channel: OWN_CHANNEL,
                number,
                attempt,
                result,
            });
        });
        let mut reply = reply.deferrable(self.cadence.may_defer(&command));
        if let Some(tracer) = self.tracer() {
            reply = tracer.time(&command).finish_before(reply);
        }
        self.shared.devices.submit(self.recipient_of(&command), command, reply);
    }

    fn on_announced(&mut self, result: CallResult) -> Result<(), DisconnectCause> {
        match result {
            Ok(reply) => {
                if let CommandResponse::SessionLive { messages, desired } = reply.answer {
                    self.messages.on_queue_length(messages);
                    if self.wants_desired() {
                        self.desired.expect_version(desired, self.now);
                    }
                }
                Ok(())
            }
            Err(CallError::Refused(refusal)) => reasons::ends_session(&refusal).map_or(Ok(()), Err),
            Err(_) => {
                self.announce_at = Some(self.now + ANNOUNCE_RETRY);
                Ok(())
            }
        }
    }

    fn send_downlinks(&mut self) {
        if !self.client_disconnected {
            let limit = self.shared.limits.write_buffer_bytes_max;
            self.downlinks.send(&mut self.protocol, &mut self.socket.output, limit);
            self.send_messages();
            self.send_messages_of_children();
        }
    }

    async fn finish(mut self: Box<Self>, end: DisconnectCause) {
        metrics::ended(end.label());
        self.count_abandoned();
        self.count_backlog();
        self.discard_input();
        metrics::publishes_unprocessed(self.withheld.as_ref().map_or(0, |it| it.qos0_publishes()));
        metrics::publishes_unconfirmed(self.inflight.unconfirmed_qos0());
        if trace::rejections::is_rejection(&end) {
            self.report_rejection(RejectedOperation::Session, end.label(), "");
        }
        tracing::debug!(device = %self.key, peer = %self.peer.ip(), generation = self.session.generation, reason = end.label(), "connection ended");
        let lifetime = self.connected_at.elapsed();
        if end == DisconnectCause::TakenOver && lifetime < DUPLICATE_ID_WINDOW {
            tracing::info!(
                device = %self.key, peer = %self.peer.ip(), lived_secs = lifetime.as_secs(),
                "another connection took over this device shortly after it connected; if this repeats, two clients \
                 use the same id: these log lines show both addresses"
            );
        }
        let unsent = self.socket.output.len();
        if self.client_disconnected {
            self.socket.output.clear();
        } else if let Some(code) = end.code() {
            let server = (end == DisconnectCause::TenantInactive).then(|| self.shared.redirect(self.key.tenant, false));
            self.protocol
                .disconnect(&mut self.socket.output, code, end.label(), server.flatten());
        }
        if let Some(tracer) = self.tracer() {
            self.trace_sent(unsent);
            tracer.record_timed(TraceEventKind::Disconnected, &trace::describe_end(&end), Some(lifetime));
        }
        let cause = end.close_cause_after(self.ending.as_ref());
        if let (Some(children), Some(cause @ CloseCause::Goodbye { .. })) = (&mut self.children, cause) {
            children.set_close_cause(cause);
        }
        let tenants = self.shared.devices.tenants();
        let quota = tenants
            .borrow()
            .get(self.key.tenant)
            .and_then(|it| it.quota.connections);
        self.session.is_close_paced = cause == Some(CloseCause::Abrupt)
            && self.children.is_none()
            && closer::can_wait(self.has_will, self.expiry_secs, quota);
        let linger = self.shared.limits.linger;
        let Self {
            shared,
            key,
            socket,
            session,
            messages,
            ..
        } = *self;
        if let Some(command) = messages.unsettled(session.generation) {
            closer::submit_in_background(&shared, key, command);
        }
        if session.is_close_paced && end.code().is_none() {
            shared.pacer.teardown_turn().await;
        }
        session.end(cause);
        metrics::publishes_unprocessed(socket.close_gracefully(linger).await);
    }
}
