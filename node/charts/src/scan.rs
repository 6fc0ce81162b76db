//! A scan aggregates readings by device or line, component, stream and bucket. Both sources answer the same scans.

use std::collections::BTreeMap;
use std::ops::Range;

use node_api::charts::ChartOmission;
use node_archive::RangeCoverage;

use crate::buckets::ChartBuckets;
use crate::shards::ShardReadings;
use crate::sql::SqlSource;
use crate::unread::{UnreadSearch, UnreadValues};
use crate::ChartError;

/// Bounds the aggregates that one scan returns, at about 100 MB.
pub const CELLS_MAX: usize = 1_000_000;

/// The path of a value in a message, without its component.
pub type StoredPath = Vec<String>;

#[derive(Clone, Copy)]
pub struct Scan<'a> {
    pub paths: &'a [StoredPath],
    pub keys: ScanKeys<'a>,
    pub detail: ScanDetail,
    /// Without buckets, the rows distinguish streams. With them, only the rows of devices do.
    pub buckets: Option<&'a ChartBuckets>,
    /// The components that the rows distinguish; the others count as none. `None` distinguishes all.
    pub components: Option<&'a [&'a str]>,
}

#[derive(Clone, Copy)]
pub enum ScanKeys<'a> {
    AllDevices,
    Devices(&'a [&'a str]),
    /// The key of each selected device.
    Lines(&'a BTreeMap<&'a str, usize>),
    /// All devices have the key 0, which needs no join. Only for a scan with buckets.
    OneLine,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScanDetail {
    Counts,
    Aggregates,
    Latest,
}

/// Part of a time range, and where it is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPiece {
    /// The bucket width of a rollup, or `None` for messages.
    pub rollup_ms: Option<i64>,
    pub times: Range<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowKey {
    /// Empty if the scan is by line.
    pub device: String,
    pub line: usize,
    pub component: String,
    pub stream: String,
    pub bucket: usize,
}

/// Several rows can have the same key.
pub struct ScanRow {
    pub key: RowKey,
    /// The paths that have a value, as positions in [`Scan::paths`].
    pub values: Vec<(usize, ValueStats)>,
    /// At most this many messages have no value. Only a SQL scan by device and without buckets counts them.
    pub gaps: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ValueStats {
    pub count: u64,
    pub not_numbers: u64,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
    /// The time and the value.
    pub latest: Option<(i64, f64)>,
}

pub enum ChartSource<'a> {
    Sql(Box<SqlSource<'a>>),
    Shards(ShardReadings),
}

impl Default for ValueStats {
    fn default() -> Self {
        Self {
            count: 0,
            not_numbers: 0,
            sum: 0.0,
            min: f64::INFINITY,
            max: f64::NEG_INFINITY,
            latest: None,
        }
    }
}

impl ValueStats {
    /// `None` is a text that is no number.
    pub fn of(time: i64, value: Option<f64>) -> Self {
        let empty = Self::default();
        Self {
            count: u64::from(value.is_some()),
            not_numbers: u64::from(value.is_none()),
            sum: value.unwrap_or(empty.sum),
            min: value.unwrap_or(empty.min),
            max: value.unwrap_or(empty.max),
            latest: value.map(|value| (time, value)),
        }
    }

    /// Of equal times, `other` has the latest value.
    pub fn merge(&mut self, other: &Self) {
        self.count += other.count;
        self.not_numbers += other.not_numbers;
        self.sum += other.sum;
        (self.min, self.max) = (self.min.min(other.min), self.max.max(other.max));
        if other.latest.map(|(time, _)| time) >= self.latest.map(|(time, _)| time) {
            self.latest = other.latest;
        }
    }

    pub fn avg(&self) -> f64 {
        self.sum / self.count as f64
    }
}

impl ChartSource<'_> {
    pub async fn scan(&self, scan: Scan<'_>, piece: &ScanPiece) -> Result<Vec<ScanRow>, ChartError> {
        match self {
            Self::Sql(source) => source.scan(scan, piece).await,
            Self::Shards(readings) => Ok(readings.scan(scan)),
        }
    }

    pub async fn unread(&self, search: &UnreadSearch<'_>) -> Result<UnreadValues, ChartError> {
        match self {
            Self::Sql(source) => source.unread(search).await,
            Self::Shards(readings) => {
                let mut unread = readings.unread.clone();
                unread.arrays.retain(|path| (search.is_wanted)(path));
                Ok(unread)
            }
        }
    }

    /// The paths that may have numbers.
    pub fn paths(&self, with_booleans: bool) -> Vec<StoredPath> {
        match self {
            Self::Sql(source) => source.columns.paths(with_booleans),
            Self::Shards(readings) => readings.paths.clone(),
        }
    }

    /// `None` if there are no rollups to read.
    pub fn coverage(&self) -> Option<&RangeCoverage> {
        match self {
            Self::Sql(source) => Some(&source.coverage),
            Self::Shards(_) => None,
        }
    }

    /// Whether the rollups have every value of the path, which excludes numbers sent as text.
    pub fn is_rolled_up(&self, path: &[String]) -> bool {
        matches!(self, Self::Sql(source) if source.columns.is_rolled_up(path))
    }

    /// A field as an expression on `telemetry t`.
    pub fn field_sql(&self, field: &[String]) -> Option<String> {
        match self {
            Self::Sql(source) => Some(source.columns.field_sql(field)),
            Self::Shards(_) => None,
        }
    }

    pub fn omissions(&self) -> Vec<ChartOmission> {
        match self {
            Self::Sql(source) => source.omissions.clone(),
            Self::Shards(readings) => readings.omissions.clone(),
        }
    }
}
