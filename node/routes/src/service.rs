//! Supervises routes: watches their definitions, their destinations and the shards that this node leads. It runs on its
//! own thread, so that a slow destination does not delay devices or API requests.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_rt::Arbiter;
use actors::id::{ShardId, ShardMap, TenantId};
use actors::level::Level;
use cluster::catalog::{CatalogLimits, DefinitionKey, DefinitionKind, Tenants};
use cluster::task_panics::report_panic;
use cluster::{aligned_tick, Cluster};
use futures::FutureExt as _;
use node_backend::Backend;
use node_config::destinations::{Destination, Destinations};
use tokio::sync::{oneshot, watch, Notify};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::dead_letters::{self, PendingReplays};
use super::limiter::{RouteCapacity, RouteLimiter};
use super::notifications;
use super::route::{ActiveRoute, RouteMetrics};
use super::sink::{RouteIdentity, SinkFactory};
use super::worker::{self, LedShards};
use crate::definition::{ParsedRoute, RouteOwner};

/// Documents from another stamp can exceed the limit that is checked on creation.
const ROUTES_MAX: usize = CatalogLimits::at(Level::MAX_SUPPORTED).routes_max;
/// Routes run at a lower priority than device traffic.
const NICE: i32 = 10;
/// Interval between checks of definitions and leadership.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The check interval while no route is running.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct RoutesConfig {
    /// Distinguishes this cluster's requests from another cluster's.
    pub cluster_id: String,
    pub backend: Arc<dyn Backend>,
    /// Creates links for the firmware that rules install.
    pub links: notifications::ImageLinkFactory,
}

/// All routes of this node. Stop them with [`Self::stop`].
pub struct Routes {
    arbiter: Arbiter,
    stop: CancellationToken,
    finished: Mutex<Option<oneshot::Receiver<()>>>,
    destinations: watch::Sender<Arc<Destinations>>,
}

impl Routes {
    pub fn start(cluster: &Cluster, config: RoutesConfig) -> Self {
        let (stop, arbiter) = (CancellationToken::new(), Arbiter::new());
        let (destinations, known) = watch::channel(Arc::default());
        let (end, finished) = oneshot::channel();
        let stopped = stop.clone();
        let scheduler = notifications::NotificationScheduler {
            backend: config.backend.clone(),
            destinations: known.clone(),
            links: config.links.clone(),
        };
        let scheduler_stop = stop.clone();
        cluster.supervise(&arbiter.handle(), "the notification scheduler", move || {
            // It ends only on request, which the supervisor must not count as a failure.
            notifications::run(scheduler.clone(), scheduler_stop.clone()).then(|()| pending::<()>())
        });
        arbiter.spawn(async move {
            // Affects only this thread.
            if let Err(error) = rustix::process::nice(NICE) {
                warn!(%error, "failed to lower the priority of the routes thread");
            }
            let reconciler = actix_rt::spawn(report_panic("the route reconciler", supervise(config, known, stopped)));
            let _ = reconciler.await;
            let _ = end.send(());
        });
        Self {
            arbiter,
            stop,
            finished: Mutex::new(Some(finished)),
            destinations,
        }
    }

    /// Routes whose destination has changed restart with it at their current offsets.
    pub fn set(&self, destinations: &Destinations) {
        self.destinations.send_replace(Arc::new(destinations.clone()));
    }

    /// Waits for batches in flight and commits each route's offsets.
    pub async fn stop(&self, deadline: Duration) {
        self.stop.cancel();
        let finished = self.finished.lock().expect("no holder of this lock panics").take();
        if let Some(finished) = finished {
            let _ = timeout(deadline, finished).await;
        }
        self.arbiter.stop();
    }
}

/// The configuration that a route worker was started with.
#[derive(PartialEq)]
struct RouteWorkerSpec {
    revision: u64,
    /// The destination, or why it is unavailable.
    destination: Result<Arc<Destination>, String>,
}

struct RunningRoute {
    route: Rc<ActiveRoute>,
    spec: RouteWorkerSpec,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

struct RouteSupervisor {
    config: RoutesConfig,
    me: RouteOwner,
    capacity: RouteCapacity,
    replays: PendingReplays,
    route_count: Rc<Cell<usize>>,
    led: watch::Sender<LedShards>,
    running: BTreeMap<DefinitionKey, RunningRoute>,
    /// The definitions version, tenants and destinations that all workers have converged to.
    converged: Option<(u64, Arc<Tenants>, Arc<Destinations>)>,
}

async fn supervise(config: RoutesConfig, destinations: watch::Receiver<Arc<Destinations>>, stop: CancellationToken) {
    let mut supervisor = RouteSupervisor {
        me: RouteOwner {
            node: config.backend.node(),
            run: rand::random(),
        },
        capacity: RouteCapacity::new(&config.backend.tenants()),
        replays: PendingReplays::default(),
        route_count: Rc::default(),
        led: watch::channel(LedShards::default()).0,
        running: BTreeMap::new(),
        converged: None,
        config,
    };
    let monitor = dead_letters::monitor(supervisor.config.backend.clone(), supervisor.replays.clone());
    let monitor = tokio::task::spawn_local(report_panic("the dead-letter monitor", monitor));
    loop {
        supervisor.reconcile(&destinations.borrow().clone());
        supervisor.wake_for_replays();
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = aligned_tick::sleep(if supervisor.running.is_empty() { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }) => {}
        }
    }
    monitor.abort();
    supervisor.running.values().for_each(|running| running.stop.cancel());
    for (_, running) in supervisor.running {
        let _ = running.task.await;
    }
}

impl RouteSupervisor {
    fn reconcile(&mut self, destinations: &Arc<Destinations>) {
        let backend = self.config.backend.clone();
        // A node that has not caught up may still know a route that was deleted long ago.
        if !backend.serves_devices() || !backend.has_feeds() || backend.quarantine().is_some() {
            // Running routes release their shards to the nodes that take them over.
            self.led.send_if_modified(|led| !std::mem::take(led).is_empty());
            return;
        }
        if backend.rules().restore().is_paused() {
            return;
        }
        let (definitions, tenants) = (backend.definitions(), backend.tenants().borrow().clone());
        let is_converged = self.converged.as_ref().is_some_and(|(version, former, known)| {
            *version == definitions.version && Arc::ptr_eq(former, &tenants) && Arc::ptr_eq(known, destinations)
        });
        if is_converged && self.running.is_empty() {
            return;
        }
        let me = Some(backend.node());
        let shards = ShardMap::new(backend.shard_count()).shards();
        let led: BTreeSet<ShardId> = shards.filter(|shard| backend.leader(*shard) == me).collect();
        self.led.send_if_modified(|known| {
            let has_changed = **known != led;
            if has_changed {
                *known = Rc::new(led);
            }
            has_changed
        });
        if is_converged {
            return;
        }
        let mut desired = BTreeMap::new();
        let all = definitions.list_all::<ParsedRoute>().take(ROUTES_MAX);
        for stored in all.filter(|stored| tenants.is_active(stored.tenant)) {
            let Some(route) = stored.read_or_skip() else { continue };
            let tenant = name_of(&tenants, stored.tenant);
            let spec = RouteWorkerSpec {
                revision: stored.record.revision,
                destination: destination(&route.definition.to, tenant, destinations, &self.me),
            };
            desired.insert(stored.key(), (spec, route));
        }
        self.route_count.set(desired.len());
        for (key, running) in &self.running {
            if desired.get(key).is_none_or(|(spec, _)| *spec != running.spec) {
                running.stop.cancel();
            }
        }
        self.running.retain(|_, running| !running.task.is_finished());
        let is_stopping = self.running.values().any(|running| running.stop.is_cancelled());
        self.converged = (!is_stopping).then(|| (definitions.version, tenants.clone(), destinations.clone()));
        for (key, (spec, route)) in desired {
            if !self.running.contains_key(&key) {
                self.start(key, spec, route, &tenants);
            }
        }
    }

    fn wake_for_replays(&self) {
        for (tenant, name) in self.replays.borrow().keys() {
            if let Some(running) = self.running.get(&(*tenant, DefinitionKind::Route, name.clone())) {
                running.route.wake.notify_one();
            }
        }
    }

    fn start(&mut self, key: DefinitionKey, spec: RouteWorkerSpec, parsed: ParsedRoute, tenants: &Tenants) {
        let defined = parsed.definition;
        let (tenant, _, name) = key.clone();
        let identity = RouteIdentity {
            cluster: self.config.cluster_id.clone(),
            route: name.clone(),
            revision: spec.revision,
        };
        let backend = self.config.backend.clone();
        let route = Rc::new(ActiveRoute {
            tenant,
            metrics: RouteMetrics::new(name_of(tenants, tenant), &name),
            name,
            revision: spec.revision,
            topic: parsed.topic,
            condition: parsed.condition,
            start_at: defined.from,
            to: defined.to.clone(),
            sink_factory: match &spec.destination {
                Ok(destination) => SinkFactory::new(destination.clone(), identity).with_body(defined.body.as_deref()),
                Err(reason) => SinkFactory::Invalid(reason.clone()),
            },
            limiter: RouteLimiter::new(self.capacity.clone(), tenant),
            backend,
            offsets: Default::default(),
            idle: Default::default(),
            accepted_at: Default::default(),
            is_rejecting: Default::default(),
            replays: self.replays.clone(),
            route_count: self.route_count.clone(),
            wake: Notify::new(),
        });
        let stop = CancellationToken::new();
        let run = worker::run(route.clone(), self.me, self.led.subscribe(), stop.clone());
        let task = tokio::task::spawn_local(report_panic("the route worker", run));
        self.running.insert(
            key,
            RunningRoute {
                route,
                spec,
                stop,
                task,
            },
        );
    }
}

fn name_of(tenants: &Tenants, tenant: TenantId) -> &str {
    tenants.get(tenant).map_or("?", |tenant| &tenant.name)
}

fn destination(name: &str, tenant: &str, all: &Destinations, me: &RouteOwner) -> Result<Arc<Destination>, String> {
    let found = all.get(name);
    let found = found.ok_or_else(|| format!("the configuration of node {} has no destination {name}", me.node))?;
    if found.allows_tenant(tenant) {
        Ok(found.clone())
    } else {
        Err(format!(
            "on node {} the destination {name} is not available to this tenant",
            me.node
        ))
    }
}
