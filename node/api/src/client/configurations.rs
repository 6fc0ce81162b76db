//! Client methods for configurations.

use reqwest::Method;
use serde_json::{Map, Value};

use super::{device_path, escape, ApiClient, ApiResponse, ClientError};
use crate::configurations::{ConfigurationList, ConfigurationPut, ConfigurationView, Explanation};

const PATH: &str = "/api/v1/configurations";

impl ApiClient {
    /// Returns all configurations, ordered by id.
    pub async fn list_configurations(&self) -> Result<ApiResponse<ConfigurationList>, ClientError> {
        self.get_as(PATH).await
    }

    /// Returns one configuration.
    pub async fn configuration(&self, id: &str) -> Result<ApiResponse<ConfigurationView>, ClientError> {
        self.get_as(&configuration_path(id)).await
    }

    /// Creates or replaces a configuration. `spec` is the user's document in the format of
    /// [`crate::configurations::ConfigurationSpecBody`]; the node validates it.
    pub async fn put_configuration(
        &self,
        id: &str,
        spec: &Map<String, Value>,
    ) -> Result<ApiResponse<ConfigurationPut>, ClientError> {
        self.send_as(Method::PUT, &configuration_path(id), Some(spec)).await
    }

    /// Deletes a configuration, and returns the job that removes its settings.
    pub async fn delete_configuration(&self, id: &str) -> Result<ApiResponse<ConfigurationPut>, ClientError> {
        self.send_as(Method::DELETE, &configuration_path(id), None::<&()>).await
    }

    /// Returns the configuration that each setting of a device comes from.
    pub async fn explain_configurations(&self, device: &str) -> Result<ApiResponse<Explanation>, ClientError> {
        self.get_as(&device_path(device, "/configurations")).await
    }
}

fn configuration_path(id: &str) -> String {
    format!("{PATH}/{}", escape(id))
}
