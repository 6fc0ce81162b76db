//! Implements `sort` of the device list. The shards select the first devices, and only those are read in full.

use actors::expr::Expr;
use actors::level::Level;
use cluster::api::{DeviceOrder, FirstDevices, FoundDevice, SortQuery};
use node_api::query::{DeviceListItems, DeviceListView, SelectedFields};
use serde_json::value::RawValue;
use serde_json::Value;

use crate::context::HttpRequestContext;
use crate::devices;
use crate::problem::{AccessKind, HttpProblem};
use crate::respond::{bad_param, LIMIT_MAX};
use crate::selection::{self, FieldSelection};

/// Devices per read. With the largest twins, they fill about one page of the response budget.
const READ_DEVICES: usize = 128;

pub async fn list(
    context: &HttpRequestContext,
    sort: &str,
    filter: Option<&Expr>,
    selection: &FieldSelection,
    limit: u32,
) -> Result<DeviceListView, HttpProblem> {
    let order = DeviceOrder::parse(sort)
        .ok_or_else(|| bad_param("sort", sort, "one field, such as tags.site or -last_seen"))?;
    devices::check_level(context, Some(Level::EXPRESSIONS))?;
    let mut list = SortedList {
        first: FirstDevices::new(&order, limit),
        read: selection.clone().with_field(order.field.clone()),
        order: &order,
        selection,
    };
    let as_of = if context.app.backend.level() >= Level::SORTED_LISTS {
        let query = SortQuery {
            tenant: context.tenant,
            filter: filter.cloned().map(|filter| devices::restrict(context, filter)),
            order: order.clone(),
            limit,
        };
        list.add_first(context, query).await?
    } else {
        list.add_all(context, filter).await?
    };
    let items = list.first.into_sorted().into_iter().map(|(_, fields)| fields);
    Ok(DeviceListView {
        items: DeviceListItems::Selected(items.collect()),
        next: None,
        as_of,
    })
}

/// Orders devices by the values that it returns, which can be newer than those by which the shards selected them.
struct SortedList<'a> {
    first: FirstDevices<SelectedFields>,
    order: &'a DeviceOrder,
    selection: &'a FieldSelection,
    /// The selection and the field to sort by.
    read: FieldSelection,
}

impl SortedList<'_> {
    /// Returns the log positions of the shards.
    async fn add_first(&mut self, context: &HttpRequestContext, query: SortQuery) -> Result<Vec<u64>, HttpProblem> {
        let backend = &context.app.backend;
        let sorted = backend.sort_devices(query, context.remaining());
        let sorted = context.finish(sorted, AccessKind::Read).await?;
        for part in sorted.devices.chunks(READ_DEVICES) {
            let ids = part.iter().map(|(id, _)| id.clone()).collect();
            let found = backend.read_devices(context.tenant, ids, self.read.needs_twin(), context.remaining());
            let found = context.finish(found, AccessKind::Read).await?;
            self.add(context, &found).await?;
        }
        Ok(sorted.as_of)
    }

    /// Like [`Self::add_first`], during an upgrade from a version whose shards cannot sort.
    async fn add_all(&mut self, context: &HttpRequestContext, filter: Option<&Expr>) -> Result<Vec<u64>, HttpProblem> {
        let (mut after, mut as_of) = (None, None);
        loop {
            let page = devices::search(context, filter, after, LIMIT_MAX, self.read.needs_twin()).await?;
            self.add(context, &page.devices).await?;
            as_of = as_of.or(Some(page.as_of));
            after = page.next;
            if after.is_none() {
                return Ok(as_of.unwrap_or_default());
            }
        }
    }

    async fn add(&mut self, context: &HttpRequestContext, found: &[FoundDevice]) -> Result<(), HttpProblem> {
        let usage = if self.read.needs_usage() {
            crate::usage::of_devices(context, found).await?
        } else {
            Default::default()
        };
        let selection = self.selection;
        for FoundDevice { view, twin } in found {
            let usage = usage.get(&view.id).copied().unwrap_or_default();
            let json = match &self.order.field {
                None => Value::from(view.last_telemetry_at.map(|at| at.0)).to_string(),
                Some(field) => {
                    let value = selection::value(field, view, twin.as_ref(), usage);
                    value.as_deref().map_or("null", RawValue::get).to_owned()
                }
            };
            let fields = || selection.project(view, twin.as_ref(), usage);
            self.first.add(view.id.clone(), &json, fields);
        }
        Ok(())
    }
}
