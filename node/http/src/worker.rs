//! What a worker does with a connection: the TLS handshake where there is one, then HTTP/1.1. A device over
//! WebSocket that comes to the TLS port is handed to the gateway.
//!
//! Put together by hand, because the library's own TLS listeners speak HTTP/2 as well, and its
//! streams are not bounded by what bounds a slow reader here.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use actix_http::HttpService;
use actix_service::{fn_service, map_config, IntoServiceFactory as _, ServiceFactory, ServiceFactoryExt as _};
use actix_web::dev::{AppConfig, Server};
use actix_web::middleware::from_fn;
use actix_web::{web, App as WebApp, Error};
use node_base::tls::{TlsHandshakeLimiter, TlsListenerKind, TlsStream};
use node_base::websockets::is_websocket_request;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::config::HttpConfig;
use super::connection_share::HttpConnectionPermit;
use super::context::HttpAppState;
use super::header_timeout::HeaderTimeoutStream;
use super::prefixed_stream::PrefixedStream;
use super::{middleware, router};

/// How long a connection that is being closed may take to say goodbye.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// TLS handshakes of HTTP clients that were begun and have not ended.
const HANDSHAKES_MAX: usize = 256;

/// Serves both listeners from now on.
///
/// # Errors
/// A listener cannot be used.
pub fn server(
    config: &HttpConfig,
    app: &web::Data<HttpAppState>,
    plain: TcpListener,
    secure: Option<TcpListener>,
) -> io::Result<Server> {
    let builder = Server::build()
        .workers(config.workers)
        .max_concurrent_connections(config.connections_max.div_ceil(config.workers))
        .shutdown_timeout(config.stop_timeout.as_secs().max(1))
        .disable_signals();
    let stopping = builder.graceful_shutdown_signal();
    let http = {
        let (config, app) = (config.clone(), app.clone());
        move || HttpServiceFactory {
            config: config.clone(),
            app: app.clone(),
        }
    };
    let request_timeout = config.request_timeout;
    let (bare, signal) = (http.clone(), stopping.clone());
    let builder = builder.listen("http", plain, move || {
        let signal = signal.clone();
        let stopping = move || {
            let signal = signal.clone();
            async move { signal.notified().await }
        };
        fn_service(move |stream: TcpStream| async move {
            let peer = stream.peer_addr().ok();
            stream.set_nodelay(true).map_err(|_| ())?;
            Ok::<_, ()>((HeaderTimeoutStream::new(stream, request_timeout), peer))
        })
        .and_then(bare().service(stopping))
    })?;
    let (Some(secure), Some(tls)) = (secure, &config.tls) else {
        return Ok(builder.run());
    };
    let handshake = TlsHandshakeLimiter {
        timeout: tls.handshake_timeout,
        permits: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
    };
    let (tls, websockets) = (tls.tls.http(), tls.websockets.clone());
    let builder = builder.listen("https", secure, move || {
        let (handshake, tls, signal) = (handshake.clone(), tls.clone(), stopping.clone());
        let (websockets, stop) = (websockets.clone(), stopping.clone());
        let stopping = move || {
            let signal = signal.clone();
            async move { signal.notified().await }
        };
        fn_service(move |stream: TcpStream| {
            let (handshake, tls) = (handshake.clone(), tls.clone());
            let (websockets, stop) = (websockets.clone(), stop.clone());
            async move {
                let peer = stream.peer_addr().ok();
                stream.set_nodelay(true).map_err(|_| ())?;
                let mut stream = handshake.accept(&tls, stream, TlsListenerKind::Https).await.ok_or(())?;
                let mut head = Vec::new();
                if let (Some(websockets), Some(peer)) = (websockets, peer) {
                    let detection = tokio::time::timeout(request_timeout, is_websocket_upgrade(&mut stream, &mut head));
                    // Whoever says nothing yet is left to the server, which knows when to close.
                    let is_device = tokio::select! {
                        result = detection => result.unwrap_or(false),
                        () = stop.notified() => false,
                    };
                    if is_device {
                        websockets.take(stream, peer, head);
                        return Err(());
                    }
                }
                Ok::<_, ()>((
                    HeaderTimeoutStream::new(PrefixedStream::new(stream, head), request_timeout),
                    peer,
                ))
            }
        })
        .and_then(http().service(stopping))
    })?;
    Ok(builder.run())
}

/// Reads as much as it takes to tell.
async fn is_websocket_upgrade(stream: &mut TlsStream, head: &mut Vec<u8>) -> bool {
    loop {
        if let Some(answer) = is_websocket_request(head) {
            return answer;
        }
        if !stream.read_buf(head).await.is_ok_and(|bytes| bytes > 0) {
            return false;
        }
    }
}

/// The client certificate of a connection, whose key the client holds, and those above it.
pub struct ClientCertChain(pub Vec<CertificateDer<'static>>);

/// Whether nobody on the way can read what a connection carries.
pub struct Encrypted(pub bool);

trait HttpTransport {
    const ENCRYPTED: bool;

    fn chain(&self) -> Vec<CertificateDer<'static>>;
}

impl HttpTransport for TcpStream {
    const ENCRYPTED: bool = false;

    fn chain(&self) -> Vec<CertificateDer<'static>> {
        Vec::new()
    }
}

impl HttpTransport for PrefixedStream<TlsStream> {
    const ENCRYPTED: bool = true;

    fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.stream()
            .get_ref()
            .1
            .peer_certificates()
            .unwrap_or_default()
            .to_vec()
    }
}

struct HttpServiceFactory {
    config: HttpConfig,
    app: web::Data<HttpAppState>,
}

impl HttpServiceFactory {
    /// Serves requests of one kind of stream until `stopping` says that idle connections may go.
    fn service<T, F, Fut>(
        self,
        stopping: F,
    ) -> impl ServiceFactory<
        (HeaderTimeoutStream<T>, Option<SocketAddr>),
        Config = (),
        Response = (),
        Error = (),
        InitError = (),
    >
    where
        T: HttpTransport + AsyncRead + AsyncWrite + Unpin + 'static,
        F: Fn() -> Fut + 'static,
        Fut: std::future::Future<Output = ()> + 'static,
    {
        let Self { config, app } = self;
        let app = WebApp::new()
            .app_data(app)
            .configure(router::register)
            .wrap(from_fn(middleware::request_middleware));
        let app = app.into_factory().map_err(|error: Error| error.error_response());
        HttpService::build()
            .graceful_shutdown_signal(stopping)
            .keep_alive(config.keep_alive)
            .client_request_timeout(config.request_timeout)
            .client_disconnect_timeout(DISCONNECT_TIMEOUT)
            .on_connect_ext(|timed: &HeaderTimeoutStream<T>, connection| {
                connection.insert(timed.tracker());
                connection.insert(HttpConnectionPermit::default());
                connection.insert(Encrypted(T::ENCRYPTED));
                let chain = timed.stream().chain();
                if !chain.is_empty() {
                    connection.insert(ClientCertChain(chain));
                }
            })
            .h1(map_config(app, |()| AppConfig::default()))
            .map_err(|_| ())
    }
}
