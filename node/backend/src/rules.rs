//! Queries for rules and alarms.

use std::sync::Arc;
use std::time::Duration;

use actors::ports::CallError;
use actors::rules::RuleSet;
use cluster::api::{AlarmPage, AlarmQuery};
use futures::future::LocalBoxFuture;

use super::KeyWrapping;

/// Reads the active rules and their alarms.
pub trait RuleApi: Send + Sync + 'static {
    /// The rules of all tenants that this node currently evaluates.
    fn rules(&self) -> Arc<RuleSet>;
    fn alarms(&self, query: AlarmQuery, deadline: Duration) -> LocalBoxFuture<'_, Result<AlarmPage, CallError>>;
}

impl RuleApi for KeyWrapping {
    fn rules(&self) -> Arc<RuleSet> {
        self.0.policy().get().rules
    }

    fn alarms(&self, query: AlarmQuery, deadline: Duration) -> LocalBoxFuture<'_, Result<AlarmPage, CallError>> {
        Box::pin(self.0.alarms(query, deadline))
    }
}
