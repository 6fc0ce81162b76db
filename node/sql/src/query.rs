//! Runs one query in a worker. A timeout or a cancellation kills the process, which stops the work wherever it is.
//!
//! Rows that the client does not read at once are spooled, so that the worker can finish. If the spool is full, the
//! query pauses in the background.

use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use node_base::observe::metrics::names;
use tokio::sync::mpsc;
use tokio::time::{interval_at, Instant, MissedTickBehavior};
use worker_protocol::sql::{ResultDescription, SqlCommand, SqlError, SqlErrorKind, SqlQuery, SqlWorkerMessage};

use crate::pool::QueryPermit;
use crate::service::SqlContext;
use crate::source::{unavailable, QuerySource};
use crate::spool::ResultSpool;
use crate::worker::SqlWorker;

const TEXT_BYTES_MAX: usize = 64 << 10;
/// Data requests of one query that the node serves concurrently.
const REQUESTS_MAX: usize = 8;
/// Messages that wait for the client.
const BUFFERED_MESSAGES_MAX: usize = 4;
/// How far a query runs ahead of its client.
const SPOOLED_BYTES_MAX: u64 = 64 << 20;
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a query can pause before it must yield its slot, if the background is full.
const FOREGROUND_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Bounds the sum of a query's pauses, and the time for which spooled rows wait without a read.
const CLIENT_WAIT_MAX: Duration = Duration::from_secs(60 * 60);

#[derive(Clone, Copy)]
pub(crate) struct QueryTimeouts {
    /// For waiting until a worker is free.
    pub queue: Duration,
    /// Without the time in which the query waits for the client.
    pub total: Duration,
}

/// Dropping it cancels the query.
pub(crate) struct RunningQuery {
    messages: mpsc::Receiver<SqlWorkerMessage>,
    outcome: Option<Result<(), SqlError>>,
}

impl RunningQuery {
    /// Returns when the query is planned.
    pub async fn start(
        context: &Arc<SqlContext>,
        tenant: TenantId,
        query: SqlQuery,
        timeouts: QueryTimeouts,
    ) -> Result<(ResultDescription, Self), SqlError> {
        check_length(&query.text)?;
        let (client, mut messages) = mpsc::channel(BUFFERED_MESSAGES_MAX);
        let task = QueryTask {
            context: context.clone(),
            tenant,
            timeouts,
            client,
        };
        context.thread.spawn_fn(move || drop(actix_rt::spawn(task.run(query))));
        match messages.recv().await {
            Some(SqlWorkerMessage::Description(description)) => Ok((
                description,
                Self {
                    messages,
                    outcome: None,
                },
            )),
            Some(SqlWorkerMessage::Done(Err(error))) => Err(error),
            _ => Err(stopping()),
        }
    }

    /// Returns `None` only if the result is complete.
    pub async fn next_rows(&mut self) -> Result<Option<Bytes>, SqlError> {
        loop {
            if let Some(outcome) = &self.outcome {
                return outcome.clone().map(|()| None);
            }
            self.outcome = Some(match self.messages.recv().await {
                Some(SqlWorkerMessage::Rows(rows)) => return Ok(Some(rows.into())),
                Some(SqlWorkerMessage::Done(outcome)) => outcome,
                _ => Err(stopping()),
            });
        }
    }
}

pub(crate) fn check_length(text: &str) -> Result<(), SqlError> {
    match text.len() {
        ..=TEXT_BYTES_MAX => Ok(()),
        bytes => Err(SqlErrorKind::TooLong.error(format!("the query has {bytes} bytes; the limit is 64 KiB"))),
    }
}

pub(crate) fn cancelled() -> SqlError {
    SqlErrorKind::Cancelled.error("the query was cancelled by the client")
}

fn stopping() -> SqlError {
    unavailable("the node is stopping")
}

struct QueryTask {
    context: Arc<SqlContext>,
    tenant: TenantId,
    timeouts: QueryTimeouts,
    client: mpsc::Sender<SqlWorkerMessage>,
}

impl QueryTask {
    async fn run(self, query: SqlQuery) {
        let started = Instant::now();
        let mut spool = ResultSpool::new(&self.context.spool_space, self.tenant);
        let mut result = self.execute(query, &mut spool, started + self.timeouts.total).await;
        match &mut result {
            Err(error) if error.kind == SqlErrorKind::OutOfMemory => {
                error.message = format!(
                    "the query exceeded the memory limit of {} MiB ({error}); select less data, raise sql.memory_bytes, or on an \
                     encrypted node set sql.spill_dir",
                    self.context.settings.memory_bytes >> 20
                );
            }
            // Other messages can quote the query or its data.
            Err(error) if error.kind == SqlErrorKind::Unavailable => {
                tracing::warn!(tenant = self.tenant.0, %error, "SQL query failed");
            }
            _ => {}
        }
        metrics::counter!(names::SQL_QUERIES, "outcome" => outcome_label(&result)).increment(1);
        metrics::histogram!(names::SQL_QUERY_SECONDS).record(started.elapsed().as_secs_f64());
        let result = self.drain(spool).await.and(result);
        let _ = self.client.send(SqlWorkerMessage::Done(result)).await;
    }

    async fn execute(&self, query: SqlQuery, spool: &mut ResultSpool, deadline: Instant) -> Result<(), SqlError> {
        let (pool, QueryTimeouts { queue, total }) = (&self.context.pool, self.timeouts);
        let mut permit = tokio::select! {
            permit = pool.admit(self.tenant, queue.min(total)) => permit?,
            () = self.client.closed() => return Err(cancelled()),
        };
        let mut worker = match pool.take(self.tenant) {
            Some(worker) => worker,
            None => SqlWorker::spawn(&self.context, self.tenant)?,
        };
        let result = tokio::select! {
            result = self.exchange(&mut worker, query, &mut permit, spool, deadline) => result,
            () = self.client.closed() => Err(cancelled()),
        };
        match result.as_ref().map_err(|error| error.kind) {
            Ok(()) | Err(SqlErrorKind::Invalid | SqlErrorKind::ReadOnly) => pool.put(self.tenant, worker),
            Err(_) => worker.kill().await,
        }
        result
    }

    /// Serves the worker's requests, and forwards or spools its result.
    async fn exchange(
        &self,
        worker: &mut SqlWorker,
        query: SqlQuery,
        permit: &mut QueryPermit<'_>,
        spool: &mut ResultSpool,
        deadline: Instant,
    ) -> Result<(), SqlError> {
        worker.query_number += 1;
        let (number, commands) = (worker.query_number, &worker.commands.clone());
        let zone = query
            .settings
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case("timezone"));
        let source = &QuerySource::new(&self.context, self.tenant, zone.map(|(_, zone)| zone.clone()))?;
        let mut requests = FuturesUnordered::new();
        let mut checks = interval_at(Instant::now() + BACKLOG_CHECK_INTERVAL, BACKLOG_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut paused = Duration::ZERO;
        // If sending fails, the worker has exited, and receiving reports it.
        let _ = commands.send(SqlCommand::Query { number, query }).await;
        loop {
            let is_paused = spool.is_out_of_space() || spool.file_bytes() >= SPOOLED_BYTES_MAX;
            let since = Instant::now();
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(deadline + paused), if !is_paused => return Err(self.timed_out()),
                slot = self.client.reserve(), if !spool.is_empty() => {
                    slot.map_err(|_| cancelled())?.send(SqlWorkerMessage::Rows(spool.pop()?.into()));
                }
                _ = checks.tick(), if !spool.is_empty() => {
                    permit.move_to_background();
                    if is_paused && paused > FOREGROUND_PAUSE_MAX && permit.blocks_another_query() {
                        return Err(displaced());
                    } else if paused > CLIENT_WAIT_MAX {
                        return Err(abandoned());
                    }
                }
                Some(served) = requests.next() => served?,
                message = worker.messages.recv(), if !is_paused && requests.len() < REQUESTS_MAX => match message {
                    None => return Err(worker.exit_error().await),
                    // A scan of an earlier query, which ended at its LIMIT.
                    Some((sender, _)) if sender != number => {}
                    Some((_, SqlWorkerMessage::Request { id, request })) => requests.push(async move {
                        let reply = source.serve(request).await?;
                        let _ = commands.send(SqlCommand::Reply { id, reply }).await;
                        Ok::<(), SqlError>(())
                    }),
                    Some((_, SqlWorkerMessage::Done(result))) => return result,
                    Some((_, SqlWorkerMessage::Rows(rows))) => spool.push(rows.into()),
                    // It is the first message, so the channel is not full.
                    Some((_, SqlWorkerMessage::Description(mut description))) => {
                        description.notices.extend(source.notices());
                        self.client.send(SqlWorkerMessage::Description(description)).await.map_err(|_| cancelled())?;
                    }
                },
            }
            if is_paused {
                paused += since.elapsed();
            }
        }
    }

    /// Sends the remaining rows. The query holds no worker and no slot any more.
    async fn drain(&self, mut spool: ResultSpool) -> Result<(), SqlError> {
        while !spool.is_empty() {
            let slot = tokio::time::timeout(CLIENT_WAIT_MAX, self.client.reserve()).await;
            let slot = slot.map_err(|_| abandoned())?.map_err(|_| cancelled())?;
            slot.send(SqlWorkerMessage::Rows(spool.pop()?.into()));
        }
        Ok(())
    }

    fn timed_out(&self) -> SqlError {
        SqlErrorKind::Timeout.error(format!(
            "the query exceeded its timeout of {:?}; select a shorter time range, use a rollup, or raise sql.timeout",
            self.timeouts.total
        ))
    }
}

fn displaced() -> SqlError {
    SqlErrorKind::Busy.error(
        "the query was stopped for another one, because too many large results are waiting for their clients; close \
         unused cursors, read faster, or raise sql.queries_max",
    )
}

fn abandoned() -> SqlError {
    SqlErrorKind::Timeout.error("the query was stopped, because its result waited for the client for an hour")
}

fn outcome_label(result: &Result<(), SqlError>) -> &'static str {
    let Err(error) = result else { return "ok" };
    match error.kind {
        SqlErrorKind::Invalid | SqlErrorKind::ReadOnly | SqlErrorKind::TooLong => "invalid",
        SqlErrorKind::Busy => "busy",
        SqlErrorKind::OutOfMemory => "out_of_memory",
        SqlErrorKind::Timeout => "timeout",
        SqlErrorKind::Cancelled => "cancelled",
        SqlErrorKind::Unavailable => "unavailable",
        SqlErrorKind::Internal => "internal",
    }
}
