//! The delivery state of one destination for one tenant: backoff, rejections and the last error.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, TenantId};
use actors::rules::{NotificationOutcome, NotificationTarget, PendingNotification, RuleRequest};
use cluster::requests::delivery_errors::{SetDeliveryError, RETENTION};
use futures::{stream, StreamExt as _};
use metrics::Gauge;
use node_backend::{Backend, CatalogReader, DeviceApi};
use node_base::observe::metrics::names;
use node_config::destinations::Destination;
use tokio::time::Instant;
use tracing::{info, warn};

use super::alertmanager::{RefreshCursor, RefreshRequest};
use super::history::ResolvedAction;
use super::mail::{describe, Mailer};
use super::mail_retries::MailRetries;
use super::rejections::NotificationRejections;
use super::sender::NotificationTransport;
use crate::backoff::DestinationBackoff;
use crate::definition::truncate_error;
use crate::sink::{unavailable_error, SinkError};

/// Concurrent requests to one destination.
pub const CONCURRENCY_MAX: usize = 16;
/// Timeout for a device to record the outcome of a notification.
pub const DEADLINE: Duration = Duration::from_secs(10);

/// A pending notification of one device.
#[derive(Clone, Debug)]
pub struct DueNotification {
    pub device: DeviceKey,
    pub notification: PendingNotification,
}

/// One or more notifications that are sent in a single request.
#[derive(Clone, Debug)]
pub struct NotificationBatch {
    pub notifications: Vec<DueNotification>,
    pub subject: Option<String>,
    pub text: Option<String>,
    pub body: Option<String>,
    /// The templates belong to an action in `after`.
    pub is_after: bool,
    /// The action's channel, which holds the call for a notification that invokes a device method.
    pub channel: Option<NotificationTarget>,
}

impl NotificationBatch {
    pub fn new(action: Option<ResolvedAction<'_>>, notifications: Vec<DueNotification>) -> Self {
        let notice = action.map(|action| action.notice);
        Self {
            notifications,
            subject: notice.and_then(|notice| notice.subject.clone()),
            text: notice.and_then(|notice| notice.text.clone()),
            body: notice.and_then(|notice| notice.body.clone()),
            is_after: action.is_some_and(|action| action.is_after),
            channel: notice.map(|notice| notice.target.clone()),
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

/// Delivery state of one destination, retained between attempts.
#[derive(Default)]
pub struct NotificationSender {
    is_busy: Cell<bool>,
    backoff: Cell<Option<DestinationBackoff>>,
    /// Counts attempts, to rotate the notification that is tried first.
    attempts: Cell<usize>,
    /// The last attempt that failed. Concurrent failures within one attempt count once.
    failed_at: Cell<usize>,
    rejections: RefCell<NotificationRejections>,
    /// Why the current attempt failed.
    error: RefCell<Option<String>>,
    failure: RefCell<Option<FailureGauge>>,
    refresh: RefCell<RefreshCursor>,
    sender: RefCell<Option<(Arc<Destination>, Rc<NotificationTransport>)>>,
    pub mail_retries: MailRetries,
}

impl NotificationSender {
    pub fn is_ready(&self) -> bool {
        let is_backing_off = self.backoff.get().is_some_and(|backoff| Instant::now() < backoff.until);
        !self.is_busy.get() && !is_backing_off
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

    /// Sends the batches, or only one of them if the destination is down; then refreshes an Alertmanager.
    pub async fn send(
        self: Rc<Self>,
        backend: Arc<dyn Backend>,
        ((tenant, to), destination): ((TenantId, String), Result<Arc<Destination>, String>),
        batches: Vec<NotificationBatch>,
        refresh: Option<RefreshRequest>,
    ) {
        self.is_busy.set(true);
        let _busy = BusyGuard(&self.is_busy);
        self.attempts.set(self.attempts.get() + 1);
        let mut was_attempted = false;
        match destination.and_then(|destination| self.sender(&destination)) {
            Ok(sender) => {
                if !batches.is_empty() {
                    was_attempted = self.attempt(&backend, &sender, &to, batches).await;
                }
                if let Some(request) = refresh.filter(|_| self.error.borrow().is_none()) {
                    was_attempted |= self.refresh_alerts(&*backend, &sender, &to, &request).await;
                }
            }
            Err(reason) => {
                self.failed(&to, &unavailable_error(reason));
                was_attempted = true;
            }
        }
        if was_attempted {
            self.report(&*backend, tenant, to).await;
        }
    }

    /// Publishes the result of an attempt, for the metric and the API.
    async fn report(&self, backend: &dyn Backend, tenant: TenantId, to: String) {
        let reason = self.error.take().map(truncate_error);
        // Dropped first, because the new gauge may be the same series.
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
    async fn attempt(
        &self,
        backend: &Arc<dyn Backend>,
        sender: &NotificationTransport,
        to: &str,
        batches: Vec<NotificationBatch>,
    ) -> bool {
        let is_broker = matches!(sender, NotificationTransport::Broker(_));
        let mut batches = self.rejections.borrow_mut().select(batches, is_broker, Instant::now());
        if self.backoff.get().is_some() && !batches.is_empty() {
            let at = self.attempts.get() % batches.len();
            batches = vec![batches.swap_remove(at)];
        }
        let is_due = !batches.is_empty();
        let concurrency = if sender.is_sequential() { 1 } else { CONCURRENCY_MAX };
        let sends = batches
            .into_iter()
            .map(|batch| self.deliver(backend, sender, batch, to));
        stream::iter(sends)
            .buffer_unordered(concurrency)
            .collect::<Vec<()>>()
            .await;
        is_due
    }

    /// Returns whether anything was sent. A failure is reported, but does not delay notifications.
    async fn refresh_alerts(
        &self,
        backend: &dyn Backend,
        sender: &NotificationTransport,
        to: &str,
        request: &RefreshRequest,
    ) -> bool {
        let mut cursor = self.refresh.borrow().clone();
        let batches = cursor.next_page(backend, to, request).await;
        for batch in &batches {
            if let Err(failure) = sender.send(backend, batch).await {
                self.error.replace(Some(failure.into_reason()));
                cursor.end_pass();
                break;
            }
        }
        self.refresh.replace(cursor);
        !batches.is_empty()
    }

    fn sender(&self, destination: &Arc<Destination>) -> Result<Rc<NotificationTransport>, String> {
        let mut cached = self.sender.borrow_mut();
        if let Some((_, sender)) = cached.as_ref().filter(|(known, _)| Arc::ptr_eq(known, destination)) {
            return Ok(sender.clone());
        }
        let sender = Rc::new(NotificationTransport::new(destination)?);
        *cached = Some((destination.clone(), sender.clone()));
        Ok(sender)
    }

    /// Ends the backoff if a reload has changed the destination, so that a fix takes effect immediately.
    pub fn retry_if_changed(&self, destination: &Destination) {
        let mut cached = self.sender.borrow_mut();
        if cached.take_if(|(known, _)| **known != *destination).is_some() {
            self.backoff.set(None);
        }
    }

    fn failed(&self, to: &str, failure: &SinkError) {
        if self.failed_at.replace(self.attempts.get()) == self.attempts.get() {
            return;
        }
        let (reason, retry_after) = match failure {
            SinkError::Unavailable(reason, retry_after) => (reason, *retry_after),
            SinkError::Rejected(reason) | SinkError::Ambiguous(reason) => (reason, None),
        };
        self.error.replace(Some(reason.clone()));
        let former = self.backoff.get();
        if former.is_none() {
            warn!(
                destination = to,
                reason = reason,
                "failed to deliver notifications; retrying"
            );
        }
        let backoff = DestinationBackoff::after_failure(former, Instant::now(), retry_after, rand::random());
        self.backoff.set(Some(backoff));
        metrics::counter!(names::NOTICES, "outcome" => "failed").increment(1);
    }

    async fn deliver(
        &self,
        backend: &Arc<dyn Backend>,
        sender: &NotificationTransport,
        batch: NotificationBatch,
        to: &str,
    ) {
        // Otherwise each remaining batch would wait for its own timeout.
        if self.failed_at.get() == self.attempts.get() && self.backoff.get().is_some() {
            return;
        }
        let others_accepted = self.rejections.borrow().others_were_accepted(&batch.notifications);
        let settled = match sender.send(&**backend, &batch).await {
            Ok(partial) => {
                if let Some(reason) = describe(&partial.recipients) {
                    warn!(destination = to, reason, "failed to deliver a mail to some recipients");
                    self.error.replace(Some(reason));
                }
                self.rejections.borrow_mut().accepted(self.attempts.get());
                if self.backoff.take().is_some() {
                    info!(destination = to, "the destination accepts notifications again");
                }
                match sender {
                    NotificationTransport::Mail(mailer) if partial.has_deferred() => {
                        let mailer = Mailer::clone(mailer);
                        return self
                            .mail_retries
                            .start(backend.clone(), mailer, batch.notifications, partial);
                    }
                    _ => NotificationOutcome::Sent,
                }
            }
            Err(SinkError::Rejected(cause)) if !others_accepted => {
                // The destination is reachable, so new notifications do not wait.
                self.backoff.set(None);
                self.error.replace(Some(cause.clone()));
                if self
                    .rejections
                    .borrow_mut()
                    .rejected(&batch.notifications, self.attempts.get())
                {
                    warn!(
                        destination = to,
                        reason = cause,
                        "the destination rejects a notification, which is retried until it accepts this one or another"
                    );
                }
                return metrics::counter!(names::NOTICES, "outcome" => "failed").increment(1);
            }
            Err(SinkError::Rejected(cause)) => {
                warn!(
                    destination = to,
                    reason = cause,
                    "the destination rejected a notification; `holdfast delivery list` shows it"
                );
                return settle(&**backend, &batch.notifications, &|numbers| {
                    NotificationOutcome::Died(numbers, cause.clone())
                })
                .await;
            }
            Err(failure) => return self.failed(to, &failure),
        };
        settle(&**backend, &batch.notifications, &settled).await;
    }
}

struct BusyGuard<'a>(&'a Cell<bool>);

impl Drop for BusyGuard<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

/// Records the outcome of notifications in their devices' state.
pub async fn settle(
    backend: &dyn DeviceApi,
    notifications: &[DueNotification],
    make_outcome: &dyn Fn(Vec<u64>) -> NotificationOutcome,
) {
    let mut numbers: BTreeMap<&DeviceKey, Vec<u64>> = BTreeMap::new();
    for due in notifications {
        numbers.entry(&due.device).or_default().push(due.notification.number);
    }
    let outcome = match make_outcome(Vec::new()) {
        NotificationOutcome::Died(..) => "dead",
        _ => "sent",
    };
    metrics::counter!(names::NOTICES, "outcome" => outcome).increment(notifications.len() as u64);
    let requests = numbers.into_iter().map(|(device, numbers)| async move {
        let command = Command::Rules(RuleRequest::Settle(make_outcome(numbers)));
        if let Err(error) = backend.call(device, command, DEADLINE).await {
            tracing::debug!(%device, %error, "failed to record the outcome of a notification; it will be sent again");
        }
    });
    stream::iter(requests)
        .buffer_unordered(4 * CONCURRENCY_MAX)
        .collect::<Vec<()>>()
        .await;
}

pub fn tenant_name(backend: &dyn CatalogReader, tenant: TenantId) -> String {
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
            ("the server returned 401 Unauthorized: error 500", "401"),
            (
                "the mail server rejected it: permanent error (535): 5.7.8 bad credentials",
                "535",
            ),
            ("failed to connect: Connection refused (os error 111)", "none"),
            ("failed to connect to broker:443", "none"),
        ] {
            assert_eq!(status_code(reason), code);
        }
    }
}
