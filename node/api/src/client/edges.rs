//! Client methods for edge nodes.

use reqwest::Method;

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::edge_settings::{EdgeLogView, EdgeSettingsBody, EdgeSettingsView, ModuleLogBody};
use crate::edge_trust::{EdgeTrustBody, EdgeTrustView};
use crate::edges::{
    CreateEdgeBody, DesiredModulesView, EdgeConflictList, EdgeList, EdgeReplayView, EdgeRevocationView, EdgeTokenView,
    EdgeView, ModuleReportBody, ReplayEdgeBody,
};

const PATH: &str = "/api/v1/edges";

type Response<T> = Result<ApiResponse<T>, ClientError>;

fn path(name: &str, rest: &str) -> String {
    format!("{PATH}/{}{rest}", escape(name))
}

impl ApiClient {
    pub async fn create_edge(&self, body: &CreateEdgeBody) -> Response<EdgeTokenView> {
        self.send_as(Method::POST, PATH, Some(body)).await
    }

    pub async fn list_edges(&self) -> Response<EdgeList> {
        self.get_as(PATH).await
    }

    pub async fn edge(&self, name: &str) -> Response<EdgeView> {
        self.get_as(&path(name, "")).await
    }

    /// Like [`Self::edge`], and makes the edge contact upstream now.
    pub async fn refresh_edge(&self, name: &str) -> Response<EdgeView> {
        self.get_as(&path(name, "?refresh=true")).await
    }

    pub async fn edge_conflicts(&self, name: &str) -> Response<EdgeConflictList> {
        self.get_as(&path(name, "/conflicts")).await
    }

    pub async fn replay_edge(&self, name: &str, body: &ReplayEdgeBody) -> Response<EdgeReplayView> {
        self.send_as(Method::POST, &path(name, "/replay"), Some(body)).await
    }

    pub async fn edge_trust(&self, name: &str) -> Response<EdgeTrustView> {
        self.get_as(&path(name, "/trust")).await
    }

    pub async fn update_edge_trust(&self, name: &str, body: &EdgeTrustBody) -> Response<EdgeTrustView> {
        self.send_as(Method::PATCH, &path(name, "/trust"), Some(body)).await
    }

    pub async fn revoke_edge(&self, name: &str) -> Response<EdgeRevocationView> {
        self.send_as(Method::POST, &path(name, "/revoke"), None::<&()>).await
    }

    pub async fn delete_edge(&self, name: &str) -> Response<()> {
        self.send_as(Method::DELETE, &path(name, ""), None::<&()>).await
    }

    pub async fn edge_logs(&self, name: &str, filters: &[(&str, Option<String>)]) -> Response<EdgeLogView> {
        self.get_as(&path(name, &format!("/logs{}", query(filters)))).await
    }

    pub async fn configure_edge(&self, name: &str, body: &EdgeSettingsBody) -> Response<EdgeSettingsView> {
        self.send_as(Method::PATCH, &path(name, "/settings"), Some(body)).await
    }

    pub async fn send_module_log(&self, body: &ModuleLogBody) -> Response<()> {
        self.send_as(Method::POST, "/api/v1/node/modules/logs", Some(body))
            .await
    }

    pub async fn report_modules(&self, body: &ModuleReportBody) -> Response<DesiredModulesView> {
        self.send_as(Method::PUT, "/api/v1/node/modules", Some(body)).await
    }
}
