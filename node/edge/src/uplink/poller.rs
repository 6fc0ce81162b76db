//! Keeps one long poll open: it carries the edge's status up, and change notifications and method calls down.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::time::Duration;

use cluster::api::OutboxChange;
use cluster::edge_links::EdgeMethodCall;
use cluster::CLOCK_OFFSET_MAX_MS;
use tokio::time::Instant;

use super::{local_key, Connection, EdgeUplink};
use crate::protocol::{EdgeRequest, Poll, PollResponse};
use crate::{metrics, millis, Result};

const IDLE_WAIT_MS: u64 = 4_000;
/// While the edge uploads or synchronizes, its status is reported more often.
const BUSY_WAIT_MS: u64 = 1_000;
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// How often the time of the last contact is stored, at least.
const CONTACT_INTERVAL_MS: u64 = 600_000;
/// A safety net: lost notifications normally cause a resync at once.
const RESYNC_INTERVAL: Duration = Duration::from_secs(900);

impl EdgeUplink {
    pub(super) async fn poll_upstream(self: &Arc<Self>) {
        let mut id = self.run_id();
        let mut definitions = 0;
        let mut previous = None;
        let mut backoff = BACKOFF_MIN;
        let mut resync_at = Instant::now();
        loop {
            id = id.wrapping_add(1);
            match self.poll((id, previous.take()), definitions).await {
                Ok((response, connection)) => {
                    let needs_resync = response.notices.needs_resync || resync_at <= Instant::now();
                    if needs_resync {
                        resync_at = Instant::now() + RESYNC_INTERVAL;
                    }
                    self.work.send_modify(|work| {
                        work.needs_resync |= needs_resync;
                        work.needs_definitions |= response.definitions != definitions;
                        work.has_rules = response.definitions != 0;
                        work.changed.extend(response.notices.changed);
                    });
                    if !self.connection.send_replace(connection).is_up() {
                        tracing::info!("the uplink is connected");
                    }
                    for (number, call) in response.notices.calls {
                        tokio::task::spawn_local(self.clone().call_method(number, call));
                    }
                    (previous, backoff, definitions) = (Some(id), BACKOFF_MIN, response.definitions);
                }
                Err(error) => {
                    if self.connection.borrow().error.as_ref() != Some(&error) {
                        tracing::warn!(%error, "the uplink failed; the edge buffers messages and retries");
                    }
                    self.connection.send_modify(|connection| connection.error = Some(error));
                    // The run is random, which spreads the edges of a restarted cluster.
                    tokio::time::sleep(backoff + backoff * (self.run_id() % 64) as u32 / 256).await;
                    backoff = BACKOFF_MAX.min(backoff * 2);
                }
            }
        }
    }

    async fn poll(&self, (id, previous): (u64, Option<u64>), definitions: u64) -> Result<(PollResponse, Connection)> {
        let status = self.status().await?;
        let clock = self.cluster.clock();
        let figures = metrics::figures(&status.report, status.oldest_unsent_ms, &status.state);
        metrics::export(
            (&self.settings.tenant, status.name.as_str()),
            Some(status.is_connected),
            Some(figures),
        );
        let poll = Poll {
            id,
            previous,
            wait_ms: if figures.backlog.records > 0 || !status.report.is_synchronized {
                BUSY_WAIT_MS
            } else {
                IDLE_WAIT_MS
            },
            definitions,
            lag_ms: status.oldest_unsent_ms,
            report: serde_json::to_string(&status.report).expect("plain data serializes to JSON"),
        };
        let sent_at = clock.now();
        let response: PollResponse = self.request(EdgeRequest::Poll(poll)).await?;
        let now = clock.now();
        let heads = self.heads()?;
        let is_clock_right =
            (sent_at.minus_millis(CLOCK_OFFSET_MAX_MS)..=now.plus_millis(CLOCK_OFFSET_MAX_MS)).contains(&response.now);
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
            self.change_outbox(contact).await?;
            tracing::info!(
                bytes = heads.retained_bytes(),
                "upstream was restored or has failed over; resending recent records"
            );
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
