//! Mutual TLS between nodes. Each node presents a certificate from the cluster's CA that names it.
//!
//! A certificate is valid for all nodes of [one host](actor_types::id::host_of), so it outlives a disk.
//!
//! The name is the URI SAN `holdfast://cluster/ID/node/N`; the certificate may have other names too. It is compared
//! with the dialed node, and with the ID that a caller claims. Membership is checked later, in the shared-secret
//! handshake. Device certificates and those of other clusters do not name a node of this cluster. The TLS handshake
//! runs on first use of a stream, so the peer handshake's timeout covers it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::task::{ready, Context, Poll};
use std::{fmt, io};

use actor_types::id::{is_same_host, NodeId};
use futures::future::BoxFuture;
use futures::FutureExt;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, Resumption};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature, CryptoProvider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector as Rustls, TlsStream};

use super::connector::{AcceptedStream, ByteStream, CertifiedIdentity, PeerConnector, PeerListener, TcpConnector};
use super::{HandshakeRejection, TrafficClass};

/// A node's certificate and key, and the roots that it trusts.
#[derive(Clone)]
pub struct PeerIdentity {
    pub key: Arc<CertifiedKey>,
    pub roots: Vec<CertificateDer<'static>>,
}

impl PeerIdentity {
    /// Checks that a peer with the same roots accepts the certificate at `now`, as a server and as a client.
    pub fn verify(&self, now: UnixTime) -> Result<(), rustls::Error> {
        let (leaf, intermediates) = self
            .key
            .cert
            .split_first()
            .ok_or(rustls::Error::NoCertificatesPresented)?;
        let (mut roots, provider) = (RootCertStore::empty(), provider());
        roots.add_parsable_certificates(self.roots.iter().cloned());
        let (parsed, algorithms) = (
            ParsedCertificate::try_from(leaf)?,
            provider.signature_verification_algorithms.all,
        );
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, algorithms)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
        let verifier = verifier.map_err(|error| rustls::Error::General(error.to_string()))?;
        verifier.verify_client_cert(leaf, intermediates, now).map(drop)
    }
}

/// How nodes without TLS are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerMode {
    Require,
    /// For enabling TLS on a running cluster: plaintext callers are accepted, and peers without TLS support are dialed
    /// in plaintext.
    Accept,
}

/// Maps a TLS handshake error to a rejection. Returns `None` if the stream broke.
pub(super) fn refusal(error: &io::Error) -> Option<HandshakeRejection> {
    if error.kind() != io::ErrorKind::InvalidData {
        return None;
    }
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    Some(match inner {
        Some(rustls::Error::InvalidMessage(_)) => HandshakeRejection::Magic,
        _ => HandshakeRejection::Certificate,
    })
}

/// The URI that `holdfast cert issue --node` puts into a certificate.
pub fn node_uri(cluster_id: &str, node: NodeId) -> String {
    format!("{}{node}", prefix(cluster_id))
}

fn prefix(cluster_id: &str) -> String {
    format!("holdfast://cluster/{cluster_id}/node/")
}

/// Returns the node of this cluster that a certificate names.
pub fn node_of(certificate: &CertificateDer<'_>, cluster_id: &str) -> Option<NodeId> {
    let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
    let prefix = prefix(cluster_id);
    let mut named = parsed.valid_uri_names().filter_map(|uri| uri.strip_prefix(&prefix));
    named.find_map(|number| number.parse().ok())
}

/// Whether the certificate names the host of `node`.
pub fn certifies(certificate: &CertificateDer<'_>, cluster_id: &str, node: NodeId) -> bool {
    node_of(certificate, cluster_id).is_some_and(|named| is_same_host(named, node))
}

/// The current TLS identity. Open connections keep the one they started with.
pub struct PeerTls {
    cluster_id: String,
    mode: PeerMode,
    current: RwLock<PeerTlsMaterial>,
}

#[derive(Clone)]
struct PeerTlsMaterial {
    server: Arc<ServerConfig>,
    key: Arc<CertifiedKey>,
    roots: Arc<RootCertStore>,
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls")
            .field("cluster_id", &self.cluster_id)
            .finish_non_exhaustive()
    }
}

impl PeerTls {
    pub fn new(cluster_id: &str, me: NodeId, identity: PeerIdentity, mode: PeerMode) -> io::Result<Self> {
        check_identity(cluster_id, me, &identity)?;
        Self::new_unchecked(cluster_id, identity, mode)
    }

    /// Like [`Self::new`], without checking which node the identity names.
    pub(crate) fn new_unchecked(cluster_id: &str, identity: PeerIdentity, mode: PeerMode) -> io::Result<Self> {
        Ok(Self {
            cluster_id: cluster_id.to_owned(),
            mode,
            current: RwLock::new(material(identity)?),
        })
    }

    /// Replaces the identity for all new connections.
    ///
    /// # Errors
    /// As [`Self::new`]; the previous identity remains in use.
    pub fn replace(&self, me: NodeId, identity: PeerIdentity) -> io::Result<()> {
        check_identity(&self.cluster_id, me, &identity)?;
        let material = material(identity)?;
        #[cfg(feature = "planted")]
        let material = if actor_types::planted::is(actor_types::planted::Planted::StaleRoots) {
            let roots = self.current().roots;
            PeerTlsMaterial { roots, ..material }
        } else {
            material
        };
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = material;
        Ok(())
    }

    fn current(&self) -> PeerTlsMaterial {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns a client configuration that accepts only `peer`.
    fn client(&self, peer: NodeId) -> Result<ClientConfig, rustls::Error> {
        let PeerTlsMaterial { key, roots, .. } = self.current();
        let provider = provider();
        let verifier = Arc::new(SinglePeerVerifier {
            provider: provider.clone(),
            roots,
            cluster_id: self.cluster_id.clone(),
            peer,
        });
        let resolver = Arc::new(SingleCertAndKey::from(key));
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(resolver);
        // A resumed session would skip the validity and root checks.
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        Ok(config)
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn invalid_input(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}

fn check_identity(cluster_id: &str, me: NodeId, identity: &PeerIdentity) -> io::Result<()> {
    let first = identity.key.cert.first();
    if first.is_some_and(|certificate| certifies(certificate, cluster_id, me)) {
        return Ok(());
    }
    Err(invalid_input(format!(
        "the certificate does not name {}",
        node_uri(cluster_id, me)
    )))
}

fn material(identity: PeerIdentity) -> io::Result<PeerTlsMaterial> {
    let mut roots = RootCertStore::empty();
    for root in identity.roots {
        roots
            .add(root)
            .map_err(|error| invalid_input(format!("invalid root certificate: {error}")))?;
    }
    let roots = Arc::new(roots);
    let provider = provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .build()
        .map_err(|error| invalid_input(error.to_string()))?;
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| invalid_input(error.to_string()))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key.clone())));
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(PeerTlsMaterial {
        server: Arc::new(server),
        key: identity.key,
        roots,
    })
}

/// Accepts the certificate of one node only.
#[derive(Debug)]
struct SinglePeerVerifier {
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    cluster_id: String,
    peer: NodeId,
}

impl ServerCertVerifier for SinglePeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)?;
        if !certifies(end_entity, &self.cluster_id, self.peer) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// TLS over TCP, for outgoing and incoming connections.
pub struct TlsConnector {
    tcp: TcpConnector,
    tls: Arc<PeerTls>,
    fallback: Arc<PlaintextFallback>,
}

impl TlsConnector {
    pub fn new(tcp: TcpConnector, tls: Arc<PeerTls>) -> Self {
        Self {
            tcp,
            tls,
            fallback: Arc::default(),
        }
    }
}

/// Remaining plaintext dials per node before TLS is tried again, as the node may have enabled it since. Empty unless
/// plaintext nodes are accepted.
#[derive(Default)]
struct PlaintextFallback(Mutex<BTreeMap<NodeId, usize>>);

impl PlaintextFallback {
    fn remaining(&self) -> std::sync::MutexGuard<'_, BTreeMap<NodeId, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allows one plaintext dial per class.
    fn enable(&self, peer: NodeId) {
        self.remaining().insert(peer, TrafficClass::ALL.len());
    }

    fn take(&self, peer: NodeId) -> bool {
        let mut remaining = self.remaining();
        let Some(count) = remaining.get_mut(&peer) else {
            return false;
        };
        *count -= 1;
        if *count == 0 {
            remaining.remove(&peer);
        }
        true
    }
}

impl PeerConnector for TlsConnector {
    fn dial(&self, peer: NodeId, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        if self.fallback.take(peer) {
            return self.tcp.dial(peer, address);
        }
        let config = self.tls.client(peer);
        let fallback = (self.tls.mode == PeerMode::Accept).then(|| self.fallback.clone());
        let connecting = self.tcp.connect(address);
        async move {
            let config = config.map_err(io::Error::other)?;
            let stream = connecting.await?;
            let handshaking = Rustls::from(Arc::new(config)).connect(address.ip().into(), buffered(stream));
            let handshaking = async move {
                let result = handshaking.await;
                if let (Err(error), Some(fallback)) = (&result, fallback) {
                    if refusal(error) != Some(HandshakeRejection::Certificate) {
                        fallback.enable(peer);
                    }
                }
                Ok(PeerSocket::Tls(Box::new(TlsStream::from(result?))))
            };
            Ok(Box::new(LazyTlsStream::new(handshaking.boxed(), None)) as Box<dyn ByteStream>)
        }
        .boxed()
    }

    fn lookup(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        self.tcp.lookup(host)
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn PeerListener>> {
        Ok(Box::new(TlsPeerListener {
            tcp: self.tcp.bind(address)?,
            tls: self.tls.clone(),
        }))
    }
}

struct TlsPeerListener {
    tcp: tokio::net::TcpListener,
    tls: Arc<PeerTls>,
}

impl PeerListener for TlsPeerListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<AcceptedStream>> {
        async {
            let stream = TcpConnector::configure_socket(self.tcp.accept().await?.0)?;
            let server = self.tls.current().server;
            let mode = self.tls.mode;
            let handshaking = async move {
                if mode == PeerMode::Accept && !starts_with_tls(&stream).await? {
                    return Ok(PeerSocket::Plain(stream));
                }
                let result = TlsAcceptor::from(server).accept(buffered(stream)).await?;
                Ok(PeerSocket::Tls(Box::new(TlsStream::from(result))))
            };
            let certified = Arc::<OnceLock<CertifiedIdentity>>::default();
            let publisher = IdentityPublisher {
                cluster_id: self.tls.cluster_id.clone(),
                certified: certified.clone(),
            };
            Ok(AcceptedStream {
                stream: Box::new(LazyTlsStream::new(handshaking.boxed(), Some(publisher))),
                certified: Some(certified),
            })
        }
        .boxed()
    }
}

/// rustls reads 4 KiB at a time, but frames under load are many times larger.
fn buffered(stream: TcpStream) -> BufReader<TcpStream> {
    const READ_BYTES: usize = 64 * 1024;
    BufReader::with_capacity(READ_BYTES, stream)
}

/// First byte of a TLS handshake. The plaintext handshake starts with `transport::hello::MAGIC`.
const TLS_HANDSHAKE: u8 = 22;

async fn starts_with_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    Ok(stream.peek(&mut first).await? == 1 && first[0] == TLS_HANDSHAKE)
}

/// Publishes the identity in the caller's certificate once the handshake has completed.
struct IdentityPublisher {
    cluster_id: String,
    certified: Arc<OnceLock<CertifiedIdentity>>,
}

/// A stream that runs its handshake on the first read or write.
struct LazyTlsStream {
    state: LazyStreamState,
    publisher: Option<IdentityPublisher>,
}

enum LazyStreamState {
    Handshaking(BoxFuture<'static, io::Result<PeerSocket>>),
    Open(PeerSocket),
    Failed,
}

enum PeerSocket {
    Tls(Box<TlsStream<BufReader<TcpStream>>>),
    Plain(TcpStream),
}

impl LazyTlsStream {
    fn new(handshaking: BoxFuture<'static, io::Result<PeerSocket>>, publisher: Option<IdentityPublisher>) -> Self {
        Self {
            state: LazyStreamState::Handshaking(handshaking),
            publisher,
        }
    }

    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn ByteStream>>> {
        if let LazyStreamState::Handshaking(handshaking) = &mut self.state {
            let result = ready!(handshaking.poll_unpin(cx));
            self.state = LazyStreamState::Failed;
            let socket = result?;
            if let Some(publisher) = self.publisher.take() {
                publisher.publish(&socket)?;
            }
            self.state = LazyStreamState::Open(socket);
        }
        match &mut self.state {
            LazyStreamState::Open(PeerSocket::Tls(stream)) => Poll::Ready(Ok(Pin::new(&mut **stream))),
            LazyStreamState::Open(PeerSocket::Plain(stream)) => Poll::Ready(Ok(Pin::new(stream))),
            LazyStreamState::Handshaking(_) | LazyStreamState::Failed => {
                Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
            }
        }
    }
}

impl IdentityPublisher {
    fn publish(self, socket: &PeerSocket) -> io::Result<()> {
        let certified = match socket {
            PeerSocket::Plain(_) => CertifiedIdentity::Anyone,
            PeerSocket::Tls(stream) => {
                let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let node = presented.and_then(|certificate| node_of(certificate, &self.cluster_id));
                let reason = "the certificate names no node of this cluster";
                CertifiedIdentity::Node(node.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, reason))?)
            }
        };
        // Cannot fail, because this is the only writer.
        let _ = self.certified.set(certified);
        Ok(())
    }
}

impl AsyncRead for LazyTlsStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(cx))?.poll_read(cx, into)
    }
}

impl AsyncWrite for LazyTlsStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(cx))?.poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(cx))?.poll_shutdown(cx)
    }
}
