//! Client methods for usage and SLOs.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Map, Value};

use super::path::{escape, query};
use super::{ApiClient, ApiResponse, ClientError};
use crate::slos::{SloList, SloPeriodParams, SloView};
use crate::usage::{ChattyParams, ChattyReport, UsageParams, UsageView};

type Result<T> = std::result::Result<ApiResponse<T>, ClientError>;

const SLOS: &str = "/api/v1/slos";
/// Longer than the node's deadline for a report.
const REPORT_DEADLINE: Duration = Duration::from_secs(70);

impl ApiClient {
    pub async fn usage(self, params: UsageParams) -> Result<UsageView> {
        let query = query(&[
            ("from", params.from),
            ("to", params.to),
            ("by", params.by),
            ("time_zone", params.time_zone),
        ]);
        self.with_deadline(REPORT_DEADLINE)
            .get_as(&format!("/api/v1/usage{query}"))
            .await
    }

    pub async fn chatty_devices(self, params: ChattyParams) -> Result<ChattyReport> {
        let query = query(&[("by", params.by), ("property", params.property)]);
        self.with_deadline(REPORT_DEADLINE)
            .get_as(&format!("/api/v1/usage/chatty{query}"))
            .await
    }

    pub async fn list_slos(&self, all_tenants: bool) -> Result<SloList> {
        self.get_as(&format!("{SLOS}?all_tenants={all_tenants}")).await
    }

    pub async fn slo(&self, name: &str, period: SloPeriodParams) -> Result<SloView> {
        let query = query(&[
            ("from", period.from),
            ("to", period.to),
            ("month", period.month),
            ("time_zone", period.time_zone),
            ("burn_down", period.burn_down.then(|| true.to_string())),
        ]);
        self.get_as(&format!("{SLOS}/{}{query}", escape(name))).await
    }

    pub async fn put_slo(&self, name: &str, definition: &Map<String, Value>) -> Result<SloView> {
        self.send_as(Method::PUT, &format!("{SLOS}/{}", escape(name)), Some(definition))
            .await
    }

    pub async fn delete_slo(&self, name: &str) -> Result<()> {
        self.send_as(Method::DELETE, &format!("{SLOS}/{}", escape(name)), None::<&()>)
            .await
    }
}
