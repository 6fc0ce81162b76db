//! The arguments of the [`crate::protocol::EdgeOperation`]s that manage an edge from upstream, and the state of its
//! settings. All are sent as JSON, so fields can be added.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::DeviceId;
use actors::time::Timestamp;
use cluster::api::ErasureSelection;
use cluster::catalog::{DefinitionKind, DefinitionSource, DefinitionType, InvalidDefinition};
use node_config::edge_settings::EdgeSettingValues;
use serde::{Deserialize, Serialize};

/// The settings that upstream has for an edge. The catalog stores them under the edge's name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestedSettings {
    /// Differs for each change, also after a restore. 0 if there has been none.
    pub revision: u64,
    pub values: EdgeSettingValues,
    /// For how long the edge watches a lower rate or a smaller buffer. With 0 it never reverts them.
    pub trial_secs: u64,
    /// The last values that have worked, to which an edge reverts if its disk is older than `proven_revision`.
    pub proven: EdgeSettingValues,
    pub proven_revision: u64,
    /// Set once the edge has reverted `values`, so that a new disk does not try them again.
    pub revert_reason: Option<String>,
}

impl DefinitionType for RequestedSettings {
    const KIND: DefinitionKind = DefinitionKind::EdgeSettings;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json()
    }
}

/// What an edge has done with the last [`RequestedSettings`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsReport {
    pub revision: u64,
    pub is_on_trial: bool,
    /// Set if the edge has returned to its earlier settings.
    pub revert_reason: Option<String>,
    /// The values in effect that are from upstream.
    pub upstream: EdgeSettingValues,
    /// During a trial, the values from upstream to which the edge would revert.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub fallback: EdgeSettingValues,
    /// The other values in effect. Long ones are cut.
    pub site: EdgeSettingValues,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogSource {
    Node,
    Agent,
    Module(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogQuery {
    pub source: LogSource,
    /// Selects what the node wrote before its last start, or a module before its last failure.
    pub is_previous: bool,
    pub lines: usize,
}

/// The edges that an erasure concerns. It is part of the erasure's progress, which requires
/// [`actors::level::Level::UNATTENDED_EDGES`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EdgeCopies {
    /// The devices of each edge that has not confirmed.
    pub pending: BTreeMap<DeviceId, BTreeSet<DeviceId>>,
    /// The devices of each edge that has confirmed.
    pub erased: BTreeMap<DeviceId, BTreeSet<DeviceId>>,
    /// The devices that were already deleted, so that their edges are unknown.
    pub deleted: BTreeSet<DeviceId>,
    /// The edges that may have had one of those. They do not receive its id.
    pub unreachable: BTreeSet<DeviceId>,
}

impl EdgeCopies {
    pub fn may_have_had(&self, edge: &DeviceId, device: &DeviceId) -> bool {
        let mut own = self.pending.get(edge).into_iter().chain(self.erased.get(edge));
        own.any(|devices| devices.contains(device)) || self.unreachable.contains(edge) && self.deleted.contains(device)
    }
}

/// The part of an erasure that concerns one edge. Its times are those of upstream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeErasure {
    pub id: u64,
    /// See [`cluster::api::ErasureTargets`], also for `messages`.
    pub devices: BTreeMap<DeviceId, Timestamp>,
    pub messages: Option<ErasureSelection>,
    pub sent_at: Timestamp,
}
