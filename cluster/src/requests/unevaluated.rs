//! Counts the readings that one node could not evaluate. Requests to other nodes require
//! [`actors::level::Level::UNEVALUATED`].

use actors::id::TenantId;
use actors::level::Level;
use actors::ports::CallError;
use actors::rules::SkipCount;
use serde::{Deserialize, Serialize};

use super::{NodeRequest, RequestService};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountUnevaluated {
    pub tenant: TenantId,
    pub rule: String,
}

impl NodeRequest for CountUnevaluated {
    type Response = Vec<SkipCount>;

    async fn handle(self, service: &RequestService) -> Result<Vec<SkipCount>, CallError> {
        let policy = service.policy.get();
        let rule = policy
            .rules
            .for_tenant(self.tenant)
            .and_then(|rules| rules.get(&self.rule));
        let mut counts = rule.map(|rule| rule.unevaluated.counts()).unwrap_or_default();
        if policy.active_jobs.level < Level::PROFILES {
            counts.retain(|it| !it.reason.needs_profiles_level());
        }
        Ok(counts)
    }
}
