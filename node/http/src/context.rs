//! The per-request context of handlers: the backend, the caller and the deadline.

use std::future::{pending, ready, Future, Ready};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix_web::dev::Payload;
use actix_web::http::header::HeaderMap;
use actix_web::{web, FromRequest, HttpMessage as _, HttpRequest};
use actors::audit::{bounded_text, AuditOrigin};
use actors::device::{Command, CommandResponse};
use actors::id::{DeviceId, DeviceKey, NodeId, ShardMap, TenantId};
use actors::ports::{CallError, CallReply};
use cluster::audit::CLUSTER;
use cluster::requests::NodeRequest;
use node_backend::{Backend, TenantClient};
use node_base::audit::AuditDetails;
use node_base::clock::now;
use node_base::limiter::CommandPermit;
use node_base::observe::metrics::MetricsExporter;
use node_config::control::Control;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use super::auth::{wait_until_invalid, Caller, JoinBearer, Principal};
use super::config::{DataServices, HttpConfig};
use super::connection_share::ConnectionShares;
use super::events::LiveEdge;
use super::header_timeout::HeaderTracker;
use super::health_tracker::HealthIssueTracker;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::reloadable::ReloadableSettings;
use super::response_budget::{budget_exhausted, ResponseBudget};
use super::session::SignInLinks;

pub const TIMEOUT_HEADER: &str = "X-Holdfast-Timeout-Ms";
/// Allowed range of a client's deadline.
pub const TIMEOUT_MS: std::ops::RangeInclusive<u64> = 100..=60_000;

/// How long a request waits for a permit or a memory reservation before it is rejected.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(1);

/// State shared by all workers of the server.
pub struct HttpAppState {
    pub config: HttpConfig,
    /// Settings that can be reloaded at runtime.
    pub live: ReloadableSettings,
    /// Set once the node has one; see [`super::HttpServer::set_control`].
    pub control: OnceLock<Arc<Control>>,
    pub backend: Arc<dyn Backend>,
    pub metrics: MetricsExporter,
    pub events: LiveEdge,
    /// Memory budget for large responses.
    pub response_budget: ResponseBudget,
    pub connections: ConnectionShares,
    /// Sign-in links for the console.
    pub links: SignInLinks,
    pub rate_limiter: crate::rate_limit::RouteRateLimiter,
    pub backlogs: crate::ingest_backlog::HttpBacklogs,
    pub enrollment_counts: crate::enrollment_quota::EnrollmentCounts,
    /// Start times of health issues.
    pub since: HealthIssueTracker,
    pub unpublished_files: node_settings::UnpublishedFileTracker,
    /// Held by an import whose tenant is close to its device quota.
    pub import_near_quota: tokio::sync::Mutex<()>,
    /// The server is shutting down.
    pub stopping: AtomicBool,
    /// Fixed when the cluster is created, so it is fetched once.
    pub shard_count: tokio::sync::OnceCell<usize>,
}

impl HttpAppState {
    pub async fn shard_count(&self) -> usize {
        let fetch = || async { self.backend.status().await.shards.len() };
        *self.shard_count.get_or_init(fetch).await
    }
}

/// Arrival time of a request. [`super::auth::authenticate`] sets it before any other work.
pub struct ArrivalTime(pub Instant);

/// One authenticated request.
pub struct HttpRequestContext {
    pub app: web::Data<HttpAppState>,
    pub tenant: TenantId,
    pub principal: Principal,
    requested_timeout: Option<Duration>,
    until: Instant,
    pub request: HttpRequest,
}

impl FromRequest for HttpRequestContext {
    type Error = HttpProblem;
    type Future = Ready<Result<Self, HttpProblem>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let app = request
            .app_data::<web::Data<HttpAppState>>()
            .expect("the server registers the app state")
            .clone();
        let principal = request.extensions().get::<Principal>().cloned();
        let principal = principal.expect("every route that takes a request context is behind `auth`");
        ready(requested_timeout(request).map(|timeout| Self {
            tenant: principal.tenant,
            principal,
            requested_timeout: timeout,
            until: until(&app, request, timeout),
            app,
            request: request.clone(),
        }))
    }
}

#[derive(serde::Deserialize)]
struct TimeoutParam {
    timeout_ms: Option<String>,
}

/// Returns the timeout that the client requested, if any.
pub(super) fn requested_timeout(request: &HttpRequest) -> Result<Option<Duration>, HttpProblem> {
    let param = web::Query::<TimeoutParam>::from_query(request.query_string()).map_err(|e| bad_query(&e))?;
    let header = request
        .headers()
        .get(TIMEOUT_HEADER)
        .map(|v| v.to_str().unwrap_or("?").to_owned());
    let Some(text) = header.or(param.into_inner().timeout_ms) else {
        return Ok(None);
    };
    match text.parse() {
        Ok(ms) if TIMEOUT_MS.contains(&ms) => Ok(Some(Duration::from_millis(ms))),
        _ => Err(HttpProblem::new(
            ProblemKind::BadParameter,
            format!(
                "the timeout {text:?} is not a number of milliseconds from {} to {}",
                TIMEOUT_MS.start(),
                TIMEOUT_MS.end()
            ),
        )),
    }
}

/// Returns the request's deadline, which also covers authentication.
pub(super) fn until(app: &HttpAppState, request: &HttpRequest, requested_timeout: Option<Duration>) -> Instant {
    let arrived = request.extensions().get::<ArrivalTime>().map(|arrived| arrived.0);
    arrived.expect("`auth` has recorded the arrival time") + requested_timeout.unwrap_or_else(|| app.live.deadline())
}

/// Parses the query parameters.
pub fn params<T: DeserializeOwned>(request: &HttpRequest) -> Result<T, HttpProblem> {
    let query = web::Query::<T>::from_query(request.query_string());
    query.map(web::Query::into_inner).map_err(|e| bad_query(&e))
}

fn bad_query(error: &actix_web::error::QueryPayloadError) -> HttpProblem {
    let text = error.to_string();
    let reason = text.trim_start_matches("Query deserialize error: ");
    HttpProblem::new(
        ProblemKind::BadParameter,
        format!("invalid query string: {reason}; see /openapi.json for the parameters of this path"),
    )
}

impl HttpRequestContext {
    pub fn headers(&self) -> &HeaderMap {
        self.request.headers()
    }

    /// Returns the timeout that the client requested, if any.
    pub fn requested_timeout(&self) -> Option<Duration> {
        self.requested_timeout
    }

    pub fn client(&self) -> TenantClient<'_> {
        TenantClient {
            backend: &*self.app.backend,
            tenant: self.tenant,
            deadline: self.until,
        }
    }

    /// Returns the time remaining until the deadline.
    pub fn remaining(&self) -> Duration {
        self.client().remaining()
    }

    /// Resolves a device id from a path within the caller's tenant. HTTP clients normalize `.` and `..` out of paths,
    /// so legacy devices with those ids are written `~.` and `~..`.
    pub fn device(&self, id: &str) -> Result<DeviceKey, HttpProblem> {
        let id = match id {
            "~." => ".",
            "~.." => "..",
            id => id,
        };
        let id =
            DeviceId::parse_with_module(id).map_err(|e| HttpProblem::new(ProblemKind::BadDeviceId, e.to_string()))?;
        if !id.is_device() {
            crate::security::require_level(&self.app)?;
        }
        match &self.principal.caller {
            Caller::Device { id: own, .. } if *own != id => {
                let detail = format!("the token belongs to device {own} and is valid only for that device's telemetry");
                Err(HttpProblem::new(ProblemKind::Forbidden, detail).with("device", own.as_str()))
            }
            _ => Ok(DeviceKey::new(self.tenant, id)),
        }
    }

    pub fn tenant_name(&self) -> String {
        crate::tokens::tenant_name(self.tenant, &self.app.backend.tenants().borrow())
    }

    /// Returns the caller's identity for the audit log.
    pub fn actor(&self) -> AuditOrigin {
        let what = format!(
            "{} {}",
            self.request.method(),
            self.request.match_pattern().unwrap_or_default()
        );
        audit_actor(&self.request, &self.app, Some(&self.principal), what)
    }

    /// Wraps the command with the caller's identity if it must be audited.
    pub fn audited(&self, command: Command) -> Command {
        match command {
            // An import has one record for all the devices that it creates.
            command if matches!(command.without_audit(), Command::CreateDevice(_)) => command,
            Command::PutDevice { .. }
            | Command::PatchDevice { .. }
            | Command::WithAssignment { .. }
            | Command::PutEnrollment(..)
            | Command::RecordEnrollment { .. }
            | Command::DeleteDevice { .. }
            | Command::UpdateTwin { .. }
            | Command::AssignModel(_)
            | Command::SetCredentials { .. }
            | Command::ReadCredentials
            | Command::EnqueueMessage { .. }
            | Command::PurgeMessages { .. }
            | Command::ReplayMessage { .. }
            | Command::DropDeadLetters { .. }
            | Command::Rejections(actors::device::RejectionCommand::Clear)
            | Command::Rules(_) => Command::Audited {
                by: Box::new(self.actor()),
                command: Box::new(command),
            },
            command => command,
        }
    }

    /// Records an operation on this node in the audit log.
    pub fn audit_change(&self, object: String, before: &Value, after: &Value) {
        let details = AuditDetails {
            object,
            before: bounded_text(before),
            after: bounded_text(after),
        };
        let audit = &self.app.config.audit;
        audit.note(
            (CLUSTER, cluster::audit::AuditRecordKind::Changed),
            self.actor(),
            details,
            now(),
        );
    }

    /// Records a request in the tenant's audit log. Call it before the operation, because the client may disconnect.
    pub fn audit_request(&self, object: &str, request: &Value) {
        let details = AuditDetails {
            object: object.to_owned(),
            before: String::new(),
            after: bounded_text(request),
        };
        let kind = (self.tenant, cluster::audit::AuditRecordKind::Changed);
        self.app.config.audit.note(kind, self.actor(), details, now());
    }

    /// Records a bulk read of secrets in the audit log. A single read is recorded by the device actor.
    pub fn audit_read(&self, object: &str) {
        let details = AuditDetails {
            object: object.to_owned(),
            ..AuditDetails::default()
        };
        let audit = &self.app.config.audit;
        audit.note(
            (self.tenant, cluster::audit::AuditRecordKind::Read),
            self.actor(),
            details,
            now(),
        );
    }

    /// Runs a device command until it completes or the deadline passes.
    pub async fn call(
        &self,
        device: &DeviceKey,
        command: Command,
        access: AccessKind,
    ) -> Result<CallReply, HttpProblem> {
        let reply = self.client().call(device, self.audited(command)).await;
        reply.map_err(|error| HttpProblem::of_call(error, access))
    }

    /// Sends a request to one node.
    pub async fn ask<R: NodeRequest>(&self, node: NodeId, request: R) -> Result<R::Response, HttpProblem> {
        let call = self.app.backend.ask(node, request.into(), self.remaining());
        let response = self.finish(call, AccessKind::Read).await?;
        response
            .try_into()
            .map_err(|_| HttpProblem::of_call(CallError::Unknown, AccessKind::Read))
    }

    /// Acquires a concurrency permit for a telemetry message. Hold it until the write completes.
    ///
    /// # Errors
    /// Returns 429 if the shard is overloaded and the wait times out.
    pub async fn acquire_permit(&self, device: &DeviceKey) -> Result<CommandPermit<'_>, HttpProblem> {
        let shards = u16::try_from(self.app.shard_count().await).unwrap_or(1).max(1);
        let timeout = ADMISSION_TIMEOUT.min(self.remaining());
        let limiter = self
            .app
            .config
            .limiters
            .for_shard(ShardMap::new(shards).shard_of(device));
        limiter.acquire(device.tenant, timeout).await.ok_or_else(|| {
            let what = "telemetry of this shard".to_owned();
            HttpProblem::of_call(CallError::Overloaded { what }, AccessKind::Write)
        })
    }

    /// Reserves memory for a response page before it is fetched. The reservation is released with the response.
    ///
    /// # Errors
    /// Returns 429 if unread responses exhaust the budget and the wait times out.
    pub async fn reserve_page(&self) -> Result<(), HttpProblem> {
        let timeout = ADMISSION_TIMEOUT.min(self.remaining());
        let reservation = tokio::time::timeout(timeout, self.app.response_budget.page(self.tenant)).await;
        let reservation = reservation.map_err(|_| budget_exhausted())?;
        self.request.extensions_mut().insert(reservation);
        Ok(())
    }

    /// Undoes [`Self::reserve_page`].
    pub fn release_page(&self) {
        self.request
            .extensions_mut()
            .remove::<super::response_budget::MemoryReservation>();
    }

    pub fn data_services(&self) -> Result<&DataServices, HttpProblem> {
        let quarantined = || HttpProblem::new(ProblemKind::NotReady, "this node is quarantined; use another node");
        self.app.config.data_services.as_ref().ok_or_else(quarantined)
    }

    /// Awaits a long operation without a deadline.
    ///
    /// # Errors
    /// Cancels the operation if the client disconnects or its credential becomes invalid.
    pub async fn until_abandoned<T>(&self, operation: impl Future<Output = T>) -> Result<T, HttpProblem> {
        let backend = &self.app.backend;
        let invalid = wait_until_invalid(self.principal.caller.clone(), backend.access(), backend.tenants());
        let disconnected = async {
            match self.request.conn_data::<HeaderTracker>() {
                Some(connection) => connection.closed().await,
                None => pending().await,
            }
        };
        let (kind, cause) = tokio::select! {
            biased;
            () = invalid => (ProblemKind::Unauthenticated, "the token is no longer valid"),
            () = disconnected => (ProblemKind::BadRequest, "the client closed the connection"),
            result = operation => return Ok(result),
        };
        Err(HttpProblem::new(kind, format!("the request was cancelled: {cause}")))
    }

    /// Awaits a backend call until the deadline.
    pub async fn finish<T>(
        &self,
        call: impl Future<Output = Result<T, CallError>>,
        access: AccessKind,
    ) -> Result<T, HttpProblem> {
        let result = self.client().finish(call).await;
        result.map_err(|error| HttpProblem::of_call(error, access))
    }
}

/// Returns the caller's identity for the audit log, as far as it is known.
pub(super) fn audit_actor(
    request: &HttpRequest,
    app: &HttpAppState,
    principal: Option<&Principal>,
    what: String,
) -> AuditOrigin {
    let (who, name) = match principal.map(|principal| &principal.caller) {
        None => ("nobody".to_owned(), String::new()),
        Some(Caller::Config) => ("config".to_owned(), String::new()),
        Some(Caller::Token { id, .. }) => {
            let access = app.backend.access().borrow().clone();
            let name = access
                .tokens
                .get(id)
                .map(|token| match access.tokens.origin(token).person() {
                    Some(person) if token.subject().is_none() => {
                        format!("{} of {} ({})", token.name, person.name, person.subject)
                    }
                    Some(person) if person.subject != token.name => format!("{} ({})", token.name, person.subject),
                    _ => token.name.clone(),
                });
            (format!("token:{id}"), name.unwrap_or_default())
        }
        Some(Caller::Policy { verified_key, .. }) => (format!("policy:{}", verified_key.policy), String::new()),
        Some(Caller::Device { id, .. }) => (format!("device:{id}"), String::new()),
        Some(Caller::Join) => {
            let extensions = request.extensions();
            let text = extensions.get::<JoinBearer>().map(|bearer| bearer.0.as_str());
            let id = text.and_then(cluster::catalog::token::parse).map_or("?", |(id, _)| id);
            (format!("join:{id}"), String::new())
        }
    };
    let from = request.peer_addr().map(|peer| peer.ip().to_canonical().to_string());
    AuditOrigin {
        who,
        name,
        from: from.unwrap_or_default(),
        node: app.backend.node(),
        what,
        detail: String::new(),
    }
}

/// Logs and reports a reply whose type does not match the command.
pub fn unexpected_reply(answer: &CommandResponse) -> HttpProblem {
    tracing::error!(?answer, "unexpected reply type for the command");
    HttpProblem::new(
        ProblemKind::Internal,
        "the device actor returned an unexpected reply; report this as a bug",
    )
}
