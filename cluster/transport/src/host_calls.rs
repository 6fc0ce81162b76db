//! One request to the process that runs on a host, which may have no node id that the cluster accepts.
//!
//! The sides exchange nonces, and then a request and a response, each as `HMAC | len u32 | body`. With TLS, the called
//! process must present the host's certificate. A call opens no link and leaves no trace in the ledger.

use std::io;
use std::net::SocketAddr;

use actor_types::id::NodeId;
use actor_types::level::Level;
use cluster_base::address::NodeAddress;
use cluster_base::faults::ConnectOutcome;
use futures::stream::{FuturesUnordered, StreamExt};
use hmac::{Hmac, Mac};
use sha2::Sha256;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::config::{HANDSHAKES_MAX, HANDSHAKE_TIMEOUT};
use super::handshake::{HandshakeError, HandshakeRejection};
use super::hello::{self, version_at, HandshakeTag};
use super::{resolver, ByteStream, ClusterSecret, NonceSource, PeerConnector, Transport, TransportConfig};

/// Enough for the addresses of the largest cluster.
const BODY_BYTES_MAX: u32 = 128 << 10;
const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;

/// What both sides of a call need to authenticate.
pub struct HostCredentials<'a> {
    pub cluster_id: &'a str,
    pub secret: &'a ClusterSecret,
    pub nonces: &'a NonceSource,
}

impl Transport {
    /// Sends `request` to the process at `address`, which must be the host of `node`, and returns its response.
    pub async fn call_host(&self, node: NodeId, address: &NodeAddress, request: &[u8]) -> io::Result<Vec<u8>> {
        let (shared, config) = (&self.shared, &self.shared.config);
        if !matches!(config.faults.link_faults(node).connect_outcome(), ConnectOutcome::Open) {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        let calling = async {
            let addresses = shared.names.resolve(&shared.connector, address).await?;
            let mut stream = resolver::dial_any(&shared.connector, node, addresses).await?;
            HostCredentials::of(config).call(&mut stream, request).await
        };
        let response = tokio::time::timeout(config.connect_timeout + HANDSHAKE_TIMEOUT, calling).await?;
        response.map_err(io::Error::other)
    }
}

impl<'a> HostCredentials<'a> {
    pub(super) fn of(config: &'a TransportConfig) -> Self {
        Self {
            cluster_id: &config.cluster_id,
            secret: &config.secret,
            nonces: &config.nonces,
        }
    }

    /// Answers calls in a process that has no transport yet, until the future is dropped or the listener fails.
    pub async fn listen(
        &self,
        connector: &dyn PeerConnector,
        address: SocketAddr,
        handle: &dyn Fn(&[u8]) -> Vec<u8>,
    ) -> io::Result<std::convert::Infallible> {
        let mut listener = connector.listen(address)?;
        let mut calls = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if calls.len() < HANDSHAKES_MAX => {
                    let mut stream = accepted?.stream;
                    calls.push(tokio::time::timeout(HANDSHAKE_TIMEOUT, async move {
                        let nonce = hello::receive(&mut stream, HandshakeTag::HostCall).await?;
                        self.answer(&mut stream, &nonce, handle).await
                    }));
                }
                // Callers retry.
                Some(_) = calls.next() => {}
            }
        }
    }

    /// Continues a call whose first message has been read.
    pub(super) async fn answer(
        &self,
        stream: &mut impl ByteStream,
        caller_nonce: &[u8],
        handle: impl FnOnce(&[u8]) -> Vec<u8>,
    ) -> Result<(), HandshakeError> {
        let mac = self.mac([caller_nonce, &self.send_nonce(stream).await?]);
        let request = receive(stream, mac.clone().chain_update([REQUEST])).await?;
        let response = seal(mac.chain_update([RESPONSE]), &handle(&request));
        Ok(hello::send(stream, &response).await?)
    }

    async fn call(&self, stream: &mut impl ByteStream, request: &[u8]) -> Result<Vec<u8>, HandshakeError> {
        let nonce = self.send_nonce(stream).await?;
        let mac = self.mac([&nonce, &hello::receive(stream, HandshakeTag::HostCall).await?]);
        hello::send(stream, &seal(mac.clone().chain_update([REQUEST]), request)).await?;
        receive(stream, mac.chain_update([RESPONSE])).await
    }

    async fn send_nonce(&self, stream: &mut impl ByteStream) -> io::Result<[u8; 16]> {
        let (nonce, mut out) = ((self.nonces)(), Vec::new());
        hello::put(&mut out, version_at(Level::REJOIN), HandshakeTag::HostCall, &nonce);
        hello::send(stream, &out).await.map(|()| nonce)
    }

    fn mac(&self, [caller_nonce, host_nonce]: [&[u8]; 2]) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.secret.0).expect("HMAC takes keys of any length");
        mac.update(b"holdfast host ");
        for part in [self.cluster_id.as_bytes(), caller_nonce, host_nonce] {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part);
        }
        mac
    }
}

fn seal(mac: Hmac<Sha256>, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let proof = mac.chain_update(body).finalize().into_bytes();
    [&proof[..], &len.to_le_bytes(), body].concat()
}

async fn receive(stream: &mut (impl AsyncRead + Unpin), mac: Hmac<Sha256>) -> Result<Vec<u8>, HandshakeError> {
    let mut proof = [0; 32];
    stream.read_exact(&mut proof).await?;
    let len = stream.read_u32_le().await?;
    if len > BODY_BYTES_MAX {
        return Err(HandshakeRejection::Malformed.into());
    }
    let mut body = vec![0; len as usize];
    stream.read_exact(&mut body).await?;
    let verified = mac.chain_update(&body).verify_slice(&proof);
    verified.map(|()| body).map_err(|_| HandshakeRejection::Secret.into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::executor::block_on;
    use proptest::prelude::*;

    use super::*;

    /// Returns the response, and whether the host's handler ran.
    fn call(cluster_id: &str, secret: &str) -> (Option<Vec<u8>>, bool) {
        let nonces: NonceSource = Arc::new(|| [7; 16]);
        let secrets = [secret, "secret"].map(|secret| ClusterSecret(secret.into()));
        let credentials = |cluster_id, secret| HostCredentials {
            cluster_id,
            secret,
            nonces: &nonces,
        };
        let (caller, host) = (credentials(cluster_id, &secrets[0]), credentials("ours", &secrets[1]));
        let (mut near, mut far) = tokio::io::duplex(1024);
        let answering = async move {
            let nonce = hello::receive(&mut far, HandshakeTag::HostCall).await.unwrap();
            let mut has_run = false;
            let handle = |request: &[u8]| {
                has_run = true;
                request.repeat(2)
            };
            let _ = host.answer(&mut far, &nonce, handle).await;
            has_run
        };
        let (response, has_run) = block_on(futures::future::join(caller.call(&mut near, b"a"), answering));
        (response.ok(), has_run)
    }

    #[test]
    fn only_the_same_cluster_is_answered() {
        assert_eq!(call("ours", "secret"), (Some(b"aa".to_vec()), true));
        assert_eq!(call("ours", "wrong"), (None, false));
        assert_eq!(call("other", "secret"), (None, false));
    }

    proptest! {
        #[test]
        fn fuzzed_host_messages_are_rejected(body in any::<Vec<u8>>(), at in any::<usize>(), flip in 1u8..) {
            let mac = || Hmac::<Sha256>::new_from_slice(b"secret").unwrap();
            prop_assert!(block_on(receive(&mut &body[..], mac())).is_err());
            let mut sealed = seal(mac(), &body);
            prop_assert_eq!(block_on(receive(&mut &sealed[..], mac())).unwrap(), body);
            let at = at % sealed.len();
            sealed[at] ^= flip;
            prop_assert!(block_on(receive(&mut &sealed[..], mac())).is_err());
        }
    }
}
