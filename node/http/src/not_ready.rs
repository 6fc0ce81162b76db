//! A temporary server for a node that cannot open its data yet: it is live, but not ready.

use std::io;
use std::net::SocketAddr;

use actix_web::dev::ServerHandle;
use actix_web::{web, App, HttpResponse, ResponseError};
use tokio::sync::watch;

use crate::problem::{HttpProblem, ProblemKind};

const CONNECTIONS_MAX: usize = 64;

/// Responds to everything except `/livez` with 503 and the current reason.
pub fn serve_not_ready(listen: SocketAddr, reason: watch::Receiver<String>) -> io::Result<ServerHandle> {
    let app = move || {
        let reason = reason.clone();
        let not_ready = move || {
            std::future::ready(HttpProblem::new(ProblemKind::NotReady, reason.borrow().clone()).error_response())
        };
        App::new()
            .route("/livez", web::get().to(HttpResponse::Ok))
            .default_service(web::to(not_ready))
    };
    let server = actix_web::HttpServer::new(app)
        .workers(1)
        .max_connections(CONNECTIONS_MAX)
        .disable_signals()
        .bind(listen)?
        .run();
    let handle = server.handle();
    actix_web::rt::spawn(server);
    Ok(handle)
}
