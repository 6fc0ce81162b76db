//! Accepts connections and negotiates TLS.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cluster::quota::{Resource, SlotPool};
use node_auth::consumer_auth::ConsumerAuthenticator;
use node_auth::tls::{ServerTls, TlsHandshakeLimiter, TlsListenerKind};
use node_base::audit::AuditBuffer;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::connection::{before_login, PostgresServer};
use super::error::{PostgresError, Result, INVALID_AUTHORIZATION};
use super::request::StartupRequest;
use super::response::ResponseWriter;
use crate::service::SqlContext;

/// Authenticated connections per node.
const SESSIONS_MAX: usize = 64;
/// Connections per listener, including logins and cancel requests. Further clients wait.
const SOCKETS_MAX: usize = 256;
const HANDSHAKES_MAX: usize = 16;
/// Delay after a failed accept, usually caused by running out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub struct PostgresSettings {
    pub listen: Option<SocketAddr>,
    /// The listener that requires TLS.
    pub listen_tls: Option<SocketAddr>,
    pub tls: Option<Arc<ServerTls>>,
    pub handshake_timeout: Duration,
    pub authenticator: Arc<ConsumerAuthenticator>,
    pub audit: Arc<AuditBuffer>,
}

pub(crate) fn listen(context: &Arc<SqlContext>, settings: PostgresSettings) -> io::Result<()> {
    if settings.listen_tls.is_some() && settings.tls.is_none() {
        return Err(io::Error::other("listen.postgres_tls needs a TLS certificate"));
    }
    let mut listeners = Vec::new();
    for (address, tls) in [(settings.listen, None), (settings.listen_tls, settings.tls)] {
        let Some(address) = address else { continue };
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        tracing::info!(%address, tls = tls.is_some(), "PostgreSQL listener started");
        listeners.push((listener, tls));
    }
    if listeners.is_empty() {
        return Ok(());
    }
    let shared = context.clone();
    context.thread.spawn_fn(move || {
        let server = Rc::new(PostgresServer {
            sessions: SlotPool::new(Resource::ConsumerConnections, SESSIONS_MAX, shared.backend.tenants()),
            handshakes: TlsHandshakeLimiter {
                timeout: settings.handshake_timeout,
                permits: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            },
            cancellations: RefCell::default(),
            authenticator: settings.authenticator,
            audit: settings.audit,
            context: shared,
        });
        for (listener, tls) in listeners {
            actix_rt::spawn(accept(server.clone(), listener, tls));
        }
    });
    Ok(())
}

async fn accept(server: Rc<PostgresServer>, listener: std::net::TcpListener, tls: Option<Arc<ServerTls>>) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "failed to start the PostgreSQL listener"),
    };
    let sockets = Arc::new(Semaphore::new(SOCKETS_MAX));
    loop {
        let permit = sockets.clone().acquire_owned().await;
        let (socket, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a PostgreSQL connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let (server, tls) = (server.clone(), tls.clone());
        actix_rt::spawn(async move {
            if let Err(error) = negotiate(&server, socket, peer, tls.as_deref()).await {
                tracing::debug!(%peer, error = error.message, "PostgreSQL connection closed");
            }
            drop(permit);
        });
    }
}

async fn negotiate(
    server: &PostgresServer,
    mut socket: TcpStream,
    peer: SocketAddr,
    tls: Option<&ServerTls>,
) -> Result<()> {
    socket.set_nodelay(true)?;
    let first_supported = before_login(async {
        loop {
            match (StartupRequest::read(&mut socket).await?, tls) {
                (StartupRequest::Gss, _) | (StartupRequest::Tls, None) => socket.write_all(b"N").await?,
                (request, _) => return Ok(request),
            }
        }
    });
    match (first_supported.await?, tls) {
        (StartupRequest::Tls, Some(tls)) => {
            socket.write_all(b"S").await?;
            // Like Kafka, the protocol needs no ALPN.
            let Some(mut socket) = server
                .handshakes
                .accept(&tls.kafka(), socket, TlsListenerKind::Postgres)
                .await
            else {
                return Ok(());
            };
            let request = before_login(StartupRequest::read(&mut socket)).await?;
            server.serve(socket, peer, request).await
        }
        // Most clients send cancel requests without TLS.
        (request @ StartupRequest::Cancel(_), _) | (request, None) => server.serve(socket, peer, request).await,
        (_, Some(_)) => {
            let error = PostgresError::new(INVALID_AUTHORIZATION, "this port requires TLS; set sslmode=verify-full");
            ResponseWriter::new(&mut socket).fatal(&error).await;
            Err(error)
        }
    }
}
