//! HTTP server lifecycle: listening sockets, workers, limits and graceful shutdown.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use actix_web::dev::ServerHandle;
use actix_web::web;
use cluster::api::ClusterStatus;
use cluster::task_panics::report_panic;
use node_backend::Backend;
use node_base::clock::now;
use node_base::observe::metrics::MetricsExporter;
use node_config::control::Control;
use node_live::source::LiveSource;

use super::cluster::health_issues;
use super::config::HttpConfig;
use super::connection_share::ConnectionShares;
use super::context::HttpAppState;
use super::events::LiveEdge;
use super::health_tracker::HealthIssueTracker;
use super::reloadable::ReloadableSettings;
use super::response_budget::ResponseBudget;
use super::session::SignInLinks;
use super::worker;

/// Length of the accept queue.
const BACKLOG: i32 = 1024;
/// Socket send buffer size (the kernel doubles this value).
const SEND_BUFFER_BYTES: usize = 128 * 1024;
/// Interval for draining histograms, which otherwise grow while `/metrics` is not scraped.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// A running server. Dropping the handle does not stop it; call [`HttpServer::stop`].
pub struct HttpServer {
    addr: SocketAddr,
    handle: ServerHandle,
    app: web::Data<HttpAppState>,
    upkeep: tokio::task::AbortHandle,
}

/// Binds the listeners and starts serving on dedicated worker threads.
pub fn serve(
    config: HttpConfig,
    backend: Arc<dyn Backend>,
    source: Arc<dyn LiveSource>,
    metrics: MetricsExporter,
) -> io::Result<HttpServer> {
    config
        .check()
        .map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))?;
    let listener = listen(&config, config.listen)?;
    let addr = listener.local_addr()?;
    let secure = config.tls.as_ref().map(|tls| listen(&config, tls.listen)).transpose()?;
    let tls_addr = secure.as_ref().map(std::net::TcpListener::local_addr).transpose()?;
    let events = LiveEdge::start(source, config.event_subscribers_max);
    let app = web::Data::new(HttpAppState {
        live: ReloadableSettings::new(&config),
        control: std::sync::OnceLock::new(),
        config: config.clone(),
        response_budget: ResponseBudget::new(config.response_bytes_max, backend.tenants()),
        connections: ConnectionShares::new(config.connections_max, backend.tenants()),
        backend,
        events,
        metrics,
        links: SignInLinks::default(),
        rate_limiter: Default::default(),
        backlogs: Default::default(),
        enrollment_counts: Default::default(),
        unpublished_files: node_settings::UnpublishedFileTracker::default(),
        import_near_quota: tokio::sync::Mutex::default(),
        since: HealthIssueTracker::default(),
        stopping: AtomicBool::new(false),
        shard_count: tokio::sync::OnceCell::new(),
    });
    let upkeep = tokio::spawn(report_panic("the metrics upkeep", run_metrics_upkeep(app.clone()))).abort_handle();
    let server = worker::server(&config, &app, listener, secure).inspect_err(|_| upkeep.abort())?;
    let handle = server.handle();
    tokio::spawn(report_panic("the HTTP server", async move {
        if let Err(error) = server.await {
            tracing::error!(%error, "http server failed");
        }
    }));
    tracing::info!(%addr, tls = tls_addr.map(tracing::field::display), "HTTP listener started");
    Ok(HttpServer {
        addr,
        handle,
        app,
        upkeep,
    })
}

/// Creates a listener. Accepted connections inherit its socket options.
fn listen(config: &HttpConfig, address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let domain = socket2::Domain::for_address(address);
    let socket = socket2::Socket::new(domain, socket2::Type::STREAM, Some(socket2::Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    // actix has no timeout for a client that does not read its response, so use the TCP user timeout to close such
    // connections.
    socket.set_tcp_user_timeout(Some(config.slow_reader_timeout))?;
    socket.set_send_buffer_size(SEND_BUFFER_BYTES)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

async fn run_metrics_upkeep(app: web::Data<HttpAppState>) {
    let mut ticks = tokio::time::interval(UPKEEP_INTERVAL);
    loop {
        ticks.tick().await;
        app.metrics.upkeep();
        drop_series_of_deleted_tenants(&app);
    }
}

pub(crate) fn drop_series_of_deleted_tenants(app: &HttpAppState) {
    // An edge labels its series with the tenant that it has upstream.
    let services = app.config.data_services.as_ref();
    if services.is_none_or(|it| it.edges.uplink.is_none()) {
        let tenants = app.backend.tenants().borrow().clone();
        // Series of the cluster itself have a label that is not a tenant's name.
        let keeps = |name: &str| tenants.by_name(name).is_some() || !cluster::catalog::tenants::is_valid_name(name);
        app.metrics.retain_tenants(&keeps);
    }
}

impl HttpServer {
    /// The bound address, including the assigned port.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
    /// Enables `/api/v1/node` and configuration reloads.
    pub fn set_control(&self, control: Arc<Control>) {
        // Called once per process; later calls are ignored.
        if self.app.control.set(control.clone()).is_ok() {
            crate::node_control::serve_peers(self.app.clone(), control);
        }
    }

    /// The identity provider that sign-ins currently use.
    pub fn oidc(&self) -> Option<Arc<crate::OidcProvider>> {
        self.app.live.oidc()
    }

    /// Applies the token, body size limit and timeout from `config`. All other settings are fixed at startup.
    pub fn reconfigure(&self, config: &HttpConfig) {
        self.app.live.set(config);
    }

    /// Records the current health issues, so that later requests can report when each one started.
    pub fn track_health_issues(&self, status: &ClusterStatus) {
        self.app.since.set_start_times(&mut health_issues(status), now());
        if let Some(snapshot) = crate::settings::available_snapshot(&self.app) {
            self.app.unpublished_files.observe(&snapshot, now());
        }
    }

    /// Makes `/readyz` fail while requests are still served.
    pub fn announce_stop(&self) {
        self.app.stopping.store(true, Ordering::Relaxed);
    }

    /// Stops accepting connections and waits for in-flight requests. Returns whether all of them finished within
    /// `deadline` (at most `HttpConfig::stop_timeout`).
    pub async fn stop(&self, deadline: Duration) -> bool {
        self.announce_stop();
        let until = tokio::time::Instant::now() + deadline;
        self.app.events.end_watches(deadline).await;
        let deadline = until.saturating_duration_since(tokio::time::Instant::now());
        let graceful = tokio::time::timeout(deadline, self.handle.stop(true)).await.is_ok();
        if !graceful {
            tracing::warn!(?deadline, "http requests were still in flight at the deadline");
        }
        self.upkeep.abort();
        self.app.events.stop();
        graceful
    }
}
