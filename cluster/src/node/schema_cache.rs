//! Builds each tenant's decoders and model library from the catalog, and reuses those that have not changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::id::TenantId;
use actors::payload::{PayloadDecoder, StandingAssignment, TenantSchemas};
use dtdl::ModelLibrary;

use super::definition_cache::{refresh, ParsedDefinitions};
use crate::catalog::{DefinitionKind, Definitions, ModelDocument};

#[derive(Clone, Default)]
pub struct SchemaCache {
    decoders: ParsedDefinitions<PayloadDecoder>,
    documents: ParsedDefinitions<ModelDocument>,
    assignments: ParsedDefinitions<StandingAssignment>,
    /// With the revisions of their documents.
    libraries: BTreeMap<TenantId, (Vec<u64>, Arc<ModelLibrary>)>,
}

impl SchemaCache {
    /// Whether [`Self::read`] would compile descriptor sets.
    pub fn lacks_decoder(&self, all: &Definitions) -> bool {
        all.all(DefinitionKind::Decoder)
            .any(|(at, decoder)| self.decoders.get(at).map(|known| known.0) != Some(decoder.revision))
    }

    pub fn read(&mut self, all: &Definitions) -> BTreeMap<TenantId, TenantSchemas> {
        refresh(&mut self.decoders, all);
        refresh(&mut self.documents, all);
        refresh(&mut self.assignments, all);

        let mut schemas = BTreeMap::<_, TenantSchemas>::new();
        for (tenant, decoders) in by_tenant(&self.decoders) {
            schemas.entry(tenant).or_default().decoders = decoders.into_iter().map(|(_, _, decoder)| decoder).collect();
        }
        for (tenant, mut assignments) in by_tenant(&self.assignments) {
            assignments.sort_by_key(|(_, _, it)| std::cmp::Reverse(it.rank));
            schemas.entry(tenant).or_default().assignments = assignments.into_iter().map(|(_, _, it)| it).collect();
        }
        let mut previous = std::mem::take(&mut self.libraries);
        for (tenant, documents) in by_tenant(&self.documents) {
            let revisions: Vec<u64> = documents.iter().map(|(_, revision, _)| *revision).collect();
            let documents = documents
                .into_iter()
                .map(|(id, _, document)| (id.to_owned(), document.0.clone()));
            let unchanged = previous.remove(&tenant).filter(|(known, _)| *known == revisions);
            let library = unchanged.map_or_else(|| Arc::new(ModelLibrary::new(documents)), |(_, library)| library);
            schemas.entry(tenant).or_default().models = library.clone();
            self.libraries.insert(tenant, (revisions, library));
        }
        schemas
    }

    pub fn model_revisions(&self) -> impl Iterator<Item = u64> + '_ {
        let assignments = self.assignments.values().map(|(revision, _)| *revision);
        self.documents
            .values()
            .map(|(revision, _)| *revision)
            .chain(assignments)
    }
}

/// A name, a revision and the parsed content.
type NamedDefinition<'a, T> = (&'a str, u64, Arc<T>);

fn by_tenant<T>(all: &ParsedDefinitions<T>) -> BTreeMap<TenantId, Vec<NamedDefinition<'_, T>>> {
    let mut tenants = BTreeMap::<_, Vec<_>>::new();
    for ((tenant, _, name), (revision, parsed)) in all {
        tenants
            .entry(*tenant)
            .or_default()
            .extend(parsed.clone().map(|parsed| (name.as_str(), *revision, parsed)));
    }
    tenants
}
