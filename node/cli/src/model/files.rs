//! Reads DTDL documents from files and directories, and validates them together.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::catalog::DefinitionKind;
use dtdl::{BatchCheck, CheckedModel, DeviceModel, ModelDiagnostic, ModelLibrary};
use node_api::client::ClientError;
use serde_json::Value;
use simulator::scenario::text;

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output;

/// A file may hold many interfaces.
const FILE_BYTES_MAX: u64 = 32 << 20;
const DIAGNOSTICS_MAX: usize = 50;

#[derive(Default)]
pub struct ModelFiles {
    pub documents: Vec<Value>,
    /// The file of each document.
    sources: Vec<String>,
    /// The position of the first document with each id.
    positions: BTreeMap<String, usize>,
    /// Symbolic links can form cycles.
    visited: BTreeSet<PathBuf>,
}

impl ModelFiles {
    /// Searches directories recursively for `.json`, `.jsonld` and `.dtdl` files.
    pub fn read(paths: &[PathBuf]) -> Result<Self, CliError> {
        let mut files = Self::default();
        for path in paths {
            if files.add_path(path)? == 0 {
                return Err(CliError::new(
                    Exit::BadInput,
                    format!("{} contains no DTDL interface", path.display()),
                ));
            }
        }
        Ok(files)
    }

    /// Skips exact copies, which exports with their dependencies contain.
    pub fn add(&mut self, source: String, document: Value) {
        let first = *self
            .positions
            .entry(document["@id"].to_string())
            .or_insert(self.documents.len());
        if self.documents.get(first) != Some(&document) {
            self.documents.push(document);
            self.sources.push(source);
        }
    }

    /// Returns the models with their dependencies first. Those that the files lack are read from `cluster`.
    pub async fn check(&self, cluster: &ClusterTarget, strict: bool) -> Result<Vec<CheckedModel>, CliError> {
        let (mut stored, mut requested) = (Vec::<(String, Arc<str>)>::new(), BTreeSet::new());
        let mut needed = ModelLibrary::default().check(&self.documents, strict).unresolved;
        while let Some(id) = needed.pop() {
            if !requested.insert(id.clone()) {
                continue;
            }
            let Ok(client) = client(cluster) else { break };
            match client.model(&id, "dtdl").await {
                Ok(response) => {
                    stored.push((id, response.raw.to_string().into()));
                    needed.extend(ModelLibrary::default().check(&[response.raw], false).unresolved);
                }
                Err(ClientError::Status(response)) if response.is("model-not-found") => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.conclude(ModelLibrary::new(stored).check(&self.documents, strict))
    }

    pub fn check_offline(&self) -> Result<Vec<CheckedModel>, CliError> {
        self.conclude(ModelLibrary::default().check(&self.documents, false))
    }

    fn conclude(&self, mut checked: BatchCheck) -> Result<Vec<CheckedModel>, CliError> {
        let bytes_max = DefinitionKind::Model.properties().bytes_max;
        for (document, _) in self
            .documents
            .iter()
            .enumerate()
            .filter(|(_, it)| it.to_string().len() > bytes_max)
        {
            let message = format!(
                "an interface has at most {} KiB without white space; split it into components",
                bytes_max >> 10
            );
            checked.errors.push(ModelDiagnostic {
                document,
                path: "$".to_owned(),
                message,
            });
        }
        let lines = |all: &[ModelDiagnostic]| {
            let listed = all
                .iter()
                .take(DIAGNOSTICS_MAX)
                .map(|it| format!("{}: {it}", self.sources[it.document]));
            listed
                .chain((all.len() > DIAGNOSTICS_MAX).then(|| format!("and {} more", all.len() - DIAGNOSTICS_MAX)))
                .collect::<Vec<_>>()
        };
        lines(&checked.warnings)
            .iter()
            .for_each(|line| output::warn(&format!("warning: {line}")));
        match checked
            .errors
            .iter()
            .map(|error| error.document)
            .collect::<BTreeSet<_>>()
            .len()
        {
            0 => Ok(checked.models),
            invalid => Err(CliError::new(
                Exit::BadInput,
                format!("validation failed for {invalid} of {} models", self.documents.len()),
            )
            .because(lines(&checked.errors).join("\n"))),
        }
    }

    /// Returns the number of interfaces found.
    fn add_path(&mut self, path: &Path) -> Result<usize, CliError> {
        let failed = |reason: String| {
            CliError::new(Exit::BadInput, format!("failed to read {}", path.display())).because(reason)
        };
        if path.is_dir() {
            let entries = self.entries(path).map_err(|error| failed(error.to_string()))?;
            return entries.iter().map(|entry| self.add_path(entry)).sum();
        }
        let source = if path.as_os_str() == "-" {
            Path::new("/dev/stdin")
        } else {
            path
        };
        let text = text::read(source, FILE_BYTES_MAX).map_err(|error| failed(error.to_string()))?;
        let documents = match serde_json::from_str(&text).map_err(|error| failed(format!("invalid JSON: {error}")))? {
            Value::Array(documents) => documents,
            // IoT Central's API wraps a list in `value`, and each interface in a device template.
            document => document["value"]
                .as_array()
                .filter(|_| document["@id"].is_null())
                .cloned()
                .unwrap_or(vec![document]),
        };
        let count = documents.len();
        documents
            .into_iter()
            .for_each(|document| self.add(path.display().to_string(), unwrap_template(document)));
        Ok(count)
    }

    fn entries(&mut self, directory: &Path) -> std::io::Result<BTreeSet<PathBuf>> {
        let mut entries = BTreeSet::new();
        if self.visited.insert(directory.canonicalize()?) {
            for entry in directory.read_dir()? {
                let path = entry?.path();
                let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
                if !name.starts_with('.')
                    && (path.is_dir() || [".json", ".jsonld", ".dtdl"].iter().any(|end| name.ends_with(end)))
                {
                    entries.insert(path);
                }
            }
        }
        Ok(entries)
    }
}

fn unwrap_template(mut document: Value) -> Value {
    let Some(Value::Object(mut interface)) = document.get_mut("capabilityModel").map(Value::take) else {
        return document;
    };
    interface.entry("@context").or_insert(document["@context"].take());
    interface.into()
}

/// The one model that no other refers to.
pub fn root_model(models: &[CheckedModel]) -> Result<Arc<DeviceModel>, CliError> {
    let roots: Vec<_> = models
        .iter()
        .filter(|it| models.iter().all(|other| !other.dependencies.contains(&it.id)))
        .collect();
    match roots[..] {
        [root] => Ok(root.model.clone()),
        _ => Err(CliError::new(
            Exit::BadInput,
            format!("the input has {} independent models", roots.len()),
        )
        .advise("pass one model, with only the interfaces that it refers to")),
    }
}

/// The model in the first path. Its dependencies come from the other paths, or else from the files around it.
pub fn local_model(paths: &[PathBuf]) -> Result<Arc<DeviceModel>, CliError> {
    let mut files = ModelFiles::read(paths)?;
    let first = std::path::absolute(&paths[0]).unwrap_or_default();
    loop {
        let (known, needed) = (
            files.documents.len(),
            ModelLibrary::default().check(&files.documents, false).unresolved,
        );
        for id in needed {
            // A model repository stores dtmi:acme:Pump;1 as dtmi/acme/pump-1.json.
            let relative = format!("{}.json", id.to_lowercase().replace(':', "/").replace(';', "-"));
            let siblings = first
                .parent()
                .and_then(|parent| ModelFiles::default().entries(parent).ok())
                .unwrap_or_default();
            let candidates = first
                .ancestors()
                .map(|root| root.join(&relative))
                .chain(siblings)
                .filter(|path| path.is_file());
            let mut documents = candidates
                .flat_map(|path| ModelFiles::read(&[path]))
                .flat_map(|it| it.sources.into_iter().zip(it.documents));
            if let Some((source, document)) = documents.find(|(_, document)| document["@id"] == id) {
                files.add(source, document);
            }
        }
        if files.documents.len() == known {
            return root_model(&files.check_offline()?);
        }
    }
}
