//! Which devices to list and to count, as `node` asks and as it travels to the leaders of shards.

use std::collections::BTreeMap;

use actors::device::{DeviceView, RegistrationStatus, TwinView};
use actors::expr::{DeviceFilters, Expr, ExprDialect, FieldPath};
use actors::id::{DeviceId, TenantId};
use serde::{Deserialize, Serialize};

use super::DevicePage;

/// What the search for one page may cost over all shards, in rows of devices; a document that is read counts as
/// another, and more the larger it is.
const WORK_MAX: u32 = 400_000;
/// What each shard may do in any case, so that every page comes further.
const WORK_MIN: u32 = 256;
/// What a shard counts at once, so that what it says is of one moment unless it is very large.
const COUNT_WORK: u32 = 50_000;
/// Bytes of twins of one page, over all shards.
const TWIN_BYTES_MAX: u32 = 4 * 1024 * 1024;
/// Names by which devices are counted at once.
pub const GROUP_BY_MAX: usize = 3;
/// Groups that are told when devices are counted.
pub const GROUPS_MAX: usize = 1000;
/// Bytes of a value that has a group of its own, as JSON.
pub const LABEL_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq)]
pub struct DeviceQuery {
    pub tenant: TenantId,
    /// Exclusive; devices come in the order of their ids.
    pub after: Option<DeviceId>,
    /// 1..=1000
    pub limit: u32,
    /// `None`: all of them.
    pub filter: Option<Expr>,
}

/// What every version of a node reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListQuery {
    pub tenant: TenantId,
    /// As in [`DeviceQuery`].
    pub after: Option<DeviceId>,
    /// 1..=1000
    pub limit: u32,
    pub id_prefix: Option<String>,
    pub status: Option<RegistrationStatus>,
    pub connected: Option<bool>,
    /// The gateway device that may act for them.
    pub gateway: Option<DeviceId>,
    /// The group that vouched for them when they registered themselves.
    pub enrollment: Option<String>,
}

/// From [`actors::level::Level::EXPRESSIONS`] on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindQuery {
    pub tenant: TenantId,
    pub after: Option<DeviceId>,
    pub limit: u32,
    /// An [`Expr`] as it writes itself.
    pub filter: String,
    /// Rows to look at, at most, until the page ends early.
    pub work: u32,
    /// Twins are wanted, too, and the page ends after so many bytes of them.
    pub twin_bytes: Option<u32>,
}

/// A device that was found, with its twin if that was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "WireFoundDevice", into = "WireFoundDevice")]
pub struct FoundDevice {
    pub view: DeviceView,
    pub twin: Option<TwinView>,
}

/// With what views do not say of themselves when they travel.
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
    /// Of each shard in turn the last entry of its log that the page knows of. Empty below
    /// [`actors::level::Level::EXPRESSIONS`].
    pub as_of: Vec<u64>,
}

/// Which devices to count.
#[derive(Clone, Debug, PartialEq)]
pub struct CountQuery {
    pub tenant: TenantId,
    /// Exclusive.
    pub after: Option<DeviceId>,
    /// `None`: all of them.
    pub filter: Option<Expr>,
    /// Names whose values make the groups, at most [`GROUP_BY_MAX`].
    pub by: Vec<FieldPath>,
}

/// As [`CountQuery`] travels; from [`actors::level::Level::EXPRESSIONS`] on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireCountQuery {
    pub tenant: TenantId,
    pub after: Option<DeviceId>,
    /// An [`Expr`] as it writes itself.
    pub filter: String,
    /// As names write themselves, with commas between them.
    pub by: String,
    /// Rows to look at, at most.
    pub work: u32,
}

/// How many devices there are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceCount {
    pub total: u64,
    /// By the values of [`CountQuery::by`] as [`FieldPath::label`] tells them: the first [`GROUPS_MAX`] in their order, so
    /// that each group that is told is whole. Others, and those of very long values, are in the total only.
    pub groups: BTreeMap<Vec<String>, u64>,
    pub next: Option<DeviceId>,
    /// As [`FoundPage::as_of`].
    pub as_of: Vec<u64>,
}

impl DeviceQuery {
    /// `None`: it says more than every version reads.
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

    /// For each of so many shards.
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

fn format_filter(filter: Option<&Expr>) -> String {
    filter.map(ToString::to_string).unwrap_or_default()
}

/// `None`: the filter says something that this version does not know.
fn parse_filter(filter: &str) -> Option<Option<Expr>> {
    match filter {
        "" => Some(None),
        text => Expr::parse_from_peer(text, ExprDialect::Device).ok().map(Some),
    }
}

impl FoundDevice {
    /// About what its twin takes.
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
    /// `None`: it says something that this version does not know.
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
    /// So many devices with these values.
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

    /// Adds the devices of another part; places in logs follow one another.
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
    /// `None`: the filter says something that this version does not know.
    pub fn parse(self) -> Option<DeviceQuery> {
        Some(DeviceQuery {
            tenant: self.tenant,
            after: self.after,
            limit: self.limit,
            filter: parse_filter(&self.filter)?,
        })
    }
}
