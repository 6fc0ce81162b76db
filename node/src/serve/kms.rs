//! Decrypts the root keys with the KMS at startup. While it is unavailable, the node answers only health checks.

use std::net::SocketAddr;
use std::time::Duration;

use node_auth::keys::KmsError;
use node_auth::tls::{ServerTls, TlsHandshakeLimiter, TlsListenerKind};
use node_config::NodeConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::ServeError;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBES_MAX: usize = 32;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// # Errors
/// The KMS rejects a key, or the HTTP port is in use.
pub async fn unlock(config: &NodeConfig) -> Result<(), ServeError> {
    let (Some(keyring), Some(kms)) = (&config.security.keyring, &config.security.kms) else {
        return Ok(());
    };
    let (reason, shown) = watch::channel("waiting for the KMS to decrypt the root key".to_owned());
    let addr = config.listen.http;
    let probes = node_http::serve_not_ready(addr, shown).map_err(|source| ServeError::Listen {
        what: "HTTP",
        addr,
        source,
    })?;
    let tls = config
        .tls
        .identity
        .clone()
        .and_then(|identity| ServerTls::new(identity).ok());
    let forwarder = config
        .listen
        .https
        .zip(tls)
        .map(|(https, tls)| actix_rt::spawn(forward_https(https, tls, addr)));
    let mut delay = RETRY_DELAY_MIN;
    let result = loop {
        match keyring.unlock(kms).await {
            Err(error @ KmsError::Unavailable(_)) => {
                warn!(%error, "failed to decrypt the root key; retrying");
                reason.send_replace(format!("failed to decrypt the root key: {error}"));
            }
            result => break result,
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(RETRY_DELAY_MAX);
    };
    probes.stop(false).await;
    if let Some(task) = forwarder {
        task.abort();
        // Waits until the port is free.
        let _ = task.await;
    }
    result.map_err(|error| ServeError::ConfigMismatch(format!("failed to decrypt the root key: {error}")))?;
    info!(
        provider = kms.provider(),
        keys = keyring.kms_wrapped_count(),
        "the KMS decrypted the root keys"
    );
    Ok(())
}

/// Passes health checks over TLS to the plaintext port, which in production only the local host can reach.
async fn forward_https(listen: SocketAddr, tls: ServerTls, http: SocketAddr) -> std::io::Result<()> {
    let (listener, mut probes) = (TcpListener::bind(listen).await?, JoinSet::new());
    let limiter = TlsHandshakeLimiter::new(PROBE_TIMEOUT, PROBES_MAX);
    loop {
        if probes.len() >= PROBES_MAX {
            probes.join_next().await;
        }
        let ((stream, _), limiter, tls) = (listener.accept().await?, limiter.clone(), tls.http());
        probes.spawn_local(tokio::time::timeout(PROBE_TIMEOUT, async move {
            let mut client = limiter.accept(&tls, stream, TlsListenerKind::Https).await?;
            tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(http).await.ok()?)
                .await
                .ok()
        }));
    }
}
