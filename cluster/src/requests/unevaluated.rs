//! The readings that one node could not evaluate. From [`actors::level::Level::UNEVALUATED`] on for other nodes.

use actors::id::TenantId;
use actors::ports::CallError;
use actors::rules::SkipCount;
use serde::{Deserialize, Serialize};

use super::{Request, Service};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountUnevaluated {
    pub tenant: TenantId,
    pub rule: String,
}

impl Request for CountUnevaluated {
    type Answer = Vec<SkipCount>;

    async fn answer(self, service: &Service) -> Result<Vec<SkipCount>, CallError> {
        let book = service.policy.get().rules;
        let rule = book.of(self.tenant).and_then(|rules| rules.get(&self.rule));
        Ok(rule.map(|rule| rule.unevaluated.counts()).unwrap_or_default())
    }
}
