//! The life of a node process, from start to end.

use std::future::Future;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::api::StartError;
use cluster::fitness::Reason;
use cluster::Cluster;
use node_amqp::AmqpServer;
use node_backup::Service;
use node_base::audit::Desk;
use node_base::backend::KeyWrapping;
use node_base::clock::{self, SystemClock};
use node_base::config::{ListenRemote, NodeConfig};
use node_base::control::Control;
use node_base::gate::Gates;
use node_base::identity::Mode;
use node_base::observe::logs;
use node_base::observe::metrics::{names, Metrics};
use node_base::signals;
use node_base::tls::{Authority, ServerTls};
use node_http::{HttpConfig, HttpServer};
use node_images::Handout;
use node_kafka::KafkaServer;
use node_mqtt::{Gateway, Registry};
use node_routes::Routes;
use tracing::{error, info, warn};

use super::edges::Doors;
use super::{
    amqp, backup, begin, edges, files, first_token, fit, join, kafka, keys, looking_back, machine, notify, reload,
    restart, root_key, routes, tls, ServeError,
};

/// How much longer than its deadline a stop may take before the process just ends.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// How long devices get to hear that a node restarts.
const ANEW_GRACE: Duration = Duration::from_secs(1);

/// How long a new node may take to have a leader for every shard before it says that it serves.
const SERVING_DEADLINE: Duration = Duration::from_secs(10);

pub type Serving = Box<dyn FnOnce(&NodeConfig)>;

/// What the caller wants to hear of.
#[derive(Default)]
pub struct Events {
    /// Called once, when the node serves.
    pub serving: Option<Serving>,
}

/// Runs the node until it is asked to stop (SIGTERM, SIGINT). Blocks; owns the actix `System`, the
/// log and the metrics of this process.
///
/// # Errors
/// It did not start, or a part failed that it cannot go on without.
pub fn run(config: NodeConfig, events: Events) -> Result<(), ServeError> {
    let log = logs::LogConfig {
        format: config.log.format,
        filter: config.log.filter.clone(),
        file: None,
    };
    let log = logs::init(&log).map_err(|error| ServeError::internal("the log cannot be set up", error))?;
    log_panics();
    let ended = catch_unwind(AssertUnwindSafe(|| run_logged(config, log, events)))
        .unwrap_or_else(|panic| Err(ServeError::internal("a part of the node panicked", message(&*panic))));
    let ended = match ended {
        Err(ServeError::BeginAnew(reason) | ServeError::Start(StartError::BeginAnew(reason))) => {
            Err(restart::exec(&reason))
        }
        ended => ended,
    };
    if let Err(error) = &ended {
        error!("{} {error}", logs::FATAL_MARK);
    }
    ended
}

fn run_logged(config: NodeConfig, log: logs::LogHandle, events: Events) -> Result<(), ServeError> {
    let metrics = Metrics::install().map_err(|error| ServeError::internal("metrics cannot be set up", error))?;
    // Held until the kernel has closed everything: the stores keep locks of their own, and are let go
    // of with the last thread only.
    std::mem::forget(machine::claim(&config.node.data_dir)?);
    machine::check_ports(&config.listen)?;
    match machine::raise_open_files() {
        Ok(_) => tell_of_files(&config),
        Err(error) => warn!(%error, "the limit of open files stays as it is"),
    }
    files::check()?;
    for warning in &config.warnings {
        warn!(%warning, "the configuration is accepted, and this is hardly meant");
    }
    let control = Control::new(&config, log);
    actix_rt::System::new().block_on(async {
        reload::follow(control.clone());
        super::time_zones::follow();
        serve(config, metrics, &control, events).await
    })
}

async fn serve(config: NodeConfig, metrics: Metrics, control: &Arc<Control>, events: Events) -> Result<(), ServeError> {
    let mut stop = std::pin::pin!(signals::stop_requested());
    let registry = Registry::new();
    let clock = Arc::new(SystemClock::new());
    let starting = async {
        let who = join::who(&config).await?;
        let peers = tls::peers(control, who.id)?;
        Ok::<_, ServeError>(Cluster::start(config.cluster_config(who, peers), clock, registry.clone()).await?)
    };
    let cluster = tokio::select! {
        started = starting => started?,
        () = &mut stop => return Ok(()),
    };
    clock::go_by(cluster.clock());
    begin::done(&config);
    cluster.set_trace_source(Arc::new(|| {
        node_base::observe::trace::current().map(|t| t.to_traceparent())
    }));
    if let Err(error) = keys::check_at_start(&config, &cluster).await {
        cluster.shutdown(config.node.stop_deadline).await;
        return Err(error);
    }
    // Set once, by this one call.
    let _ = control.cluster.set(cluster.clone());
    watch_memory(cluster.clone(), control);
    if cluster.quarantine().is_none() {
        let arbiter = cluster.arbiters().swap_remove(0);
        let cluster = cluster.clone();
        arbiter.spawn(cluster::restore::run(cluster.clone()));
        arbiter.spawn(cluster::jobs::run(cluster.clone()));
        arbiter.spawn(cluster::rules::run(cluster));
    }
    let authority = tls::authority(control);
    let backups = backup::start(&config, &cluster);
    root_key::tell(&config, &cluster);
    let images = edges::images(&config, &cluster);
    let doors = tls::start(control).and_then(|tls| {
        edges(
            control,
            &cluster,
            registry,
            (metrics.clone(), backups.clone()),
            (tls.as_ref(), authority, images.clone()),
        )
    });
    let (gateway, http, back_ends) = match doors {
        Ok((gateway, http, back_ends)) => (Arc::new(gateway), Arc::new(http), back_ends),
        Err(error) => {
            cluster.shutdown(config.node.stop_deadline).await;
            return Err(error);
        }
    };
    take_over(control, &cluster, &gateway, &http);
    super::consumer_lag::export(cluster.clone(), metrics.clone());
    looking_back::keep(cluster.clone(), metrics, http.clone());
    let routes = routes::start(control, &cluster, images.clone());
    control.on_reload(move |config| images.set(&config.artifacts));
    fit::watch(control, &cluster, &gateway);
    announce(&config, &cluster);
    first_token::make_if_there_is_none(&config, &cluster);
    keys::tell(&config);
    notify::ready();
    actix_rt::spawn(say_when_serving(cluster.clone()));
    let unfit = keys::unfit(config.clone(), cluster.clone());
    tokio::select! {
        biased;
        // First: what damage breaks is broken because of it.
        reason = cluster.must_restart() => {
            gateway.shutdown(ANEW_GRACE).await;
            return Err(ServeError::BeginAnew(reason));
        }
        reason = cluster.fatal() => return Err(ServeError::Fatal(reason)),
        reason = unfit => return Err(ServeError::Unfit(reason)),
        () = stopped(stop, &cluster, &config, events) => {}
    }
    notify::stopping();
    back_ends.stop();
    let deadline = config.node.stop_deadline;
    info!(?deadline, "stopping; a second signal ends at once");
    tokio::select! {
        () = end(&cluster, &gateway, &http, (backups, routes, deadline)) => info!("stopped"),
        () = tokio::time::sleep(deadline + STOP_GRACE) => warn!("not everything stopped in time; ending anyway"),
        reason = cluster.fatal() => return Err(ServeError::Fatal(reason)),
        () = signals::stop_requested() => {
            warn!("second signal: ending at once; nothing acknowledged is lost");
            std::process::exit(super::EXIT_FORCED);
        }
    }
    Ok(())
}

/// How often the resident memory is looked at.
const MEMORY_LOOK: Duration = Duration::from_millis(200);
/// The same while less than an eighth is used.
const AMPLE_MEMORY_LOOK: Duration = Duration::from_secs(1);

/// Looks at the resident memory for as long as the node runs. At seven eighths of what it may be,
/// idle devices leave memory; at fifteen sixteenths new telemetry is refused until it is less.
fn watch_memory(cluster: Cluster, control: &Control) {
    let bound = Arc::new(AtomicU64::new(u64::MAX));
    let taken = bound.clone();
    control.on_reload(move |config| {
        let bytes_max = config.limits.memory_bytes_max;
        taken.store(bytes_max, Ordering::Relaxed);
        metrics::gauge!(names::MEMORY_LIMIT).set(bytes_max as f64);
    });
    actix_rt::spawn(async move {
        let mut pause = MEMORY_LOOK;
        loop {
            cluster::grid::sleep(pause).await;
            let (bytes_max, resident) = (
                bound.load(Ordering::Relaxed),
                node_base::observe::process::resident_bytes(),
            );
            cluster.set_memory_pressure(resident > bytes_max / 8 * 7, resident > bytes_max / 16 * 15);
            pause = if resident < bytes_max / 8 {
                AMPLE_MEMORY_LOOK
            } else {
                MEMORY_LOOK
            };
        }
    });
}

/// Tells of a node that serves, then waits until it is to stop.
async fn stopped(stop: impl Future<Output = ()>, cluster: &Cluster, config: &NodeConfig, events: Events) {
    let mut stop = std::pin::pin!(stop);
    if let Some(serving) = events.serving {
        tokio::select! {
            ready = cluster.wait_ready(SERVING_DEADLINE) => {
                if !ready {
                    warn!("some shards have no leader yet");
                }
                serving(config);
            }
            () = &mut stop => return,
        }
    }
    stop.await;
}

/// What other protocols than MQTT and HTTP are spoken by.
struct BackEnds {
    kafka: Option<KafkaServer>,
    amqp: Option<AmqpServer>,
}

impl BackEnds {
    /// Their clients go on at other nodes.
    fn stop(self) {
        if let Some(kafka) = self.kafka {
            kafka.stop();
        }
        if let Some(amqp) = self.amqp {
            amqp.stop();
        }
    }
}

/// Opens the doors, devices first: `/readyz` is only asked of a node that could take them.
fn edges(
    control: &Control,
    cluster: &Cluster,
    registry: Arc<Registry>,
    (metrics, backups): (Metrics, Option<Arc<Service>>),
    (tls, authority, images): (Option<&Arc<ServerTls>>, Authority, Arc<Handout>),
) -> Result<(Gateway, HttpServer, BackEnds), ServeError> {
    let config = control.start();
    let listen = |what, addr| move |source| ServeError::Listen { what, addr, source };
    let gates = Gates::new(config.cluster.shards);
    let desk = Desk::new();
    tokio::spawn(desk.clone().keep_writing(Arc::new(cluster.clone())));
    let registrar = Some(edges::registrar(config, cluster, desk.clone()));
    let doors = Doors {
        tls,
        registrar: registrar.clone(),
        authority,
    };
    let door = edges::readers(control, cluster);
    let mqtt = edges::gateway_config(
        config,
        cluster.policy(),
        registry,
        (gates.clone(), desk.clone(), images.clone(), door.clone()),
        doors,
    );
    let gateway = Gateway::start(mqtt, Arc::new(cluster.clone()), cluster.arbiters())
        .map_err(listen("MQTT", config.listen.mqtt))?;
    let back_ends = BackEnds {
        kafka: kafka::start(control, cluster, tls, (desk.clone(), door.clone()))?,
        amqp: amqp::start(control, tls, (desk.clone(), door), gateway.pipes())?,
    };
    if let Some(amqp) = &back_ends.amqp {
        gateway.pass_amqp_to(amqp.pipes());
    }
    let settings = HttpConfig {
        gates,
        desk,
        registrar,
        origin: backup::origin(config, cluster),
        backups,
        images: Some(images),
        tls: edges::http_tls(config, tls, gateway.websockets()),
        ..edges::http_config(config)?
    };
    let (backend, source) = (Arc::new(KeyWrapping(cluster.clone())), Arc::new(cluster.clone()));
    let http = node_http::serve(settings, backend, source, metrics).map_err(listen("HTTP", config.listen.http))?;
    Ok((gateway, http, back_ends))
}

/// What each part takes from a configuration that is read again; see `config::settings::RELOADABLE`.
fn take_over(control: &Arc<Control>, cluster: &Cluster, gateway: &Arc<Gateway>, http: &Arc<HttpServer>) {
    let policy = cluster.policy();
    let start = policy.get();
    control.on_reload(move |config| policy.set(config.reloaded_policy(&start)));
    let mqtt = gateway.clone();
    control.on_reload(move |config| {
        mqtt.set_bounds(files::share(config).mqtt, config.limits.inflight_bytes_max);
    });
    let server = http.clone();
    control.on_reload(move |config| match edges::http_config(config) {
        Ok(config) => server.reconfigure(&config),
        Err(error) => warn!(%error, "the HTTP server goes on with its former settings"),
    });
    http.set_control(control.clone());
}

/// From the outside in: whoever was let in is answered before the shards go. The doors get the
/// larger part of the time, because everything that waits there was promised an answer.
async fn end(
    cluster: &Cluster,
    gateway: &Gateway,
    http: &HttpServer,
    (backups, routes, deadline): (Option<Arc<Service>>, Arc<Routes>, Duration),
) {
    let until = Instant::now() + deadline;
    http.announce_stop();
    cluster.fitness().note(Reason::Stopping, Some(String::new()));
    let doors = deadline * 6 / 10;
    let (gateway_done, http_done, ()) = tokio::join!(gateway.shutdown(doors), http.stop(doors), routes.stop(doors));
    if !(gateway_done && http_done) {
        warn!(gateway_done, http_done, "connections were cut at the deadline");
    }
    if tokio::time::timeout(deadline / 5, backup::stop(backups)).await.is_err() {
        info!("the backup's depot does not take the last writes; they are sent after the next start");
    }
    cluster.shutdown(until.saturating_duration_since(Instant::now())).await;
}

/// An empty disk that must be confirmed, or too few nodes: between listening and serving a lot may
/// happen, so that it is not called the same.
async fn say_when_serving(cluster: Cluster) {
    while !cluster.wait_ready(SERVING_DEADLINE).await {
        info!("waiting until every shard has a leader");
    }
    info!("serving");
}

fn announce(config: &NodeConfig, cluster: &Cluster) {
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
        "listening"
    );
    if config.listen.remote == ListenRemote::All {
        let plain = config.listen.plain().into_iter();
        for (name, address) in plain.filter(|(_, address)| !address.ip().is_loopback()) {
            warn!(listener = name, %address, "others can reach this listener and read along: listen.remote is \"all\"");
        }
    }
    if config.security.mode == Mode::Development {
        warn!("development mode: devices connect without credentials, from this machine only");
    }
}

fn tell_of_files(config: &NodeConfig) {
    let (files, share) = (files::allowed(), files::share(config));
    let (mqtt, http) = (share.mqtt, share.http);
    if (mqtt, http) == (config.limits.connections_max, config.limits.http_connections_max) {
        return info!(files, "open files allowed");
    }
    warn!(
        files,
        mqtt, http, "open files allow fewer connections than the configuration; raise `ulimit -n`"
    );
}

/// A panic is a bug; its place and message go to the log like everything else.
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
