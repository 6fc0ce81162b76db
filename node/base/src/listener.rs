//! The accept loop of the Kafka, AMQP and PostgreSQL listeners. Each protocol logs failures under its own target.

use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Semaphore;

/// Delay after a failed accept, usually caused by running out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Runs `serve` for each connection in a task of this thread. Clients wait while no permit is available.
///
/// Returns only if the listener cannot be registered with the runtime.
pub async fn accept_connections(
    listener: TcpListener,
    permits: Arc<Semaphore>,
    on_failure: fn(io::Error),
    serve: impl AsyncFn(TcpStream, SocketAddr) + 'static,
) -> io::Result<Infallible> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let serve = Rc::new(serve);
    loop {
        let permit = permits.clone().acquire_owned().await;
        let Ok((stream, peer)) = listener.accept().await.map_err(on_failure) else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let serve = serve.clone();
        tokio::task::spawn_local(async move {
            serve(stream, peer).await;
            drop(permit);
        });
    }
}
