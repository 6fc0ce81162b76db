//! Requests for the backups of the cluster.

use reqwest::Method;

use super::{ApiClient, ApiResponse, ClientError};
use crate::backups::{BackupRequestedView, BackupView, LineageView, OriginView};

impl ApiClient {
    /// Returns the restore points and the result of the last restore drill.
    pub async fn backup_status(&self) -> Result<ApiResponse<BackupView>, ClientError> {
        self.get_as("/api/v1/backups").await
    }

    /// Requests a full backup of every shard.
    pub async fn create_backup(&self) -> Result<ApiResponse<BackupRequestedView>, ClientError> {
        self.send_as(Method::POST, "/api/v1/backups", None::<&()>).await
    }

    /// Returns the names of the backups that belong to the cluster. Older nodes respond with 404.
    pub async fn backup_lineage(&self) -> Result<ApiResponse<LineageView>, ClientError> {
        self.get_as("/api/v1/backups/lineage").await
    }

    /// Returns the cluster metadata that a backup records.
    pub async fn backup_origin(&self) -> Result<ApiResponse<OriginView>, ClientError> {
        self.get_as("/api/v1/backups/origin").await
    }
}
