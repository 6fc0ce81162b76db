//! Client methods for jobs.

use reqwest::Method;
use serde_json::{Map, Value};

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::jobs::{
    ExecutionListParams, JobControl, JobDryRun, JobExecutionList, JobList, JobListParams, JobRetryBody, JobView,
};

const PATH: &str = "/api/v1/jobs";

impl ApiClient {
    /// Starts a job. `spec` is the user's document in the format of [`crate::job_spec::JobSpec`]; the node validates it.
    pub async fn create_job(&self, spec: &Map<String, Value>) -> Result<ApiResponse<JobView>, ClientError> {
        self.send_as(Method::POST, PATH, Some(spec)).await
    }

    /// Returns the devices that a job would target. The node reads each of them, which may take up to 60 s.
    pub async fn dry_run_job(&self, spec: &Map<String, Value>) -> Result<ApiResponse<JobDryRun>, ClientError> {
        let path = format!("{PATH}?dry_run=true&timeout_ms=60000");
        self.send_as(Method::POST, &path, Some(spec)).await
    }

    /// Returns a job. Its counts are partial while a shard is unavailable.
    pub async fn job(&self, id: &str) -> Result<ApiResponse<JobView>, ClientError> {
        self.get_as(&format!("{}?partial=true", job_path(id))).await
    }

    /// Returns one page of jobs. Older nodes reject `partial`.
    pub async fn list_jobs(&self, params: JobListParams) -> Result<ApiResponse<JobList>, ClientError> {
        let query = query(&[
            ("partial", params.partial.then(|| "true".to_owned())),
            ("cursor", params.cursor),
            ("limit", params.limit),
            ("timeout_ms", params.timeout_ms),
        ]);
        self.get_as(&format!("{PATH}{query}")).await
    }

    /// Returns one page of a job's executions.
    pub async fn list_job_executions(
        &self,
        id: &str,
        params: ExecutionListParams,
    ) -> Result<ApiResponse<JobExecutionList>, ClientError> {
        let query = query(&[
            ("state", params.state),
            ("why", params.why),
            ("limit", params.limit),
            ("cursor", params.cursor),
            ("timeout_ms", params.timeout_ms),
        ]);
        self.get_as(&format!("{}/devices{query}", job_path(id))).await
    }

    /// Pauses, resumes, advances or stops a job, and returns its new state.
    pub async fn control_job(&self, id: &str, control: JobControl) -> Result<ApiResponse<JobView>, ClientError> {
        let path = format!("{}/{}", job_path(id), control.name());
        self.send_as(Method::POST, &path, None::<&()>).await
    }

    /// Creates and returns a new job for the devices in the given states.
    pub async fn retry_job(&self, id: &str, body: &JobRetryBody) -> Result<ApiResponse<JobView>, ClientError> {
        let path = format!("{}/retry", job_path(id));
        self.send_as(Method::POST, &path, Some(body)).await
    }
}

fn job_path(id: &str) -> String {
    format!("{PATH}/{}", escape(id))
}
