//! Lookup tables of rules: `/api/v1/tables`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TableView {
    pub name: String,
    pub updated_at: String,
    pub by: String,
    pub bytes: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TableList {
    /// Ordered by name.
    pub items: Vec<TableView>,
}
