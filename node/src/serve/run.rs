//! Lifecycle of a node process, from startup to shutdown.

use std::future::Future;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::api::ClusterStartError;
use cluster::env::SystemEnv;
use cluster::fitness::UnhealthyReason;
use cluster::Cluster;
use node_amqp::AmqpServer;
use node_auth::identity::SecurityMode;
use node_auth::tls::{DeviceTrustStore, ServerTls};
use node_backend::KeyWrapping;
use node_backup::BackupService;
use node_base::audit::AuditBuffer;
use node_base::clock::{self, SystemClock};
use node_base::limiter::ShardLimiters;
use node_base::machine_resources::MachineResources;
use node_base::observe::logs;
use node_base::observe::metrics::{names, MetricsExporter};
use node_base::signals;
use node_config::control::Control;
use node_config::{ListenRemote, NodeConfig};
use node_http::{DataServices, HttpConfig, HttpServer};
use node_images::ImageServer;
use node_kafka::KafkaServer;
use node_mqtt::{MqttGateway, Registry};
use node_routes::Routes;
use tracing::{error, info, warn};

use super::listeners::ListenerDependencies;
use super::{
    amqp, backup, bootstrap, data_services, files, first_token, health_monitor, history_sampler, host_file, join,
    kafka, keys, listeners, machine, notify, reload, restart, root_key, routes, tls, ServeError,
};

/// Time beyond the stop deadline after which the process exits anyway.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// Time allowed to notify devices before a restart.
const RESTART_GRACE: Duration = Duration::from_secs(1);

/// How long a starting node waits for all shards to have a leader before it reports that it is serving.
const SERVING_DEADLINE: Duration = Duration::from_secs(10);

pub type ServingCallback = Box<dyn FnOnce(&NodeConfig)>;

/// Lifecycle callbacks for the caller.
#[derive(Default)]
pub struct LifecycleHooks {
    /// Called once, when the node is serving. `/readyz` fails until it returns.
    pub serving: Option<ServingCallback>,
}

/// Runs the node until SIGTERM or SIGINT. Blocks, and owns the actix `System`, logging and metrics of this process.
pub fn run(config: NodeConfig, events: LifecycleHooks) -> Result<(), ServeError> {
    let log = logs::LogConfig {
        format: config.log.format,
        filter: config.log.filter.clone(),
        file: None,
    };
    let log = logs::init(&log).map_err(|error| ServeError::internal("failed to initialize logging", error))?;
    log_panics();
    let result = catch_unwind(AssertUnwindSafe(|| run_logged(config, log, events)))
        .unwrap_or_else(|panic| Err(ServeError::internal("a node component panicked", message(&*panic))));
    let result = match result {
        Err(ServeError::RestartRequired(reason) | ServeError::Start(ClusterStartError::RestartRequired(reason))) => {
            Err(restart::exec(&reason))
        }
        result => result,
    };
    if let Err(error) = &result {
        error!("{} {error}", logs::FATAL_MARK);
    }
    result
}

fn run_logged(config: NodeConfig, log: logs::LogHandle, events: LifecycleHooks) -> Result<(), ServeError> {
    let metrics =
        MetricsExporter::install().map_err(|error| ServeError::internal("failed to initialize metrics", error))?;
    if config.edge.is_some() {
        // A repair rewrites the whole backlog, and never ends if every attempt is stopped early.
        notify::extend_start();
        machine::wait_for_space(&config.node.data_dir);
    }
    // Hold the lock until the process exits: the stores have their own locks, which are released only with the last
    // thread.
    std::mem::forget(machine::claim(&config.node.data_dir)?);
    if config.edge.is_some() {
        log.lines().persist(super::edge::log_file(&config.node.data_dir));
    }
    machine::check_ports(&config.listen)?;
    let resources = MachineResources::detect();
    if let Err(error) = machine::raise_open_files(resources.open_files) {
        warn!(%error, "failed to raise the open file limit");
    }
    log_limits(&config, resources);
    if let (SecurityMode::Production, Some(warning)) = (config.security.mode, node_base::version::build_warning()) {
        warn!("{warning}");
    }
    files::check(&config)?;
    for warning in &config.warnings {
        warn!(%warning, "the configuration is valid but probably not intended");
    }
    let control = Control::new(&config, log);
    actix_rt::System::new().block_on(async {
        reload::handle_sighup(control.clone());
        super::time_zones::watch();
        serve(config, metrics, &control, events).await
    })
}

async fn serve(
    config: NodeConfig,
    metrics: MetricsExporter,
    control: &Arc<Control>,
    events: LifecycleHooks,
) -> Result<(), ServeError> {
    let mut stop = std::pin::pin!(signals::stop_requested());
    let registry = Registry::new();
    let clock = Arc::new(SystemClock::new());
    let starting = async {
        super::kms::unlock(&config).await?;
        let identity = join::resolve_identity(&config).await?;
        let peers = tls::peers(control, identity.id)?;
        let settings = config.cluster_config(identity, peers);
        Ok::<_, ServeError>(Cluster::start(settings, Arc::new(SystemEnv), clock, registry.clone()).await?)
    };
    let cluster = tokio::select! {
        started = starting => started?,
        () = &mut stop => return Ok(()),
    };
    let _exit_guard = cluster.exit_guard();
    clock::set_cluster_clock(cluster.clock());
    cluster.set_device_trace_handler(node_trace::poll);
    let forming = cluster.clone();
    bootstrap::complete(&config, move || !forming.catalog().shards.is_empty());
    host_file::maintain(&config, &cluster);
    cluster.set_trace_source(Arc::new(|| {
        node_base::observe::trace::current().map(|t| t.to_traceparent())
    }));
    if let Err(error) = keys::check_at_start(&config, &cluster).await {
        cluster.shutdown(config.node.stop_deadline).await;
        return Err(error);
    }
    // This is the only call that sets it.
    let _ = control.cluster.set(cluster.clone());
    cluster.report_task_panics();
    watch_memory(&cluster, control);
    node_settings::start(&cluster, control).await;
    let config = control.start().clone();
    if cluster.quarantine().is_none() {
        cluster::services::start(&cluster);
        node_usage::start(&cluster);
        node_slo::start(&cluster);
        node_analytics::models::standing::start(&cluster);
    }
    let authority = tls::authority(control, &cluster);
    let backups = backup::start(&config, &cluster);
    root_key::record_location(&config, &cluster);
    let images = listeners::images(&config, &cluster);
    let is_hook_pending = Arc::new(AtomicBool::new(events.serving.is_some()));
    let mut probed = node_probes::ListenerAccess {
        tls: None,
        amqp: |stream| Box::pin(node_amqp::probe(stream)),
    };
    let listeners = tls::start(control).and_then(|tls| {
        probed.tls.clone_from(&tls);
        start_listeners(
            control,
            &cluster,
            registry,
            (metrics.clone(), backups.clone()),
            (tls.as_ref(), authority, images.clone()),
            is_hook_pending.clone(),
        )
    });
    let (gateway, http, servers) = match listeners {
        Ok((gateway, http, servers)) => (Arc::new(gateway), Arc::new(http), servers),
        Err(error) => {
            cluster.shutdown(config.node.stop_deadline).await;
            return Err(error);
        }
    };
    register_reload_handlers(control, &gateway, &http);
    let server = http.clone();
    node_probes::start(control, &cluster, Arc::new(move || server.oidc()), &probed);
    super::consumer_lag::export(&cluster, metrics.clone());
    history_sampler::start(&cluster, metrics, http.clone());
    let routes = routes::start(control, &cluster, images.clone());
    control.on_reload(move |config| images.apply_settings(&listeners::image_settings(config)));
    health_monitor::watch(control, &cluster, &gateway);
    tls::watch_files(control, &cluster);
    log_listeners(&config, &cluster);
    first_token::create_if_missing(&config, &cluster);
    keys::log_protection(&config);
    super::security::report(control, &cluster);
    notify::ready();
    let serving = log_when_serving(cluster.clone());
    actix_rt::spawn(async move {
        serving.await;
        // The first run of each task and an edge's first connection upstream are part of the startup.
        tokio::time::sleep(Duration::from_secs(3)).await;
        super::startup_pages::release();
    });
    let key_mismatch = keys::watch_root_key(config.clone(), cluster.clone());
    tokio::select! {
        biased;
        // Checked first: corruption may be the cause of the other failures.
        reason = cluster.must_restart() => {
            gateway.shutdown(RESTART_GRACE).await;
            cluster.flush_before_repair().await;
            return Err(ServeError::RestartRequired(reason));
        }
        reason = cluster.fatal() => return Err(ServeError::Fatal(reason)),
        reason = key_mismatch => return Err(ServeError::ConfigMismatch(reason)),
        () = wait_for_stop(stop, &cluster, &config, events, &is_hook_pending) => {}
    }
    notify::stopping();
    servers.stop();
    let deadline = config.node.stop_deadline;
    info!(?deadline, "stopping; a second signal exits immediately");
    tokio::select! {
        () = shut_down(&cluster, &gateway, &http, (backups, routes, deadline)) => info!("stopped"),
        () = tokio::time::sleep(deadline + STOP_GRACE) => warn!("shutdown timed out; exiting anyway"),
        reason = cluster.fatal() => return Err(ServeError::Fatal(reason)),
        () = signals::stop_requested() => {
            warn!("second signal: exiting immediately; no acknowledged data is lost");
            std::process::exit(super::EXIT_FORCED);
        }
    }
    Ok(())
}

/// Interval for checking resident memory.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Interval while less than an eighth of the limit is used.
const LOW_USAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Monitors resident memory until the node stops. Above 7/8 of the limit, idle devices are passivated; above 15/16, new
/// telemetry is rejected.
fn watch_memory(cluster: &Cluster, control: &Control) {
    let limit = Arc::new(AtomicU64::new(u64::MAX));
    let reloaded_limit = limit.clone();
    let startup_bytes_max = control.start().limits.memory_bytes_max;
    control.on_reload(move |config| {
        let bytes_max = config.limits.memory_bytes_max;
        let previous = reloaded_limit.swap(bytes_max, Ordering::Relaxed);
        if bytes_max < previous.min(startup_bytes_max) {
            warn!(
                bytes_max,
                startup_bytes_max,
                "limits.memory_bytes_max was lowered; restart the node to resize the block and device caches"
            );
        }
        metrics::gauge!(names::MEMORY_LIMIT).set(bytes_max as f64);
    });
    cluster.supervise_local("the memory monitor", limit, |cluster, limit| async move {
        let mut pause = MEMORY_CHECK_INTERVAL;
        loop {
            cluster::aligned_tick::sleep(pause).await;
            let (bytes_max, resident) = (
                limit.load(Ordering::Relaxed),
                node_base::observe::process::resident_bytes(),
            );
            cluster.set_memory_pressure(resident > bytes_max / 8 * 7, resident > bytes_max / 16 * 15);
            pause = if resident < bytes_max / 8 {
                LOW_USAGE_CHECK_INTERVAL
            } else {
                MEMORY_CHECK_INTERVAL
            };
        }
    });
}

/// Runs the serving callback, then waits for the stop signal.
async fn wait_for_stop(
    stop: impl Future<Output = ()>,
    cluster: &Cluster,
    config: &NodeConfig,
    events: LifecycleHooks,
    is_hook_pending: &AtomicBool,
) {
    let mut stop = std::pin::pin!(stop);
    if let Some(serving) = events.serving {
        tokio::select! {
            ready = cluster.wait_ready(SERVING_DEADLINE) => {
                if !ready {
                    warn!("some shards have no leader yet");
                }
                serving(config);
                is_hook_pending.store(false, Ordering::Release);
            }
            () = &mut stop => return,
        }
    }
    stop.await;
}

/// Servers for protocols other than MQTT and HTTP, and the services behind them.
struct ProtocolServers {
    kafka: Option<KafkaServer>,
    amqp: Option<AmqpServer>,
    data: Option<DataServices>,
}

impl ProtocolServers {
    /// Stops the servers; their clients reconnect to other nodes.
    fn stop(self) {
        if let Some(kafka) = self.kafka {
            kafka.stop();
        }
        if let Some(amqp) = self.amqp {
            amqp.stop();
        }
        if let Some(services) = &self.data {
            data_services::stop(services);
        }
    }
}

/// Starts the listeners, MQTT first, so that `/readyz` responds only when devices can connect.
fn start_listeners(
    control: &Arc<Control>,
    cluster: &Cluster,
    registry: Arc<Registry>,
    (metrics, backups): (MetricsExporter, Option<Arc<BackupService>>),
    (tls, authority, images): (Option<&Arc<ServerTls>>, DeviceTrustStore, Arc<ImageServer>),
    starting: Arc<AtomicBool>,
) -> Result<(MqttGateway, HttpServer, ProtocolServers), ServeError> {
    let config = control.start();
    let listen = |what, addr| move |source| ServeError::Listen { what, addr, source };
    let limiters = ShardLimiters::new(config.cluster.shards);
    let audit = AuditBuffer::new();
    cluster.supervise_local("the audit flush", audit.clone(), |cluster, audit| {
        audit.run_flush_loop(Arc::new(cluster))
    });
    let registrar = listeners::registrar(config, cluster, audit.clone());
    let edge_trust = super::edge_trust::start(control, cluster, (tls, &authority), (registrar.clone(), audit.clone()));
    let logins = listeners::login_guard(control);
    let dependencies = ListenerDependencies {
        tls,
        registrar: Some(registrar.clone()),
        authority: authority.clone(),
        logins: logins.clone(),
        proxies: listeners::trusted_proxies(control),
    };
    let authenticator = listeners::consumer_authenticator(control, cluster);
    let mqtt = listeners::gateway_config(
        config,
        cluster.policy(),
        registry,
        (limiters.clone(), audit.clone(), images.clone(), authenticator.clone()),
        dependencies,
    );
    // An edge applies its settings from upstream before it accepts messages.
    let data = data_services::start(
        control,
        cluster,
        (backups.clone(), images.clone()),
        (tls, edge_trust),
        (audit.clone(), authenticator.clone()),
    )?;
    let gateway = MqttGateway::start(mqtt, Arc::new(cluster.clone()), cluster.arbiters())
        .map_err(listen("MQTT", config.listen.mqtt))?;
    let servers = ProtocolServers {
        kafka: kafka::start(control, cluster, tls, (audit.clone(), authenticator.clone()))?,
        data,
        amqp: amqp::start(control, tls, (audit.clone(), authenticator), gateway.pipes())?,
    };
    if let Some(amqp) = &servers.amqp {
        gateway.pass_amqp_to(amqp.pipes());
    }
    let settings = HttpConfig {
        limiters,
        audit,
        registrar: Some(registrar),
        starting,
        device_roots: authority,
        logins,
        proxies: listeners::trusted_proxies(control),
        uploads: node_uploads::UploadStore::new(config, cluster),
        origin: backup::origin(config, cluster),
        backups,
        data_services: servers.data.clone(),
        images: Some(images),
        tls: listeners::http_tls(config, tls, gateway.websockets()),
        ..listeners::http_config(config)?
    };
    let (backend, source) = (Arc::new(KeyWrapping(cluster.clone())), Arc::new(cluster.clone()));
    let http = node_http::serve(settings, backend, source, metrics).map_err(listen("HTTP", config.listen.http))?;
    Ok((gateway, http, servers))
}

/// Registers the reload handlers of each component; see [`node_config::keys`].
fn register_reload_handlers(control: &Arc<Control>, gateway: &Arc<MqttGateway>, http: &Arc<HttpServer>) {
    let mqtt = gateway.clone();
    let tables = control.start().storage.open_files_max;
    control.on_reload(move |config| {
        mqtt.set_limits(
            files::budget_beside(tables, config).mqtt,
            config.limits.inflight_bytes_max,
        );
    });
    let server = http.clone();
    control.on_reload(move |config| match listeners::http_config(config) {
        Ok(config) => server.reconfigure(&config),
        Err(error) => warn!(%error, "failed to reconfigure the HTTP server; keeping its previous settings"),
    });
    http.set_control(control.clone());
}

/// Shuts down from the outside in, so that accepted requests complete before the shards stop. The listeners get most of
/// the time, because their clients are waiting for responses.
async fn shut_down(
    cluster: &Cluster,
    gateway: &MqttGateway,
    http: &HttpServer,
    (backups, routes, deadline): (Option<Arc<BackupService>>, Arc<Routes>, Duration),
) {
    let until = Instant::now() + deadline;
    http.announce_stop();
    cluster.health().report(UnhealthyReason::Stopping, Some(String::new()));
    let listener_timeout = deadline * 6 / 10;
    let (gateway_done, http_done, ()) = tokio::join!(
        gateway.shutdown(listener_timeout),
        http.stop(listener_timeout),
        routes.stop(listener_timeout)
    );
    if !(gateway_done && http_done) {
        warn!(
            gateway_done,
            http_done, "connections were closed at the shutdown deadline"
        );
    }
    if tokio::time::timeout(deadline / 5, backup::stop(backups)).await.is_err() {
        info!("timed out uploading the last writes to the backup store; they will be uploaded after the next start");
    }
    cluster.shutdown(until.saturating_duration_since(Instant::now())).await;
}

/// Logs "serving" separately from "listening", because the node may wait a long time in between, for example to confirm
/// an empty disk or for a quorum.
async fn log_when_serving(cluster: Cluster) {
    while !cluster.wait_ready(SERVING_DEADLINE).await {
        info!("waiting until every shard has a leader");
    }
    info!("serving");
}

fn log_listeners(config: &NodeConfig, cluster: &Cluster) {
    if let Some(reason) = cluster.quarantine() {
        let node = cluster.gateway().node;
        let repair = format!("holdfast cluster repair {node}");
        warn!(node, reason, repair, "running in quarantine: no devices, no replicas");
        return;
    }
    info!(
        node = cluster.gateway().node,
        cluster = config.cluster.id,
        mqtt = %config.listen.mqtt,
        http = %config.listen.http,
        peer = %config.listen.peer,
        ws = config.listen.ws.map(tracing::field::display),
        mqtts = config.listen.mqtts.map(tracing::field::display),
        https = config.listen.https.map(tracing::field::display),
        wss = config.listen.wss.map(tracing::field::display),
        kafka = config.listen.kafka.map(tracing::field::display),
        kafkas = config.listen.kafkas.map(tracing::field::display),
        amqp = config.listen.amqp.map(tracing::field::display),
        amqps = config.listen.amqps.map(tracing::field::display),
        postgres = config.listen.postgres.map(tracing::field::display),
        postgres_tls = config.listen.postgres_tls.map(tracing::field::display),
        "listening"
    );
    if config.listen.remote == ListenRemote::All {
        let plain = config.listen.plain().into_iter();
        for (name, address) in plain.filter(|(_, address)| !address.ip().is_loopback()) {
            warn!(listener = name, %address, "this plaintext listener is reachable from other hosts: listen.remote is \"all\"");
        }
    }
    if config.security.mode == SecurityMode::Development {
        warn!("development mode: devices connect without credentials, from this machine only");
    }
}

fn log_limits(config: &NodeConfig, resources: MachineResources) {
    let files = files::allowed();
    let files::DescriptorBudget { mqtt, http, .. } = files::budget(config);
    info!(
        cpus = resources.cpus,
        memory_bytes = resources.memory_bytes,
        files,
        workers = config.node.workers,
        memory_bytes_max = config.limits.memory_bytes_max,
        connections_max = mqtt,
        block_cache_bytes = config.storage.block_cache_bytes,
        compaction_threads = config.storage.compaction_threads,
        open_files_max = config.storage.open_files_max,
        "resource limits"
    );
    if (mqtt, http) != (config.limits.connections_max, config.limits.http_connections_max) {
        warn!(
            files,
            mqtt, http, "the open file limit allows fewer connections than configured; raise `ulimit -n`"
        );
    }
}

/// Logs panics with their location and message.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
        error!(place, thread, message = message(panic.payload()), "panic");
    }));
}

fn message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}
