//! Everything that an edge can read: its own devices, and the rules, table rows, profiles and artifacts that they
//! need.

use std::collections::BTreeSet;

use actors::device::{DeviceState, KeyOwner, TwinSection};
use actors::edge::{DeviceExtras, DeviceSnapshot, UpstreamMessage};
use actors::id::{DeviceId, DeviceKey, ImageId, TenantId};
use actors::ports::CallError;
use actors::rules::DetectorKind;
use actors::wire::codec;
use bytes::Bytes;
use cluster::api::{digest_of, MessageQuery, MessageSelection, ScopeEntry};
use cluster::catalog::DefinitionKind;
use cluster::freshness::CatalogVersion;
use cluster::requests::edges::{images_in_desired, EdgeScope};
use futures::{stream, StreamExt};

use super::EdgeHub;
use crate::calls::{edge_scope, read_state};
use crate::protocol::{DeviceFetch, EdgeDefinition, EdgeError, FetchResult, WholeFetch, FETCH_DEVICES_MAX};
use crate::{withheld_device, Result, DEADLINE};

/// The size at which a response is closed, so that a slow uplink transfers it in time.
const RESPONSE_BYTES: usize = 256 * 1024;
const MESSAGES_PER_FETCH: u32 = 8;
const UNASSIGNED_AFTER_RESTORE: &str =
    "the restored cluster does not assign it to this edge; assign it, or `holdfast backup resume` removes it";

impl EdgeHub {
    pub(super) async fn scan(&self, edge: &DeviceKey) -> Result<EdgeScope> {
        let _permit = self.scans.acquire().await;
        Ok(self.whole_scope(edge, false).await?)
    }

    pub(super) async fn list_scope(&self, edge: &DeviceKey, known: u64) -> Result<Option<Vec<ScopeEntry>>> {
        let _permit = self.scans.acquire().await;
        let entries: Vec<_> = edge_scope(&self.cluster, edge)
            .await?
            .devices
            .into_iter()
            .map(|device| device.entry)
            .collect();
        Ok((digest_of(&entries) != known).then_some(entries))
    }

    pub(super) async fn fetch(&self, edge: &DeviceKey, devices: Vec<DeviceFetch>) -> Result<Vec<FetchResult>> {
        let devices = devices.into_iter().map(|fetch| WholeFetch {
            fetch,
            reported_revision: None,
        });
        let results = self.snapshots(edge, devices.collect(), false).await;
        Ok(results.into_iter().map(|(result, _)| result).collect())
    }

    /// For the first devices. Without `is_whole`, the edge knows neither children nor later reported properties.
    pub(super) async fn snapshots(
        &self,
        edge: &DeviceKey,
        devices: Vec<WholeFetch>,
        is_whole: bool,
    ) -> Vec<(FetchResult, DeviceExtras)> {
        let mut reads = stream::iter(devices)
            .take(FETCH_DEVICES_MAX)
            .map(|device| self.snapshot_with_extras(edge, device, is_whole))
            .buffered(32);
        let mut results = Vec::new();
        let mut bytes = 0;
        while let Some(read) = reads.next().await.filter(|_| bytes < RESPONSE_BYTES) {
            let result = read.unwrap_or_else(|error| (FetchResult::Failed(error.to_string()), DeviceExtras::default()));
            bytes += codec::encode(&result).len();
            results.push(result);
        }
        results
    }

    async fn snapshot_with_extras(
        &self,
        edge: &DeviceKey,
        WholeFetch {
            fetch,
            reported_revision,
        }: WholeFetch,
        is_whole: bool,
    ) -> Result<(FetchResult, DeviceExtras), CallError> {
        let key = DeviceKey::new(edge.tenant, fetch.device.clone());
        let state = self.read_to_send(&key, &edge.device, fetch.known.is_some()).await?;
        if !is_whole && state.inherited_edge().is_some() {
            return Ok((FetchResult::OutOfScope, DeviceExtras::default()));
        }
        let extras =
            Some(DeviceExtras::with_open_alarms(&state)).filter(|_| state.is_in_scope(&key.device, &edge.device));
        let needs_reported = is_whole && reported_revision != Some(state.reported_revision());
        let is_withheld = !is_whole && withheld_device::must_withhold(&state);
        let mut result = self.snapshot(edge, (fetch, state), needs_reported).await?;
        if let (FetchResult::Device(snapshot, _), true) = (&mut result, is_withheld) {
            withheld_device::withhold(snapshot);
            self.note_withheld(edge, key.device);
        }
        Ok((result, extras.unwrap_or_default()))
    }

    async fn snapshot(
        &self,
        edge: &DeviceKey,
        (fetch, state): (DeviceFetch, DeviceState),
        needs_reported: bool,
    ) -> Result<FetchResult, CallError> {
        let key = DeviceKey::new(edge.tenant, fetch.device);
        let found = ScopeEntry::of(&key.device, &state).zip(state.registration.as_ref());
        let Some((entry, registration)) = found.filter(|_| state.is_in_scope(&key.device, &edge.device)) else {
            return Ok(
                if fetch.known.is_some() && self.may_lack_assignment(&state, &edge.device) {
                    FetchResult::Failed(UNASSIGNED_AFTER_RESTORE.to_owned())
                } else {
                    FetchResult::OutOfScope
                },
            );
        };
        let known = fetch
            .known
            .filter(|(created_at, _)| *created_at == registration.created_at);
        let protection = self.cluster.policy().get().keys;
        // The edge's own key is the one that upstream proves to it.
        let credentials = registration.credentials.as_ref().filter(|_| key != *edge);
        let credentials =
            credentials.map(|it| it.map_keys(|secret| protection.to_plaintext(secret, &KeyOwner::Device(&key))));
        let sections = TwinSection::ALL.map(|section| {
            let stored = state.twin.section(section);
            let json = stored
                .json
                .as_deref()
                .filter(|_| section != TwinSection::Reported || known.is_none() || needs_reported);
            (stored.version, json.unwrap_or("{}").to_owned())
        });
        let mut snapshot = DeviceSnapshot {
            digest: entry.digest,
            created_at: registration.created_at,
            status: registration.status,
            credentials: credentials.transpose()?.map(Box::new),
            sections,
            connection: entry.connection,
            queued: state.messages().queue.iter().map(|queued| queued.number).collect(),
            messages: self
                .messages_after(&key, &state, known.map_or(0, |(_, number)| number))
                .await?,
            alarm_requests: state
                .edge
                .as_ref()
                .map(|edge| edge.alarm_requests.clone())
                .unwrap_or_default(),
        };
        let registry = self.cluster.images().borrow().clone();
        let ids = BTreeSet::from_iter(images_in_desired(&state));
        if key == *edge && ids.iter().any(|id| registry.get(edge.tenant, *id).is_none()) {
            // The edge fetches its modules again at each resync, until their artifacts have been uploaded.
            snapshot.digest = 0;
        }
        let images = ids
            .into_iter()
            .filter_map(|id| Some((id, registry.get(edge.tenant, id)?.size)));
        Ok(FetchResult::Device(Box::new(snapshot), images.collect()))
    }

    async fn messages_after(
        &self,
        key: &DeviceKey,
        state: &DeviceState,
        after_number: u64,
    ) -> Result<Vec<UpstreamMessage>, CallError> {
        if state
            .messages()
            .queue
            .last()
            .is_none_or(|last| last.number <= after_number)
        {
            return Ok(Vec::new());
        }
        let query = MessageQuery {
            which: MessageSelection::Queue,
            after_number,
            limit: MESSAGES_PER_FETCH,
        };
        let page = self.cluster.messages(key, query, DEADLINE).await?;
        let now = self.cluster.clock().now();
        // Later messages may have been queued after the device left the edge.
        let messages = page.rows.into_iter().filter_map(|row| {
            let ttl_ms = state.messages().queued(row.number)?.expires_at.0.saturating_sub(now.0);
            Some(UpstreamMessage {
                number: row.number,
                ttl_ms,
                message: row.message,
            })
        });
        Ok(messages.collect())
    }

    /// See [`crate::protocol::PollResponse::definitions`].
    pub(super) fn definitions_version(&self, tenant: TenantId) -> u64 {
        let rule_set = self.cluster.policy().get().rules;
        let definitions = self.cluster.definitions().borrow().clone();
        let rules = rule_set.for_tenant(tenant).into_iter().flat_map(|rules| &rules.all);
        let rules: Vec<u64> = rules
            .filter(|rule| rule.runs_at_edge)
            .map(|rule| rule.revision)
            .collect();
        let tables: Vec<u64> = definitions
            .for_tenant(tenant, DefinitionKind::Table)
            .chain(definitions.for_tenant(tenant, DefinitionKind::Decoder))
            .map(|(_, table)| table.revision)
            .collect();
        let profiles = definitions.for_tenant(tenant, DefinitionKind::Profile);
        let profiles: Vec<u64> = profiles.map(|(_, profile)| profile.revision).collect();
        match (rules.is_empty(), profiles.is_empty()) {
            (true, true) => 0,
            (true, false) => digest_of(&profiles),
            (false, _) => digest_of(&(rules, tables, profiles)),
        }
    }

    pub(super) async fn definitions_changed(&self, tenant: TenantId, known: u64) {
        loop {
            let definitions = self.cluster.freshness().installed().definitions + 1;
            if self.definitions_version(tenant) != known {
                return;
            }
            self.cluster
                .freshness()
                .wait_installed(CatalogVersion {
                    definitions,
                    ..CatalogVersion::default()
                })
                .await;
        }
    }

    /// `is_bare`: the edge sends no envelopes, so its version is too old for the routine detector and for profiles.
    pub(super) async fn definitions(
        &self,
        edge: &DeviceKey,
        known: u64,
        is_bare: bool,
    ) -> Result<Option<Vec<EdgeDefinition>>> {
        // The poll that announced the change may have reached another node.
        if !self.cluster.freshness().sync(DEADLINE).await {
            return Err(EdgeError::Unavailable("the upstream node is not ready".to_owned()));
        }
        let stored = self.cluster.definitions().borrow().clone();
        self.cluster
            .freshness()
            .wait_installed(CatalogVersion {
                definitions: stored.version,
                ..CatalogVersion::default()
            })
            .await;
        let rule_set = self.cluster.policy().get().rules;
        let mut tenant_rules = rule_set
            .for_tenant(edge.tenant)
            .into_iter()
            .flat_map(|rules| &rules.all);
        // An edge asks again for each new device, so a tenant that has only profiles must not cause a scan.
        let scope = if tenant_rules.any(|rule| rule.runs_at_edge) {
            self.scan(edge).await?.rules
        } else {
            Default::default()
        };
        let text_of = |kind, name: &String| Some(stored.get(&(edge.tenant, kind, name.clone()))?.text.clone());
        let tables = scope.tables.into_iter().filter_map(|(name, keys)| {
            let text = match keys {
                Some(keys) => rule_set.for_tenant(edge.tenant)?.tables.get(&name)?.excerpt(&keys),
                None => text_of(DefinitionKind::Table, &name),
            };
            Some(EdgeDefinition {
                kind: DefinitionKind::Table,
                text: text?,
                name,
            })
        });
        let has_rules = !scope.rules.is_empty();
        let all_of = |kind: DefinitionKind| {
            let definitions = stored.for_tenant(edge.tenant, kind);
            definitions.map(move |(name, definition)| EdgeDefinition {
                kind,
                text: definition.text.clone(),
                name: name.to_owned(),
            })
        };
        let decoders = all_of(DefinitionKind::Decoder).filter(|_| has_rules);
        // All of them, so that a profile is there before the first device that uses it.
        let profiles = all_of(DefinitionKind::Profile).filter(|_| !is_bare);
        let kind = DefinitionKind::Rule;
        let rules = scope.rules.into_iter().filter_map(|name| {
            let mut text = text_of(kind, &name)?;
            if is_bare {
                DetectorKind::fall_back_to_range(&mut text);
            }
            Some(EdgeDefinition { kind, text, name })
        });
        let all: Vec<_> = tables.chain(decoders).chain(rules).chain(profiles).collect();
        self.record_rules(edge, &all).await?;
        Ok((digest_of(&all) != known).then_some(all))
    }

    pub(super) async fn read_image(
        &self,
        edge: &DeviceKey,
        device: DeviceId,
        (id, offset): (ImageId, u64),
    ) -> Result<Bytes> {
        let state = read_state(&self.cluster, &DeviceKey::new(edge.tenant, device.clone())).await?;
        let is_named = state.is_in_scope(&device, &edge.device) && images_in_desired(&state).any(|named| named == id);
        let size = self
            .cluster
            .images()
            .borrow()
            .get(edge.tenant, id)
            .map(|image| image.size);
        if !is_named || size <= Some(offset) {
            return Err(EdgeError::NotFound(format!(
                "the device {device} needs no artifact {id}"
            )));
        }
        Ok(self.cluster.image_store().read(id, offset, RESPONSE_BYTES).await?)
    }
}
