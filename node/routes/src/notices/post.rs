//! The delivery state of one destination for one tenant: backoff, rejections and the last error.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, TenantId};
use actors::rules::{Owed, RuleAsk, Settled, Way as Wanted};
use cluster::requests::delivery_errors::{SetDeliveryError, RETENTION};
use futures::{stream, StreamExt as _};
use metrics::Gauge;
use node_base::backend::Backend;
use node_base::destinations::Destination;
use node_base::observe::metrics::names;
use node_base::route::shortened;
use tokio::time::Instant;
use tracing::{info, warn};

use super::alertmanager::{RefreshCursor, RefreshRequest};
use super::history::ResolvedAction;
use super::mail::{describe, Mailer};
use super::mail_retries::MailRetries;
use super::rejections::Rejections;
use super::sender::Sender;
use crate::outlet::{away, Failure};
use crate::trouble::Trouble;

/// Concurrent requests to one destination.
pub const AT_ONCE: usize = 16;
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
    pub body: Option<String>,
    /// The templates belong to an action in `after`.
    pub is_after: bool,
    /// What the device is asked to do, for those that go to itself.
    pub wanted: Option<Wanted>,
}

impl Parcel {
    pub fn of(action: Option<ResolvedAction<'_>>, dues: Vec<Due>) -> Self {
        let notice = action.map(|action| action.notice);
        Self {
            dues,
            subject: notice.and_then(|notice| notice.subject.clone()),
            text: notice.and_then(|notice| notice.text.clone()),
            body: notice.and_then(|notice| notice.body.clone()),
            is_after: action.is_some_and(|action| action.is_after),
            wanted: notice.map(|notice| notice.way.clone()),
        }
    }
}

/// Holds `holdfast_destination_failing` at 1 until it is dropped.
struct FailureGauge {
    gauge: Gauge,
    failed_at: Instant,
}

impl Drop for FailureGauge {
    fn drop(&mut self) {
        self.gauge.set(0.0);
    }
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
    failure: RefCell<Option<FailureGauge>>,
    refresh: RefCell<RefreshCursor>,
    sender: RefCell<Option<(Arc<Destination>, Rc<Sender>)>>,
    pub mail_retries: MailRetries,
}

impl Post {
    pub fn takes_some(&self) -> bool {
        let rests = self.trouble.get().is_some_and(|trouble| Instant::now() < trouble.until);
        !self.is_busy.get() && !rests
    }

    /// Whether the last attempt failed, and that is recent enough to be reported.
    pub fn is_failing(&self) -> bool {
        let mut failure = self.failure.borrow_mut();
        failure.take_if(|failure| failure.failed_at.elapsed() >= RETENTION);
        failure.is_some()
    }

    pub fn needs_refresh(&self) -> bool {
        self.refresh.borrow().is_due()
    }

    /// Sends the parcels, or only one of them to a destination that is down; then refreshes an Alertmanager.
    pub async fn send(
        self: Rc<Self>,
        backend: Arc<dyn Backend>,
        ((tenant, to), destination): ((TenantId, String), Result<Arc<Destination>, String>),
        parcels: Vec<Parcel>,
        refresh: Option<RefreshRequest>,
    ) {
        self.is_busy.set(true);
        let _free = Free(&self.is_busy);
        self.attempts.set(self.attempts.get() + 1);
        let mut was_attempted = false;
        match destination.and_then(|destination| self.sender(&destination)) {
            Ok(sender) => {
                if !parcels.is_empty() {
                    was_attempted = self.attempt(&backend, &sender, &to, parcels).await;
                }
                if let Some(request) = refresh.filter(|_| self.error.borrow().is_none()) {
                    was_attempted |= self.refresh_alerts(&*backend, &sender, &to, &request).await;
                }
            }
            Err(reason) => {
                self.failed(&to, &away(reason));
                was_attempted = true;
            }
        }
        if was_attempted {
            self.report(&*backend, tenant, to).await;
        }
    }

    /// Publishes the result of an attempt, for the metric and the API.
    async fn report(&self, backend: &dyn Backend, tenant: TenantId, to: String) {
        let reason = self.error.take().map(shortened);
        // First, because the new gauge may be the same series.
        drop(self.failure.take());
        if let Some(reason) = &reason {
            let labels = [
                ("tenant", tenant_name(backend, tenant)),
                ("destination", to.rsplit('/').next().unwrap_or_default().to_owned()),
                ("code", status_code(reason).to_owned()),
            ];
            let (gauge, failed_at) = (metrics::gauge!(names::DESTINATION_FAILING, &labels), Instant::now());
            gauge.set(1.0);
            self.failure.replace(Some(FailureGauge { gauge, failed_at }));
        }
        let request = SetDeliveryError {
            tenant,
            destination: to,
            reason,
        };
        // The next attempt sets it again.
        let _ = backend.ask(backend.node(), request.into(), DEADLINE).await;
    }

    /// Returns whether anything was due.
    async fn attempt(&self, backend: &Arc<dyn Backend>, sender: &Sender, to: &str, parcels: Vec<Parcel>) -> bool {
        let is_broker = matches!(sender, Sender::Broker(_));
        let mut parcels = self.rejections.borrow_mut().select(parcels, is_broker, Instant::now());
        if self.trouble.get().is_some() && !parcels.is_empty() {
            let at = self.attempts.get() % parcels.len();
            parcels = vec![parcels.swap_remove(at)];
        }
        let is_due = !parcels.is_empty();
        let at_once = if sender.is_sequential() { 1 } else { AT_ONCE };
        let sends = parcels
            .into_iter()
            .map(|parcel| self.deliver(backend, sender, parcel, to));
        stream::iter(sends).buffer_unordered(at_once).collect::<Vec<()>>().await;
        is_due
    }

    /// Returns whether anything was sent. A failure is reported, but does not delay notifications.
    async fn refresh_alerts(&self, backend: &dyn Backend, sender: &Sender, to: &str, request: &RefreshRequest) -> bool {
        let mut cursor = self.refresh.borrow().clone();
        let parcels = cursor.next_page(backend, to, request).await;
        for parcel in &parcels {
            if let Err(failure) = sender.send(backend, parcel).await {
                self.error.replace(Some(failure.into_reason()));
                cursor.end_pass();
                break;
            }
        }
        self.refresh.replace(cursor);
        !parcels.is_empty()
    }

    fn sender(&self, destination: &Arc<Destination>) -> Result<Rc<Sender>, String> {
        let mut kept = self.sender.borrow_mut();
        if let Some((_, sender)) = kept.as_ref().filter(|(known, _)| Arc::ptr_eq(known, destination)) {
            return Ok(sender.clone());
        }
        let sender = Rc::new(Sender::new(destination)?);
        *kept = Some((destination.clone(), sender.clone()));
        Ok(sender)
    }

    /// Ends the backoff if a reload has changed the destination, so that a fix takes effect at once.
    pub fn retry_if_changed(&self, destination: &Destination) {
        let mut kept = self.sender.borrow_mut();
        if kept.take_if(|(known, _)| **known != *destination).is_some() {
            self.trouble.set(None);
        }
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
                "failed to deliver notifications; they are retried"
            );
        }
        let trouble = Trouble::after(former, Instant::now(), wished, rand::random());
        self.trouble.set(Some(trouble));
        metrics::counter!(names::NOTICES, "outcome" => "failed").increment(1);
    }

    async fn deliver(&self, backend: &Arc<dyn Backend>, sender: &Sender, parcel: Parcel, to: &str) {
        // Otherwise each remaining parcel would wait for its own timeout.
        if self.failed_at.get() == self.attempts.get() && self.trouble.get().is_some() {
            return;
        }
        let others_accepted = self.rejections.borrow().others_were_accepted(&parcel.dues);
        let settled = match sender.send(&**backend, &parcel).await {
            Ok(partial) => {
                if let Some(reason) = describe(&partial.recipients) {
                    warn!(destination = to, reason, "failed to deliver a mail to some recipients");
                    self.error.replace(Some(reason));
                }
                self.rejections.borrow_mut().accepted(self.attempts.get());
                if self.trouble.take().is_some() {
                    info!(destination = to, "the destination accepts notifications again");
                }
                match sender {
                    Sender::Mail(mailer) if partial.has_deferred() => {
                        let mailer = Mailer::clone(mailer);
                        return self.mail_retries.start(backend.clone(), mailer, parcel.dues, partial);
                    }
                    _ => Settled::Sent,
                }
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

pub fn tenant_name(backend: &dyn Backend, tenant: TenantId) -> String {
    let tenants = backend.tenants().borrow().clone();
    tenants.get(tenant).map_or("?", |tenant| &tenant.name).to_owned()
}

/// The HTTP or SMTP status in the reason of a failure. Unlike the reason, it has few values and suits a label.
fn status_code(reason: &str) -> &str {
    let mut words = reason
        .split([' ', '(', ')', ','])
        .map(|word| word.trim_end_matches(':'));
    let code = words.find(|word| word.parse::<u16>().is_ok_and(|code| (300..600).contains(&code)));
    code.unwrap_or("none")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_is_the_status_of_the_response() {
        for (reason, code) in [
            ("it answers 401 Unauthorized: error 500", "401"),
            (
                "the mail server rejected it: permanent error (535): 5.7.8 bad credentials",
                "535",
            ),
            ("it cannot be reached: Connection refused (os error 111)", "none"),
            ("broker:443 cannot be reached", "none"),
        ] {
            assert_eq!(status_code(reason), code);
        }
    }
}
