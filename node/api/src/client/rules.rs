//! Client methods for rules and their backtests.

use reqwest::Method;
use serde_json::{Map, Value};

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::backtests::{BacktestParams, BacktestView};
use crate::rules::{RuleList, RuleView};

const PATH: &str = "/api/v1/rules";

impl ApiClient {
    /// Returns all rules, ordered by name, without their evaluation status.
    pub async fn list_rules(&self) -> Result<ApiResponse<RuleList>, ClientError> {
        self.get_as(PATH).await
    }

    /// Returns a rule with its evaluation status.
    pub async fn rule(&self, name: &str) -> Result<ApiResponse<RuleView>, ClientError> {
        self.get_as(&rule_path(name)).await
    }

    /// Creates or replaces a rule. The node validates the definition.
    pub async fn put_rule(
        &self,
        name: &str,
        definition: &Map<String, Value>,
    ) -> Result<ApiResponse<RuleView>, ClientError> {
        self.send_as(Method::PUT, &rule_path(name), Some(definition)).await
    }

    /// Deletes a rule, which clears its alarms.
    pub async fn delete_rule(&self, name: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &rule_path(name), None::<&()>).await
    }

    /// Backtests `definition`, or the stored rule of this name if there is none.
    pub async fn backtest_rule(
        &self,
        name: &str,
        definition: Option<&Map<String, Value>>,
        params: BacktestParams,
    ) -> Result<ApiResponse<BacktestView>, ClientError> {
        let query = query(&[
            ("from", params.from),
            ("to", params.to),
            ("timeout_ms", params.timeout_ms),
        ]);
        let path = format!("{}/test{query}", rule_path(name));
        self.send_as(Method::POST, &path, definition).await
    }
}

fn rule_path(name: &str) -> String {
    format!("{PATH}/{}", escape(name))
}
