//! Relays messages through a third node while the direct link to a peer is down (`docs/internals/adr/0071`).
//!
//! A relay forwards over its direct links only, so a message takes two hops at most. The handler at the target sees
//! the original sender. A route is used only after both ends have admitted each other's data directory, as a
//! handshake would.

use std::sync::Arc;
use std::time::Duration;

use actor_types::id::NodeId;
use actor_types::level::Level;
use bytes::{Buf, BufMut, Bytes};
use cluster_base::aligned_tick;
use cluster_base::task_panics::report_panic;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;
use tracing::{info, warn};

use super::config::SILENCE_MS_MAX;
use super::message::MessageRole;
use super::peer::{PeerState, RelayRoute};
use super::{
    NodeRun, PeerAdmission, PeerEvent, PeerResponder, ResponseCallback, SendError, TrafficClass, TransportShared,
};

/// From the sender to the relay; the envelope names the target.
const KIND_FORWARD: u8 = 250;
/// From the relay to the target; the envelope names the sender.
const KIND_RELAYED: u8 = 251;
/// Inside an envelope: the sender's [`NodeRun`]. The response is the target's.
const KIND_PROBE: u8 = 252;

/// First byte of a relay's response when the target's response follows.
const RESPONDED: u8 = 0;
/// The relay's entire response when it could not forward the request.
const NOT_SENT: u8 = 1;

/// Interval between probes, both to check a route and to search for one.
const PROBE_INTERVAL: Duration = Duration::from_millis(400);
const PROBE_TIMEOUT: Duration = Duration::from_millis(SILENCE_MS_MAX);
/// Relays that one round of the search tries.
const CANDIDATES_MAX: usize = 4;
/// How long the direct link may still come up before a route is used: a starting peer connects to its peers one by one.
const DIRECT_GRACE: Duration = Duration::from_millis(300);
/// How long the direct link must be up before it replaces the route. A link that accepts connections but drops all
/// traffic is detected within this time.
const DIRECT_STABLE_MS: u64 = SILENCE_MS_MAX + 1_000;

/// `node u64 | kind u8 | timeout_ms u32 | body`, little-endian.
struct RelayEnvelope {
    node: NodeId,
    kind: u8,
    timeout: Duration,
    body: Bytes,
}

impl RelayEnvelope {
    const HEADER_LEN: usize = 13;

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(Self::HEADER_LEN + self.body.len());
        out.put_u64_le(self.node);
        out.put_u8(self.kind);
        out.put_u32_le(u32::try_from(self.timeout.as_millis()).unwrap_or(u32::MAX));
        out.put_slice(&self.body);
        out
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        (bytes.len() >= Self::HEADER_LEN).then(|| Self {
            node: bytes.get_u64_le(),
            kind: bytes.get_u8(),
            timeout: Duration::from_millis(bytes.get_u32_le().into()),
            body: bytes,
        })
    }
}

impl TransportShared {
    /// Sends a request to `to` through the relay `via`.
    pub(super) fn request_via(
        &self,
        (via, to): (NodeId, NodeId),
        (class, kind): (TrafficClass, u8),
        body: Bytes,
        timeout: Duration,
        done: ResponseCallback,
    ) {
        let Some(relay) = self.peer(via) else {
            return done(Err(SendError::NotSent(to)));
        };
        let envelope = RelayEnvelope {
            node: to,
            kind,
            timeout,
            body,
        };
        let unwrap = move |outcome: Result<Bytes, SendError>| {
            done(match outcome {
                Ok(answer) if answer.first() == Some(&RESPONDED) => Ok(answer.slice(1..)),
                Ok(answer) if answer[..] == [NOT_SENT] => Err(SendError::NotSent(to)),
                Err(SendError::NotSent(_)) => Err(SendError::NotSent(to)),
                _ => Err(SendError::NoResponse(to)),
            });
        };
        let link = relay.link(class);
        link.request(KIND_FORWARD, &envelope.encode(), timeout, Box::new(unwrap));
    }

    /// Sends a one-way message to `to` through the relay `via`.
    pub(super) fn notify_via(
        &self,
        (via, to): (NodeId, NodeId),
        (class, kind): (TrafficClass, u8),
        body: Bytes,
    ) -> Result<(), SendError> {
        let envelope = RelayEnvelope {
            node: to,
            kind,
            timeout: Duration::ZERO,
            body,
        };
        let relay = self.peer(via).ok_or(SendError::NotSent(to))?;
        let sent = relay
            .link(class)
            .notify(KIND_FORWARD, MessageRole::OneWay, &envelope.encode());
        sent.map_err(|_| SendError::NotSent(to))
    }

    /// Forwards a received request, or passes it to the handler. A malformed one gets no response.
    pub(super) fn dispatch_request(
        &self,
        from: NodeId,
        class: TrafficClass,
        kind: u8,
        body: Bytes,
        answer: PeerResponder,
    ) {
        if kind != KIND_FORWARD && kind != KIND_RELAYED {
            return self.handler.request(from, class, kind, body, answer);
        }
        let Some(envelope) = RelayEnvelope::decode(body) else {
            return;
        };
        match (kind, self.peer(envelope.node)) {
            (KIND_FORWARD, Some(target)) => {
                let relayed = RelayEnvelope { node: from, ..envelope };
                let done = Box::new(move |outcome| relay_response(outcome, answer));
                let link = target.link(class);
                link.request(KIND_RELAYED, &relayed.encode(), relayed.timeout, done);
            }
            (KIND_FORWARD, None) => answer.send(Bytes::from_static(&[NOT_SENT])),
            (_, Some(sender)) if envelope.kind == KIND_PROBE => {
                if self.admit_run(sender.id, envelope.body).is_some() {
                    answer.send(self.encoded_run());
                }
            }
            (_, Some(sender)) => self
                .handler
                .request(sender.id, class, envelope.kind, envelope.body, answer),
            (_, None) => {}
        }
    }

    /// Forwards a received one-way message, or passes it to the handler.
    pub(super) fn dispatch_one_way(&self, from: NodeId, class: TrafficClass, kind: u8, body: Bytes) {
        if kind != KIND_FORWARD && kind != KIND_RELAYED {
            return self.handler.on_message(from, class, kind, body);
        }
        let Some(envelope) = RelayEnvelope::decode(body) else {
            return;
        };
        let Some(peer) = self.peer(envelope.node) else { return };
        if kind == KIND_RELAYED {
            return self.handler.on_message(peer.id, class, envelope.kind, envelope.body);
        }
        let relayed = RelayEnvelope { node: from, ..envelope };
        // One-way messages are best effort.
        let _ = peer
            .link(class)
            .notify(KIND_RELAYED, MessageRole::OneWay, &relayed.encode());
    }

    fn encoded_run(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_u128_le(self.config.node_uuid);
        out.put_u64_le(self.config.starts);
        out.put_u64_le(self.config.boot);
        Bytes::from(out)
    }

    /// The boot id in an encoded run of `node`, if the ledger admits that run.
    fn admit_run(&self, node: NodeId, mut bytes: Bytes) -> Option<u64> {
        let run = NodeRun {
            uuid: bytes.try_get_u128_le().ok()?,
            starts: bytes.try_get_u64_le().ok()?,
            boot: bytes.try_get_u64_le().ok()?,
        };
        (self.ledger.admit(node, run) == PeerAdmission::Admitted).then_some(run.boot)
    }

    /// Reports an event of the direct link, unless it is irrelevant because a route reaches the same process.
    pub(super) fn report_direct(&self, peer: &PeerState, event: PeerEvent) {
        if let Some(route) = peer.route() {
            match event {
                PeerEvent::Lost => return,
                PeerEvent::Connected { boot } if boot == route.boot => return,
                PeerEvent::Connected { .. } => self.report(peer.id, PeerEvent::ProcessGone),
                PeerEvent::ProcessGone => {}
            }
            peer.set_route(None);
        }
        self.report(peer.id, event);
    }
}

fn relay_response(outcome: Result<Bytes, SendError>, answer: PeerResponder) {
    match outcome {
        Ok(body) => answer.send(Bytes::from([&[RESPONDED][..], &body[..]].concat())),
        Err(SendError::NotSent(_)) => answer.send(Bytes::from_static(&[NOT_SENT])),
        Err(SendError::NoResponse(_)) => drop(answer),
    }
}

/// Starts the task that finds, checks and removes the route to `peer`. It sleeps while the direct link is up.
pub(super) fn start(shared: Arc<TransportShared>, peer: Arc<PeerState>) {
    #[cfg(feature = "planted")]
    if actor_types::planted::is(actor_types::planted::Planted::FiveVoterDeadlock) {
        return;
    }
    let (closed, runtime) = (peer.closed.clone(), shared.runtime.clone());
    let finder = RouteFinder { shared, peer };
    runtime.spawn(report_panic("the relay route finder", async move {
        closed.run_until_cancelled(finder.run()).await
    }));
}

struct RouteFinder {
    shared: Arc<TransportShared>,
    peer: Arc<PeerState>,
}

impl RouteFinder {
    async fn run(self) {
        for round in 0.. {
            match self.peer.route() {
                Some(route) => self.check(route).await,
                None if self.peer.has_healthy_link() => {
                    self.peer.degraded.notified().await;
                    continue;
                }
                None if self.shared.config.level.get() >= Level::RELAY => self.search(round).await,
                None => {}
            }
            aligned_tick::sleep(PROBE_INTERVAL).await;
        }
    }

    async fn search(&self, round: usize) {
        let mut relays = self.shared.directly_connected();
        let first = round * CANDIDATES_MAX % relays.len().max(1);
        relays.rotate_left(first);
        let candidates = relays.into_iter().take(CANDIDATES_MAX);
        let mut probes: FuturesUnordered<_> = candidates.map(|via| self.probe(via)).collect();
        while let Some(found) = probes.next().await {
            let Some(route) = found else { continue };
            tokio::time::sleep(DIRECT_GRACE).await;
            if !self.peer.has_healthy_link() {
                warn!(peer = self.peer.id, via = route.via, "direct link is down, relaying");
                self.peer.set_route(Some(route));
                // Requests that wait on a silent connection fail now, and their callers can repeat them.
                self.peer.mark_dead();
                self.shared
                    .report(self.peer.id, PeerEvent::Connected { boot: route.boot });
            }
            return;
        }
    }

    async fn check(&self, route: RelayRoute) {
        let (peer, now_ms) = (&self.peer, self.shared.config.clock.monotonic_ms());
        if peer.connected_for_ms(now_ms) >= DIRECT_STABLE_MS {
            info!(peer = peer.id, "direct link is up, relaying stopped");
            return peer.set_route(None);
        }
        let found = self.probe(route.via).await;
        if found == Some(route) || peer.route() != Some(route) {
            return;
        }
        warn!(peer = peer.id, via = route.via, "relay route failed");
        peer.set_route(None);
        if peer.boot().is_none() {
            let event = found.map_or(PeerEvent::Lost, |_| PeerEvent::ProcessGone);
            self.shared.report(peer.id, event);
        }
    }

    async fn probe(&self, via: NodeId) -> Option<RelayRoute> {
        let (shared, sent) = (&self.shared, Instant::now());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done = Box::new(move |outcome| drop(sender.send(outcome)));
        let probe = (TrafficClass::Control, KIND_PROBE);
        shared.request_via((via, self.peer.id), probe, shared.encoded_run(), PROBE_TIMEOUT, done);
        let boot = shared.admit_run(self.peer.id, receiver.await.ok()?.ok()?)?;
        self.peer.record_round_trip(sent.elapsed());
        Some(RelayRoute { via, boot })
    }
}
