//! Client methods for test runs. All of them can be repeated after an unknown outcome.

use reqwest::Method;

use super::{escape, ApiClient, ApiResponse, ClientError};
use crate::test_runs::{
    CreateTestDevicesBody, EndTestRunBody, StartTestRunBody, TestDevicesView, TestFaultsBody, TestRunList, TestRunView,
};

const PATH: &str = "/api/v1/test-runs";

type RunResult = Result<ApiResponse<TestRunView>, ClientError>;

fn path(id: &str, suffix: &str) -> String {
    format!("{PATH}/{}{suffix}", escape(id))
}

impl ApiClient {
    /// Starts a run, or resumes one that is running or kept. `id` has 8 to 24 random characters from `a-z` and `0-9`.
    pub async fn start_test_run(&self, id: &str, body: &StartTestRunBody) -> RunResult {
        self.send_as(Method::PUT, &path(id, ""), Some(body)).await
    }

    pub async fn test_run(&self, id: &str) -> RunResult {
        self.get_as(&path(id, "")).await
    }

    pub async fn list_test_runs(&self) -> Result<ApiResponse<TestRunList>, ClientError> {
        self.get_as(PATH).await
    }

    /// Fails with status 409 or 404 if the run has ended or expired.
    pub async fn renew_test_run(&self, id: &str) -> RunResult {
        self.send_as(Method::POST, &path(id, "/renew"), None::<&()>).await
    }

    /// Starts the cleanup. It is complete once the state is no longer `cleaning`.
    pub async fn end_test_run(&self, id: &str, body: &EndTestRunBody) -> RunResult {
        self.send_as(Method::POST, &path(id, "/end"), Some(body)).await
    }

    /// Replaces the list of the active faults that only the controller can heal.
    pub async fn set_test_faults(&self, id: &str, body: &TestFaultsBody) -> RunResult {
        self.send_as(Method::PUT, &path(id, "/faults"), Some(body)).await
    }

    /// Creates devices in the client's tenant.
    pub async fn create_test_devices(
        &self,
        id: &str,
        body: &CreateTestDevicesBody,
    ) -> Result<ApiResponse<TestDevicesView>, ClientError> {
        self.send_as(Method::POST, &path(id, "/devices"), Some(body)).await
    }

    /// Reserves a consumer group of the client's tenant before its first use, or releases it without deleting it.
    pub async fn set_test_group(&self, id: &str, group: &str, is_owned: bool) -> RunResult {
        let method = if is_owned { Method::PUT } else { Method::DELETE };
        let path = path(id, &format!("/groups/{}", escape(group)));
        self.send_as(method, &path, None::<&()>).await
    }

    /// Drains a node, or ends the run's drain. A drain that is not the run's is left unchanged, and is not in `drains`.
    pub async fn set_test_drain(&self, id: &str, node: u64, is_drained: bool) -> RunResult {
        let method = if is_drained { Method::PUT } else { Method::DELETE };
        let path = path(id, &format!("/drains/{node}"));
        self.send_as(method, &path, None::<&()>).await
    }
}
