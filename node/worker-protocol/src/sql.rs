//! Messages of `holdfast-worker sql`, which runs one query at a time and keeps no session state
//! (`docs/internals/adr/0094`).
//!
//! The node sends [`SqlWorkerSettings`], then [`SqlCommand`]s. The worker sends `(query number, SqlWorkerMessage)`. If
//! the node cannot serve a [`DataRequest`], or the query is cancelled, it kills the worker.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::admission::FieldReport;
use crate::deletion::DeletionMasks;
use crate::file::DataFile;
use crate::pack::RowChunk;
use crate::row::MessageRow;
use crate::schema::TableSchema;

/// The largest distance between the first and the last byte of a [`DataRequest::Read`].
pub const READ_SPAN_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SqlWorkerSettings {
    /// The tenant's name.
    pub database: String,
    /// `None` if queries must fit in memory.
    pub spill_dir: Option<PathBuf>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SqlCommand {
    Query { number: u64, query: SqlQuery },
    Reply { id: u64, reply: DataReply },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SqlQuery {
    /// One statement.
    pub text: String,
    pub parameters: Vec<SqlParameter>,
    /// `None` only describes the statement.
    pub encoding: Option<RowEncoding>,
    /// The values of `current_setting()`, by lower-case name.
    pub settings: Vec<(String, String)>,
}

/// A parameter in PostgreSQL's text or binary format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SqlParameter {
    /// 0 if the client did not specify a type.
    pub type_oid: u32,
    pub is_binary: bool,
    pub value: Option<Vec<u8>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RowEncoding {
    /// Each row is a comma, a JSON array and a newline.
    Json,
    /// Each row is a `DataRow` message, in the formats of a `Bind` message.
    Postgres(Vec<i16>),
}

/// Whether item `index` is binary, given no format code, one for all items, or one for each.
pub fn is_binary_format(codes: &[i16], index: usize) -> bool {
    codes.get(if codes.len() == 1 { 0 } else { index }) == Some(&1)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SqlWorkerMessage {
    Request {
        id: u64,
        request: DataRequest,
    },
    Description(ResultDescription),
    /// Whole rows.
    Rows(#[serde(with = "serde_bytes")] Vec<u8>),
    Done(Result<(), SqlError>),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ResultDescription {
    pub parameter_oids: Vec<u32>,
    pub columns: Vec<ResultColumn>,
    pub notices: Vec<String>,
    /// The statement's calls of `set_config()`, which the session applies.
    pub assignments: Vec<SettingAssignment>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SettingAssignment {
    pub name: String,
    /// `None` restores the default.
    pub value: Option<String>,
    /// Whether it lasts only until the end of the transaction.
    pub is_local: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultColumn {
    pub name: String,
    pub type_oid: u32,
    pub type_name: String,
}

/// The worker chooses a new `cursor` for each scan, and repeats the request until the reply is `End`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DataRequest {
    /// A query has one snapshot, which all its other requests use. `cached` are the paths in the worker's cache.
    Snapshot {
        cached: Vec<String>,
    },
    Files {
        cursor: u64,
        scan: FileScan,
    },
    /// The policies that have values only in rollups that cannot serve the table with this bucket width.
    IncompletePolicies(u64),
    /// The reply concatenates the ranges.
    Read {
        path: String,
        ranges: Vec<Range<u64>>,
    },
    Messages {
        cursor: u64,
        shard: u16,
        scan: MessageScan,
    },
    /// Commits the fields found by scanning the `Uninspected` messages of all shards.
    AddFields(FieldReport),
    Records {
        cursor: u64,
        table: RecordTable,
    },
    /// The comments of the columns with these paths.
    Comments(Vec<Vec<String>>),
    /// Whether a pending deletion selects each of these rows from the files of a policy.
    Deleted {
        policy: String,
        /// Expired rows still count in their policy's rollups.
        is_for_rollup: bool,
        rows: Vec<MessageRow>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DataReply {
    Snapshot(SnapshotListing),
    /// Each with an upper bound of the selected times in it.
    Files(Vec<(DataFile, i64)>),
    Policies(Vec<String>),
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
    Messages(RowChunk),
    Schema(TableSchema),
    Records(Vec<Vec<RecordValue>>),
    End,
    Comments(Vec<Option<String>>),
    Deleted(Vec<bool>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotListing {
    pub has_archive: bool,
    pub schema: TableSchema,
    /// The cached paths that are no longer in the archive.
    pub removed: BTreeSet<String>,
    /// Bucket widths in milliseconds.
    pub rollups: Vec<u64>,
    /// The shards with unarchived messages.
    pub shards: Vec<u16>,
    pub deletions: DeletionMasks,
    /// The rows of the files that wait to be decoded with the current decoders.
    pub undecoded_rows: u64,
    /// Whether a rollup file has the format that lacks streams.
    pub has_mixed_rollups: bool,
}

/// Selects files of the snapshot, without those that have expired.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FileScan {
    Raw(ScanBounds),
    /// Raw files, in descending order of their upper bounds.
    Newest(ScanBounds),
    /// The raw and rollup files of the days in this range, and of the days that share a file with them.
    Days(RangeInclusive<i64>),
}

/// Selects unarchived messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MessageScan {
    /// Those that may have fields without a column.
    Uninspected,
    Within(ScanBounds),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanBounds {
    /// `None` selects all devices.
    pub devices: Option<BTreeSet<String>>,
    pub time_ms: RangeInclusive<i64>,
}

impl ScanBounds {
    /// Whether the file may have selected rows.
    pub fn overlaps(&self, DataFile { stats, .. }: &DataFile) -> bool {
        let has_device = |ids: &BTreeSet<String>| {
            ids.iter()
                .any(|id| (&stats.device_min..=&stats.device_max).contains(&id))
        };
        stats.time_min <= *self.time_ms.end()
            && stats.time_max >= *self.time_ms.start()
            && self.devices.as_ref().is_none_or(has_device)
    }
}

/// A table of current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordTable {
    Devices,
    Alarms,
    JobExecutions,
    Usage,
    DailyUsage,
    MonthlyUsage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordType {
    Text,
    Integer,
    Boolean,
    /// An `Integer` value: milliseconds since 1970.
    Time,
    Double,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RecordValue {
    Null,
    Text(String),
    Integer(i64),
    Boolean(bool),
    Double(f64),
}

/// The cleared alarms that a device has at most in [`RecordTable::Alarms`].
pub const CLEARED_ALARMS_MAX: usize = 32;

/// `start` names the column with the start of the period.
const fn usage_columns(start: &'static str) -> [(&'static str, RecordType); 16] {
    use RecordType::{Boolean, Double, Integer, Text, Time};
    [
        ("tenant", Text),
        (start, Time),
        ("messages", Integer),
        ("bytes", Integer),
        ("units_4k", Integer),
        ("units_5k", Integer),
        ("twin_updates", Integer),
        ("messages_to_devices", Integer),
        ("method_calls", Integer),
        ("connects", Integer),
        ("connected_minutes", Double),
        ("stored_bytes", Integer),
        ("archive_bytes", Integer),
        ("active_devices", Integer),
        ("registered_devices", Integer),
        ("complete", Boolean),
    ]
}

impl RecordTable {
    pub const ALL: [Self; 6] = [
        Self::Devices,
        Self::Alarms,
        Self::JobExecutions,
        Self::Usage,
        Self::DailyUsage,
        Self::MonthlyUsage,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Devices => "devices",
            Self::Alarms => "alarms",
            Self::Usage => "usage",
            Self::DailyUsage => "usage_1d",
            Self::MonthlyUsage => "usage_1mo",
            Self::JobExecutions => "job_executions",
        }
    }

    pub fn columns(self) -> &'static [(&'static str, RecordType)] {
        use RecordType::{Boolean, Integer, Text, Time};
        match self {
            Self::Devices => &[
                ("id", Text),
                ("status", Text),
                ("connected", Boolean),
                ("created_at", Time),
                ("updated_at", Time),
                ("last_telemetry_at", Time),
                ("last_seq", Integer),
                ("gateway", Text),
                ("enrolled", Text),
                ("model", Text),
                ("tags", Text),
                ("desired", Text),
                ("reported", Text),
            ],
            Self::Usage => &const { usage_columns("hour") },
            Self::DailyUsage => &const { usage_columns("day") },
            Self::MonthlyUsage => &const { usage_columns("month") },
            Self::Alarms => &[
                ("device", Text),
                ("rule", Text),
                ("number", Integer),
                ("state", Text),
                ("severity", Text),
                ("group_key", Text),
                ("shadow", Boolean),
                ("since", Time),
                ("raised_at", Time),
                ("ended_at", Time),
                ("acknowledged_at", Time),
                ("acknowledged_by", Text),
                ("snoozed_until", Time),
                ("rule_values", Text),
            ],
            Self::JobExecutions => &[
                ("job", Text),
                ("job_name", Text),
                ("device", Text),
                ("state", Text),
                ("reason", Text),
                ("since", Time),
                ("detail", Text),
            ],
        }
    }
}

/// Why a query failed. The client sees the message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqlError {
    pub kind: SqlErrorKind,
    pub message: String,
    /// PostgreSQL's code, if it is more specific than that of the kind.
    pub sqlstate: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SqlErrorKind {
    Invalid,
    ReadOnly,
    TooLong,
    Busy,
    OutOfMemory,
    Timeout,
    Cancelled,
    /// A shard, the store, a file or the worker.
    Unavailable,
    Internal,
}

impl SqlErrorKind {
    pub fn error(self, message: impl ToString) -> SqlError {
        SqlError {
            kind: self,
            message: message.to_string(),
            sqlstate: None,
        }
    }
}

impl SqlError {
    #[must_use]
    pub fn with_sqlstate(mut self, code: &str) -> Self {
        self.sqlstate = Some(code.to_owned());
        self
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for SqlError {}
