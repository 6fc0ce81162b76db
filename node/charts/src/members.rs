//! Finds the devices of a query with their groups, and the models that describe their fields.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::device::{Command, CommandResponse, DeviceView, Refusal, TwinView};
use actors::expr::{Expr, FieldPath, NameRoot};
use actors::id::DeviceKey;
use actors::payload::DecodedPayload;
use actors::ports::CallError;
use cluster::api::{DeviceQuery, FoundDevice, TelemetryQuery};
use node_backend::{TenantCallError, TenantClient};
use serde_json::Value;

use crate::fields::FieldCatalog;
use crate::query::{ChartGrouping, ChartQuery, DeviceSelection};
use crate::scan::StoredPath;
use crate::shards::visit_leaves;
use crate::ChartError;

const PAGE_DEVICES: u32 = 1_000;
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
const DEVICES_MAX: usize = 500_000;
/// In a larger tenant, a query does not tell deleted devices from those that it did not select.
const REGISTERED_MAX: usize = 20_000;
/// The latest messages of a device that are searched for SenML units, and for fields that have no column.
const SAMPLED_MESSAGES: u32 = 20;
const SAMPLED_PATHS_MAX: usize = 1_000;
const NOT_SET: &str = "(not set)";
const DELETED: &str = "(deleted)";
const MODULES: &str = "(modules)";

#[derive(Default)]
pub struct ChartMembers {
    /// The group of each selected device; empty unless the query groups by a twin path.
    pub groups: BTreeMap<String, String>,
    /// Whether devices that are not listed count too.
    pub includes_all: bool,
    /// Of the named devices that exist.
    pub views: Vec<DeviceView>,
    pub catalog: FieldCatalog,
    /// The paths of numbers in the latest messages of the first named device.
    pub sampled_paths: BTreeSet<StoredPath>,
}

impl ChartMembers {
    pub async fn load(client: TenantClient<'_>, query: &ChartQuery) -> Result<Self, ChartError> {
        let library = client.backend.rules().schemas(client.tenant).models.clone();
        let by = match &query.grouping {
            ChartGrouping::Twin(path) => Some(path),
            _ => None,
        };
        let group = |twin: Option<&TwinView>| by.map(|path| group_of(path, twin)).unwrap_or_default();
        let (mut members, mut models) = (Self::default(), BTreeSet::from_iter(query.model.clone()));
        match &query.devices {
            DeviceSelection::Named(devices) => {
                for device in devices {
                    let found = read_device(renewed(client), device).await?;
                    let twin = found.as_ref().map(|(_, twin)| twin);
                    members.groups.insert(device.device.as_str().to_owned(), group(twin));
                    models.extend(twin.and_then(|twin| twin.model.clone()));
                    members.views.extend(found.map(|(view, _)| view));
                }
                if let Some(view) = members.views.first() {
                    members.sample(latest_payloads(renewed(client), view).await?);
                }
            }
            DeviceSelection::Matching(filter) => {
                members.includes_all = filter.is_none();
                let add = |found: FoundDevice| {
                    let id = found.view.id.as_str().to_owned();
                    members.groups.insert(id, group(found.twin.as_ref()));
                    members.groups.len() <= DEVICES_MAX
                };
                if !list(client, filter.as_ref(), by.is_some(), add).await? {
                    return Err(ChartError::TooLarge);
                }
            }
        }
        members.catalog.models = models.iter().filter_map(|id| library.get(id)).collect();
        Ok(members)
    }

    /// `None` for a device that is not selected.
    pub fn group(&self, device: &str) -> Option<&str> {
        let listed = self.groups.get(device).map(String::as_str);
        let unlisted = if device.contains('/') { MODULES } else { DELETED };
        listed.or(self.includes_all.then_some(unlisted))
    }

    /// Whether the id is that of a module of a selected device.
    pub fn has_module(&self, id: &str) -> bool {
        id.split_once('/')
            .is_some_and(|(device, _)| self.groups.contains_key(device))
    }

    fn sample(&mut self, payloads: Vec<DecodedPayload>) {
        for item in payloads.iter().flat_map(DecodedPayload::items) {
            visit_leaves(&mut Vec::new(), item.body(), &mut |path, value| {
                if value.is_number() && self.sampled_paths.len() < SAMPLED_PATHS_MAX {
                    self.sampled_paths.insert(path.to_vec());
                }
            });
        }
        let readings = payloads.into_iter().flat_map(|payload| payload.readings);
        self.catalog.units = readings.flat_map(|reading| reading.units).collect();
    }
}

/// How many of the devices are not registered. `None` if the tenant has too many devices to find out.
pub async fn count_deleted(
    client: TenantClient<'_>,
    mut devices: BTreeSet<String>,
) -> Result<Option<usize>, ChartError> {
    let mut registered = 0;
    let remove = |found: FoundDevice| {
        devices.remove(found.view.id.as_str());
        registered += 1;
        registered <= REGISTERED_MAX
    };
    let is_complete = list(client, None, false, remove).await?;
    // A list has no modules.
    devices.retain(|id| !id.contains('/'));
    Ok(is_complete.then_some(devices.len()))
}

/// A query has no deadline as a whole, so each of its calls gets one.
pub fn renewed(client: TenantClient<'_>) -> TenantClient<'_> {
    let deadline = tokio::time::Instant::now() + PAGE_TIMEOUT;
    TenantClient { deadline, ..client }
}

/// Returns false as soon as `add` does.
async fn list(
    client: TenantClient<'_>,
    filter: Option<&Expr>,
    with_twins: bool,
    mut add: impl FnMut(FoundDevice) -> bool,
) -> Result<bool, ChartError> {
    let mut after = None;
    loop {
        let query = DeviceQuery {
            tenant: client.tenant,
            after,
            limit: PAGE_DEVICES,
            filter: filter.cloned(),
        };
        let page = renewed(client).find_devices(query, with_twins).await?;
        if !page.devices.into_iter().all(&mut add) {
            return Ok(false);
        }
        after = page.next;
        if after.is_none() {
            return Ok(true);
        }
    }
}

/// `None` for a device that is not registered, whose history the archive may still have.
async fn read_device(
    client: TenantClient<'_>,
    device: &DeviceKey,
) -> Result<Option<(DeviceView, TwinView)>, TenantCallError> {
    let view = match client.call(device, Command::ReadDevice).await.map(|reply| reply.answer) {
        Ok(CommandResponse::Device(view)) => DeviceView::clone(&view),
        Ok(other) => return Err(TenantCallError::UnexpectedReply(other.into())),
        Err(CallError::Refused(Refusal::NotRegistered)) => return Ok(None),
        Err(error) => return Err(TenantCallError::Read(error)),
    };
    Ok(Some((view, client.twin(device).await?)))
}

async fn latest_payloads(client: TenantClient<'_>, view: &DeviceView) -> Result<Vec<DecodedPayload>, ChartError> {
    let latest = TelemetryQuery {
        after_seq: view.last_seq.saturating_sub(SAMPLED_MESSAGES.into()),
        from: None,
        to: None,
        limit: SAMPLED_MESSAGES,
    };
    let device = DeviceKey::new(client.tenant, view.id.clone());
    let page = client.telemetry(&device, latest).await?;
    let decoders = client.backend.rules().schemas(client.tenant).decoders.clone();
    let payloads = page.rows.iter().filter_map(|row| {
        let format = decoders.format_of(view.id.as_str(), &row.telemetry);
        format.decode(&row.telemetry, row.enqueued_at).ok()
    });
    Ok(payloads.collect())
}

fn group_of(path: &FieldPath, twin: Option<&TwinView>) -> String {
    let Some((twin, section)) = twin.zip(path.section()) else {
        return DELETED.to_owned();
    };
    if path.root == NameRoot::Model {
        return twin.model.as_deref().unwrap_or(NOT_SET).to_owned();
    }
    let document = serde_json::from_str(&twin.sections[section as usize].json).unwrap_or(Value::Null);
    match actors::expr::lookup(&document, &path.steps) {
        None | Some(Value::Null) => NOT_SET.to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}
