//! Typed access to definitions. One parser per kind validates new text and reads stored text.
//!
//! Another version may have stored text that this one cannot parse. Lookups therefore do not parse: such a definition
//! still exists, and can be replaced or deleted. Reading it returns [`UnreadableDefinition`].

use std::marker::PhantomData;
use std::sync::Arc;

use actors::edge::EdgeOptions;
use actors::id::TenantId;
use actors::payload::{PayloadDecoder, StandingAssignment};
use actors::restore::RestoreState;
use actors::rules::{LookupTable, Rule};
use serde::de::DeserializeOwned;

use super::{Definition, DefinitionChange, DefinitionKey, DefinitionKind, Definitions};
use crate::slo::Objective;

/// The parsed form of one kind of definition. Implement it in the crate of the feature.
pub trait DefinitionType: Sized {
    /// Determines the feature level, the limits, the valid names and the audit record.
    const KIND: DefinitionKind;

    /// Checks everything that depends on neither the caller nor the cluster's state.
    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition>;

    fn key(tenant: TenantId, name: &str) -> DefinitionKey {
        (tenant, Self::KIND, name.to_owned())
    }
}

#[derive(Clone, Copy)]
pub struct DefinitionSource<'a> {
    pub name: &'a str,
    /// 0 if the text is not stored yet.
    pub revision: u64,
    pub text: &'a str,
}

impl DefinitionSource<'_> {
    pub fn json<V: DeserializeOwned>(self) -> Result<V, InvalidDefinition> {
        serde_json::from_str(self.text).map_err(|error| InvalidDefinition(error.to_string()))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDefinition(pub String);

#[derive(Debug, thiserror::Error)]
#[error("failed to read {kind} {name}: {reason}; replace or delete it")]
pub struct UnreadableDefinition {
    kind: &'static str,
    name: String,
    reason: String,
}

impl UnreadableDefinition {
    /// For background work, which continues with the other definitions.
    pub fn log(&self) {
        let Self { kind, name, reason } = self;
        tracing::warn!(kind, name, reason, "failed to parse a definition; skipping it");
    }
}

/// A valid definition that is not stored yet.
#[derive(Clone)]
pub struct DefinitionDraft<T> {
    name: String,
    text: String,
    parsed: PhantomData<fn() -> T>,
}

impl<T: DefinitionType> DefinitionDraft<T> {
    /// Also returns the parsed value, for checks against the caller and the cluster.
    pub fn parse(name: &str, text: String) -> Result<(Self, T), InvalidDefinition> {
        T::KIND.check_name(name)?;
        let value = T::parse(DefinitionSource {
            name,
            revision: 0,
            text: &text,
        })?;
        let name = name.to_owned();
        let parsed = PhantomData;
        Ok((Self { name, text, parsed }, value))
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn into_change(self, tenant: TenantId, if_revision: Option<u64>) -> DefinitionChange {
        DefinitionChange::put((tenant, T::KIND, self.name), self.text, if_revision)
    }
}

/// A definition in the catalog, which may be unreadable.
pub struct StoredDefinition<T> {
    pub tenant: TenantId,
    pub name: String,
    pub record: Arc<Definition>,
    parsed: PhantomData<fn() -> T>,
}

impl<T: DefinitionType> StoredDefinition<T> {
    pub fn new(tenant: TenantId, name: &str, record: Arc<Definition>) -> Self {
        Self {
            tenant,
            name: name.to_owned(),
            record,
            parsed: PhantomData,
        }
    }

    pub fn key(&self) -> DefinitionKey {
        T::key(self.tenant, &self.name)
    }

    pub fn read(&self) -> Result<T, UnreadableDefinition> {
        T::parse(self.source()).map_err(|invalid| self.unreadable(&invalid.0))
    }

    /// Logs an unreadable definition.
    pub fn read_or_skip(&self) -> Option<T> {
        self.read().inspect_err(UnreadableDefinition::log).ok()
    }

    /// The fields as they were submitted, without validating or compiling them.
    pub fn fields<V: DeserializeOwned>(&self) -> Result<V, UnreadableDefinition> {
        self.source().json().map_err(|invalid| self.unreadable(&invalid.0))
    }

    pub fn unreadable(&self, reason: &str) -> UnreadableDefinition {
        let reason = if T::KIND.has_secret() { "unknown format" } else { reason };
        UnreadableDefinition {
            kind: T::KIND.name(),
            name: self.name.clone(),
            reason: reason.to_owned(),
        }
    }

    fn source(&self) -> DefinitionSource<'_> {
        DefinitionSource {
            name: &self.name,
            revision: self.record.revision,
            text: &self.record.text,
        }
    }
}

impl Definitions {
    pub fn find<T: DefinitionType>(&self, tenant: TenantId, name: &str) -> Option<StoredDefinition<T>> {
        let record = self.get(&T::key(tenant, name))?;
        Some(StoredDefinition::new(tenant, name, record.clone()))
    }

    /// Sorted by name.
    pub fn list<T: DefinitionType>(&self, tenant: TenantId) -> impl Iterator<Item = StoredDefinition<T>> + '_ {
        self.for_tenant(tenant, T::KIND)
            .map(move |(name, record)| StoredDefinition::new(tenant, name, record.clone()))
    }

    /// Sorted by tenant and name.
    pub fn list_all<T: DefinitionType>(&self) -> impl Iterator<Item = StoredDefinition<T>> + '_ {
        self.all(T::KIND)
            .map(|((tenant, _, name), record)| StoredDefinition::new(*tenant, name, record.clone()))
    }
}

/// A DTDL interface. Its validity depends on the tenant's other models, so [`dtdl::ModelLibrary`] checks it.
pub struct ModelDocument(pub Arc<str>);

impl DefinitionType for ModelDocument {
    const KIND: DefinitionKind = DefinitionKind::Model;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        Ok(Self(source.text.into()))
    }
}

impl DefinitionType for StandingAssignment {
    const KIND: DefinitionKind = DefinitionKind::ModelAssignment;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        let fields: serde_json::Value = source.json()?;
        let text = |key: &str| {
            fields[key]
                .as_str()
                .ok_or_else(|| InvalidDefinition(format!("{key} is missing")))
        };
        let mut assignment = Self::new(text("model")?, text("where")?).map_err(InvalidDefinition)?;
        assignment.rank = fields["rank"].as_u64().unwrap_or(source.revision);
        Ok(assignment)
    }
}

/// `None` is a disabled rule.
impl DefinitionType for Option<Rule> {
    const KIND: DefinitionKind = DefinitionKind::Rule;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        Rule::compile(source.name, source.revision, source.text).map_err(InvalidDefinition)
    }
}

impl DefinitionType for LookupTable {
    const KIND: DefinitionKind = DefinitionKind::Table;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        Self::check_bytes(source.text.len()).map_err(InvalidDefinition)?;
        Self::parse(source.text).map_err(InvalidDefinition)
    }
}

impl DefinitionType for PayloadDecoder {
    const KIND: DefinitionKind = DefinitionKind::Decoder;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        Self::parse(source.name, source.text).map_err(InvalidDefinition)
    }
}

impl DefinitionType for Objective {
    const KIND: DefinitionKind = DefinitionKind::Slo;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        Self::from_stored(source.text).ok_or_else(|| InvalidDefinition("the SLO is invalid".to_owned()))
    }
}

impl DefinitionType for EdgeOptions {
    const KIND: DefinitionKind = DefinitionKind::Edge;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json()
    }
}

impl DefinitionType for RestoreState {
    const KIND: DefinitionKind = DefinitionKind::Restore;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json()
    }
}
