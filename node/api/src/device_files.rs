//! The devices that a node reads from an uploaded file, in the form that an import accepts, and the files that it writes.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::device_imports::DeviceRecord;

pub const UPLOADED_FILE_BYTES_MAX: usize = 32 << 20;
pub const UPLOADED_FILE_LINES_MAX: u64 = 200_000;

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeviceFileParams {
    /// Comma-separated, such as `desired.firmware=text,tags.floor=number`.
    pub column_types: Option<String>,
    /// The comma-separated names of columns to leave out.
    pub ignore_columns: Option<String>,
    /// Leave out unknown columns instead of rejecting the file.
    #[serde(default)]
    pub ignore_unknown_columns: bool,
    /// The `next` value of the previous page of the same file.
    pub offset: Option<u32>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeviceCsvParams {
    /// A condition, such as `tags.site = 'north'`. Default: all devices.
    #[serde(rename = "where")]
    #[param(rename = "where")]
    pub condition: Option<String>,
    /// The comma-separated fields after the columns `id` and `last_seen`. Default: `status`.
    pub select: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// One page of a file's devices and modules, in the order of the file.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceFilePage {
    /// The number of devices and modules in the entire file, including invalid ones.
    pub count: u64,
    /// What was guessed, converted or left out in the entire file.
    pub warnings: Vec<String>,
    /// The tags and desired properties of a CSV file.
    pub columns: Vec<DeviceFileColumn>,
    pub items: Vec<DeviceFileItem>,
    /// The `offset` of the next page; null on the last page.
    pub next: Option<u64>,
}

/// Has either `device` or `error`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceFileItem {
    /// From 1.
    pub line: u64,
    /// Empty if the line has none.
    pub id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<DeviceRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceFileColumn {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: DeviceColumnType,
}

/// A `json` column may have values of any type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeviceColumnType {
    Text,
    Number,
    Boolean,
    Json,
}

impl DeviceColumnType {
    pub fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::Json => "json",
        }
    }
}
