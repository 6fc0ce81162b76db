//! TLS between nodes: each shows a certificate of the cluster's own CA that names it.
//!
//! The name is a URI, `holdfast://cluster/ID/node/N`, beside whatever else the certificate is for.
//! Whom a certificate names is compared with whom was dialed, and with whom the caller then says it
//! is; whether that node is a member is asked where the secret is proven. A device's certificate
//! names nobody, and another cluster's names another cluster. The handshake takes place when a
//! stream is first used, so that it is bounded with what follows.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::task::{ready, Context, Poll};

use actors::id::NodeId;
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

use super::connector::{Arrived, ByteStream, Certified, Connector, Listener, TcpConnector};
use super::{Class, Refusal};

/// What a node shows, and whose certificates it believes.
#[derive(Clone)]
pub struct PeerIdentity {
    pub key: Arc<CertifiedKey>,
    pub roots: Vec<CertificateDer<'static>>,
}

/// What becomes of a node that does not speak TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerMode {
    Require,
    /// While a cluster that runs without TLS is switched over: plain callers are heard, and who does
    /// not understand TLS is dialed without.
    Accept,
}

/// Why TLS ended a handshake; `None`: the stream broke.
pub(super) fn refusal(error: &io::Error) -> Option<Refusal> {
    if error.kind() != io::ErrorKind::InvalidData {
        return None;
    }
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    Some(match inner {
        Some(rustls::Error::InvalidMessage(_)) => Refusal::Magic,
        _ => Refusal::Certificate,
    })
}

/// As in `holdfast cert issue --node`.
pub fn node_uri(cluster_id: &str, node: NodeId) -> String {
    format!("{}{node}", prefix(cluster_id))
}

fn prefix(cluster_id: &str) -> String {
    format!("holdfast://cluster/{cluster_id}/node/")
}

/// Which node of the cluster a certificate names.
pub fn node_of(certificate: &CertificateDer<'_>, cluster_id: &str) -> Option<NodeId> {
    let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
    let prefix = prefix(cluster_id);
    let mut named = parsed.valid_uri_names().filter_map(|uri| uri.strip_prefix(&prefix));
    named.find_map(|number| number.parse().ok())
}

/// The identity in force; connections that are open keep the one they began with.
pub struct PeerTls {
    cluster_id: String,
    mode: PeerMode,
    current: RwLock<Material>,
}

#[derive(Clone)]
struct Material {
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
    /// # Errors
    /// The identity does not name `me`, or no root can be used.
    pub fn new(cluster_id: &str, me: NodeId, identity: PeerIdentity, mode: PeerMode) -> io::Result<Self> {
        names(cluster_id, me, &identity)?;
        Self::showing(cluster_id, identity, mode)
    }

    /// Whomever the identity names.
    pub(crate) fn showing(cluster_id: &str, identity: PeerIdentity, mode: PeerMode) -> io::Result<Self> {
        Ok(Self {
            cluster_id: cluster_id.to_owned(),
            mode,
            current: RwLock::new(material(identity)?),
        })
    }

    /// For every connection from now on.
    ///
    /// # Errors
    /// As [`Self::new`]; the former identity stays.
    pub fn replace(&self, me: NodeId, identity: PeerIdentity) -> io::Result<()> {
        names(&self.cluster_id, me, &identity)?;
        let material = material(identity)?;
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = material;
        Ok(())
    }

    fn current(&self) -> Material {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How `peer`, and nobody else, is dialed.
    fn client(&self, peer: NodeId) -> Result<ClientConfig, rustls::Error> {
        let Material { key, roots, .. } = self.current();
        let provider = provider();
        let verifier = Arc::new(OnlyPeer {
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
        // Resumed, nobody would look at dates and roots again.
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        Ok(config)
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn bad(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}

fn names(cluster_id: &str, me: NodeId, identity: &PeerIdentity) -> io::Result<()> {
    let first = identity.key.cert.first();
    if first.and_then(|certificate| node_of(certificate, cluster_id)) == Some(me) {
        return Ok(());
    }
    Err(bad(format!(
        "the certificate does not name {}",
        node_uri(cluster_id, me)
    )))
}

fn material(identity: PeerIdentity) -> io::Result<Material> {
    let mut roots = RootCertStore::empty();
    for root in identity.roots {
        roots
            .add(root)
            .map_err(|error| bad(format!("a root cannot be used: {error}")))?;
    }
    let roots = Arc::new(roots);
    let provider = provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .build()
        .map_err(|error| bad(error.to_string()))?;
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| bad(error.to_string()))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key.clone())));
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(Material {
        server: Arc::new(server),
        key: identity.key,
        roots,
    })
}

/// Believes one node only.
#[derive(Debug)]
struct OnlyPeer {
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    cluster_id: String,
    peer: NodeId,
}

impl ServerCertVerifier for OnlyPeer {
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
        if node_of(end_entity, &self.cluster_id) != Some(self.peer) {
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

/// TCP with TLS in it, both ways.
pub struct TlsConnector {
    tcp: TcpConnector,
    tls: Arc<PeerTls>,
    without: Arc<Without>,
}

impl TlsConnector {
    pub fn new(tcp: TcpConnector, tls: Arc<PeerTls>) -> Self {
        Self {
            tcp,
            tls,
            without: Arc::default(),
        }
    }
}

/// How often each node is to be dialed without TLS before it is asked with TLS again; it may have
/// learned it meanwhile. Stays empty unless plain nodes are accepted.
#[derive(Default)]
struct Without(Mutex<BTreeMap<NodeId, usize>>);

impl Without {
    fn left(&self) -> std::sync::MutexGuard<'_, BTreeMap<NodeId, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Each class tries once more.
    fn next(&self, peer: NodeId) {
        self.left().insert(peer, Class::ALL.len());
    }

    fn take(&self, peer: NodeId) -> bool {
        let mut left = self.left();
        let Some(count) = left.get_mut(&peer) else { return false };
        *count -= 1;
        if *count == 0 {
            left.remove(&peer);
        }
        true
    }
}

impl Connector for TlsConnector {
    fn dial(&self, peer: NodeId, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        if self.without.take(peer) {
            return self.tcp.dial(peer, address);
        }
        let config = self.tls.client(peer);
        let without = (self.tls.mode == PeerMode::Accept).then(|| self.without.clone());
        let connecting = self.tcp.connect(address);
        async move {
            let config = config.map_err(io::Error::other)?;
            let stream = connecting.await?;
            let shaking = Rustls::from(Arc::new(config)).connect(address.ip().into(), buffered(stream));
            let shaking = async move {
                let shaken = shaking.await;
                if let (Err(error), Some(without)) = (&shaken, without) {
                    if refusal(error) != Some(Refusal::Certificate) {
                        without.next(peer);
                    }
                }
                Ok(Wire::Tls(Box::new(TlsStream::from(shaken?))))
            };
            Ok(Box::new(Lazy::new(shaking.boxed(), None)) as Box<dyn ByteStream>)
        }
        .boxed()
    }

    fn lookup(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        self.tcp.lookup(host)
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(Accepting {
            tcp: self.tcp.bind(address)?,
            tls: self.tls.clone(),
        }))
    }
}

struct Accepting {
    tcp: tokio::net::TcpListener,
    tls: Arc<PeerTls>,
}

impl Listener for Accepting {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Arrived>> {
        async {
            let stream = TcpConnector::tuned(self.tcp.accept().await?.0)?;
            let server = self.tls.current().server;
            let mode = self.tls.mode;
            let shaking = async move {
                if mode == PeerMode::Accept && !says_tls(&stream).await? {
                    return Ok(Wire::Plain(stream));
                }
                let shaken = TlsAcceptor::from(server).accept(buffered(stream)).await?;
                Ok(Wire::Tls(Box::new(TlsStream::from(shaken))))
            };
            let certified = Arc::<OnceLock<Certified>>::default();
            let naming = Naming {
                cluster_id: self.tls.cluster_id.clone(),
                certified: certified.clone(),
            };
            Ok(Arrived {
                stream: Box::new(Lazy::new(shaking.boxed(), Some(naming))),
                certified: Some(certified),
            })
        }
        .boxed()
    }
}

/// rustls asks for 4 KiB at a time, and under load a frame between nodes is many times that.
fn buffered(stream: TcpStream) -> BufReader<TcpStream> {
    const READ_BYTES: usize = 64 * 1024;
    BufReader::with_capacity(READ_BYTES, stream)
}

/// First byte of a TLS handshake; our own begins with `transport::hello::MAGIC`.
const TLS_HANDSHAKE: u8 = 22;

async fn says_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    Ok(stream.peek(&mut first).await? == 1 && first[0] == TLS_HANDSHAKE)
}

/// Tells whom the caller's certificate names, once that is known.
struct Naming {
    cluster_id: String,
    certified: Arc<OnceLock<Certified>>,
}

/// A stream whose handshake takes place when it is first read or written.
struct Lazy {
    state: State,
    naming: Option<Naming>,
}

enum State {
    Shaking(BoxFuture<'static, io::Result<Wire>>),
    Open(Wire),
    Failed,
}

enum Wire {
    Tls(Box<TlsStream<BufReader<TcpStream>>>),
    Plain(TcpStream),
}

impl Lazy {
    fn new(shaking: BoxFuture<'static, io::Result<Wire>>, naming: Option<Naming>) -> Self {
        Self {
            state: State::Shaking(shaking),
            naming,
        }
    }

    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn ByteStream>>> {
        if let State::Shaking(shaking) = &mut self.state {
            let shaken = ready!(shaking.poll_unpin(cx));
            self.state = State::Failed;
            let wire = shaken?;
            if let Some(naming) = self.naming.take() {
                naming.name(&wire)?;
            }
            self.state = State::Open(wire);
        }
        match &mut self.state {
            State::Open(Wire::Tls(stream)) => Poll::Ready(Ok(Pin::new(&mut **stream))),
            State::Open(Wire::Plain(stream)) => Poll::Ready(Ok(Pin::new(stream))),
            State::Shaking(_) | State::Failed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }
}

impl Naming {
    fn name(self, wire: &Wire) -> io::Result<()> {
        let certified = match wire {
            Wire::Plain(_) => Certified::Anyone,
            Wire::Tls(stream) => {
                let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let node = shown.and_then(|certificate| node_of(certificate, &self.cluster_id));
                let reason = "the certificate names no node of this cluster";
                Certified::Node(node.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, reason))?)
            }
        };
        // Nobody else holds it.
        let _ = self.certified.set(certified);
        Ok(())
    }
}

impl AsyncRead for Lazy {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(cx))?.poll_read(cx, into)
    }
}

impl AsyncWrite for Lazy {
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
