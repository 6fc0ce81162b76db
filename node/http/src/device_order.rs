//! Implements `sort` of the device list: scans all matching devices and keeps the first page in that order.

use std::cmp::Ordering;

use actors::expr::{Expr, ExprDialect, FieldPath};
use actors::usage::DeviceUsage;
use cluster::api::FoundDevice;
use node_api::query::{DeviceListItems, DeviceListView, SelectedFields};
use serde_json::Value;

use crate::context::HttpRequestContext;
use crate::problem::HttpProblem;
use crate::respond::{bad_param, LIMIT_MAX};
use crate::selection::{self, FieldSelection};

pub struct DeviceOrder {
    /// `None` sorts by the time of the latest message.
    field: Option<FieldPath>,
    is_descending: bool,
}

impl DeviceOrder {
    pub fn parse(text: &str) -> Result<Self, HttpProblem> {
        let name = text.strip_prefix('-').unwrap_or(text);
        let field = match FieldPath::parse_list(name, ExprDialect::Device).as_deref() {
            _ if name == "last_seen" => None,
            Ok([field]) if !field.is_document() => Some(field.clone()),
            _ => return Err(bad_param("sort", text, "one field, such as tags.site or -last_seen")),
        };
        Ok(Self {
            field,
            is_descending: name != text,
        })
    }

    /// Devices with equal values stay ordered by id.
    pub async fn list(
        &self,
        context: &HttpRequestContext,
        filter: Option<&Expr>,
        selection: &FieldSelection,
        limit: u32,
    ) -> Result<DeviceListView, HttpProblem> {
        crate::devices::check_level(context, Some(actors::level::Level::EXPRESSIONS))?;
        let (read, limit) = (selection.clone().with_field(self.field.clone()), limit as usize);
        let (mut first, mut after, mut as_of) = (Vec::<(Value, SelectedFields)>::new(), None, None);
        loop {
            let page = crate::devices::search(context, filter, after, LIMIT_MAX, read.needs_twin()).await?;
            let usage = if read.needs_usage() {
                crate::usage::of_devices(context, &page.devices).await?
            } else {
                Default::default()
            };
            for device in &page.devices {
                let usage = usage.get(&device.view.id).copied().unwrap_or_default();
                let key = self.key(device, usage);
                let position = first.partition_point(|(known, _)| self.compare(known, &key).is_le());
                if position < limit {
                    first.insert(
                        position,
                        (key, selection.project(&device.view, device.twin.as_ref(), usage)),
                    );
                    first.truncate(limit);
                }
            }
            as_of = as_of.or(Some(page.as_of));
            after = page.next;
            if after.is_none() {
                let items = DeviceListItems::Selected(first.into_iter().map(|(_, fields)| fields).collect());
                return Ok(DeviceListView {
                    items,
                    next: None,
                    as_of: as_of.unwrap_or_default(),
                });
            }
        }
    }

    fn key(&self, device: &FoundDevice, usage: DeviceUsage) -> Value {
        match &self.field {
            None => device.view.last_telemetry_at.map(|at| at.0).into(),
            Some(field) => selection::value(field, &device.view, device.twin.as_ref(), usage)
                .and_then(|json| serde_json::from_str(json.get()).ok())
                .unwrap_or_default(),
        }
    }

    /// Numbers, then text, then other values. Missing values come last in both directions.
    fn compare(&self, a: &Value, b: &Value) -> Ordering {
        let rank = |value: &Value| (!value.is_number(), !value.is_string(), value.as_bool());
        let order = match (a, b) {
            (Value::Number(a), Value::Number(b)) => (a.as_f64(), a.as_i128())
                .partial_cmp(&(b.as_f64(), b.as_i128()))
                .unwrap_or(Ordering::Equal),
            (Value::String(a), Value::String(b)) => a.cmp(b),
            _ => rank(a).cmp(&rank(b)),
        };
        a.is_null()
            .cmp(&b.is_null())
            .then(if self.is_descending { order.reverse() } else { order })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_sort_by_value_and_missing_values_come_last() {
        for (sort, expected) in [
            ("tags.n", json!([9.5, 10, "a", false, true, null])),
            ("-tags.n", json!([true, false, "a", 10, 9.5, null])),
        ] {
            let order = DeviceOrder::parse(sort).unwrap();
            let mut values = [
                json!(null),
                json!(10),
                json!(true),
                json!("a"),
                json!(9.5),
                json!(false),
            ];
            values.sort_by(|a, b| order.compare(a, b));
            assert_eq!(json!(values), expected);
        }
        assert!(["tags", "id,status", "", "--id"]
            .iter()
            .all(|text| DeviceOrder::parse(text).is_err()));
    }
}
