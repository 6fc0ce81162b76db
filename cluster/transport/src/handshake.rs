//! Mutual authentication of peers: both sides prove that they know the cluster secret.
//!
//! The sequence is dialer → `PeerHello`; acceptor → `PeerHello`, `Proof`; dialer → `Proof`; acceptor → `Welcome`. A
//! dialer that rejects the acceptor sends an authenticated rejection instead of its proof. A proof is an HMAC over the
//! role and both hellos, which contain the nonces, cluster ID, node IDs, UUIDs, start counts, boot IDs, catalog epochs
//! and class. The protocol version, chosen by the dialer, is part of the HMAC label. Fresh nonces prevent replay. A
//! dialer that is rejected as unknown may still send an [introduction](super::introductions). This module does not deal
//! with frames.

use std::io;

use actor_types::id::NodeId;
use actor_types::level::Level;
use cluster_base::address::NodeAddress;
use cluster_base::faults::ConnectOutcome;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use super::hello::{self, version_at, HandshakeTag, PeerHello, FIRST_VERSION};
use super::introductions::Introduction;
use super::{NodeRun, PeerAdmission, PeerLedger, TrafficClass, TransportConfig};

const PROOF_BYTES: usize = 32;
/// The HMAC label of an introduction.
const INTRODUCTION: &[u8] = b"I0";
/// A restore raises the catalog epoch to the next multiple of this.
pub(crate) const EPOCHS_PER_RESTORE: u64 = 1 << 40;

/// The reason why a connection was rejected. It is sent to the other side, so it must not contain secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[repr(u8)]
pub enum HandshakeRejection {
    #[error("not a Holdfast peer connection")]
    Magic = 1,
    #[error("unsupported protocol version")]
    Version = 2,
    #[error("node belongs to another cluster")]
    Cluster = 3,
    #[error("proof does not match the cluster's secret, or was replayed")]
    Secret = 4,
    #[error("node is not a member")]
    UnknownNode = 5,
    #[error("peer uses this node's own id")]
    OwnId = 6,
    #[error("node id is registered with another data directory")]
    Ledger = 7,
    #[error("malformed handshake")]
    Malformed = 8,
    #[error("a different node responded at the dialed address")]
    WrongNode = 9,
    #[error("the node was started from an older copy or a duplicate of its data directory")]
    OlderCopy = 10,
    #[error("a quarantined node cannot take part in any Raft group")]
    Quarantined = 11,
    #[error("the certificate is not valid for that node in this cluster")]
    Certificate = 12,
}

impl HandshakeRejection {
    pub const COUNT: usize = 12;
    pub const ALL: [HandshakeRejection; Self::COUNT] = [
        Self::Magic,
        Self::Version,
        Self::Cluster,
        Self::Secret,
        Self::UnknownNode,
        Self::OwnId,
        Self::Ledger,
        Self::Malformed,
        Self::WrongNode,
        Self::OlderCopy,
        Self::Quarantined,
        Self::Certificate,
    ];

    pub fn index(self) -> usize {
        self as usize - 1
    }

    /// A short name for metrics and log topics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Magic => "magic",
            Self::Version => "version",
            Self::Cluster => "cluster",
            Self::Secret => "secret",
            Self::UnknownNode => "unknown_node",
            Self::OwnId => "own_id",
            Self::Ledger => "ledger",
            Self::Malformed => "malformed",
            Self::WrongNode => "wrong_node",
            Self::OlderCopy => "older_copy",
            Self::Quarantined => "quarantined",
            Self::Certificate => "certificate",
        }
    }

    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| *reason as u8 == byte)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("refused: {0}")]
    Refused(#[from] HandshakeRejection),
    /// The dialer's protocol version is valid but too low. Sent as [`HandshakeRejection::Version`].
    #[error("refused: protocol version {0} is below the cluster's feature level")]
    BelowFeatureLevel(u16),
    /// Rejected as [`HandshakeRejection::UnknownNode`], after which the dialer sent its address.
    #[error("refused: the node is not in the local catalog yet")]
    Introduced(Introduction),
    /// The caller wants no link, and has sent the nonce of a [host call](super::host_calls).
    #[error("unexpected host call")]
    HostCall(Vec<u8>),
    #[error("refused by the peer: {0}")]
    RefusedByPeer(HandshakeRejection),
    /// Rejected by an authenticated peer, so the reason can be trusted.
    #[error("refused by the authenticated peer: {0}")]
    RefusedByAuthenticatedPeer(HandshakeRejection),
    /// A restore has separated the two directories. The rejection does not show which of them is the wrong one.
    #[error(
        "the data directories of this node and node {0} are from different restores, or one is from before a restore; \
         stop the node with the wrong directory, and start it with an empty one"
    )]
    OtherHistory(NodeId),
    #[error("handshake interrupted: {0}")]
    Io(#[from] io::Error),
    #[error("handshake timed out")]
    TimedOut,
}

/// An authenticated connection, with the shared key for its frames.
#[derive(Debug)]
pub struct EstablishedConnection {
    pub peer: NodeId,
    pub boot: u64,
    pub class: TrafficClass,
    pub key: [u8; 16],
}

#[derive(Clone, Copy)]
enum HandshakeSide {
    Dialer = 1,
    Acceptor = 2,
}

/// Runs the dialer's side of the handshake in the given protocol version. `epoch` is this node's catalog epoch.
///
/// # Errors
/// The stream must be dropped. On a rejection, the reason has been sent to the other side.
pub async fn dial<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    config: &TransportConfig,
    (peer, class): (NodeId, TrafficClass),
    ledger: &dyn PeerLedger,
    (version, epoch): (u16, u64),
) -> Result<EstablishedConnection, HandshakeError> {
    let local_hello = local_hello_bytes(config, class, epoch);
    let mut out = Vec::new();
    hello::put(&mut out, version, HandshakeTag::PeerHello, &local_hello);
    hello::send(stream, &out).await?;
    let mut rejection_proof = None;
    let result = async {
        let remote_hello = hello::receive(stream, HandshakeTag::PeerHello).await?;
        let hello = PeerHello::decode(&remote_hello).ok_or(HandshakeRejection::Malformed)?;
        check(config, &hello)?;
        if hello.node != peer || hello.class != class {
            return Err(HandshakeRejection::WrongNode.into());
        }
        let transcript = HandshakeTranscript {
            version,
            secret: &config.secret.0,
            dialer: &local_hello,
            acceptor: &remote_hello,
        };
        transcript.verify(
            HandshakeSide::Acceptor,
            &hello::receive(stream, HandshakeTag::Proof).await?,
        )?;
        if let Err(reason) = admit(ledger, &hello) {
            // The other side may have lost its data directory. Authenticate the rejection so that it can be trusted.
            rejection_proof = Some(transcript.prove_refusal(reason));
            return Err(reason.into());
        }
        let is_ahead = epoch > hello.epoch && version >= version_at(Level::INTRODUCTIONS);
        let introduction = is_ahead.then(|| transcript.introduce(&config.advertised));
        Ok((
            transcript.prove(HandshakeSide::Dialer),
            transcript.key(),
            hello,
            introduction,
        ))
    };
    let result = result.await;
    let (proof, key, hello, introduction) = send_rejection(result, stream, rejection_proof.as_deref()).await?;
    out.clear();
    hello::put(&mut out, version, HandshakeTag::Proof, &proof);
    hello::send(stream, &out).await?;
    match hello::receive(stream, HandshakeTag::Welcome).await {
        Err(HandshakeError::RefusedByPeer(reason)) => {
            if let Some(introduction) = introduction.filter(|_| reason == HandshakeRejection::UnknownNode) {
                out.clear();
                hello::put(&mut out, version, HandshakeTag::Introduction, &introduction);
                // An older release has already closed the connection.
                let _ = hello::send(stream, &out).await;
            }
            if needs_majority(reason, &hello, epoch) {
                return Err(HandshakeError::OtherHistory(peer));
            }
            return Err(HandshakeError::RefusedByAuthenticatedPeer(reason));
        }
        welcome => welcome?,
    };
    Ok(EstablishedConnection {
        peer,
        boot: hello.boot,
        class,
        key,
    })
}

/// Runs the acceptor's side of the handshake. `certified` checks that the caller's certificate, if required, belongs to
/// the claimed node. `member` decides whether an authenticated caller is admitted. Non-members also complete
/// authentication, so that a node that has lost its cluster state learns this from peers it no longer knows.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    config: &TransportConfig,
    certified: impl Fn(NodeId) -> bool,
    member: impl Fn(&PeerHello) -> bool,
    ledger: &dyn PeerLedger,
    epoch: u64,
) -> Result<EstablishedConnection, HandshakeError> {
    let mut newer_caller = None;
    let result = async {
        let (version, remote_hello) = hello::receive_version(stream, HandshakeTag::PeerHello).await?;
        if version < version_at(config.level.get()) {
            return Err(HandshakeError::BelowFeatureLevel(version));
        }
        let hello = PeerHello::decode(&remote_hello).ok_or(HandshakeRejection::Malformed)?;
        check(config, &hello)?;
        if !certified(hello.node) {
            return Err(HandshakeRejection::Certificate.into());
        }
        match config.faults.link_faults(hello.node).connect_outcome() {
            ConnectOutcome::Open => {}
            ConnectOutcome::Refused => return Err(HandshakeError::Io(std::io::ErrorKind::ConnectionReset.into())),
            // Never respond, so that the caller times out.
            ConnectOutcome::Blackholed => std::future::pending().await,
        }
        let local_hello = local_hello_bytes(config, hello.class, epoch);
        let transcript = HandshakeTranscript {
            version,
            secret: &config.secret.0,
            dialer: &remote_hello,
            acceptor: &local_hello,
        };
        let mut out = Vec::new();
        hello::put(&mut out, version, HandshakeTag::PeerHello, &local_hello);
        hello::put(
            &mut out,
            version,
            HandshakeTag::Proof,
            &transcript.prove(HandshakeSide::Acceptor),
        );
        hello::send(stream, &out).await?;
        match hello::receive_any(stream).await? {
            (_, HandshakeTag::Proof, proof) => transcript.verify(HandshakeSide::Dialer, &proof)?,
            (_, HandshakeTag::Refused, refusal) => return Err(transcript.refused(&refusal, &hello, ledger, epoch)),
            _ => return Err(HandshakeRejection::Malformed.into()),
        }
        if !member(&hello) {
            newer_caller = (hello.epoch > epoch).then(|| (hello, transcript.mac(INTRODUCTION)));
            return Err(HandshakeRejection::UnknownNode.into());
        }
        admit(ledger, &hello)?;
        let established = EstablishedConnection {
            peer: hello.node,
            boot: hello.boot,
            class: hello.class,
            key: transcript.key(),
        };
        Ok((version, established))
    };
    let result = send_rejection(result.await, stream, None).await;
    if let Some((caller, mac)) = newer_caller {
        if let Some(introduction) = receive_introduction(stream, &caller, mac).await {
            return Err(HandshakeError::Introduced(introduction));
        }
    }
    let (version, established) = result?;
    let mut out = Vec::new();
    hello::put(&mut out, version, HandshakeTag::Welcome, &[]);
    hello::send(stream, &out).await?;
    Ok(established)
}

/// Returns `None` if the dialer closes the connection instead, or if the address is not authentic.
async fn receive_introduction(
    stream: &mut (impl AsyncRead + Unpin),
    caller: &PeerHello,
    mac: Hmac<Sha256>,
) -> Option<Introduction> {
    let body = hello::receive(stream, HandshakeTag::Introduction).await.ok()?;
    let (proof, address) = body.split_at_checked(PROOF_BYTES)?;
    mac.chain_update(address).verify_slice(proof).ok()?;
    Some(Introduction {
        node: caller.node,
        address: std::str::from_utf8(address).ok()?.parse().ok()?,
        epoch: caller.epoch,
    })
}

fn local_hello_bytes(config: &TransportConfig, class: TrafficClass, epoch: u64) -> Vec<u8> {
    let hello = PeerHello {
        cluster_id: config.cluster_id.clone(),
        node: config.node_id,
        uuid: config.node_uuid,
        boot: config.boot,
        starts: config.starts,
        epoch,
        quarantined: config.quarantined,
        class,
        nonce: (config.nonces)(),
    };
    hello.encode()
}

fn check(config: &TransportConfig, remote_hello: &PeerHello) -> Result<(), HandshakeRejection> {
    if remote_hello.cluster_id != config.cluster_id {
        return Err(HandshakeRejection::Cluster);
    }
    if remote_hello.node == config.node_id {
        return Err(HandshakeRejection::OwnId);
    }
    if (config.quarantined || remote_hello.quarantined) && remote_hello.class != TrafficClass::Device {
        return Err(HandshakeRejection::Quarantined);
    }
    Ok(())
}

/// Checks the peer against the ledger. A quarantined node's directory is not trusted, so it is neither checked nor
/// recorded.
fn admit(ledger: &dyn PeerLedger, hello: &PeerHello) -> Result<(), HandshakeRejection> {
    if hello.quarantined {
        return Ok(());
    }
    let run = NodeRun {
        uuid: hello.uuid,
        starts: hello.starts,
        boot: hello.boot,
    };
    match ledger.admit(hello.node, run) {
        PeerAdmission::Admitted => Ok(()),
        PeerAdmission::OtherDirectory => Err(HandshakeRejection::Ledger),
        PeerAdmission::OlderCopy => Err(HandshakeRejection::OlderCopy),
    }
}

/// Whether one peer's rejection of this node's directory proves nothing. Two restores can have the same epoch, and a
/// quarantined peer only knows the directory that it saw first. A node without a catalog has no data to defend.
fn needs_majority(reason: HandshakeRejection, peer: &PeerHello, epoch: u64) -> bool {
    reason == HandshakeRejection::Ledger && (epoch >= EPOCHS_PER_RESTORE || (peer.quarantined && epoch > 0))
}

/// If the result is a local rejection, sends its reason to the other side (best effort).
async fn send_rejection<T>(
    result: Result<T, HandshakeError>,
    stream: &mut (impl AsyncWrite + Unpin),
    proof: Option<&[u8]>,
) -> Result<T, HandshakeError> {
    let rejection = match &result {
        Err(HandshakeError::Refused(reason)) => Some(*reason),
        Err(HandshakeError::BelowFeatureLevel(_)) => Some(HandshakeRejection::Version),
        _ => None,
    };
    if let Some(reason) = rejection {
        let mut out = Vec::new();
        let refusal = [&[reason as u8], proof.unwrap_or_default()].concat();
        // Use the first protocol version, which every release understands.
        hello::put(&mut out, FIRST_VERSION, HandshakeTag::Refused, &refusal);
        if hello::send(stream, &out).await.is_ok() {
            stream.shutdown().await.ok();
        }
    }
    result
}

/// The complete hellos of both sides, which the proofs cover.
struct HandshakeTranscript<'a> {
    version: u16,
    secret: &'a [u8],
    dialer: &'a [u8],
    acceptor: &'a [u8],
}

impl HandshakeTranscript<'_> {
    fn mac(&self, purpose: &[u8]) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(self.secret).expect("HMAC takes keys of any length");
        mac.update(b"holdfast peer ");
        mac.update(&self.version.to_le_bytes());
        mac.update(purpose);
        for hello in [self.dialer, self.acceptor] {
            mac.update(&(hello.len() as u64).to_le_bytes());
            mac.update(hello);
        }
        mac
    }

    fn prove(&self, side: HandshakeSide) -> Vec<u8> {
        self.mac(&[b'P', side as u8]).finalize().into_bytes().to_vec()
    }

    fn prove_refusal(&self, reason: HandshakeRejection) -> Vec<u8> {
        self.mac(&[b'R', reason as u8]).finalize().into_bytes().to_vec()
    }

    fn introduce(&self, address: &NodeAddress) -> Vec<u8> {
        let address = address.to_string();
        let proof = self.mac(INTRODUCTION).chain_update(&address).finalize().into_bytes();
        [&proof[..], address.as_bytes()].concat()
    }

    /// Interprets the dialer's rejection. An authenticated one comes from a cluster member, which is then recorded in
    /// the ledger. A dialer that this node rejects too, or that has missed a restore, must not send it into quarantine.
    fn refused(&self, refusal: &[u8], dialer: &PeerHello, ledger: &dyn PeerLedger, epoch: u64) -> HandshakeError {
        let reason = hello::refusal_of(refusal);
        let proof = refusal.get(1..).unwrap_or_default();
        if self.mac(&[b'R', reason as u8]).verify_slice(proof).is_err() {
            return HandshakeError::RefusedByPeer(reason);
        }
        let has_missed_restore = dialer.epoch / EPOCHS_PER_RESTORE < epoch / EPOCHS_PER_RESTORE;
        let is_mutual = admit(ledger, dialer) == Err(HandshakeRejection::Ledger);
        if is_mutual || has_missed_restore || needs_majority(reason, dialer, epoch) {
            return HandshakeError::OtherHistory(dialer.node);
        }
        HandshakeError::RefusedByAuthenticatedPeer(reason)
    }

    fn verify(&self, side: HandshakeSide, proof: &[u8]) -> Result<(), HandshakeRejection> {
        self.mac(&[b'P', side as u8])
            .verify_slice(proof)
            .map_err(|_| HandshakeRejection::Secret)
    }

    fn key(&self) -> [u8; 16] {
        let full: [u8; 32] = self.mac(b"K0").finalize().into_bytes().into();
        *full.first_chunk().expect("32 bytes hold 16")
    }
}
