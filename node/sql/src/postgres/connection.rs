//! Authenticates a connection, and serves it until the client leaves or loses its access.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use cluster::audit::{AuditRecordKind, CLUSTER};
use cluster::quota::SlotPool;
use node_auth::access::operation::Operation;
use node_auth::consumer_auth::{ConsumerAuthenticator, ConsumerRejection, FeedPrincipal, AMBIGUOUS_DEFAULT};
use node_auth::tls::TlsHandshakeLimiter;
use node_base::audit::{AuditBuffer, AuditDetails};
use node_base::clock::now;
use node_base::observe::metrics::names;
use node_trace::rejections::RejectedOperation;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::{mpsc, Notify};
use tokio::time::timeout;

use super::error::{PostgresError, Result, IDLE_SESSION_TIMEOUT, INVALID_CATALOG_NAME};
use super::request::{malformed, CancelKey, FrontendMessage, StartupRequest, MESSAGE_BYTES_MAX, STARTUP_BYTES_MAX};
use super::response::ResponseWriter;
use super::session::PostgresSession;
use super::{rejections, SessionVariables};
use crate::service::SqlContext;

/// For each step before authentication.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const LOGIN_FAILURE_DELAY: Duration = Duration::from_millis(500);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const REVALIDATE_INTERVAL: Duration = Duration::from_secs(1);
/// The connection is read during a query, to notice when the client leaves.
const READ_AHEAD_MESSAGES: usize = 4;

type SocketReader<'a> = &'a mut (dyn AsyncRead + Unpin);

/// What all connections of a node share.
pub struct PostgresServer {
    pub context: Arc<SqlContext>,
    pub authenticator: Arc<ConsumerAuthenticator>,
    pub audit: Arc<AuditBuffer>,
    pub sessions: SlotPool,
    pub handshakes: TlsHandshakeLimiter,
    pub cancellations: RefCell<BTreeMap<CancelKey, Rc<Notify>>>,
}

pub async fn before_login<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(LOGIN_TIMEOUT, step).await.map_err(io::Error::from)?
}

impl PostgresServer {
    pub async fn serve(
        &self,
        socket: impl AsyncRead + AsyncWrite,
        peer: SocketAddr,
        request: StartupRequest,
    ) -> Result<()> {
        let (reader, mut writer) = tokio::io::split(socket);
        let mut out = ResponseWriter::new(&mut writer);
        let mut operation = RejectedOperation::Connection;
        let result = match request {
            StartupRequest::Cancel(key) => {
                if let Some(cancellation) = self.cancellations.borrow().get(&key) {
                    cancellation.notify_waiters();
                }
                Ok(())
            }
            StartupRequest::Session { minor_version, options } => {
                let extensions: Vec<_> = options.keys().filter(|name| name.starts_with("_pq_.")).collect();
                if minor_version > 0 || !extensions.is_empty() {
                    out.negotiate_version(&extensions);
                }
                let reader = &mut BufReader::new(reader);
                self.log_in(reader, &mut out, peer, &options, &mut operation).await
            }
            StartupRequest::Tls | StartupRequest::Gss => Err(malformed()),
        };
        if let Err(error) = &result {
            rejections::fatal(operation, peer, error);
            out.fatal(error).await;
        }
        let _ = timeout(CLOSE_TIMEOUT, writer.shutdown()).await;
        result
    }

    /// Sets `operation` to what an error would end: the connection attempt, or the session.
    async fn log_in(
        &self,
        mut reader: SocketReader<'_>,
        out: &mut ResponseWriter<'_>,
        peer: SocketAddr,
        options: &BTreeMap<String, String>,
        operation: &mut RejectedOperation,
    ) -> Result<()> {
        out.request_password();
        out.flush().await?;
        let FrontendMessage::Password(token) =
            before_login(FrontendMessage::read(&mut reader, STARTUP_BYTES_MAX)).await?
        else {
            return Err(malformed());
        };
        let user = options.get("user").map_or("", String::as_str);
        let database = options.get("database").map_or(user, String::as_str);
        let principal = self.authenticate(database, &token, peer).await?;
        let _permit = self.authenticator.admit(principal.tenant, &self.sessions).await?;
        let mut variables = SessionVariables::new(user);
        variables.apply_startup_options(options)?;

        let (mut key, cancellation) = (CancelKey::default(), Rc::new(Notify::new()));
        node_base::random::fill(&mut key).map_err(io::Error::other)?;
        key[0] &= 0x7f; // a process id is positive
        out.authenticated(&key);
        *operation = RejectedOperation::Session;
        let session = PostgresSession::new(&self.context, principal.tenant, variables, out);

        self.cancellations.borrow_mut().insert(key, cancellation.clone());
        metrics::gauge!(names::POSTGRES_CONNECTIONS).increment(1.0);
        let result = self.run(session, reader, &principal, &cancellation).await;
        metrics::gauge!(names::POSTGRES_CONNECTIONS).decrement(1.0);
        self.cancellations.borrow_mut().remove(&key);
        result
    }

    async fn authenticate(&self, database: &str, token: &str, peer: SocketAddr) -> Result<FeedPrincipal> {
        // The same response for another tenant and for a missing one, so that tenant names stay private.
        let no_database =
            format!("database {database:?} is not available to this token; use its tenant's name, such as \"default\"");
        let is_other_database = Cell::new(false);
        let sign_in = |authenticator: &ConsumerAuthenticator| {
            is_other_database.set(false);
            let tenant = self
                .context
                .backend
                .tenants()
                .borrow()
                .by_name(database)
                .map(|tenant| tenant.id);
            let principal = match authenticator.sign_in(&format!("@{database}"), token) {
                Err(ConsumerRejection::Denied(reason)) if reason != AMBIGUOUS_DEFAULT => {
                    authenticator.sign_in("", token)?
                }
                result => result?,
            };
            principal.authorize(Operation::QuerySql)?;
            if tenant.is_some_and(|it| it == principal.tenant || it == principal.tenant.original()) {
                return Ok(principal);
            }
            is_other_database.set(true);
            Err(ConsumerRejection::Denied(no_database.clone()))
        };
        let result = self.authenticator.authenticate_for_queries(sign_in).await;
        if let Err(ConsumerRejection::Denied(reason)) = &result {
            let by = AuditOrigin {
                who: "nobody".to_owned(),
                from: peer.ip().to_canonical().to_string(),
                node: self.context.backend.node(),
                what: "POSTGRES sign-in".to_owned(),
                ..AuditOrigin::default()
            };
            self.audit
                .note((CLUSTER, AuditRecordKind::Refused), by, AuditDetails::default(), now());
            tokio::time::sleep(LOGIN_FAILURE_DELAY).await;
            if is_other_database.get() {
                return Err(PostgresError::new(INVALID_CATALOG_NAME, reason));
            }
        }
        Ok(result?)
    }

    async fn run(
        &self,
        mut session: PostgresSession<'_, '_>,
        mut reader: SocketReader<'_>,
        principal: &FeedPrincipal,
        cancellation: &Notify,
    ) -> Result<()> {
        let (sender, mut messages) = mpsc::channel(READ_AHEAD_MESSAGES);
        let read = async {
            loop {
                match FrontendMessage::read(&mut reader, MESSAGE_BYTES_MAX).await? {
                    // The client closes the socket next, and must not receive an error for that.
                    FrontendMessage::Terminate => return Ok(()),
                    message => drop(sender.send(message).await),
                }
            }
        };
        let handle = async {
            session.ready().await?;
            loop {
                let message = match timeout(IDLE_TIMEOUT, messages.recv()).await {
                    Err(_) => {
                        return Err(PostgresError::new(
                            IDLE_SESSION_TIMEOUT,
                            "the session was idle for an hour",
                        ))
                    }
                    Ok(None) => return Ok(()),
                    Ok(Some(message)) => message,
                };
                self.authenticator.revalidate_for_queries(principal)?;
                session.handle(message, cancellation).await?;
            }
        };
        let revalidate = async {
            loop {
                cluster::aligned_tick::sleep(REVALIDATE_INTERVAL).await;
                self.authenticator.revalidate_for_queries(principal)?;
            }
        };
        tokio::select! {
            result = read => result,
            result = handle => result,
            result = revalidate => result,
        }
    }
}
