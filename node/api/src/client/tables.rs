//! Client methods for the lookup tables of rules.

use reqwest::Method;
use serde_json::Value;

use super::{escape, ApiClient, ApiResponse, ClientError};
use crate::tables::{TableList, TableView};

const PATH: &str = "/api/v1/tables";

impl ApiClient {
    /// Returns all tables, ordered by name, without their rows.
    pub async fn list_tables(&self) -> Result<ApiResponse<TableList>, ClientError> {
        self.get_as(PATH).await
    }

    pub async fn table_rows(&self, name: &str) -> Result<ApiResponse, ClientError> {
        self.get(&table_path(name)).await
    }

    /// Creates or replaces a table.
    pub async fn put_table(&self, name: &str, rows: &Value) -> Result<ApiResponse<TableView>, ClientError> {
        self.send_as(Method::PUT, &table_path(name), Some(rows)).await
    }

    /// Deletes a table, even if rules refer to it.
    pub async fn delete_table(&self, name: &str) -> Result<ApiResponse<()>, ClientError> {
        self.send_as(Method::DELETE, &table_path(name), None::<&()>).await
    }
}

fn table_path(name: &str) -> String {
    format!("{PATH}/{}", escape(name))
}
