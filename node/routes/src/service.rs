//! Follows which routes are defined, where they lead, and which shards this node leads. On a thread of its own: a slow
//! destination holds up no device and no request.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_rt::Arbiter;
use actors::id::{ShardId, TenantId};
use cluster::catalog::{DefinitionKey, DefinitionKind, Tenants};
use cluster::grid;
use node_base::backend::Backend;
use node_base::destinations::{Destination, Destinations};
use node_base::route::{Carrier as Me, Route as Defined, ROUTES_MAX};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::courier::{self, Led};
use super::dead_letters::{self, PendingReplays};
use super::notices;
use super::outlet::{Naming, Way};
use super::route::{Figures, Route};
use super::turn::{Room, Turns};

/// Whoever is written to waits for devices.
const NICE: i32 = 10;
/// Between looks at what is defined and who leads.
const LOOK: Duration = Duration::from_millis(200);
/// The same while there is no route.
const IDLE_LOOK: Duration = Duration::from_millis(500);

pub struct RoutesConfig {
    /// Tells this cluster's requests from another one's.
    pub cluster_id: String,
    pub backend: Arc<dyn Backend>,
    /// For firmware that rules have installed.
    pub links: notices::Links,
}

/// All routes of this node. End them with [`Self::stop`].
pub struct Routes {
    arbiter: Arbiter,
    stop: CancellationToken,
    ended: Mutex<Option<oneshot::Receiver<()>>>,
    destinations: watch::Sender<Arc<Destinations>>,
}

impl Routes {
    pub fn start(config: RoutesConfig) -> Self {
        let (stop, arbiter) = (CancellationToken::new(), Arbiter::new());
        let (destinations, known) = watch::channel(Arc::default());
        let (end, ended) = oneshot::channel();
        let stopped = stop.clone();
        let desk = notices::Desk {
            backend: config.backend.clone(),
            destinations: known.clone(),
            links: config.links.clone(),
        };
        let told = stop.clone();
        arbiter.spawn(async move {
            // Of this thread.
            if let Err(error) = rustix::process::nice(NICE) {
                warn!(%error, "routes run at the priority of everything else");
            }
            let notices = actix_rt::spawn(notices::run(desk, told));
            let _ = actix_rt::spawn(follow(config, known, stopped)).await;
            let _ = notices.await;
            let _ = end.send(());
        });
        Self {
            arbiter,
            stop,
            ended: Mutex::new(Some(ended)),
            destinations,
        }
    }

    /// Routes to destinations that have changed begin anew with them, where they are.
    pub fn set(&self, destinations: &Destinations) {
        self.destinations.send_replace(Arc::new(destinations.clone()));
    }

    /// Lets what is on its way arrive, and notes how far each route has come.
    pub async fn stop(&self, deadline: Duration) {
        self.stop.cancel();
        let ended = self.ended.lock().expect("no holder of this lock panics").take();
        if let Some(ended) = ended {
            let _ = timeout(deadline, ended).await;
        }
        self.arbiter.stop();
    }
}

/// What a courier was started with.
#[derive(PartialEq)]
struct Plan {
    revision: u64,
    /// Or why there is none.
    destination: Result<Arc<Destination>, String>,
}

struct Running {
    plan: Plan,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

struct Office {
    config: RoutesConfig,
    me: Me,
    room: Room,
    replays: PendingReplays,
    led: watch::Sender<Led>,
    running: BTreeMap<DefinitionKey, Running>,
    /// What the couriers were started by, once all of them go by it.
    settled: Option<(u64, Arc<Tenants>, Arc<Destinations>)>,
}

async fn follow(config: RoutesConfig, destinations: watch::Receiver<Arc<Destinations>>, stop: CancellationToken) {
    let mut office = Office {
        me: Me {
            node: config.backend.node(),
            run: rand::random(),
        },
        room: Room::new(&config.backend.tenants()),
        replays: PendingReplays::default(),
        led: watch::channel(Led::default()).0,
        running: BTreeMap::new(),
        settled: None,
        config,
    };
    let monitor = dead_letters::monitor(office.config.backend.clone(), office.replays.clone());
    let monitor = tokio::task::spawn_local(monitor);
    loop {
        office.look(&destinations.borrow().clone());
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = grid::sleep(if office.running.is_empty() { IDLE_LOOK } else { LOOK }) => {}
        }
    }
    monitor.abort();
    office.running.values().for_each(|running| running.stop.cancel());
    for (_, running) in office.running {
        let _ = running.task.await;
    }
}

impl Office {
    fn look(&mut self, destinations: &Arc<Destinations>) {
        let backend = self.config.backend.clone();
        // Before that a route may be known here that was deleted long ago.
        if !backend.serves_devices() || !backend.has_feeds() || backend.quarantine().is_some() {
            // Routes that already run here leave their shards to the nodes that take them over.
            self.led.send_if_modified(|led| !std::mem::take(led).is_empty());
            return;
        }
        if backend.rules().restore().is_paused() {
            return;
        }
        let (definitions, tenants) = (backend.definitions(), backend.tenants().borrow().clone());
        let is_settled = self.settled.as_ref().is_some_and(|(version, former, known)| {
            *version == definitions.version && Arc::ptr_eq(former, &tenants) && Arc::ptr_eq(known, destinations)
        });
        if is_settled && self.running.is_empty() {
            return;
        }
        let me = Some(backend.node());
        let shards = (0..backend.shard_count()).map(ShardId);
        let led: BTreeSet<ShardId> = shards.filter(|shard| backend.leader(*shard) == me).collect();
        self.led.send_if_modified(|known| {
            let is_news = **known != led;
            if is_news {
                *known = Rc::new(led);
            }
            is_news
        });
        if is_settled {
            return;
        }
        let mut wanted = BTreeMap::new();
        let all = definitions.all(DefinitionKind::Route).take(ROUTES_MAX);
        for (key, definition) in all.filter(|(key, _)| tenants.is_enabled(key.0)) {
            // Another version may write what this one does not understand.
            let Ok(route) = serde_json::from_str::<Defined>(&definition.text) else {
                continue;
            };
            let plan = Plan {
                revision: definition.revision,
                destination: destination(&route.to, name_of(&tenants, key.0), destinations, &self.me),
            };
            wanted.insert(key.clone(), (plan, route));
        }
        for (key, running) in &self.running {
            if wanted.get(key).is_none_or(|(plan, _)| *plan != running.plan) {
                running.stop.cancel();
            }
        }
        self.running.retain(|_, running| !running.task.is_finished());
        let is_ending = self.running.values().any(|running| running.stop.is_cancelled());
        self.settled = (!is_ending).then(|| (definitions.version, tenants.clone(), destinations.clone()));
        for (key, (plan, route)) in wanted {
            if !self.running.contains_key(&key) {
                self.start(key, plan, &route, &tenants);
            }
        }
    }

    fn start(&mut self, key: DefinitionKey, plan: Plan, defined: &Defined, tenants: &Tenants) {
        let Ok(read) = defined.read() else { return };
        let (tenant, _, name) = key.clone();
        let naming = Naming {
            cluster: self.config.cluster_id.clone(),
            route: name.clone(),
            revision: plan.revision,
        };
        let backend = self.config.backend.clone();
        let route = Route {
            tenant,
            figures: Figures::of(name_of(tenants, tenant), &name),
            name,
            revision: plan.revision,
            topic: read.topic,
            condition: read.condition,
            begin: defined.from,
            to: defined.to.clone(),
            way: match &plan.destination {
                Ok(destination) => Way::to(destination.clone(), naming).with_body(defined.body.as_deref()),
                Err(why) => Way::Nowhere(why.clone()),
            },
            turns: Turns::new(self.room.clone(), tenant),
            backend: backend.clone(),
            places: Default::default(),
            idle: Default::default(),
            accepted_at: Default::default(),
            is_rejecting: Default::default(),
            replays: self.replays.clone(),
        };
        let (stop, at) = (CancellationToken::new(), key.clone());
        let is_defined = Box::new(move || backend.definitions().get(&at).is_some());
        let run = courier::run(Rc::new(route), self.me, self.led.subscribe(), stop.clone(), is_defined);
        let task = tokio::task::spawn_local(run);
        self.running.insert(key, Running { plan, stop, task });
    }
}

fn name_of(tenants: &Tenants, tenant: TenantId) -> &str {
    tenants.get(tenant).map_or("?", |tenant| &tenant.name)
}

fn destination(name: &str, tenant: &str, all: &Destinations, me: &Me) -> Result<Arc<Destination>, String> {
    let found = all.get(name);
    let found = found.ok_or_else(|| format!("the configuration of node {} names no destination {name}", me.node))?;
    match found.is_for(tenant) {
        true => Ok(found.clone()),
        false => Err(format!(
            "on node {} the destination {name} is not for this tenant",
            me.node
        )),
    }
}
