//! Client methods for saved dashboards and the chart query.

use reqwest::Method;

use super::{escape, ApiClient, ApiResponse, ClientError};
use crate::charts::{ChartList, ChartRequest};
use crate::dashboards::{DashboardList, DashboardSpec, DashboardView};

const PATH: &str = "/api/v1/dashboards";

impl ApiClient {
    pub async fn charts(&self, request: &ChartRequest) -> Result<ApiResponse<ChartList>, ClientError> {
        self.send_as(Method::POST, "/api/v1/charts", Some(request)).await
    }

    pub async fn list_dashboards(&self) -> Result<ApiResponse<DashboardList>, ClientError> {
        self.get_as(PATH).await
    }

    pub async fn dashboard(&self, name: &str) -> Result<ApiResponse<DashboardView>, ClientError> {
        self.get_as(&format!("{PATH}/{}", escape(name))).await
    }

    pub async fn grafana_dashboard(&self, name: &str) -> Result<ApiResponse, ClientError> {
        self.get(&format!("{PATH}/{}/grafana", escape(name))).await
    }

    pub async fn put_dashboard(
        &self,
        name: &str,
        spec: &DashboardSpec,
    ) -> Result<ApiResponse<DashboardView>, ClientError> {
        self.send_as(Method::PUT, &format!("{PATH}/{}", escape(name)), Some(spec))
            .await
    }

    pub async fn delete_dashboard(&self, name: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &format!("{PATH}/{}", escape(name)), None::<&()>)
            .await
    }
}
