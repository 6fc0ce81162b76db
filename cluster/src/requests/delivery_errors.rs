//! Current notification delivery errors per destination. The catalog leader, which sends notifications, stores them in
//! memory. Requests from other nodes require [`actors::level::Level::DEAD_LETTERS`].

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use actors::id::TenantId;
use actors::ports::CallError;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{NodeRequest, RequestService};

/// Twice the longest backoff of the sender: an error that is not repeated in this time is outdated.
pub const RETENTION: Duration = Duration::from_secs(600);

/// By tenant and destination, with the time of the failure.
#[derive(Default)]
pub struct DeliveryErrorLog(Mutex<BTreeMap<(TenantId, String), (String, Instant)>>);

/// Records the result of a delivery attempt. The notification sender sends this to its own node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SetDeliveryError {
    pub tenant: TenantId,
    pub destination: String,
    /// `None`: nothing failed in the last attempt.
    pub reason: Option<String>,
}

impl NodeRequest for SetDeliveryError {
    type Response = ();

    async fn handle(self, service: &RequestService) -> Result<(), CallError> {
        let mut errors = service.delivery_errors.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (self.tenant, self.destination);
        errors.retain(|known, (_, at)| *known != key && at.elapsed() < RETENTION);
        errors.extend(self.reason.map(|reason| (key, (reason, Instant::now()))));
        Ok(())
    }
}

/// Lists the delivery errors of one tenant, or of all tenants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListDeliveryErrors(pub Option<TenantId>);

/// Reasons by tenant and destination.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DeliveryErrors(pub BTreeMap<(TenantId, String), String>);

impl NodeRequest for ListDeliveryErrors {
    type Response = DeliveryErrors;

    async fn handle(self, service: &RequestService) -> Result<DeliveryErrors, CallError> {
        let errors = service.delivery_errors.0.lock().unwrap_or_else(PoisonError::into_inner);
        let matching = errors
            .iter()
            .filter(|((tenant, _), (_, at))| {
                self.0.is_none_or(|requested| requested == *tenant) && at.elapsed() < RETENTION
            })
            .map(|(key, (reason, _))| (key.clone(), reason.clone()));
        Ok(DeliveryErrors(matching.collect()))
    }
}
