//! Keeps one long poll open: it carries the edge's status up, and change notifications and method calls down. While
//! nothing changes, polls grow longer and omit the status. Either side ends a poll as soon as it has something to say.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::Duration;

use actors::edge::instance_of;
use cluster::api::OutboxChange;
use cluster::edge_links::EdgeMethodCall;
use cluster::CLOCK_OFFSET_MAX_MS;
use tokio::time::{sleep, timeout, Instant};

use super::{backoff, local_key, Connection, EdgeUplink, RoutineCheck, UplinkStatus, RETRY_PAUSE};
use crate::envelope::{RequestHeader, ResponseHeader};
use crate::protocol::{decode_response, EdgeError, EdgeReport, EdgeRequest, Poll, PollResponse};
use crate::{metrics, millis, Result};

/// The wait after a change of the status. Longer polls are ended early for the next change.
const ACTIVE_WAIT: Duration = Duration::from_secs(4);
/// While the edge uploads or synchronizes, its status is reported more often.
const BUSY_WAIT: Duration = Duration::from_secs(1);
/// How long a response may take beyond the wait. The first poll on a connection gets twice as long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the status is read during a poll or a pause.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
/// How long a response is assumed to have travelled at most, when the clocks are compared.
const TRANSIT_MS_MAX: u64 = 5_000;
/// How often the time of the last contact is stored, at least.
const CONTACT_INTERVAL_MS: u64 = 600_000;
/// A safety net: lost notifications normally cause a resync at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
const CHECKS: [RoutineCheck; 3] = [RoutineCheck::Devices, RoutineCheck::Trust, RoutineCheck::Definitions];
/// How often an upstream that accepts no envelope is offered one again.
const ENVELOPE_INTERVAL: Duration = Duration::from_secs(60);

/// What one poll passes on to the next.
struct PollChain {
    id: u64,
    /// See [`Poll::previous`], and likewise for `definitions`.
    previous: Option<u64>,
    definitions: u64,
    header: RequestHeader,
    /// The last report that was sent, and since when it is unchanged.
    report: EdgeReport,
    changed_at: Instant,
    sealed_at: Instant,
    /// The instance in [`super::UplinkSettings::instance_file`].
    stored_instance: Option<u32>,
}

/// Consecutive failed polls.
struct Outage {
    since: Instant,
    failures: u32,
    /// Those after which upstream has closed the connection, because it does not know the edge or its key.
    rejections: u32,
    budget: backoff::DialBudget,
}

impl EdgeUplink {
    pub(super) async fn poll_upstream(self: &Arc<Self>) {
        let predecessor = self.read_instance().await;
        let mut chain = PollChain {
            id: self.run_id(),
            previous: None,
            definitions: 0,
            header: RequestHeader {
                predecessor,
                ..RequestHeader::default()
            },
            report: EdgeReport::default(),
            changed_at: Instant::now(),
            sealed_at: Instant::now(),
            stored_instance: predecessor,
        };
        let (mut outage, mut check_at) = (None, Instant::now() + CHECK_INTERVAL);
        let mut checks = CHECKS.into_iter().cycle();
        loop {
            chain.id = chain.id.wrapping_add(1);
            match self.poll(&mut chain).await {
                Ok((response, connection)) => {
                    let needs_check = check_at <= Instant::now();
                    if needs_check || response.notices.needs_resync {
                        check_at = Instant::now() + CHECK_INTERVAL;
                    }
                    let (notices, has_definitions) = (response.notices, response.definitions != chain.definitions);
                    if notices.needs_resync || has_definitions || !notices.changed.is_empty() {
                        self.link.news.send_replace(());
                    }
                    self.work.send_modify(|work| {
                        work.needs_resync |= notices.needs_resync;
                        if needs_check {
                            work.check = checks.next();
                        }
                        work.needs_definitions |= has_definitions;
                        work.has_definitions = response.definitions != 0;
                        work.changed.extend(notices.changed);
                    });
                    if !self.connection.send_replace(connection).is_up() {
                        tracing::info!("the uplink is connected");
                    }
                    self.record_clock_offset().await;
                    for (number, call) in notices.calls {
                        tokio::task::spawn_local(self.clone().call_method(number, call));
                    }
                    (chain.previous, chain.definitions, outage) = (Some(chain.id), response.definitions, None);
                }
                Err(error) => {
                    let outage = outage.get_or_insert_with(|| Outage {
                        since: Instant::now(),
                        failures: 0,
                        rejections: 0,
                        budget: backoff::DialBudget::default(),
                    });
                    chain.previous = None;
                    self.pause_after(error, chain.header.was_refused, outage).await;
                }
            }
        }
    }

    async fn pause_after(&self, error: EdgeError, is_held: bool, outage: &mut Outage) {
        if self.connection.borrow().error.as_ref() != Some(&error) {
            tracing::warn!(%error, "the uplink failed; the edge buffers messages and retries");
        }
        // An older upstream also closes the connection of a disabled edge, which must not wait long once it is enabled.
        let is_rejected =
            matches!(error, EdgeError::Denied(_) | EdgeError::NotFound(_)) && !self.link.is_bare.load(Relaxed);
        self.connection.send_modify(|connection| connection.error = Some(error));
        let traffic_bytes = self.transport.take_traffic_bytes();
        if is_held {
            (outage.since, outage.failures, outage.rejections) = (Instant::now(), 0, 0);
            outage.budget = backoff::DialBudget::default();
            return sleep(RETRY_PAUSE).await;
        }
        self.transport.reconnect(false);
        outage.failures = outage.failures.saturating_add(1);
        let pause = if is_rejected {
            outage.rejections = outage.rejections.saturating_add(1);
            outage.since = Instant::now();
            backoff::after_rejection(outage.rejections)
        } else {
            let pause = backoff::after_outage(outage.failures, outage.since.elapsed());
            outage.budget.extend(pause, traffic_bytes)
        };
        let interrupted = async { while !self.next_sample().await.1 && !self.transport.has_new_key() {} };
        if timeout(self.jittered(pause, outage.failures), interrupted)
            .await
            .is_ok()
        {
            outage.rejections = 0;
        }
    }

    async fn poll(&self, chain: &mut PollChain) -> Result<(PollResponse, Connection)> {
        let status = self.status().await?;
        self.export_metrics(&status);
        let is_changed = chain.previous.is_none() || status.report != chain.report;
        if is_changed {
            (chain.report, chain.changed_at) = (status.report, Instant::now());
        }
        let wait = self.wait_of(chain, is_changed);
        let clock = self.cluster.clock();
        let sent_at = clock.now();
        let (report, ends_early) = (chain.report.clone(), wait > ACTIVE_WAIT && chain.previous.is_some());
        let response = tokio::select! {
            response = self.send_poll(chain, (wait, is_changed), status.oldest_unsent_ms) => response?,
            never = self.watch_status(&report, ends_early) => match never {},
        };
        let now = clock.now();
        let heads = self.heads()?;
        let answered_from = sent_at.max(now.minus_millis(TRANSIT_MS_MAX));
        let is_clock_right = (answered_from.minus_millis(CLOCK_OFFSET_MAX_MS)..=now.plus_millis(CLOCK_OFFSET_MAX_MS))
            .contains(&response.now);
        let last_contact = Some((Instant::now(), if is_clock_right { now } else { response.now }));

        let interval_ms = CONTACT_INTERVAL_MS.min(millis(self.admission.limits().offline_max) / 8);
        let contact = OutboxChange::Contact {
            era: response.era,
            at: now,
        };
        if heads.contact_at.is_none() && response.notices.needs_resync {
            self.admission.is_initializing.store(true, Relaxed);
        }
        if heads.era != response.era {
            self.rewind(response.era, now).await?;
        } else if heads.contact_at.is_none_or(|at| at.0.abs_diff(now.0) >= interval_ms) {
            // With a full disk, the status must still reach upstream.
            let _ = tokio::time::timeout(super::RETRY_PAUSE, self.change_outbox(contact)).await;
        }
        Ok((
            response,
            Connection {
                error: None,
                last_contact,
            },
        ))
    }

    /// Upstream's inactivity deadlines wait for the next poll, so the wait grows only with the time since the last change.
    fn wait_of(&self, chain: &PollChain, is_changed: bool) -> Duration {
        let longest = self.transport.poll_wait_max();
        if chain.header.was_refused {
            longest
        } else if is_changed && (chain.report.backlog().records > 0 || !chain.report.is_synchronized) {
            BUSY_WAIT
        } else if self.link.is_bare.load(Relaxed) {
            ACTIVE_WAIT
        } else {
            // `offline_max` counts from the last response.
            let longest = longest.min(self.admission.limits().offline_max / 8);
            (chain.changed_at.elapsed() * 3).min(longest).max(ACTIVE_WAIT)
        }
    }

    async fn send_poll(
        &self,
        chain: &mut PollChain,
        (wait, is_changed): (Duration, bool),
        lag_ms: u64,
    ) -> Result<PollResponse> {
        let is_bare = || self.link.is_bare.load(Relaxed);
        if chain.sealed_at.elapsed() >= ENVELOPE_INTERVAL {
            self.link.is_bare.store(false, Relaxed);
        }
        let (mut header, limit) = (
            chain.header,
            wait + RESPONSE_TIMEOUT * (1 + u32::from(chain.previous.is_none())),
        );
        chain.header.was_refused = false;
        let (reply, response) = loop {
            let was_bare = is_bare();
            if !was_bare {
                chain.sealed_at = Instant::now();
            }
            let poll = Poll {
                id: chain.id,
                previous: chain.previous,
                wait_ms: millis(wait),
                definitions: chain.definitions,
                lag_ms,
                report: if is_changed && !header.was_refused || was_bare {
                    serde_json::to_string(&chain.report).expect("plain data serializes to JSON")
                } else {
                    String::new()
                },
            };
            let request = self.seal(header, &EdgeRequest::Poll(poll).encode());
            match self.exchange(request, false, limit).await {
                // An older upstream closes the connection after one request if it refuses the edge.
                Err(_) if !was_bare && is_bare() && chain.previous.is_none() => self.transport.reconnect(false),
                Err(_) if !was_bare && is_bare() => {}
                Ok((_, response))
                    if header.was_refused
                        && matches!(decode_response::<PollResponse>(&response), Err(EdgeError::Invalid(_))) =>
                {
                    header.was_refused = false;
                }
                result => break result?,
            }
        };
        chain.header.was_refused = reply == ResponseHeader::Refused;
        let response = decode_response(&response);
        let instance = instance_of(chain.id);
        if (response.is_ok() || chain.header.was_refused) && chain.stored_instance != Some(instance) {
            chain.stored_instance = Some(instance);
            self.write_instance(instance).await;
        }
        response
    }

    /// Runs during a poll that has sent `report`. With `ends_early`, it ends the poll when there is something new.
    async fn watch_status(&self, report: &EdgeReport, ends_early: bool) -> Infallible {
        let mut is_due = false;
        loop {
            let (status, is_requested) = self.next_sample().await;
            is_due |= is_requested || ends_early && status.is_some_and(|status| status.report != *report);
            if is_due && self.connection.borrow().is_up() && !self.link.is_bare.load(Relaxed) {
                // Repeated, because it may overtake the poll.
                let _ = self.request::<()>(EdgeRequest::EndPoll).await;
            }
        }
    }

    /// Waits for the next reading of the status, and also returns whether a poll was requested.
    async fn next_sample(&self) -> (Option<UplinkStatus>, bool) {
        let is_requested = timeout(STATUS_INTERVAL, self.link.poll_now.notified()).await.is_ok();
        let status = self.status().await.ok();
        status.iter().for_each(|status| self.export_metrics(status));
        // Wakes the retention task.
        self.connection.send_modify(|_| ());
        (status, is_requested)
    }

    /// Makes the edge contact upstream now, instead of at the end of its poll or pause.
    pub fn poll_now(&self) {
        self.link.poll_now.notify_one();
    }

    fn export_metrics(&self, status: &UplinkStatus) {
        let figures = metrics::figures(&status.report, status.oldest_unsent_ms, &status.state);
        metrics::export(
            (&self.settings.tenant, status.name.as_str()),
            Some(status.is_connected),
            Some(figures),
        );
    }

    async fn read_instance(&self) -> Option<u32> {
        let text = tokio::fs::read_to_string(self.settings.instance_file.as_ref()?).await;
        text.ok()?.parse().ok()
    }

    /// If this fails, the next start looks like one from a reverted disk, which upstream accepts.
    async fn write_instance(&self, instance: u32) {
        if let Some(file) = &self.settings.instance_file {
            if let Err(error) = tokio::fs::write(file, instance.to_string()).await {
                tracing::warn!(%error, file = %file.display(), "failed to record this start of the edge");
            }
        }
    }

    async fn call_method(self: Arc<Self>, number: u64, call: EdgeMethodCall) {
        let timeout = Duration::from_millis(call.timeout_ms);
        let result = if call.device == self.admission.name {
            self.run_operation(&call.payload).await
        } else {
            self.cluster
                .invoke(None, &local_key(&call.device), (&call.name, call.payload), timeout)
                .await
        };
        // If this fails, the caller times out.
        let _ = self
            .request::<()>(EdgeRequest::MethodResponse { call: number, result })
            .await;
    }
}
