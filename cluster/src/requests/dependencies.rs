//! The request for a node's probes of external services. Send it only to nodes that support
//! [`actors::level::Level::PROBES`].

use std::time::Duration;

use actors::ports::CallError;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{NodeRequest, RequestService};

/// Implemented by the layers above, which own the probes.
pub trait DependencyReporter: Send + Sync {
    /// See [`GetDependencyReport::probe_timeout`]. Without one, the future is ready at once.
    fn report(&self, probe_timeout: Option<Duration>) -> BoxFuture<'_, DependencyReport>;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetDependencyReport {
    /// How long to wait for new probes. `None` returns the latest results.
    pub probe_timeout: Option<Duration>,
}

/// A JSON document; empty while the node is starting.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DependencyReport(pub String);

impl NodeRequest for GetDependencyReport {
    type Response = DependencyReport;

    async fn handle(self, service: &RequestService) -> Result<DependencyReport, CallError> {
        Ok(match service.security.dependencies.get() {
            Some(reporter) => reporter.report(self.probe_timeout).await,
            None => DependencyReport::default(),
        })
    }
}
