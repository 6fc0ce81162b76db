//! What a handler knows of its request: the backend, who asks, and how long it may take.

use std::future::{ready, Future, Ready};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix_web::dev::Payload;
use actix_web::http::header::HeaderMap;
use actix_web::{web, FromRequest, HttpMessage as _, HttpRequest};
use actors::audit::{bounded_text, By};
use actors::device::{Answer, Command};
use actors::id::{DeviceId, DeviceKey, NodeId, TenantId};
use actors::ports::{CallError, Reply};
use cluster::audit::CLUSTER;
use cluster::requests::Request;
use node_base::audit::Told;
use node_base::backend::Backend;
use node_base::clock::now;
use node_base::control::Control;
use node_base::gate::Pass;
use node_base::observe::metrics::Metrics;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use super::auth::{JoinBearer, Principal, Who};
use super::config::HttpConfig;
use super::connection_share::ConnectionShares;
use super::events::LiveEdge;
use super::live::Live;
use super::problem::{Ask, Kind, Problem};
use super::room::{crowded, Answers};
use super::session::Links;
use super::since::Since;

pub const TIMEOUT_HEADER: &str = "X-Holdfast-Timeout-Ms";
/// Bounds of a deadline a client may ask for.
pub const TIMEOUT_MS: std::ops::RangeInclusive<u64> = 100..=60_000;
/// How much longer than its deadline a call may run before the edge gives up on it: what the
/// cluster says at the deadline is more exact than "unknown".
const GRACE: Duration = Duration::from_millis(250);

/// How long a telemetry message waits for its turn before it is refused.
const PASS_PATIENCE: Duration = Duration::from_secs(1);

/// Shared by all workers of the server.
pub struct App {
    pub config: HttpConfig,
    /// Of the configuration, what may change while the server runs.
    pub live: Live,
    /// Set once the node has one; see [`super::HttpServer::set_control`].
    pub control: OnceLock<Arc<Control>>,
    pub backend: Arc<dyn Backend>,
    pub metrics: Metrics,
    pub events: LiveEdge,
    /// Room for large answers.
    pub answers: Answers,
    pub connections: ConnectionShares,
    /// By which people sign in at the console.
    pub links: Links,
    /// Worries.
    pub since: Since,
    /// The server is on its way out.
    pub stopping: AtomicBool,
    /// Fixed when a cluster is created, so asked once.
    pub shard_count: tokio::sync::OnceCell<usize>,
}

impl App {
    pub async fn shard_count(&self) -> usize {
        let ask = || async { self.backend.status().await.shards.len() };
        *self.shard_count.get_or_init(ask).await
    }
}

/// When a request came. Put into it by [`super::auth::authenticate`], before it asks anybody.
pub struct Arrived(pub Instant);

/// One authenticated request.
pub struct Context {
    pub app: web::Data<App>,
    pub tenant: TenantId,
    pub principal: Principal,
    asked: Option<Duration>,
    until: Instant,
    pub request: HttpRequest,
}

impl FromRequest for Context {
    type Error = Problem;
    type Future = Ready<Result<Self, Problem>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let app = request
            .app_data::<web::Data<App>>()
            .expect("the server registers it")
            .clone();
        let principal = request.extensions().get::<Principal>().cloned();
        let principal = principal.expect("every route that takes a Context lies behind `auth`");
        ready(asked(request).map(|asked| Self {
            tenant: principal.tenant,
            principal,
            asked,
            until: until(&app, request, asked),
            app,
            request: request.clone(),
        }))
    }
}

#[derive(serde::Deserialize)]
struct TimeoutParam {
    timeout_ms: Option<String>,
}

/// The deadline the client asks for, if it does.
pub(super) fn asked(request: &HttpRequest) -> Result<Option<Duration>, Problem> {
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
        _ => Err(Problem::new(
            Kind::BadParameter,
            format!("the timeout {text:?} is not a number of milliseconds in {TIMEOUT_MS:?}"),
        )),
    }
}

/// When the request's deadline is: who the client is has to be found out within it, too.
pub(super) fn until(app: &App, request: &HttpRequest, asked: Option<Duration>) -> Instant {
    let arrived = request.extensions().get::<Arrived>().map(|arrived| arrived.0);
    arrived.expect("`auth` has seen the request") + asked.unwrap_or_else(|| app.live.deadline())
}

/// The query parameters, all known ones and no others.
///
/// # Errors
/// 400 that names the parameter.
pub fn params<T: DeserializeOwned>(request: &HttpRequest) -> Result<T, Problem> {
    let query = web::Query::<T>::from_query(request.query_string());
    query.map(web::Query::into_inner).map_err(|e| bad_query(&e))
}

fn bad_query(error: &actix_web::error::QueryPayloadError) -> Problem {
    Problem::new(
        Kind::BadParameter,
        format!("{error}; see /openapi.json for the parameters of this path"),
    )
}

impl Context {
    pub fn headers(&self) -> &HeaderMap {
        self.request.headers()
    }

    /// The deadline the client named, if it did.
    pub fn asked(&self) -> Option<Duration> {
        self.asked
    }

    /// What is left of the request's deadline.
    pub fn left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// The device a path names, within the tenant of who asks. Programs take `.` and `..` out of every path, so that
    /// devices that are called so, as none is any more, are written `~.` and `~..`.
    ///
    /// # Errors
    /// 400 that says which rule the id breaks; 403 where a device asks, and that is another one.
    pub fn device(&self, id: &str) -> Result<DeviceKey, Problem> {
        let id = match id {
            "~." => ".",
            "~.." => "..",
            id => id,
        };
        let id = DeviceId::parse(id).map_err(|e| Problem::new(Kind::BadDeviceId, e.to_string()))?;
        match &self.principal.who {
            Who::Device { id: own, .. } if *own != id => {
                let detail = format!("the token is that of device {own}, and good for its own telemetry only");
                Err(Problem::new(Kind::Forbidden, detail).with("device", own.as_str()))
            }
            _ => Ok(DeviceKey::new(self.tenant, id)),
        }
    }

    /// Who asks, for the audit log.
    pub fn by(&self) -> By {
        let what = format!(
            "{} {}",
            self.request.method(),
            self.request.match_pattern().unwrap_or_default()
        );
        asker(&self.request, &self.app, Some(&self.principal), what)
    }

    /// The command, with who asks for it where the audit log shall tell of it.
    pub fn audited(&self, command: Command) -> Command {
        match command {
            Command::PutDevice { .. }
            | Command::PatchDevice { .. }
            | Command::DeleteDevice { .. }
            | Command::UpdateTwin { .. }
            | Command::SetCredentials { .. }
            | Command::ReadCredentials
            | Command::EnqueueMessage { .. }
            | Command::PurgeMessages { .. }
            | Command::ReplayMessage { .. }
            | Command::DropDeadLetters { .. }
            | Command::Rejections(actors::device::RejectionCommand::Clear)
            | Command::Rules(_) => Command::Audited {
                by: Box::new(self.by()),
                command: Box::new(command),
            },
            command => command,
        }
    }

    /// Notes for the audit log what was done to this very node.
    pub fn note(&self, object: String, before: &Value, after: &Value) {
        let told = Told {
            object,
            before: bounded_text(before),
            after: bounded_text(after),
        };
        let desk = &self.app.config.desk;
        desk.note((CLUSTER, cluster::audit::Kind::Changed), self.by(), told, now());
    }

    /// Notes for the audit log that somebody was shown many secrets at once; of one, the device's actor notes it.
    pub fn note_read(&self, object: &str) {
        let told = Told {
            object: object.to_owned(),
            ..Told::default()
        };
        let desk = &self.app.config.desk;
        desk.note((self.tenant, cluster::audit::Kind::Read), self.by(), told, now());
    }

    /// Runs a command of a device to its end, or to the deadline.
    ///
    /// # Errors
    /// As the table in [`super::problem`] says.
    pub async fn call(&self, device: &DeviceKey, command: Command, ask: Ask) -> Result<Reply, Problem> {
        let call = self.app.backend.call(device, self.audited(command), self.left());
        let reply = self.finish(call, ask).await?;
        match reply.answer {
            Answer::Refused(refusal) => Err(Problem::of_refusal(refusal, ask)),
            answer => Ok(Reply { answer, ..reply }),
        }
    }

    /// Puts a question to one node.
    ///
    /// # Errors
    /// As the table in [`super::problem`] says.
    pub async fn ask<R: Request>(&self, node: NodeId, request: R) -> Result<R::Answer, Problem> {
        let call = self.app.backend.ask(node, request.into(), self.left());
        let told = self.finish(call, Ask::Read).await?;
        told.try_into()
            .map_err(|_| Problem::of_call(CallError::Unknown, Ask::Read))
    }

    /// Waits for the turn of a telemetry message. Keep what is returned until it is answered.
    ///
    /// # Errors
    /// 429: the shard has more to do than it can, and the wait was long enough.
    pub async fn pass(&self, device: &DeviceKey) -> Result<Pass<'_>, Problem> {
        let shards = u16::try_from(self.app.shard_count().await).unwrap_or(1).max(1);
        let patience = PASS_PATIENCE.min(self.left());
        let gate = self.app.config.gates.of(device.shard(shards));
        gate.pass(device.tenant, patience).await.ok_or_else(|| {
            let what = "telemetry of this shard".to_owned();
            Problem::of_call(CallError::Overloaded { what }, Ask::Write)
        })
    }

    /// Takes room for a page of an answer, before it is asked for; it goes with the answer.
    ///
    /// # Errors
    /// 429: others have not read theirs, and the wait was long enough.
    pub async fn page_room(&self) -> Result<(), Problem> {
        let patience = PASS_PATIENCE.min(self.left());
        let room = tokio::time::timeout(patience, self.app.answers.page(self.tenant)).await;
        let room = room.map_err(|_| crowded())?;
        self.request.extensions_mut().insert(room);
        Ok(())
    }

    /// Waits for any question to the backend, at most until the deadline.
    ///
    /// # Errors
    /// As the table in [`super::problem`] says.
    pub async fn finish<T>(&self, call: impl Future<Output = Result<T, CallError>>, ask: Ask) -> Result<T, Problem> {
        match tokio::time::timeout_at(self.until + GRACE, call).await {
            Ok(result) => result.map_err(|e| Problem::of_call(e, ask)),
            Err(_) => Err(Problem::of_call(CallError::Unknown, ask)),
        }
    }
}

/// Who asks, as far as that is known.
pub(super) fn asker(request: &HttpRequest, app: &App, principal: Option<&Principal>, what: String) -> By {
    let (who, name) = match principal.map(|principal| &principal.who) {
        None => ("nobody".to_owned(), String::new()),
        Some(Who::Config) => ("config".to_owned(), String::new()),
        Some(Who::Token { id, .. }) => {
            let access = app.backend.access();
            let name = access.borrow().tokens.get(id).map(|token| token.name.clone());
            (format!("token:{id}"), name.unwrap_or_default())
        }
        Some(Who::Policy { vouched, .. }) => (format!("policy:{}", vouched.policy), String::new()),
        Some(Who::Device { id, .. }) => (format!("device:{id}"), String::new()),
        Some(Who::Join) => {
            let extensions = request.extensions();
            let text = extensions.get::<JoinBearer>().map(|bearer| bearer.0.as_str());
            let id = text.and_then(cluster::catalog::token::parse).map_or("?", |(id, _)| id);
            (format!("join:{id}"), String::new())
        }
    };
    let from = request.peer_addr().map(|peer| peer.ip().to_canonical().to_string());
    By {
        who,
        name,
        from: from.unwrap_or_default(),
        node: app.backend.node(),
        what,
        detail: String::new(),
    }
}

/// The backend answered a question that was not asked.
pub fn odd_answer(answer: &Answer) -> Problem {
    tracing::error!(?answer, "the answer does not fit the command");
    Problem::new(
        Kind::Internal,
        "the device gave an answer of another kind; this is a fault of the node, report it",
    )
}
