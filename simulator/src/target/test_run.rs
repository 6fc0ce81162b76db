//! The controller's side of a test run: the leased record through which the cluster knows what a load test, a drill or
//! a fault has created, and removes it (`docs/internals/adr/0121`).

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt};
use node_api::test_runs::{
    CreateTestDevicesBody, EndTestRunBody, StartTestRunBody, TestDeviceSpec, TestDevicesView, TestFaultsBody,
    TestRunList, TestRunState, TestRunView,
};
use rand::{Rng as _, SeedableRng as _};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::{json, Value};
use tokio::runtime::Runtime;

use crate::run::api::{unless_cancelled, SimApiClient, SimApiError, SimApiReply, TenantApi, REQUEST_TIMEOUT};

/// Followed by the run's id, the `enrollment` of its devices.
pub const MARK_PREFIX: &str = "test-run/";
const PATH: &str = "/api/v1/test-runs";
const ID_LENGTH: usize = 12;
/// Several renewals fit into the shortest lease, which is that of a drain.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which a request goes to the next node.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A single node may have a stale catalog, so a run is lost only after this many consecutive refusals.
const REFUSALS_MAX: u32 = 3;
/// The wait for a cleanup ends after this time without progress. The cluster continues it.
const CLEANUP_STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// A longer `Retry-After` means that a quota is exhausted, which waiting does not fix.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);
const DEVICES_PER_REQUEST: usize = 200;
const CREATE_CONCURRENCY: usize = 4;
const CREATE_DEADLINE: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum TestRunError {
    #[error("the cluster is below feature level 3, so it does not record test runs")]
    Unsupported,
    /// The request had no effect.
    #[error("{message}")]
    Refused { status: u16, message: String },
    /// The request may have taken effect.
    #[error("a request for the test run failed on all nodes: {0}")]
    Unanswered(String),
    #[error("the cluster has not finished its cleanup, and continues it{}", .0.as_ref().map_or(String::new(), |error| format!(": {error}")))]
    StillCleaning(Option<String>),
    #[error("failed to start a runtime: {0}")]
    Runtime(#[from] std::io::Error),
    #[error(transparent)]
    Client(#[from] SimApiError),
}

/// Blocking requests for test runs. Each goes to the nodes in turn until one answers or the deadline passes.
pub struct TestRunClient {
    api: Arc<SimApiClient>,
    runtime: Runtime,
    deadline: Duration,
}

impl TestRunClient {
    pub fn new(api: SimApiClient, deadline: Duration) -> Result<Self, TestRunError> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("test-run").enable_all().build()?;
        Ok(Self {
            api: Arc::new(api),
            runtime,
            deadline,
        })
    }

    /// The runs that the token can see, newest first.
    pub fn list(&self) -> Result<Vec<TestRunView>, TestRunError> {
        Ok(self.list_with_tenants()?.items)
    }

    /// Like [`Self::list`], with the replicated tenants.
    pub fn list_with_tenants(&self) -> Result<TestRunList, TestRunError> {
        match self.call(Method::GET, PATH, None) {
            Err(TestRunError::Refused { status: 404 | 405, .. }) => Err(TestRunError::Unsupported),
            result => result,
        }
    }

    /// `None` if the record no longer exists, or the token cannot see it.
    pub fn get(&self, id: &str) -> Result<Option<TestRunView>, TestRunError> {
        match self.call(Method::GET, &format!("{PATH}/{id}"), None) {
            Err(TestRunError::Refused { status: 404, .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Starts a run or resumes it. It expires unless a [`TestRun`] renews it.
    pub fn start(&self, id: &str, body: &StartTestRunBody) -> Result<TestRunView, TestRunError> {
        match self.call(Method::PUT, &format!("{PATH}/{id}"), Some(json!(body))) {
            Err(TestRunError::Refused { status, message })
                if matches!(status, 404 | 405) || message.contains("upgrade --finish") =>
            {
                Err(TestRunError::Unsupported)
            }
            Err(TestRunError::Refused { status: 409, message }) if message.contains("is an edge") => {
                Err(TestRunError::Refused { status: 403, message })
            }
            result => result,
        }
    }

    /// Starts the cleanup. `keep_devices` overrides the run's setting.
    pub fn end(&self, id: &str, keep_devices: Option<bool>) -> Result<TestRunView, TestRunError> {
        let body = json!(EndTestRunBody { keep_devices });
        self.call(Method::POST, &format!("{PATH}/{id}/end"), Some(body))
    }

    /// Waits until the cluster has finished the cleanup of `run`.
    pub fn await_cleanup(
        &self,
        mut run: TestRunView,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<TestRunView, TestRunError> {
        let mut progress_at = Instant::now();
        while run.state == TestRunState::Cleaning {
            if is_cancelled() || progress_at.elapsed() >= CLEANUP_STALL_TIMEOUT {
                return Err(TestRunError::StillCleaning(run.cleanup_error));
            }
            std::thread::sleep(RETRY_PAUSE);
            match self.get(&run.id) {
                // A node that lags behind has not seen the end yet.
                Ok(Some(now)) if now.state != TestRunState::Running => {
                    if now.devices_deleted > run.devices_deleted {
                        progress_at = Instant::now();
                    }
                    run = now;
                }
                Ok(_) => {}
                Err(error) => return Err(TestRunError::StillCleaning(Some(error.to_string()))),
            }
        }
        Ok(run)
    }

    /// Drains a node for the run, or ends that drain. Returns whether the run has a drain of the node afterwards.
    pub fn set_drain(&self, id: &str, node: u64, is_drained: bool) -> Result<bool, TestRunError> {
        let method = if is_drained { Method::PUT } else { Method::DELETE };
        let run: TestRunView = self.call(method, &format!("{PATH}/{id}/drains/{node}"), None)?;
        let host_of = actor_types::id::host_of;
        Ok(run.drains.iter().any(|drained| host_of(*drained) == host_of(node)))
    }

    /// Replaces the list of the run's faults that only its controller can heal.
    pub fn set_faults(&self, id: &str, faults: Vec<String>) -> Result<TestRunView, TestRunError> {
        let body = json!(TestFaultsBody { faults });
        self.call(Method::PUT, &format!("{PATH}/{id}/faults"), Some(body))
    }

    fn call<T: DeserializeOwned>(&self, method: Method, path: &str, body: Option<Value>) -> Result<T, TestRunError> {
        let limits = (NODE_TIMEOUT, self.deadline);
        let request = send(self.api.for_tenant(None), method, path, body, limits);
        self.runtime.block_on(request)
    }
}

/// Identifies a test run to the parts of the controller that create objects or must stop with it.
#[derive(Clone, Debug)]
pub struct TestRunRef {
    pub id: String,
    loss: Arc<OnceLock<String>>,
}

impl TestRunRef {
    pub(crate) fn new(id: String) -> Self {
        let loss = Arc::default();
        Self { id, loss }
    }

    /// The reason why the run has ended although its controller did not end it.
    pub fn loss(&self) -> Option<String> {
        self.loss.get().cloned()
    }
}

/// Renews the lease of a started run until it is ended or dropped.
pub struct TestRun {
    client: TestRunClient,
    reference: TestRunRef,
    renewal: tokio::task::AbortHandle,
}

impl TestRun {
    pub fn new_id() -> String {
        let random: u64 = rand::rngs::StdRng::from_os_rng().random();
        format!("{:0ID_LENGTH$x}", random >> (64 - 4 * ID_LENGTH))
    }

    /// Whether `text` has the form of the IDs that [`TestRun::new_id`] returns.
    pub fn is_id(text: &str) -> bool {
        let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        text.len() == ID_LENGTH && text.bytes().all(is_hex)
    }

    pub fn hold(client: TestRunClient, id: String) -> Self {
        let reference = TestRunRef::new(id);
        let renewal = client.runtime.spawn(renew(client.api.clone(), reference.clone()));
        Self {
            client,
            reference,
            renewal: renewal.abort_handle(),
        }
    }

    pub fn reference(&self) -> &TestRunRef {
        &self.reference
    }

    /// The current record; `None` after any failure.
    pub fn view(&self) -> Option<TestRunView> {
        self.client.get(&self.reference.id).ok().flatten()
    }

    /// Creates devices that belong to the run, and passes the size and the foreign IDs of each batch to `on_batch`.
    pub fn create_devices(
        &self,
        tenant: Option<&str>,
        mut devices: impl Iterator<Item = TestDeviceSpec>,
        mut on_batch: impl FnMut(usize, Vec<String>) -> Result<(), TestRunError>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<(), TestRunError> {
        let path = &format!("{PATH}/{}/devices", self.reference.id);
        let api = self.client.api.for_tenant(tenant);
        let batches = std::iter::from_fn(|| {
            let batch: Vec<_> = devices.by_ref().take(DEVICES_PER_REQUEST).collect();
            (!batch.is_empty()).then_some(batch)
        });
        let requests = stream::iter(batches).map(|devices| async move {
            let (count, body) = (devices.len(), json!(CreateTestDevicesBody { devices }));
            let limits = (REQUEST_TIMEOUT, CREATE_DEADLINE);
            let created = send::<TestDevicesView>(api, Method::POST, path, Some(body), limits).await;
            created.map(|view| (count, view.foreign))
        });
        let creation = async {
            let mut requests = requests.buffer_unordered(CREATE_CONCURRENCY);
            while let Some(created) = requests.next().await {
                let (count, foreign) = created?;
                on_batch(count, foreign)?;
            }
            Ok::<_, TestRunError>(())
        };
        self.client.runtime.block_on(unless_cancelled(creation, is_cancelled))
    }

    /// Ends the run so that its devices remain. It tries each node only briefly.
    pub fn keep(&self) -> Result<TestRunView, TestRunError> {
        let body = json!(EndTestRunBody {
            keep_devices: Some(true)
        });
        let (api, path) = (
            self.client.api.for_tenant(None),
            format!("{PATH}/{}/end", self.reference.id),
        );
        let request = send(api, Method::POST, &path, Some(body), (NODE_TIMEOUT, RENEW_INTERVAL));
        self.client.runtime.block_on(request)
    }

    /// Ends the run and waits for the cluster's cleanup. After a failure, the lease expires.
    pub fn end(self, keep_devices: bool, is_cancelled: &dyn Fn() -> bool) -> Result<TestRunView, TestRunError> {
        self.renewal.abort();
        let run = self.client.end(&self.reference.id, Some(keep_devices))?;
        self.client.await_cleanup(run, is_cancelled)
    }
}

/// An unanswered renewal is no loss, because no lease expires while the cluster has no quorum.
async fn renew(api: Arc<SimApiClient>, run: TestRunRef) {
    let (api, path) = (api.for_tenant(None), format!("{PATH}/{}/renew", run.id));
    let (mut pause, mut refusals) = (RENEW_INTERVAL, 0);
    loop {
        tokio::time::sleep(pause).await;
        pause = RETRY_PAUSE;
        match api.send_with_timeout(NODE_TIMEOUT, Method::POST, &path, None).await {
            SimApiReply::Ok(_) => (pause, refusals) = (RENEW_INTERVAL, 0),
            SimApiReply::Refused(status @ (401 | 403 | 404 | 409), refusal) => {
                refusals += 1;
                if refusals >= REFUSALS_MAX {
                    let _ = run.loss.set(match status {
                        401 | 403 => format!("failed to renew the lease of test run {}: {}", run.id, refusal.message),
                        _ => format!("test run {} has expired, or an operator has ended it", run.id),
                    });
                    return;
                }
            }
            // The connection failed.
            SimApiReply::Refused(0, _) => {}
            SimApiReply::Refused(..) | SimApiReply::Unknown(_) => refusals = 0,
        }
    }
}

/// Repeats an idempotent request until a node accepts or rejects it.
async fn send<T: DeserializeOwned>(
    api: TenantApi<'_>,
    method: Method,
    path: &str,
    body: Option<Value>,
    (node_timeout, deadline): (Duration, Duration),
) -> Result<T, TestRunError> {
    // The response of a node explains more than the failure to reach another one.
    let (started, mut response) = (Instant::now(), None);
    loop {
        let reply = api.send_with_timeout(node_timeout, method.clone(), path, body.as_ref());
        let last = match reply.await {
            // Another kind of server has answered.
            SimApiReply::Ok(bytes) => return serde_json::from_slice(&bytes).map_err(|_| TestRunError::Unsupported),
            SimApiReply::Refused(status, refusal)
                if matches!(status, 0 | 503) || (status == 429 && refusal.retry_after <= RETRY_AFTER_MAX) =>
            {
                if status != 0 {
                    response = Some(refusal.message.clone());
                }
                refusal.message
            }
            SimApiReply::Refused(status, refusal) => {
                let message = refusal.message;
                return Err(TestRunError::Refused { status, message });
            }
            SimApiReply::Unknown(reason) => reason,
        };
        if started.elapsed() >= deadline {
            return Err(TestRunError::Unanswered(response.unwrap_or(last)));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener};
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::drive::Endpoints;

    /// Starts a node that answers every request with `status`, and counts the requests.
    fn node(status: u16) -> (SocketAddr, Arc<AtomicU32>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, requests) = (listener.local_addr().unwrap(), Arc::new(AtomicU32::new(0)));
        let count = requests.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.read(&mut [0; 4_096]);
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                );
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        (address, requests)
    }

    #[test]
    fn a_signal_ends_the_retries_of_a_creation() {
        let (address, requests) = node(503);
        let endpoints = Endpoints {
            http: vec![address.into()],
            ..Default::default()
        };
        let client = TestRunClient::new(SimApiClient::new(&endpoints).unwrap(), Duration::ZERO).unwrap();
        let (run, devices) = (TestRun::hold(client, TestRun::new_id()), [TestDeviceSpec::default()]);
        let is_cancelled = || requests.load(Ordering::Relaxed) > 1;
        let created = run.create_devices(None, devices.into_iter(), |_, _| Ok(()), &is_cancelled);
        assert!(
            matches!(created, Err(TestRunError::Client(SimApiError::Interrupted))),
            "{created:?}"
        );
    }

    #[test]
    fn a_run_is_lost_only_if_the_nodes_agree_that_it_has_ended() {
        let cases = [([409, 404], true), ([404, 200], false), ([409, 503], false)];
        let runs = cases.map(|(statuses, is_lost)| {
            let nodes = statuses.map(node);
            let endpoints = Endpoints {
                http: nodes.iter().map(|(address, _)| (*address).into()).collect(),
                ..Default::default()
            };
            let client = TestRunClient::new(SimApiClient::new(&endpoints).unwrap(), Duration::ZERO).unwrap();
            (TestRun::hold(client, TestRun::new_id()), nodes[0].1.clone(), is_lost)
        });
        for (run, requests, is_lost) in &runs {
            test_wait::until("the run is lost or renewed", Duration::from_secs(60), || {
                run.reference().loss().is_some() || requests.load(Ordering::Relaxed) > REFUSALS_MAX
            });
            assert_eq!(run.reference().loss().is_some(), *is_lost);
        }
    }
}
