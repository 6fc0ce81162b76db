//! Sorts devices by one field. Each shard returns only the ids and values of its first devices, so that a sorted page
//! costs one scan, and twins are read only for the devices on the page.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use actors::expr::{Expr, ExprDialect, FieldPath};
use actors::id::{DeviceId, TenantId};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::search::{format_filter, parse_filter, COUNT_WORK};

/// Maximum total size of the ids and values that all shards return in one round.
const ROUND_BYTES_MAX: u32 = 8 * 1024 * 1024;

/// Numbers, then text, then other values. Missing values come last in both directions, and devices with equal values
/// are ordered by id.
#[derive(Clone, Debug, PartialEq)]
pub struct DeviceOrder {
    /// `None` sorts by the time of the latest message.
    pub field: Option<FieldPath>,
    pub is_descending: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct SortQuery {
    pub tenant: TenantId,
    /// `None` matches all devices.
    pub filter: Option<Expr>,
    pub order: DeviceOrder,
    /// 1..=1000
    pub limit: u32,
}

/// Wire form of [`SortQuery`], for a part of one shard. Requires [`actors::level::Level::SORTED_LISTS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireSortQuery {
    pub tenant: TenantId,
    /// Exclusive.
    pub after: Option<DeviceId>,
    /// An [`Expr`] in canonical text form.
    pub filter: String,
    /// The output of [`DeviceOrder::text`].
    pub order: String,
    pub limit: u32,
    /// Maximum number of rows to scan.
    pub work: u32,
    /// The scan ends early when the ids and values to return exceed this size.
    pub bytes_max: u32,
}

/// The first devices of those that were scanned, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortedPage {
    /// Each device with the JSON of its value.
    pub devices: Vec<(DeviceId, String)>,
    /// The last device scanned, if more follow.
    pub next: Option<DeviceId>,
    /// See [`super::FoundPage::as_of`].
    pub as_of: Vec<u64>,
}

/// Keeps the first `limit` of the devices that it is given, each with an item.
pub struct FirstDevices<T> {
    is_descending: bool,
    limit: usize,
    kept: BinaryHeap<RankedDevice<T>>,
    bytes: usize,
}

struct RankedDevice<T> {
    value: Value,
    id: DeviceId,
    is_descending: bool,
    bytes: usize,
    item: Option<T>,
}

impl DeviceOrder {
    /// Parses one field or `last_seen`, with the prefix `-` for descending order.
    pub fn parse(text: &str) -> Option<Self> {
        let name = text.strip_prefix('-').unwrap_or(text);
        let field = match FieldPath::parse_list(name, ExprDialect::Device).as_deref() {
            _ if name == "last_seen" => None,
            Ok([field]) if !field.is_document() => Some(field.clone()),
            _ => return None,
        };
        Some(Self {
            field,
            is_descending: name != text,
        })
    }

    pub fn text(&self) -> String {
        let sign = if self.is_descending { "-" } else { "" };
        match &self.field {
            Some(field) => format!("{sign}{field}"),
            None => format!("{sign}last_seen"),
        }
    }
}

impl SortQuery {
    /// The first query for each of `shards` shards.
    pub fn to_wire(&self, shards: u16) -> WireSortQuery {
        WireSortQuery {
            tenant: self.tenant,
            after: None,
            filter: format_filter(self.filter.as_ref()),
            order: self.order.text(),
            limit: self.limit,
            work: COUNT_WORK,
            bytes_max: ROUND_BYTES_MAX / u32::from(shards.max(1)),
        }
    }
}

impl WireSortQuery {
    /// Returns `None` if this version cannot parse the query.
    pub fn parse(&self) -> Option<SortQuery> {
        Some(SortQuery {
            tenant: self.tenant,
            filter: parse_filter(&self.filter)?,
            order: DeviceOrder::parse(&self.order)?,
            limit: self.limit,
        })
    }
}

impl<T> FirstDevices<T> {
    pub fn new(order: &DeviceOrder, limit: u32) -> Self {
        Self {
            is_descending: order.is_descending,
            limit: limit.clamp(1, 1000) as usize,
            kept: BinaryHeap::new(),
            bytes: 0,
        }
    }

    /// `json` is the device's value. `item` is called only if the device is among the first so far.
    pub fn add(&mut self, id: DeviceId, json: &str, item: impl FnOnce() -> T) {
        let mut device = RankedDevice {
            value: serde_json::from_str(json).unwrap_or_default(),
            bytes: id.as_str().len() + json.len(),
            id,
            is_descending: self.is_descending,
            item: None,
        };
        if self.kept.len() == self.limit {
            if self.kept.peek().is_some_and(|last| *last <= device) {
                return;
            }
            self.bytes -= self.kept.pop().map_or(0, |last| last.bytes);
        }
        device.item = Some(item());
        self.bytes += device.bytes;
        self.kept.push(device);
    }

    /// The size of the ids and values that are kept.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn into_sorted(self) -> Vec<(DeviceId, T)> {
        let sorted = self.kept.into_sorted_vec().into_iter();
        sorted.filter_map(|device| Some((device.id, device.item?))).collect()
    }
}

impl<T> Ord for RankedDevice<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |value: &Value| (!value.is_number(), !value.is_string(), value.as_bool());
        let order = match (&self.value, &other.value) {
            (Value::Number(a), Value::Number(b)) => (a.as_f64(), a.as_i128())
                .partial_cmp(&(b.as_f64(), b.as_i128()))
                .unwrap_or(Ordering::Equal),
            (Value::String(a), Value::String(b)) => a.cmp(b),
            (a, b) => rank(a).cmp(&rank(b)),
        };
        let missing_last = self.value.is_null().cmp(&other.value.is_null());
        missing_last
            .then(if self.is_descending { order.reverse() } else { order })
            .then_with(|| self.id.cmp(&other.id))
    }
}

impl<T> PartialOrd for RankedDevice<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for RankedDevice<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T> Eq for RankedDevice<T> {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fleet::device;

    #[test]
    fn numbers_sort_by_value_and_missing_values_come_last() {
        let values = ["null", "10", "true", "\"a\"", "9.5", "false", "10"];
        for (text, limit, expected) in [
            ("tags.n", 9, "4163520"),
            ("-tags.n", 9, "2531640"),
            ("tags.\"a b\"", 2, "41"),
            ("-last_seen", 4, "2531"),
        ] {
            let order = DeviceOrder::parse(text).unwrap();
            assert_eq!(order.text(), text);
            let mut first = FirstDevices::new(&order, limit);
            for (number, json) in values.into_iter().enumerate().rev() {
                first.add(device(&number.to_string()).device, json, || number.to_string());
            }
            let sorted: String = first.into_sorted().into_iter().map(|(_, number)| number).collect();
            assert_eq!(sorted, expected, "{text}");
        }
        for text in ["tags", "id,status", "", "--id"] {
            assert_eq!(DeviceOrder::parse(text), None, "{text}");
        }
    }
}
