//! Requests to a cluster that was restored from a backup.

use reqwest::Method;

use super::{ApiClient, ApiResponse, ClientError};
use crate::restore::{RestoreView, ResumeView};

impl ApiClient {
    /// Returns the state of the last restore. Older nodes respond with 404.
    pub async fn restore_status(&self) -> Result<ApiResponse<RestoreView>, ClientError> {
        self.get_as("/api/v1/backups/restore").await
    }

    /// Resumes the jobs, routes, notifications and rule actions that a restore paused.
    pub async fn resume_after_restore(&self) -> Result<ApiResponse<ResumeView>, ClientError> {
        self.send_as(Method::POST, "/api/v1/backups/resume", None::<&()>).await
    }
}
