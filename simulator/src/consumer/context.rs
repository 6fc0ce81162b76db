//! State that the clients of one consumer group share with the run loop.

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::io;
use std::num::NonZeroU16;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, ToSocketAddrs};
use xxhash_rust::xxh3::xxh3_64;

use super::spec::ScenarioConsumer;
use super::tracker::{ConsumerDelivery, DeliveryTracker, UNMATCHED_MAX};
use crate::drive::endpoints::relative_to_scenario;
use crate::drive::ingest::escape;
use crate::drive::tls::{server_name, SimClientIdentity, TlsClientFactory};
use crate::drive::{Endpoints, RunClock};
use crate::history;
use crate::plan::LoadPlan;
use crate::run::api::SimApiClient;
use crate::scenario::{text, LoadScenario, TargetKind};

/// Time after which a server that does not respond is treated as failed.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a client reconnects.
pub const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Time allowed for one step of the setup or cleanup, including retries.
pub const SETUP_TIMEOUT: Duration = Duration::from_secs(15);

const PEM_BYTES_MAX: u64 = 1 << 20;

/// A TCP or TLS connection.
pub trait ConsumerStream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> ConsumerStream for T {}

pub struct ConsumerContext {
    pub plan: LoadPlan,
    pub endpoints: Endpoints,
    pub spec: ScenarioConsumer,
    /// Name or name prefix of the groups, sessions, routes and destination on the server.
    pub resource: String,
    /// The fleets whose messages are expected.
    pub fleets: Vec<usize>,
    /// Set when the load starts.
    pub clock: OnceLock<RunClock>,
    /// Time in which the group's thread used a full core, in µs.
    pub saturated_us: AtomicU64,
    /// A topic that several devices use. Their messages are indistinguishable.
    pub shared_topic: Option<String>,
    run: u32,
    /// Subjects by the hash of their ID or, on a plain broker, of each of their topics.
    subjects: HashMap<u64, u32>,
    tracker: Mutex<DeliveryTracker>,
    last_error: Mutex<Option<String>>,
    unreleased: Mutex<BTreeSet<(u16, NonZeroU16)>>,
}

impl ConsumerContext {
    pub fn new(plan: &LoadPlan, endpoints: &Endpoints, run: u32, index: usize) -> Self {
        let scenario = &plan.loaded.scenario;
        let spec = scenario.consumer[index].clone();
        // Runs that start in the same second have the same run ID, but different devices.
        let devices = xxh3_64(plan.roster.subject_id(&plan.loaded, 0).0.as_bytes()) as u16;
        let test_run = plan.loaded.test_run.as_ref();
        let suffix = test_run.map_or_else(|| format!("{devices:04x}"), |run| run.id.clone());
        let (fleets, mut subjects) = (spec.fleets(scenario), HashMap::new());
        let mut shared_topic = None;
        for &fleet in &fleets {
            if scenario.target.kind == TargetKind::Mqtt {
                plan.visit_topics(fleet, |subject, topic| {
                    let earlier = subjects.insert(xxh3_64(topic.as_bytes()), subject);
                    if earlier.is_some_and(|other| other != subject) {
                        shared_topic = Some(topic.to_owned());
                    }
                });
                continue;
            }
            for subject in plan.roster.subjects_of(fleet) {
                let (id, _) = plan.roster.subject_id(&plan.loaded, subject);
                subjects.insert(xxh3_64(id.as_bytes()), subject);
            }
        }
        Self {
            plan: plan.clone(),
            endpoints: endpoints.clone(),
            spec,
            resource: format!("sim-{run}-{suffix}{index}"),
            fleets,
            clock: OnceLock::new(),
            saturated_us: AtomicU64::new(0),
            run,
            subjects,
            shared_topic,
            tracker: Mutex::new(DeliveryTracker::new(UNMATCHED_MAX)),
            last_error: Mutex::default(),
            unreleased: Mutex::default(),
        }
    }

    pub fn scenario(&self) -> &LoadScenario {
        &self.plan.loaded.scenario
    }

    /// The name that the scenario expects in the servers' certificates.
    pub fn server_name(&self) -> Option<&str> {
        self.scenario().target.tls.as_ref()?.server_name.as_deref()
    }

    pub fn is_broker(&self) -> bool {
        self.scenario().target.kind == TargetKind::Mqtt
    }

    pub fn tenant(&self) -> Option<&str> {
        self.spec.tenant(self.scenario())
    }

    /// The user name and password of an application on a Holdfast cluster.
    pub fn login(&self) -> io::Result<(String, String)> {
        let token = self.endpoints.token.clone();
        let token = token.ok_or_else(|| io::Error::other("the target has no token"))?;
        Ok((
            self.tenant().map_or("sim".into(), |tenant| format!("sim@{tenant}")),
            token,
        ))
    }

    pub fn tracker(&self) -> MutexGuard<'_, DeliveryTracker> {
        self.tracker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn last_error(&self) -> MutexGuard<'_, Option<String>> {
        self.last_error.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The members and packet IDs of the QoS 2 messages that await their PUBREL, also on a later connection.
    pub fn unreleased(&self) -> MutexGuard<'_, BTreeSet<(u16, NonZeroU16)>> {
        self.unreleased.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record_error(&self, error: &io::Error) {
        self.tracker().counts.errors += 1;
        *self.last_error() = Some(error.to_string());
    }

    /// Records a delivery, unless it belongs to another device or run. `source` is a device ID or a broker's topic.
    pub fn receive(&self, source: &[u8], message_id: Option<&str>, payload: &[u8], member: Option<u16>) {
        let (Some(&subject), Some(clock)) = (self.subjects.get(&xxh3_64(source)), self.clock.get()) else {
            return;
        };
        let own_id = message_id
            .and_then(|id| id.split_once('-'))
            .filter(|(run, _)| run.parse() == Ok(self.run));
        let n = own_id.and_then(|(_, n)| n.parse().ok());
        if n.is_some() || message_id.is_none() {
            let (at_us, digest) = (clock.now_us(), history::digest(payload));
            self.tracker().delivered(ConsumerDelivery {
                subject,
                n,
                digest,
                at_us,
                member,
            });
        }
    }

    /// Reads `cert_file` and `key_file`, if they are set.
    pub fn identity(&self) -> io::Result<Option<SimClientIdentity>> {
        let (Some(cert_file), Some(key_file)) = (&self.spec.cert_file, &self.spec.key_file) else {
            return Ok(None);
        };
        let invalid = |file: &str, reason: &dyn std::fmt::Display| denied(format!("failed to load {file}: {reason}"));
        let read = |file: &str| {
            let path = relative_to_scenario(&self.plan.loaded.path, file);
            text::read(&path, PEM_BYTES_MAX).map_err(|error| invalid(file, &error))
        };
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(read(cert_file)?.as_bytes()).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let key = PrivateKeyDer::from_pem_slice(read(key_file)?.as_bytes());
        Ok(Some(SimClientIdentity {
            chain: chain.ok_or_else(|| invalid(cert_file, &"it contains no valid PEM certificate"))?,
            key: key.map_err(|_| invalid(key_file, &"it contains no unencrypted PEM private key"))?,
        }))
    }

    /// Opens a connection, with TLS if the certificate's expected name is given.
    pub async fn connect(&self, address: impl ToSocketAddrs, tls: Option<&str>) -> io::Result<Box<dyn ConsumerStream>> {
        let identity = self.identity()?;
        if identity.is_some() && tls.is_none() {
            return Err(denied("cert_file is set, but the endpoint does not use TLS".into()));
        }
        let socket = with_timeout(TcpStream::connect(address)).await?;
        socket.set_nodelay(true)?;
        let Some(name) = tls else { return Ok(Box::new(socket)) };
        let trust = TlsClientFactory::new(&self.endpoints.tls).map_err(io::Error::other)?;
        let connector = tokio_rustls::TlsConnector::from(
            trust
                .device(identity)
                .map_err(|error| denied(format!("failed to use cert_file and key_file: {error}")))?,
        );
        let name = server_name(name).map_err(io::Error::other)?;
        Ok(Box::new(with_timeout(connector.connect(name, socket)).await?))
    }

    /// Sends an idempotent API request in the consumer's tenant. Returns `Null` for 404 or an empty body.
    pub async fn call(
        &self,
        method: reqwest::Method,
        path: &str,
        body: Option<&serde_json::Value>,
    ) -> io::Result<serde_json::Value> {
        let api = SimApiClient::new(&self.endpoints).map_err(io::Error::other)?;
        let read = |bytes: Vec<u8>| Ok(serde_json::from_slice(&bytes).unwrap_or_default());
        let mut api = api.for_tenant(self.tenant());
        if method == reqwest::Method::PUT {
            api = api.in_test_run(&self.plan.loaded);
        }
        let reply = api.send_with_retries(method, path, body, SETUP_TIMEOUT, read).await;
        reply.map(Option::unwrap_or_default).map_err(io::Error::other)
    }

    /// Makes the group belong to the test run, if there is one. The group must not have been used yet.
    pub async fn reserve_group(&self, name: &str) -> io::Result<()> {
        let Some(run) = &self.plan.loaded.test_run else {
            return Ok(());
        };
        let path = format!("/api/v1/test-runs/{}/groups/{}", run.id, escape(name));
        self.call(reqwest::Method::PUT, &path, None).await.map(drop)
    }

    pub async fn delete_group(&self, name: &str) -> io::Result<()> {
        let path = format!("/api/v1/groups/{}", escape(name));
        self.call(reqwest::Method::DELETE, &path, None).await.map(drop)
    }
}

/// An error that [`with_retries`] does not retry.
pub fn denied(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

/// A server that rejects the client's certificate will reject it again.
fn explain_certificate_alert(error: io::Error) -> io::Error {
    use rustls::AlertDescription::{BadCertificate, CertificateExpired, CertificateRequired, UnknownCA};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::AlertReceived(BadCertificate | CertificateExpired | CertificateRequired | UnknownCA)) => {
            denied(format!(
                "{error}; set cert_file and key_file to a client certificate that the server trusts"
            ))
        }
        _ => error,
    }
}

/// Fails if `operation` takes longer than [`RESPONSE_TIMEOUT`].
pub async fn with_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    crate::clients::within(RESPONSE_TIMEOUT, operation).await
}

/// Repeats `attempt`, which receives its number, for up to [`SETUP_TIMEOUT`]. Denied access is not retried.
pub async fn with_retries<T>(mut attempt: impl AsyncFnMut(usize) -> io::Result<T>) -> io::Result<T> {
    let (started, mut number) = (std::time::Instant::now(), 0);
    loop {
        match attempt(number).await.map_err(explain_certificate_alert) {
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied && started.elapsed() < SETUP_TIMEOUT => {}
            result => return result,
        }
        number += 1;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
