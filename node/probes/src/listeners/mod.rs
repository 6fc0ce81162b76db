//! Connects and publishes through each of this node's listeners for devices, while an `ingest` SLO exists
//! (`docs/internals/adr/0148`). It dials only the addresses on which this process listens.

mod protocols;
mod tls;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cluster::slo::{add_probe_source, ProbeSubject};
use cluster::Cluster;
use futures::future::LocalBoxFuture;
use node_api::dependencies::DependencyState;
use node_auth::proxy::ProxyNetworks;
use node_auth::tls::{take_failed_handshakes, ServerTls};
use node_base::observe::metrics::names;
use node_config::Listen;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout, Instant};

use crate::monitor::{DependencyMonitor, DependencyOutcome, DependencyProbe};

const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(3);

pub trait ProbeStream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> ProbeStream for S {}

/// Signs in and sends one message on an established connection.
pub type ProbeClient = fn(Box<dyn ProbeStream>) -> LocalBoxFuture<'static, io::Result<()>>;

/// What the probe needs from the components that own the listeners.
#[derive(Clone)]
pub struct ListenerAccess {
    pub tls: Option<Arc<ServerTls>>,
    pub amqp: ProbeClient,
}

#[derive(Clone)]
struct ProbedListener {
    /// Its key in `[listen]`.
    name: &'static str,
    address: SocketAddr,
    tls: Option<Arc<ServerTls>>,
    client: ProbeClient,
}

#[derive(Clone)]
pub struct ListenerProbe {
    cluster: Cluster,
    listeners: Vec<ProbedListener>,
    /// The sources that must send a PROXY header.
    proxies: watch::Receiver<ProxyNetworks>,
}

impl ListenerProbe {
    pub fn new(
        cluster: Cluster,
        listen: &Listen,
        access: &ListenerAccess,
        proxies: watch::Receiver<ProxyNetworks>,
    ) -> Self {
        let all: [(&str, Option<SocketAddr>, bool, ProbeClient); 8] = [
            ("mqtt", Some(listen.mqtt), false, protocols::mqtt),
            ("mqtts", listen.mqtts, true, protocols::mqtt),
            ("ws", listen.ws, false, protocols::websocket),
            ("wss", listen.wss, true, protocols::websocket),
            ("http", Some(listen.http), false, protocols::http),
            ("https", listen.https, true, protocols::http),
            ("amqp", listen.amqp, false, access.amqp),
            ("amqps", listen.amqps, true, access.amqp),
        ];
        let listeners = all.into_iter().filter_map(|(name, address, is_tls, client)| {
            Some(ProbedListener {
                name,
                address: dialled(address.filter(|it| it.port() != 0)?),
                tls: if is_tls { Some(access.tls.clone()?) } else { None },
                client,
            })
        });
        Self {
            cluster,
            listeners: listeners.collect(),
            proxies,
        }
    }

    /// Starts and stops the probe with the first and the last `ingest` SLO. Never returns.
    pub async fn follow_slos(&self, monitor: &DependencyMonitor) {
        let mut has_slo = self.cluster.meters().probes.has_ingest_slo.subscribe();
        while has_slo.changed().await.is_ok() {
            for listener in &self.listeners {
                take_failed_handshakes(listener.name);
            }
            monitor.request_probes();
            if !*has_slo.borrow_and_update() {
                self.forget();
            }
        }
    }

    fn forget(&self) {
        let probes = &self.cluster.meters().probes;
        probes.forget(|subject| matches!(subject, ProbeSubject::Listener(_)));
        for listener in &self.listeners {
            metrics::gauge!(names::LISTENER_UP, "listener" => listener.name).set(f64::NAN);
        }
    }

    async fn publish(&self, listener: &ProbedListener) -> io::Result<()> {
        let ProbedListener { name, address, .. } = *listener;
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        let mut source = address;
        source.set_port(0);
        socket.bind(source)?;
        let source = socket.local_addr()?;
        add_probe_source(source);
        let mut stream = socket.connect(address).await?;
        stream.set_nodelay(true)?;
        let is_proxied = self.proxies.borrow().applies(name, source.ip());
        if is_proxied {
            let family = if address.is_ipv4() { "TCP4" } else { "TCP6" };
            let (ip, from, to) = (address.ip(), source.port(), address.port());
            let header = format!("PROXY {family} {ip} {ip} {from} {to}\r\n");
            stream.write_all(header.as_bytes()).await?;
        }
        let stream: Box<dyn ProbeStream> = match &listener.tls {
            Some(server) => Box::new(tls::connect(server, stream).await?),
            None => Box::new(stream),
        };
        (listener.client)(stream).await
    }
}

impl DependencyProbe for ListenerProbe {
    fn is_configured(&self) -> bool {
        self.cluster.has_ingest_slo()
    }

    async fn probe(&mut self) -> DependencyOutcome {
        let (probes, mut failures) = (&self.cluster.meters().probes, Vec::new());
        for listener in &self.listeners {
            let started = Instant::now();
            let result = timeout(TIMEOUT, self.publish(listener)).await;
            let error = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).err();
            metrics::gauge!(names::LISTENER_UP, "listener" => listener.name).set(f64::from(error.is_none()));
            // The probe of the shards measures their outage more precisely.
            let is_down = error.is_some() && probes.healthy_target(self.cluster.shard_map()).is_some();
            probes.record(
                ProbeSubject::Listener(listener.name.to_owned()),
                started,
                is_down.into(),
            );
            // While the probe accepts the certificate, a failed handshake is the client's fault.
            let handshakes = take_failed_handshakes(listener.name);
            if handshakes > 0 && error.as_ref().is_some_and(is_tls_error) {
                self.cluster.count_failed_handshakes(listener.name, handshakes);
            }
            failures.extend(error.map(|error| describe(listener, &error)));
        }
        if !self.is_configured() {
            self.forget();
        }
        if failures.is_empty() {
            let names: Vec<_> = self.listeners.iter().map(|it| it.name).collect();
            DependencyOutcome::new(DependencyState::Ok, format!("published through {}", names.join(", ")))
        } else if self.cluster.draining() {
            DependencyOutcome::new(DependencyState::Ok, "the node is drained, and turns devices away")
        } else {
            DependencyOutcome::new(DependencyState::Failed, failures.join("; "))
        }
    }

    async fn wait(&self) {
        sleep(INTERVAL).await;
    }
}

fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|it| it.is::<rustls::Error>())
}

fn describe(listener: &ProbedListener, error: &io::Error) -> String {
    let ProbedListener { name, address, .. } = listener;
    match error.kind() {
        io::ErrorKind::UnexpectedEof => format!("{name} ({address}): the connection was closed"),
        _ => format!("{name} ({address}): {error}"),
    }
}

/// A listener on all addresses is reached through the loopback address.
fn dialled(mut address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(_) if address.ip().is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) if address.ip().is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    address
}
