//! Client methods for tenants.

use reqwest::Method;

use super::{escape, ApiClient, ApiResponse, ClientError};
use crate::tenants::{NewTenant, TenantList, TenantPatch, TenantView};

const PATH: &str = "/api/v1/tenants";

impl ApiClient {
    pub async fn create_tenant(&self, tenant: &NewTenant) -> Result<ApiResponse<TenantView>, ClientError> {
        self.send_as(Method::POST, PATH, Some(tenant)).await
    }

    /// Lists all tenants by name.
    pub async fn list_tenants(&self) -> Result<ApiResponse<TenantList>, ClientError> {
        self.get_as(PATH).await
    }

    /// Returns a tenant with its quotas and usage.
    pub async fn get_tenant(&self, name: &str) -> Result<ApiResponse<TenantView>, ClientError> {
        self.get_as(&path(name)).await
    }

    /// Changes the fields that the patch sets.
    pub async fn update_tenant(&self, name: &str, patch: &TenantPatch) -> Result<ApiResponse<TenantView>, ClientError> {
        self.send_as(Method::PATCH, &path(name), Some(patch)).await
    }
}

fn path(name: &str) -> String {
    format!("{PATH}/{}", escape(name))
}
