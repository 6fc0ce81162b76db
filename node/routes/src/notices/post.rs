//! One destination, with everything that shall go there now.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::digest;
use actors::device::{Answer, Command, Event, Section};
use actors::feed::{Changed, Record, Topic};
use actors::id::{DeviceKey, ShardId};
use actors::rules::{AlarmChanged, Owed, RuleAsk, Settled, Way as Wanted};
use cluster::requests::delivery_errors::SetDeliveryError;
use futures::{stream, StreamExt as _};
use node_base::backend::Backend;
use node_base::destinations::{Destination, Place};
use node_base::letter::{About, Letter, Scene, TOLD_MAX};
use node_base::observe::metrics::names;
use node_base::route::shortened;
use node_base::stamp;
use node_base::view::alarm::AlarmNotice;
use node_kafka::records::Source;
use node_live::record::told;
use serde_json::{json, Value};
use tokio::time::Instant;
use tracing::{info, warn};

use super::mail::Mailer;
use super::rejections::Rejections;
use crate::batch::{Batch, Item};
use crate::outlet::{away, Failure, Naming, Outlet, Way};
use crate::trouble::Trouble;

/// Notices on their way to one destination at the same time.
const AT_ONCE: usize = 16;
/// Alarms that one request tells one by one.
const ALARMS_MAX: usize = 1_000;
/// For a device to write down what became of a notice.
pub const DEADLINE: Duration = Duration::from_secs(10);

/// One notice of one device.
#[derive(Clone, Debug)]
pub struct Due {
    pub device: DeviceKey,
    pub owed: Owed,
}

/// Notices that go out as one, or one that goes out by itself.
#[derive(Clone, Debug)]
pub struct Parcel {
    pub dues: Vec<Due>,
    pub subject: Option<String>,
    pub text: Option<String>,
    /// What the device is asked to do, for those that go to itself.
    pub wanted: Option<Wanted>,
}

enum Means {
    Webhook(Box<crate::outlet::Webhook>),
    Mail(Box<Mailer>),
    Broker(RefCell<Option<Outlet>>),
}

/// What is known of a destination from one time to the next.
#[derive(Default)]
pub struct Post {
    is_busy: Cell<bool>,
    trouble: Cell<Option<Trouble>>,
    /// Counts attempts, so that not always the same notice is tried first.
    attempts: Cell<usize>,
    /// The attempt that failed last: what was on its way together fails together, which counts once.
    failed_at: Cell<usize>,
    rejections: RefCell<Rejections>,
    /// Why the current attempt failed.
    error: RefCell<Option<String>>,
    means: RefCell<Option<(Arc<Destination>, Rc<Means>)>>,
}

impl Post {
    pub fn takes_some(&self) -> bool {
        let rests = self.trouble.get().is_some_and(|trouble| Instant::now() < trouble.until);
        !self.is_busy.get() && !rests
    }

    /// Sends what there is; of a destination in trouble only one, to see whether it is back.
    pub async fn send(
        self: Rc<Self>,
        backend: Arc<dyn Backend>,
        destination: Result<Arc<Destination>, String>,
        (to, parcels): (String, Vec<Parcel>),
    ) {
        self.is_busy.set(true);
        let _free = Free(&self.is_busy);
        self.attempts.set(self.attempts.get() + 1);
        let Some(tenant) = parcels.first().map(|parcel| parcel.dues[0].device.tenant) else {
            return;
        };
        if self.attempt(&backend, destination, &to, parcels).await {
            let request = SetDeliveryError {
                tenant,
                destination: to,
                reason: self.error.take().map(shortened),
            };
            // Only for `holdfast delivery list`; the next attempt sets it again.
            let _ = backend.ask(backend.node(), request.into(), DEADLINE).await;
        }
    }

    /// Returns whether anything was due.
    async fn attempt(
        &self,
        backend: &Arc<dyn Backend>,
        destination: Result<Arc<Destination>, String>,
        to: &str,
        parcels: Vec<Parcel>,
    ) -> bool {
        let means = destination
            .map_err(away)
            .and_then(|destination| self.means(&destination));
        let means = match means {
            Ok(means) => means,
            Err(failure) => {
                self.failed(to, &failure);
                return true;
            }
        };
        let is_broker = matches!(*means, Means::Broker(_));
        let mut parcels = self.rejections.borrow_mut().select(parcels, is_broker, Instant::now());
        if self.trouble.get().is_some() && !parcels.is_empty() {
            let at = self.attempts.get() % parcels.len();
            parcels = vec![parcels.swap_remove(at)];
        }
        let is_due = !parcels.is_empty();
        // A broker has one connection.
        let at_once = if is_broker { 1 } else { AT_ONCE };
        let sends = parcels
            .into_iter()
            .map(|parcel| self.deliver(backend, &means, parcel, to));
        stream::iter(sends).buffer_unordered(at_once).collect::<Vec<()>>().await;
        is_due
    }

    fn means(&self, destination: &Arc<Destination>) -> Result<Rc<Means>, Failure> {
        let mut kept = self.means.borrow_mut();
        if let Some((_, means)) = kept.as_ref().filter(|(known, _)| Arc::ptr_eq(known, destination)) {
            return Ok(means.clone());
        }
        let naming = Naming {
            cluster: String::new(),
            route: String::new(),
            revision: 0,
        };
        let means = match &destination.place {
            Place::Mail { .. } => Means::Mail(Box::new(Mailer::new(destination).map_err(away)?)),
            _ => match Way::to(destination.clone(), naming) {
                Way::Webhook(webhook) => Means::Webhook(Box::new(webhook)),
                way => Means::Broker(RefCell::new(Some(way.outlet()))),
            },
        };
        let means = Rc::new(means);
        *kept = Some((destination.clone(), means.clone()));
        Ok(means)
    }

    fn failed(&self, to: &str, failure: &Failure) {
        if self.failed_at.replace(self.attempts.get()) == self.attempts.get() {
            return;
        }
        let (why, wished) = match failure {
            Failure::Away(why, wished) => (why, *wished),
            Failure::Refused(why) | Failure::Lost(why) => (why, None),
        };
        self.error.replace(Some(why.clone()));
        let former = self.trouble.get();
        if former.is_none() {
            warn!(
                destination = to,
                reason = why,
                "nobody takes notices of alarms; they wait with their devices"
            );
        }
        let trouble = Trouble::after(former, Instant::now(), wished, rand::random());
        self.trouble.set(Some(trouble));
        metrics::counter!(names::NOTICES, "outcome" => "failed").increment(1);
    }

    async fn deliver(&self, backend: &Arc<dyn Backend>, means: &Means, parcel: Parcel, to: &str) {
        if self.failed_at.get() == self.attempts.get() && matches!(means, Means::Broker(_)) {
            return;
        }
        let others_accepted = self.rejections.borrow().others_were_accepted(&parcel.dues);
        let sent = match means {
            Means::Webhook(webhook) => {
                let (id, body) = as_webhook(&parcel);
                webhook.post(&id, body).await
            }
            Means::Mail(mailer) => {
                let scene = scene(&**backend, &parcel).await;
                let letter = Letter::write(&scene, parcel.subject.as_deref(), parcel.text.as_deref());
                mailer.send(&id_of(&parcel), letter).await
            }
            Means::Broker(outlet) => {
                // Whoever comes meanwhile is told at the next look.
                let Some(mut open) = outlet.borrow_mut().take() else {
                    return;
                };
                let sent = as_records(&**backend, &parcel, &mut open).await;
                *outlet.borrow_mut() = Some(open);
                sent
            }
        };
        let settled = match sent {
            Ok(()) => {
                self.rejections.borrow_mut().accepted(self.attempts.get());
                if self.trouble.take().is_some() {
                    info!(destination = to, "notices of alarms are taken again");
                }
                Settled::Sent
            }
            Err(Failure::Refused(why)) if !others_accepted => {
                // It is reachable, so new notifications do not wait.
                self.trouble.set(None);
                self.error.replace(Some(why.clone()));
                if self.rejections.borrow_mut().rejected(&parcel.dues, self.attempts.get()) {
                    warn!(
                        destination = to,
                        reason = why,
                        "the destination rejects a notification, which is retried until it accepts this one or another"
                    );
                }
                return metrics::counter!(names::NOTICES, "outcome" => "failed").increment(1);
            }
            Err(Failure::Refused(why)) => {
                warn!(
                    destination = to,
                    reason = why,
                    "a notice is refused; `holdfast delivery list` has it"
                );
                return settle(&**backend, &parcel.dues, &|numbers| Settled::Died(numbers, why.clone())).await;
            }
            Err(failure) => return self.failed(to, &failure),
        };
        settle(&**backend, &parcel.dues, &settled).await;
    }
}

struct Free<'a>(&'a Cell<bool>);

impl Drop for Free<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

/// Has the devices write down what became of their notices.
pub async fn settle(backend: &dyn Backend, dues: &[Due], how: &dyn Fn(Vec<u64>) -> Settled) {
    let mut numbers: BTreeMap<&DeviceKey, Vec<u64>> = BTreeMap::new();
    for due in dues {
        numbers.entry(&due.device).or_default().push(due.owed.number);
    }
    let outcome = match how(Vec::new()) {
        Settled::Died(..) => "dead",
        _ => "sent",
    };
    metrics::counter!(names::NOTICES, "outcome" => outcome).increment(dues.len() as u64);
    let asks = numbers.into_iter().map(|(device, numbers)| async move {
        let command = Command::Rules(RuleAsk::Settle(how(numbers)));
        if let Err(error) = backend.call(device, command, DEADLINE).await {
            tracing::debug!(%device, %error, "a notice is sent again, because it could not be noted that it was");
        }
    });
    stream::iter(asks)
        .buffer_unordered(4 * AT_ONCE)
        .collect::<Vec<()>>()
        .await;
}

/// Of one notice its own; of several one that names them all.
fn id_of(parcel: &Parcel) -> String {
    let mut ids = parcel.dues.iter().map(|due| due.owed.id(&due.device));
    match parcel.dues.len() {
        1 => ids.next().unwrap_or_default(),
        _ => format!("msg_{}", digest(ids.collect::<Vec<_>>().join(",").as_bytes())),
    }
}

fn record(due: &Due) -> Record {
    let owed = &due.owed;
    Record::Changed(Box::new(Changed {
        device: due.device.device.clone(),
        version: owed.alarm.number,
        at: owed.at,
        term: 0,
        index: 0,
        place: (0, 0),
        event: Event::AlarmChanged(Box::new(AlarmChanged {
            rule: owed.rule.clone(),
            revision: owed.revision,
            change: owed.change,
            alarm: (*owed.alarm).clone(),
            owed: vec![owed.clone()],
            is_kept: false,
        })),
    }))
}

/// `type`, `timestamp` and `data`, as the Standard Webhooks specification has them.
fn as_webhook(parcel: &Parcel) -> (String, String) {
    let first = &parcel.dues[0].owed;
    let notice = |due: &Due| json!(AlarmNotice::new(&due.device, &due.owed));
    let data = match parcel.dues.as_slice() {
        [one] => notice(one),
        many => {
            let alarms: Vec<Value> = many.iter().take(ALARMS_MAX).map(notice).collect();
            json!({ "rule": first.rule, "count": many.len(), "alarms": alarms })
        }
    };
    let body = json!({
        "type": format!("alarm.{}", first.change.name()), "timestamp": stamp::text(first.at), "data": data,
    });
    (id_of(parcel), body.to_string())
}

async fn as_records(backend: &dyn Backend, parcel: &Parcel, outlet: &mut Outlet) -> Result<(), Failure> {
    let mut by_shard: BTreeMap<ShardId, Vec<&Due>> = BTreeMap::new();
    for due in &parcel.dues {
        by_shard.entry(backend.shard_of(&due.device)).or_default().push(due);
    }
    for (shard, dues) in by_shard {
        let tenant = dues[0].device.tenant;
        let items = (0..).zip(dues).map(|(number, due)| {
            let record = record(due);
            let (kind, text) = told(shard, tenant, &record);
            Item {
                number,
                record,
                kind,
                text: Some(text),
            }
        });
        let mut batch = Batch {
            source: Source {
                tenant,
                topic: Topic::Changes,
                shard,
            },
            items: items.collect(),
            next: 0,
            taken: BTreeSet::new(),
            corrupt: 0,
        };
        outlet.send(&mut batch).await?;
    }
    Ok(())
}

/// What a mail may tell; twins are read only for templates that name them.
async fn scene(backend: &dyn Backend, parcel: &Parcel) -> Scene {
    let words = [&parcel.subject, &parcel.text].into_iter().flatten();
    let asks_twins = words
        .into_iter()
        .any(|text| text.contains("tags") || text.contains("reported"));
    let told = parcel.dues.iter().take(TOLD_MAX);
    let alarms = stream::iter(told).map(|due| async move {
        let mut about = About::new(&due.device.device, &due.owed);
        if !asks_twins {
            return about;
        }
        if let Ok(reply) = backend.call(&due.device, Command::ReadTwin, DEADLINE).await {
            if let Answer::Twin(twin) = reply.answer {
                let read = |section: Section| serde_json::from_str(&twin.sections[section as usize].json);
                about.tags = read(Section::Tags).unwrap_or_default();
                about.reported = read(Section::Reported).unwrap_or_default();
            }
        }
        about
    });
    let alarms: Vec<About> = alarms.buffered(AT_ONCE).collect().await;
    let first = &parcel.dues[0].owed;
    Scene {
        rule: first.rule.to_string(),
        change: first.change.name(),
        severity: first.alarm.severity.name(),
        count: parcel.dues.len(),
        first: alarms[0].clone(),
        alarms,
    }
}
