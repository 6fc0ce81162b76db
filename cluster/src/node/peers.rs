//! Handles requests and notices from peers, and keeps the state of each peer's process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use actors::id::{Gateway, NodeId, ShardId};
use actors::ports::{CallError, CallResult, Downlink, ReplyTo};
use actors::time::Clock;
use actors::wire::codec;
use bytes::Bytes;

use super::downlink_counters::DownlinkCounters;
use super::failover;
use super::fit::PeerFitness;
use super::lag_monitor::LagMonitor;
use crate::api::{DownlinkSink, MethodCall, MethodError, MethodReply};
use crate::clock::ClusterClock;
use crate::fitness::{Fitness, Unfit};
use crate::raft::group::{seeded, Group};
use crate::raft::{heartbeat, rpc};
use crate::requests::protocol::{Ask, AskResult};
use crate::requests::rebuilds::Rebuilds;
use crate::requests::Service;
use crate::router::protocol::{
    Form, Leads, KIND_ASK, KIND_ASK_MORE, KIND_CALL, KIND_CALL_MORE, KIND_DOWNLINK, KIND_LEADS, KIND_METHOD, KIND_TIME,
    KIND_UNFIT,
};
use crate::router::Router;
use crate::shard::presence::GatewayLife;
use crate::shard::proposal_scheduler::ProposalScheduler;
use crate::transport::{Answer, Class, Handler, PeerEvent, Stranger, Transport};

/// A peer's process, as last heard of.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    pub boot: u64,
    pub since_ms: u64,
}

pub struct Peers {
    pub me: Gateway,
    pub clock: Arc<dyn Clock>,
    pub router: Arc<Router>,
    pub service: Arc<Service>,
    pub downlinks: Arc<dyn DownlinkSink>,
    /// Replicas without state, whose groups are not open.
    pub rebuilds: Arc<Rebuilds>,
    /// When the shards led here propose.
    pub proposals: Arc<ProposalScheduler>,
    /// How late the arbiters are.
    pub lag: Arc<LagMonitor>,
    groups: RwLock<BTreeMap<ShardId, Group>>,
    links: Mutex<BTreeMap<NodeId, Link>>,
    /// Peers whose process is known to have ended.
    gone: Mutex<BTreeSet<NodeId>>,
    /// What holds this node back.
    pub fitness: Arc<Fitness>,
    /// What holds the others back, as they say.
    pub peer_fitness: PeerFitness,
    stranger: Mutex<Option<Stranger>>,
    pub downlink_counters: Arc<DownlinkCounters>,
    /// Where peers' clocks are told to.
    pub time: OnceLock<Arc<ClusterClock>>,
    seeds: AtomicU64,
    #[cfg(feature = "planted")]
    planted: super::planted::DropOnReconnect,
    /// Where the transport's tasks run; served requests run there too.
    runtime: OnceLock<tokio::runtime::Handle>,
}

impl Peers {
    pub fn new(
        me: Gateway,
        clock: Arc<dyn Clock>,
        router: Arc<Router>,
        service: Arc<Service>,
        downlinks: Arc<dyn DownlinkSink>,
        arbiters: usize,
    ) -> Self {
        Self {
            me,
            clock,
            router,
            rebuilds: service.rebuilds.clone(),
            service,
            downlinks,
            proposals: Arc::default(),
            lag: Arc::new(LagMonitor::new(arbiters)),
            groups: RwLock::default(),
            links: Mutex::default(),
            gone: Mutex::default(),
            fitness: Arc::default(),
            peer_fitness: PeerFitness::default(),
            stranger: Mutex::default(),
            downlink_counters: Arc::default(),
            time: OnceLock::new(),
            seeds: AtomicU64::new(me.boot),
            #[cfg(feature = "planted")]
            planted: Default::default(),
            runtime: OnceLock::new(),
        }
    }

    /// To be called where the transport will run.
    pub fn runs_here(&self) {
        let _ = self.runtime.set(tokio::runtime::Handle::current());
    }

    pub fn add(&self, group: Group) {
        self.groups
            .write()
            .expect("no holder of this lock panics")
            .insert(group.shard, group);
    }

    /// Messages of peers find no replica of this shard any more.
    pub fn remove(&self, shard: ShardId) {
        self.groups
            .write()
            .expect("no holder of this lock panics")
            .remove(&shard);
    }

    /// No longer a peer: what was known of its process is over.
    pub fn forget(&self, peer: NodeId) {
        self.links.lock().expect("no holder of this lock panics").remove(&peer);
        self.gone.lock().expect("no holder of this lock panics").remove(&peer);
        self.peer_fitness.forget(peer);
    }

    pub fn groups(&self) -> Vec<Group> {
        self.groups
            .read()
            .expect("no holder of this lock panics")
            .values()
            .cloned()
            .collect()
    }

    pub fn link(&self, peer: NodeId) -> Option<Link> {
        self.links
            .lock()
            .expect("no holder of this lock panics")
            .get(&peer)
            .copied()
    }

    pub fn is_connected(&self, peer: NodeId) -> bool {
        peer == self.me.node || self.link(peer).is_some()
    }

    pub fn connected(&self) -> Vec<NodeId> {
        let links = self.links.lock().expect("no holder of this lock panics");
        links.keys().copied().collect()
    }

    /// Whether the process that was connected last has ended, and no other one has come.
    pub fn is_gone(&self, peer: NodeId) -> bool {
        self.gone.lock().expect("no holder of this lock panics").contains(&peer)
    }

    /// Of the cluster's nodes that this one did not know when they dialed it, the one with the latest
    /// catalog.
    pub fn stranger(&self) -> Option<Stranger> {
        *self.stranger.lock().expect("no holder of this lock panics")
    }

    /// What is known of the process behind a connection.
    pub fn gateway_life(&self, gateway: Gateway) -> GatewayLife {
        let known = if gateway.node == self.me.node {
            Some(self.me.boot)
        } else {
            self.link(gateway.node).map(|l| l.boot)
        };
        match known {
            Some(boot) if boot == gateway.boot => GatewayLife::Alive,
            Some(_) => GatewayLife::Gone,
            None => GatewayLife::Silent,
        }
    }

    pub fn deliver(&self, note: Downlink, transport: &Transport) {
        if note.gateway == self.me {
            self.downlinks.deliver(note);
        } else if note.gateway.node != self.me.node {
            let body = Bytes::from(codec::encode(&note));
            self.downlink_counters.sending(note.gateway.node);
            if let Err(error) = transport.notify(note.gateway.node, Class::Device, KIND_DOWNLINK, body) {
                tracing::debug!(device = %note.key, %error, "downlink not sent");
            }
        }
    }

    fn spawn(&self, task: impl std::future::Future<Output = ()> + Send + 'static) {
        let seed = self.seeds.fetch_add(1, Ordering::Relaxed);
        match self.runtime.get() {
            Some(runtime) => drop(runtime.spawn(seeded(seed, task))),
            None => tracing::error!("a peer was served before the transport ran"),
        }
    }

    fn raft(&self, from: NodeId, kind: u8, body: Bytes, answer: Answer) {
        let Some((shard, body)) = rpc::open_envelope(body) else {
            return;
        };
        let group = self
            .groups
            .read()
            .expect("no holder of this lock panics")
            .get(&shard)
            .cloned();
        // Dropping the answer says "none": this replica is not there (yet).
        let Some(group) = group else {
            if let Some(serving) = self.rebuilds.serve(shard, from, kind, body) {
                self.spawn(async move { answer.send(serving.await) });
            }
            return;
        };
        self.spawn(async move {
            if let Some(bytes) = group.serve(from, kind, body).await {
                answer.send(bytes);
            }
        });
    }

    fn heartbeat(&self, from: NodeId, body: &[u8], answer: Answer) {
        let runs = self.lag.running();
        let groups = self.groups.read().expect("no holder of this lock panics");
        if let Some(answered) = heartbeat::answer(from, body, |shard| groups.get(&shard).filter(|_| runs(shard))) {
            answer.send(answered);
        }
    }

    fn call(&self, from: NodeId, form: Form, body: &[u8], answer: Answer) {
        #[cfg_attr(not(feature = "planted"), allow(unused_mut))]
        let Ok(mut call) = form.decode_call(body) else {
            return;
        };
        #[cfg(feature = "planted")]
        let dropped = self.planted.strikes(from, &mut call);
        let shard = self.router.shard_of(&call.key);
        if let Some(trace) = &call.trace {
            tracing::debug!(%trace, from, device = %call.key, %shard, "forwarded command");
        }
        if call.epoch > self.router.epoch() && self.router.handle(shard).is_none() {
            // Our map is the stale one; the sender will come again.
            return answer_call(form, answer, Err(CallError::NotLeader { shard, leader: None }));
        }
        #[cfg(feature = "planted")]
        if dropped {
            let reply = ReplyTo::new(move |result| answer_call(form, answer, super::planted::acknowledged(result)));
            return self.router.submit_here(shard, call.key, call.command, reply);
        }
        let reply = ReplyTo::new(move |result| answer_call(form, answer, result));
        self.router.submit_here(shard, call.key, call.command, reply);
    }

    fn method(&self, from: NodeId, body: &[u8], answer: Answer) {
        let Ok(call) = codec::decode::<MethodCall>(body) else {
            return;
        };
        if let Some(trace) = &call.trace {
            tracing::debug!(%trace, from, device = %call.key, method = %call.name, "method call");
        }
        let reply = MethodReply::new(move |result| answer.send(Bytes::from(codec::encode(&result))));
        if call.gateway == self.me {
            self.downlinks.invoke(call, reply);
        } else {
            // Another run of this node held the connection.
            reply.send(Err(MethodError::NotHere));
        }
    }

    fn ask(&self, form: Form, body: &[u8], answer: Answer) {
        let Ok(ask) = codec::decode::<Ask>(body) else { return };
        let service = self.service.clone();
        self.spawn(async move {
            let result: AskResult = ask.answer(&service).await;
            answer.send(Bytes::from(form.encode_told(&result)));
        });
    }
}

fn answer_call(form: Form, answer: Answer, result: CallResult) {
    answer.send(Bytes::from(form.encode_answer(&result)));
}

/// The transport's handler; owns nothing else, so that tests can hand in their own.
pub struct PeerHandler(pub Arc<Peers>);

impl Handler for PeerHandler {
    fn request(&self, from: NodeId, class: Class, kind: u8, body: Bytes, answer: Answer) {
        match (class, kind) {
            (Class::Device, KIND_CALL) => self.0.call(from, Form::First, &body, answer),
            (Class::Device, KIND_CALL_MORE) => self.0.call(from, Form::More, &body, answer),
            (Class::Device, KIND_ASK) => self.0.ask(Form::First, &body, answer),
            (Class::Device | Class::Snapshot, KIND_ASK_MORE) => self.0.ask(Form::More, &body, answer),
            (Class::Device, KIND_METHOD) => self.0.method(from, &body, answer),
            (Class::Control, rpc::KIND_HEARTBEAT) => self.0.heartbeat(from, &body, answer),
            (Class::Append | Class::Control | Class::Snapshot, kind) => {
                if class == Class::Append {
                    self.0.proposals.nudge();
                }
                self.0.raft(from, kind, body, answer)
            }
            _ => tracing::debug!(from, kind, "request of an unknown kind"),
        }
    }

    fn notice(&self, from: NodeId, class: Class, kind: u8, body: Bytes) {
        match (class, kind) {
            (Class::Device, KIND_DOWNLINK) => {
                self.0.downlink_counters.received(from);
                if let Ok(note) = codec::decode::<Downlink>(&body) {
                    if note.gateway == self.0.me {
                        self.0.downlinks.deliver(note);
                    }
                }
            }
            (Class::Device, KIND_TIME) => {
                if let Some(time) = self.0.time.get() {
                    time.told(from, &body);
                }
            }
            (Class::Device, KIND_LEADS) => {
                if let Ok(told) = codec::decode::<Leads>(&body) {
                    self.0.router.told(from, &told.leads);
                    if self.0.downlink_counters.announced(from, told.boot, told.downlinks_sent) {
                        tracing::info!(
                            from,
                            "downlinks to connections here were lost; the gateway asks for them again"
                        );
                        self.0.downlinks.missed(from);
                    }
                }
            }
            (Class::Device, KIND_UNFIT) => {
                if let Ok(unfit) = codec::decode::<Vec<Unfit>>(&body) {
                    self.0.peer_fitness.note(from, self.0.clock.monotonic_ms(), unfit);
                }
            }
            _ => tracing::debug!(from, kind, "notice of an unknown kind"),
        }
    }

    fn peer(&self, peer: NodeId, event: PeerEvent) {
        match event {
            PeerEvent::Connected { boot } => tracing::info!(peer, boot, "connected to a peer"),
            PeerEvent::Lost => tracing::warn!(peer, "a peer is silent: it is paused, cut off or gone"),
            PeerEvent::ProcessGone => tracing::warn!(peer, "the process of a peer has ended"),
        }
        {
            let mut gone = self.0.gone.lock().expect("no holder of this lock panics");
            match event {
                PeerEvent::ProcessGone => gone.insert(peer),
                PeerEvent::Connected { .. } | PeerEvent::Lost => gone.remove(&peer),
            };
        }
        let mut links = self.0.links.lock().expect("no holder of this lock panics");
        match event {
            PeerEvent::Connected { boot } => {
                #[cfg(feature = "planted")]
                self.0.planted.connected(peer);
                links.insert(
                    peer,
                    Link {
                        boot,
                        since_ms: self.0.clock.monotonic_ms(),
                    },
                );
            }
            PeerEvent::Lost => {
                links.remove(&peer);
            }
            PeerEvent::ProcessGone => {
                links.remove(&peer);
                drop(links);
                self.0.router.gone(peer);
                let peers = self.0.clone();
                self.0.spawn(async move { failover::take_over(&peers, peer).await });
            }
        }
    }

    fn epoch(&self) -> u64 {
        self.0.router.epoch()
    }

    fn stranger(&self, stranger: Stranger) {
        let mut latest = self.0.stranger.lock().expect("no holder of this lock panics");
        if latest.is_none_or(|known| known.epoch < stranger.epoch) {
            *latest = Some(stranger);
        }
    }
}
