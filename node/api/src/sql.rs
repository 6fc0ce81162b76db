//! SQL queries: `POST /api/v1/sql`.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SqlRequest {
    /// One read-only statement of at most 64 KiB.
    #[serde(alias = "sql")]
    pub query: String,
    /// The values of `$1`, `$2` and so on: strings, numbers, booleans or null.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<Value>,
    /// The session time zone, as an IANA name such as `Europe/Berlin`. The default is UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SqlParams {
    /// `json` (the default) or `csv`.
    pub format: Option<String>,
}

/// Streamed with one row per line. If a query fails after the first MiB of its result, the last line is
/// `{"error":"…"}` and the response is aborted, so a partial result is never valid JSON.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SqlResult {
    pub columns: Vec<SqlColumn>,
    /// Limitations of the result, such as that the cluster has no archive.
    pub notices: Vec<String>,
    /// One value per column. Timestamps are RFC 3339 strings in the session time zone; binary values are `\x` and
    /// hexadecimal digits.
    pub rows: Vec<Vec<Value>>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SqlColumn {
    pub name: String,
    /// The PostgreSQL type, such as `text`, `int8`, `float8`, `bool` or `timestamptz`.
    #[serde(rename = "type")]
    pub kind: String,
}
