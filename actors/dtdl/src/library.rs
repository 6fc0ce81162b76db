//! Holds a tenant's model documents, and validates batches of new documents in dependency order.
//!
//! A reference resolves within its document or to a top-level interface. Unlike in the DTDL specification, the IDs of
//! nested elements and interfaces are local to their document, so an upload cannot affect a stored model.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use serde_json::Value;

use crate::linker::link;
use crate::model::DeviceModel;
use crate::parser::ParsedInterface;

/// An error or a warning about a model document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelDiagnostic {
    /// The document's index in the batch.
    pub document: usize,
    /// The model and the position in it, such as `dtmi:acme:Pump;1 contents[speed].schema`.
    pub path: String,
    pub message: String,
}

/// A valid document of a batch.
#[derive(Clone, Debug)]
pub struct CheckedModel {
    /// The document's index in the batch.
    pub document: usize,
    pub id: String,
    /// The IDs of the top-level documents that this one refers to directly.
    pub dependencies: Vec<String>,
    pub model: Arc<DeviceModel>,
}

/// The result of validating a batch. Every document appears either in `models` or in `errors`.
#[derive(Clone, Debug, Default)]
pub struct BatchCheck {
    /// The valid documents, each after its dependencies.
    pub models: Vec<CheckedModel>,
    pub errors: Vec<ModelDiagnostic>,
    pub warnings: Vec<ModelDiagnostic>,
    /// Referenced IDs that are neither in the batch nor in the library. They are also reported in `errors`.
    pub unresolved: Vec<String>,
}

/// A tenant's stored top-level interfaces, which are parsed on first use.
#[derive(Clone, Debug, Default)]
pub struct ModelLibrary {
    entries: BTreeMap<String, ModelLibraryEntry>,
}

#[derive(Clone, Debug, Default)]
struct ModelLibraryEntry {
    text: Arc<str>,
    model: OnceLock<Option<Arc<DeviceModel>>>,
}

impl fmt::Display for ModelDiagnostic {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.path, self.message)
    }
}

impl ModelLibrary {
    /// Creates a library from IDs and JSON documents, without parsing them.
    pub fn new(documents: impl IntoIterator<Item = (String, Arc<str>)>) -> Self {
        let entry = |text| ModelLibraryEntry {
            text,
            model: OnceLock::new(),
        };
        Self {
            entries: documents.into_iter().map(|(id, text)| (id, entry(text))).collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The stored IDs in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.entries.keys().map(String::as_str)
    }

    /// Returns `None` if the model or one of its dependencies is missing or invalid.
    pub fn get(&self, id: &str) -> Option<Arc<DeviceModel>> {
        let entry = self.entries.get(id)?;
        if entry.model.get().is_none() {
            self.load(id);
        }
        entry.model.get()?.clone()
    }

    /// Validates top-level documents. References resolve in the batch first and then in the library. With `strict`, an
    /// unknown extension is an error instead of a warning.
    pub fn check(&self, documents: &[Value], strict: bool) -> BatchCheck {
        let parse = |(index, value)| ParsedInterface::parse(index, value, strict);
        self.link_batch(documents.iter().enumerate().map(parse).collect())
    }

    /// The IDs of the stored models that refer to `id` directly. Relationship targets are not dependencies.
    pub fn dependents(&self, id: &str) -> Vec<String> {
        self.entries
            .iter()
            // The ID could be written with escape sequences.
            .filter(|(_, entry)| entry.text.contains(id) || entry.text.contains("\\u00"))
            .filter(|(_, entry)| entry.parse(0).dependencies().contains(id))
            .map(|(dependent, _)| dependent.clone())
            .collect()
    }

    /// Links a stored model and its uncached dependencies as one batch, so that long chains need no recursion.
    fn load(&self, id: &str) {
        let (mut entries, mut documents) = (Vec::new(), Vec::new());
        let mut pending = vec![id.to_owned()];
        let mut visited = BTreeSet::new();
        while let Some(id) = pending.pop() {
            let Some((id, entry)) = self.entries.get_key_value(&id) else {
                continue;
            };
            if entry.model.get().is_none() && visited.insert(id) {
                let mut document = entry.parse(documents.len());
                document.id = id.as_str().into();
                pending.extend(document.dependencies().into_iter().map(str::to_owned));
                documents.push(document);
                entries.push(entry);
            }
        }
        for checked in self.link_batch(documents).models {
            entries[checked.document].model.get_or_init(|| Some(checked.model));
        }
        for entry in entries {
            entry.model.get_or_init(|| None);
        }
    }

    fn link_batch(&self, mut documents: Vec<ParsedInterface>) -> BatchCheck {
        let mut positions = BTreeMap::new();
        for document in documents.iter_mut().filter(|document| !document.id.is_empty()) {
            if *positions.entry(Arc::clone(&document.id)).or_insert(document.document) != document.document {
                document.reject(
                    0,
                    "@id",
                    "another document has the same ID; remove one or change its version".to_owned(),
                );
            }
        }
        let mut result = BatchCheck::default();
        // Documents that have been processed, with `None` for invalid ones.
        let mut linked: BTreeMap<usize, Option<Arc<DeviceModel>>> = BTreeMap::new();
        for position in dependency_order(&documents, &positions) {
            let document = &mut documents[position];
            let (mut external, mut errors) = (BTreeMap::new(), Vec::new());
            for (index, property, id) in document.external_references() {
                const INVALID: &str = "is invalid; fix that model first";
                let model = match positions.get(id).map(|position| linked.get(position)) {
                    Some(Some(model)) => model.clone().ok_or(INVALID),
                    Some(None) => Err("depends on this model; remove the cycle"),
                    None if self.entries.contains_key(id) => self.get(id).ok_or(INVALID),
                    None => {
                        result.unresolved.push(id.to_owned());
                        Err("was not found; upload it as a top-level interface, or define it in this model")
                    }
                };
                match model {
                    Ok(model) => {
                        external.insert(id.to_owned(), Arc::clone(&model.root));
                    }
                    Err(reason) => errors.push((index, property, format!("`{id}` {reason}"))),
                }
            }
            for (index, property, message) in errors {
                document.reject(index, property, message);
            }
            let root = document.errors.is_empty().then(|| link(document, &external)).flatten();
            let model = root.map(|root| Arc::new(DeviceModel::new(&document.id, root)));
            linked.insert(position, model.clone());
            result.models.extend(model.map(|model| CheckedModel {
                document: position,
                id: model.id.clone(),
                dependencies: external.into_keys().collect(),
                model,
            }));
        }
        for document in documents {
            result.errors.extend(document.errors);
            result.warnings.extend(document.warnings);
        }
        result.unresolved.sort();
        result.unresolved.dedup();
        result
    }
}

impl ModelLibraryEntry {
    fn parse(&self, position: usize) -> ParsedInterface {
        let value = serde_json::from_str(self.text.trim_start_matches('\u{feff}')).unwrap_or_default();
        ParsedInterface::parse(position, &value, false)
    }
}

/// Returns the positions in depth-first post-order: a document precedes a dependency only if they form a cycle.
fn dependency_order(documents: &[ParsedInterface], positions: &BTreeMap<Arc<str>, usize>) -> Vec<usize> {
    let mut order = Vec::new();
    let mut visited = BTreeSet::new();
    let mut stack: Vec<_> = (0..documents.len()).rev().map(|position| (position, false)).collect();
    while let Some((position, is_expanded)) = stack.pop() {
        if is_expanded {
            order.push(position);
        } else if visited.insert(position) {
            stack.push((position, true));
            let dependencies = documents[position].dependencies().into_iter();
            stack.extend(dependencies.filter_map(|id| Some((*positions.get(id)?, false))));
        }
    }
    order
}
