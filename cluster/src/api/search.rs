//! Queries that list and count devices: the form that `node` uses, and the form that is sent to shard leaders.

use std::collections::BTreeMap;

use actors::device::{DeviceView, RegistrationStatus, TwinView};
use actors::expr::{DeviceFilters, Expr, ExprDialect, FieldPath};
use actors::id::{DeviceId, TenantId};
use serde::{Deserialize, Serialize};

use super::DevicePage;

/// Work budget for one page across all shards, in device rows. Reading a twin document counts as at least one more row,
/// depending on its size.
const WORK_MAX: u32 = 400_000;
/// Minimum work budget per shard, so that every page makes progress.
const WORK_MIN: u32 = 256;
/// Work budget of one count request per shard. It is large so that the count is a consistent snapshot, except in very
/// large shards.
pub(super) const COUNT_WORK: u32 = 50_000;
/// Maximum total size of the twins in one page, across all shards.
const TWIN_BYTES_MAX: u32 = 4 * 1024 * 1024;
/// Maximum number of fields to group a count by.
pub const GROUP_BY_MAX: usize = 3;
/// Maximum number of groups returned by a count.
pub const GROUPS_MAX: usize = 1000;
/// Maximum JSON size of a value that gets its own group.
pub const LABEL_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq)]
pub struct DeviceQuery {
    pub tenant: TenantId,
    /// Exclusive; devices are ordered by id.
    pub after: Option<DeviceId>,
    /// 1..=1000
    pub limit: u32,
    /// `None` matches all devices.
    pub filter: Option<Expr>,
}

/// The list query that every node version supports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListQuery {
    pub tenant: TenantId,
    /// See [`DeviceQuery`].
    pub after: Option<DeviceId>,
    /// 1..=1000
    pub limit: u32,
    pub id_prefix: Option<String>,
    pub status: Option<RegistrationStatus>,
    pub connected: Option<bool>,
    /// The gateway device that may act for the devices.
    pub gateway: Option<DeviceId>,
    /// The enrollment group through which the devices registered themselves.
    pub enrollment: Option<String>,
}

/// A list query with an arbitrary filter. Requires [`actors::level::Level::EXPRESSIONS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindQuery {
    pub tenant: TenantId,
    pub after: Option<DeviceId>,
    pub limit: u32,
    /// An [`Expr`] in canonical text form.
    pub filter: String,
    /// Maximum number of rows to scan before the page ends early.
    pub work: u32,
    /// If set, twins are included, and the page ends after this many bytes of them.
    pub twin_bytes: Option<u32>,
}

/// A matching device, with its twin if that was requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WireFoundDevice", into = "WireFoundDevice")]
pub struct FoundDevice {
    pub view: DeviceView,
    pub twin: Option<TwinView>,
}

/// Wire form of [`FoundDevice`], with the fields that the views do not serialize themselves.
#[derive(Serialize, Deserialize)]
struct WireFoundDevice {
    view: DeviceView,
    messages: u32,
    twin: Option<TwinView>,
    model: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundPage {
    pub devices: Vec<FoundDevice>,
    pub next: Option<DeviceId>,
    /// For each shard in order, the last log index that the page reflects. Empty below
    /// [`actors::level::Level::EXPRESSIONS`].
    pub as_of: Vec<u64>,
}

/// Selects the devices to count.
#[derive(Clone, Debug, PartialEq)]
pub struct CountQuery {
    pub tenant: TenantId,
    /// Exclusive.
    pub after: Option<DeviceId>,
    /// `None` matches all devices.
    pub filter: Option<Expr>,
    /// The fields to group by, at most [`GROUP_BY_MAX`].
    pub by: Vec<FieldPath>,
}

/// Wire form of [`CountQuery`]. Requires [`actors::level::Level::EXPRESSIONS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireCountQuery {
    pub tenant: TenantId,
    pub after: Option<DeviceId>,
    /// An [`Expr`] in canonical text form.
    pub filter: String,
    /// Comma-separated field names in canonical text form.
    pub by: String,
    /// Maximum number of rows to scan.
    pub work: u32,
}

/// The result of a count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceCount {
    pub total: u64,
    /// Counts by the values of [`CountQuery::by`], formatted by [`FieldPath::label`]. Only the first [`GROUPS_MAX`] in
    /// sort order are returned, so every returned group is complete. Other groups, and those with very long values,
    /// count only toward the total.
    pub groups: BTreeMap<Vec<String>, u64>,
    pub next: Option<DeviceId>,
    /// See [`FoundPage::as_of`].
    pub as_of: Vec<u64>,
}

impl DeviceQuery {
    /// Returns `None` if the filter cannot be expressed in the form that every version supports.
    pub fn to_list(&self) -> Option<ListQuery> {
        let filters = self
            .filter
            .as_ref()
            .map_or_else(|| Some(DeviceFilters::default()), Expr::terms)?;
        Some(ListQuery {
            tenant: self.tenant,
            after: self.after.clone(),
            limit: self.limit,
            id_prefix: filters.id_prefix,
            status: filters.status,
            connected: filters.connected,
            gateway: filters.gateway,
            enrollment: filters.enrolled,
        })
    }

    /// The query for each of `shards` shards, with the budgets divided among them.
    pub fn to_find(&self, shards: u16, with_twins: bool) -> FindQuery {
        let shards = u32::from(shards.max(1));
        FindQuery {
            tenant: self.tenant,
            after: self.after.clone(),
            limit: self.limit,
            filter: format_filter(self.filter.as_ref()),
            work: (WORK_MAX / shards).max(WORK_MIN),
            twin_bytes: with_twins.then_some(TWIN_BYTES_MAX / shards),
        }
    }
}

pub(super) fn format_filter(filter: Option<&Expr>) -> String {
    filter.map(ToString::to_string).unwrap_or_default()
}

/// Returns `None` if this version cannot parse the filter.
pub(super) fn parse_filter(filter: &str) -> Option<Option<Expr>> {
    match filter {
        "" => Some(None),
        text => Expr::parse_from_peer(text, ExprDialect::Device).ok().map(Some),
    }
}

impl FoundDevice {
    /// The approximate size of the twin.
    pub fn twin_bytes(&self) -> usize {
        let sections = self.twin.iter().flat_map(|twin| &twin.sections);
        sections.map(|section| section.json.len()).sum()
    }
}

impl From<FoundDevice> for WireFoundDevice {
    fn from(FoundDevice { view, twin }: FoundDevice) -> Self {
        Self {
            messages: view.messages,
            model: twin.as_ref().and_then(|twin| twin.model.clone()),
            view,
            twin,
        }
    }
}

impl From<WireFoundDevice> for FoundDevice {
    fn from(wire: WireFoundDevice) -> Self {
        let WireFoundDevice {
            mut view,
            messages,
            mut twin,
            model,
        } = wire;
        view.messages = messages;
        if let Some(twin) = &mut twin {
            twin.model = model;
        }
        Self { view, twin }
    }
}

impl From<FoundPage> for DevicePage {
    fn from(page: FoundPage) -> Self {
        Self {
            devices: page.devices.into_iter().map(|device| device.view).collect(),
            next: page.next,
        }
    }
}

impl From<DevicePage> for FoundPage {
    fn from(page: DevicePage) -> Self {
        let devices = page.devices.into_iter().map(|view| FoundDevice { view, twin: None });
        Self {
            devices: devices.collect(),
            next: page.next,
            as_of: Vec::new(),
        }
    }
}

impl CountQuery {
    /// Counts from the first device on.
    pub fn new(tenant: TenantId, filter: Option<Expr>, by: Vec<FieldPath>) -> Self {
        Self {
            tenant,
            after: None,
            filter,
            by,
        }
    }

    pub fn to_wire(&self) -> WireCountQuery {
        let by: Vec<String> = self.by.iter().map(ToString::to_string).collect();
        WireCountQuery {
            tenant: self.tenant,
            after: self.after.clone(),
            filter: format_filter(self.filter.as_ref()),
            by: by.join(", "),
            work: COUNT_WORK,
        }
    }
}

impl WireCountQuery {
    /// Returns `None` if this version cannot parse the query.
    pub fn parse(self) -> Option<CountQuery> {
        let by = match self.by.as_str() {
            "" => Vec::new(),
            text => FieldPath::parse_list(text, ExprDialect::Device).ok()?,
        };
        Some(CountQuery {
            tenant: self.tenant,
            after: self.after,
            filter: parse_filter(&self.filter)?,
            by,
        })
    }
}

impl DeviceCount {
    /// Adds `count` devices with these group values.
    pub fn add(&mut self, labels: Vec<String>, count: u64) {
        self.total += count;
        if labels.is_empty() || labels.iter().any(|label| label.len() > LABEL_BYTES_MAX) {
            return;
        }
        *self.groups.entry(labels).or_default() += count;
        if self.groups.len() > GROUPS_MAX {
            self.groups.pop_last();
        }
    }

    /// Merges the count of another shard and appends its log positions.
    pub fn merge(&mut self, other: Self) {
        let grouped: u64 = other.groups.values().sum();
        self.total += other.total - grouped;
        other
            .groups
            .into_iter()
            .for_each(|(labels, count)| self.add(labels, count));
        self.as_of.extend(other.as_of);
    }
}

impl From<ListQuery> for DeviceQuery {
    fn from(query: ListQuery) -> Self {
        let filters = DeviceFilters {
            id_prefix: query.id_prefix,
            status: query.status,
            connected: query.connected,
            gateway: query.gateway,
            enrolled: query.enrollment,
        };
        Self {
            tenant: query.tenant,
            after: query.after,
            limit: query.limit,
            filter: filters.expr(),
        }
    }
}

impl FindQuery {
    /// Returns `None` if this version cannot parse the filter.
    pub fn parse(self) -> Option<DeviceQuery> {
        Some(DeviceQuery {
            tenant: self.tenant,
            after: self.after,
            limit: self.limit,
            filter: parse_filter(&self.filter)?,
        })
    }
}
