//! The stored form of a tenant's profile: its TOML as it was written, in the JSON member `source`.

use cluster::catalog::{DefinitionDraft, DefinitionKind, DefinitionSource, DefinitionType, InvalidDefinition};
use node_profiles::{Profile, BUILT_IN_NAMES};
use serde_json::{json, Value};

/// A profile of the catalog, compiled.
pub struct ProfileSource(pub Profile);

impl ProfileSource {
    pub fn draft(name: &str, source: &str) -> Result<DefinitionDraft<Self>, InvalidDefinition> {
        Self::check_name(name)?;
        Ok(DefinitionDraft::parse(name, json!({ "source": source }).to_string())?.0)
    }

    /// Whether a tenant may store a profile under this name.
    pub fn check_name(name: &str) -> Result<(), InvalidDefinition> {
        if BUILT_IN_NAMES.contains(&name) {
            return Err(InvalidDefinition(format!(
                "{name} is a built-in profile, which cannot be replaced; save your version under another name"
            )));
        }
        Self::KIND.check_name(name)
    }
}

impl DefinitionType for ProfileSource {
    const KIND: DefinitionKind = DefinitionKind::Profile;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        let fields: Value = source.json()?;
        let text = fields["source"].as_str();
        let text = text.ok_or_else(|| InvalidDefinition("source is missing".to_owned()))?;
        let profile = Profile::parse(text).map_err(|error| InvalidDefinition(error.to_string()))?;
        Ok(Self(profile))
    }
}
