//! Routes direct method calls from any node to the node that holds the device's connection.
//!
//! Calls are not persisted. The shard leader is asked which gateway holds the session, and the call is sent there
//! directly. A call that definitely did not reach the device is retried until the timeout; one that may have is never
//! resent.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{Command, CommandResponse, ConnectionView, Refusal, RegistrationStatus};
use actors::id::{DeviceKey, GatewayId, TenantId};
use actors::ports::{CallError, CallReply};
use actors::wire::codec;
use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::Cluster;
use crate::api::{MethodCall, MethodError, MethodReply, MethodResult};
use crate::catalog::Tenants;
use crate::edge_links::EdgeMethodCall;
use crate::quota::{Resource, TenantPermit, TenantPool};
use crate::requests::usage::RecordUsage;
use crate::router::protocol::KIND_METHOD;
use crate::transport::{SendError, TrafficClass};

/// Maximum pending calls per node.
pub const METHOD_CALLS_MAX: usize = 1_024;
/// Maximum total payload of pending calls. Below the amount at which a peer stops reading this node's commands.
pub const METHOD_CALL_BYTES_MAX: usize = 32 << 20;

/// Delay before retrying a call that definitely did not reach the device.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long to retry while the device state names a connection that its node does not have.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// Extra wait beyond the call's timeout, so that the gateway can report the exact outcome.
const GRACE: Duration = Duration::from_millis(200);

/// Limits this node's pending calls and their payload bytes.
pub struct MethodCallBudget {
    /// Calls since the start, from which metering derives their ids.
    started: AtomicUsize,
    calls: AtomicUsize,
    bytes: AtomicUsize,
    call_shares: Arc<TenantPool>,
    byte_shares: Arc<TenantPool>,
}

/// Releases a call's share of the budget on drop.
struct MethodCallPermit<'b> {
    budget: &'b MethodCallBudget,
    bytes: usize,
    _shares: [TenantPermit; 2],
}

impl MethodCallBudget {
    pub fn new(tenants: &watch::Receiver<Arc<Tenants>>) -> Self {
        Self {
            started: AtomicUsize::new(0),
            calls: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            call_shares: TenantPool::new(Resource::MethodCalls, METHOD_CALLS_MAX, tenants.clone()),
            byte_shares: TenantPool::new(Resource::MethodCallBytes, METHOD_CALL_BYTES_MAX, tenants.clone()),
        }
    }

    fn admit(&self, tenant: TenantId, bytes: usize) -> Option<MethodCallPermit<'_>> {
        let _shares = [
            self.call_shares.try_acquire(tenant, 1)?,
            self.byte_shares.try_acquire(tenant, bytes)?,
        ];
        let calls = self.calls.fetch_add(1, Ordering::Relaxed);
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let permit = MethodCallPermit {
            budget: self,
            bytes,
            _shares,
        };
        (calls < METHOD_CALLS_MAX && before + bytes <= METHOD_CALL_BYTES_MAX).then_some(permit)
    }
}

impl Drop for MethodCallPermit<'_> {
    fn drop(&mut self) {
        self.budget.calls.fetch_sub(1, Ordering::Relaxed);
        self.budget.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Cluster {
    /// Calls a method on a connected device and waits up to `timeout` for the response. `payload` is JSON. If `by` is
    /// set, the audit record is written before the call is sent.
    ///
    /// # Errors
    /// See [`MethodError`]; never `NotHere`.
    pub async fn invoke(
        &self,
        by: Option<AuditOrigin>,
        device: &DeviceKey,
        (name, payload): (&str, String),
        timeout: Duration,
    ) -> MethodResult {
        let started = Instant::now();
        let lookup = match by {
            None => Command::ReadDevice,
            Some(by) => Command::Audited {
                by: Box::new(by),
                command: Box::new(Command::ReadDevice),
            },
        };
        let end = started + timeout;
        let result = self.invoke_admitted(device, (name, payload), lookup, end).await;
        let outcome = result.as_ref().map_or_else(MethodError::label, |_| "answered");
        metrics::counter!("holdfast_method_calls_total", "outcome" => outcome).increment(1);
        if result.is_ok() {
            metrics::histogram!("holdfast_method_seconds").record(started.elapsed().as_secs_f64());
        }
        result
    }

    async fn invoke_admitted(
        &self,
        device: &DeviceKey,
        (name, payload): (&str, String),
        mut lookup: Command,
        end: Instant,
    ) -> MethodResult {
        let permit = self.methods.admit(device.tenant, payload.len());
        let _permit = permit.ok_or_else(|| MethodError::Overloaded {
            what: "method calls of this node".into(),
        })?;
        let mut is_metered = self.level() < actors::level::Level::METERING;
        let retry_until = (Instant::now() + RETRY_TIMEOUT).min(end);
        loop {
            let lookup = std::mem::replace(&mut lookup, Command::ReadDevice);
            let connection = self.connection(device, lookup, end).await?;
            if !std::mem::replace(&mut is_metered, true) {
                self.meter_call(device, end).await?;
            }
            let timeout_ms = millis(end.saturating_duration_since(Instant::now()));
            if connection.gateway == GatewayId::EDGE {
                let edge = DeviceKey::new(device.tenant, connection.via.ok_or(MethodError::NotSubscribed)?);
                let call = EdgeMethodCall {
                    device: device.device.clone(),
                    name: name.to_owned(),
                    payload,
                    timeout_ms,
                };
                return futures::FutureExt::boxed(self.running.rpc.invoke_through_edge(edge, call)).await;
            }
            let call = MethodCall {
                gateway: connection.gateway,
                key: device.clone(),
                generation: connection.generation,
                name: name.to_owned(),
                payload: payload.clone(),
                timeout_ms,
                trace: self.running.router.trace(),
            };
            match self.send_to_gateway(call, end).await {
                Err(MethodError::NotHere) if Instant::now() + RETRY_PAUSE < retry_until => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(MethodError::NotHere) => {
                    let node = connection.gateway.node;
                    return Err(MethodError::NotDelivered {
                        reason: format!("node {node}, which held the device's connection, did not accept the call"),
                    });
                }
                result => return result,
            }
        }
    }

    /// Reads the device's current connection.
    async fn connection(
        &self,
        device: &DeviceKey,
        lookup: Command,
        end: Instant,
    ) -> Result<ConnectionView, MethodError> {
        let remaining = end.saturating_duration_since(Instant::now());
        let view = match self.call(device, lookup, remaining).await {
            Ok(CallReply {
                answer: CommandResponse::Device(view),
                ..
            }) => view,
            Ok(_) => return Err(MethodError::Refused(Refusal::NotRegistered)),
            Err(CallError::Refused(refusal)) => return Err(MethodError::Refused(refusal)),
            Err(error) => {
                return Err(MethodError::NotDelivered {
                    reason: format!("failed to look up the device's connection in time: {error}"),
                })
            }
        };
        if view.status == RegistrationStatus::Disabled {
            return Err(MethodError::Refused(Refusal::Disabled));
        }
        let connection = view.connection.filter(|c| c.connected);
        connection.ok_or(MethodError::NotConnected)
    }

    /// The count is durable before the device receives the call.
    async fn meter_call(&self, device: &DeviceKey, end: Instant) -> Result<(), MethodError> {
        let id = self
            .running
            .me
            .boot
            .wrapping_add(self.methods.started.fetch_add(1, Ordering::Relaxed) as u64);
        let (shard, event) = (self.shard_of(device), crate::api::UsageEvent::MethodCall { id });
        let request = RecordUsage {
            shard,
            tenant: device.tenant,
            at: self.clock().now(),
            event,
        };
        let recorded = self
            .running
            .rpc
            .leader(shard, request, end.saturating_duration_since(Instant::now()));
        match futures::FutureExt::boxed(recorded).await {
            Ok(_) => Ok(()),
            Err(CallError::Refused(refusal)) => Err(MethodError::Refused(refusal)),
            Err(error) => Err(MethodError::NotDelivered {
                reason: format!("failed to record the call in time: {error}"),
            }),
        }
    }

    async fn send_to_gateway(&self, call: MethodCall, end: Instant) -> MethodResult {
        let running = &self.running;
        let remaining =
            end.saturating_duration_since(Instant::now()) + GRACE + running.transport.round_trip(call.gateway.node);
        if call.gateway == running.me {
            let (tx, rx) = oneshot::channel();
            let reply = MethodReply::new(move |result| {
                let _ = tx.send(result);
            });
            running.peers.downlinks.invoke(call, reply);
            let answered = tokio::time::timeout(remaining, rx).await;
            return answered.map_or(Err(MethodError::Unknown), |r| r.unwrap_or(Err(MethodError::Unknown)));
        }
        let node = call.gateway.node;
        let body = Bytes::from(codec::encode(&call));
        let request = running
            .transport
            .request(node, TrafficClass::Device, KIND_METHOD, body, remaining);
        match request.await {
            Ok(bytes) => codec::decode::<MethodResult>(&bytes).unwrap_or(Err(MethodError::Unknown)),
            Err(SendError::NotSent(_)) => Err(MethodError::NotHere),
            Err(SendError::NoResponse(_)) => Err(MethodError::Unknown),
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use actors::time::Timestamp;

    use super::*;
    use crate::catalog::{TenantChange, TenantSettings};

    #[test]
    fn a_tenant_has_a_share_of_the_calls_and_of_their_bytes() {
        let create = TenantChange::Create {
            name: "quiet".into(),
            settings: TenantSettings::default(),
            at: Timestamp(1),
        };
        let tenants = Tenants::default().with_change(&create).unwrap();
        let quiet = tenants.by_name("quiet").unwrap().id;
        let budget = MethodCallBudget::new(&watch::channel(Arc::new(tenants)).1);
        for (bytes, limit) in [(1, METHOD_CALLS_MAX), (METHOD_CALL_BYTES_MAX / 8, 8)] {
            let fill = |tenant| {
                (0..limit)
                    .map_while(|_| budget.admit(tenant, bytes))
                    .collect::<Vec<_>>()
            };
            let busy = fill(TenantId::DEFAULT);
            assert_eq!((busy.len(), fill(quiet).len()), (limit / 4 * 3, limit / 4));
        }
    }

    #[test]
    fn call_budget_is_limited_and_released() {
        let budget = MethodCallBudget::new(&watch::channel(Arc::default()).1);
        let all: Vec<_> = (0..METHOD_CALLS_MAX)
            .map(|_| budget.admit(TenantId::DEFAULT, 1).unwrap())
            .collect();
        assert!(budget.admit(TenantId::DEFAULT, 1).is_none());
        drop(all);
        let large = budget.admit(TenantId::DEFAULT, METHOD_CALL_BYTES_MAX).unwrap();
        assert!(budget.admit(TenantId::DEFAULT, 1).is_none());
        drop(large);
        assert!(budget.admit(TenantId::DEFAULT, 1).is_some());
    }
}
