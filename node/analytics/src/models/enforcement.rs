//! Whether a model rejects the writes that contradict it, or only reports them (`docs/internals/adr/0149`).

use actors::id::TenantId;
use cluster::catalog::{
    DefinitionKind, DefinitionSource, DefinitionType, Definitions, InvalidDefinition, ModelDocument,
};
use node_api::models::{ModelEnforcement, ModelSettingsBody};
use serde_json::Value;

/// In the `comment` of an interface, which is valid DTDL and survives edits of the contents.
const DRAFT_MARKER: &str = "holdfast:draft";

/// Stored under the model's id.
pub struct ModelSettings(pub ModelSettingsBody);

impl DefinitionType for ModelSettings {
    const KIND: DefinitionKind = DefinitionKind::ModelSettings;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json().map(Self)
    }
}

pub(super) fn draft_comment() -> String {
    format!("{DRAFT_MARKER} - with this marker, the model reports contradicting writes until it is set to enforce")
}

/// The model's setting, or else the default of its document.
pub fn enforcement(definitions: &Definitions, tenant: TenantId, id: &str) -> ModelEnforcement {
    let settings = definitions
        .find::<ModelSettings>(tenant, id)
        .and_then(|it| it.read_or_skip());
    let document = definitions.find::<ModelDocument>(tenant, id);
    match settings {
        Some(settings) => settings.0.enforcement,
        None if document.is_some_and(|it| is_draft(&it.record.text)) => ModelEnforcement::Report,
        None => ModelEnforcement::Enforce,
    }
}

fn is_draft(text: &str) -> bool {
    let has_marker = |document: Value| document["comment"].as_str().is_some_and(|it| it.contains(DRAFT_MARKER));
    text.contains(DRAFT_MARKER) && serde_json::from_str(text).is_ok_and(has_marker)
}
