//! Plug and Play devices recognize a component in their desired properties by the member `"__t": "c"`.

use std::collections::BTreeMap;
use std::sync::Arc;

use dtdl::DeviceModel;
use serde_json::value::RawValue;

use super::{split_model, DeviceState, SectionWrite, TwinSection};
use crate::payload::TenantSchemas;

pub(crate) const MARKER_KEY: &str = "__t";
pub(super) const MARKER_VALUE: &str = "\"c\"";

type RawMembers = BTreeMap<String, Box<RawValue>>;

/// Adds the marker to each component of the model that a write to `desired` changes. Keeps the text of all values.
pub fn mark_components(model: &DeviceModel, write: &mut SectionWrite) {
    if write.section == TwinSection::Desired {
        if let Some(json) = with_markers(model, &write.json) {
            write.json = json;
        }
    }
}

/// [`mark_components`] for the model of this device.
pub(crate) fn mark_for_device(state: &DeviceState, schemas: &TenantSchemas, writes: &mut [SectionWrite]) {
    if let Some(model) = model_of(state, schemas) {
        writes.iter_mut().for_each(|write| mark_components(&model, write));
    }
}

pub(super) fn model_of(state: &DeviceState, schemas: &TenantSchemas) -> Option<Arc<DeviceModel>> {
    let reported = state.twin.section(TwinSection::Reported).json.as_deref();
    let (_, id) = split_model(reported.filter(|_| !schemas.models.is_empty())?);
    schemas.models.get(&id?)
}

pub(super) fn is_component(model: &DeviceModel, name: &str) -> bool {
    model.fields().iter().any(|it| it.component.as_deref() == Some(name))
}

/// `None` if there is nothing to add.
fn with_markers(model: &DeviceModel, json: &str) -> Option<String> {
    let (mut members, mut has_changed) = (serde_json::from_str::<RawMembers>(json).ok()?, false);
    for (_, value) in members.iter_mut().filter(|(name, _)| is_component(model, name)) {
        let properties: RawMembers = serde_json::from_str(value.get()).unwrap_or_default();
        if !properties.is_empty() && !properties.contains_key(MARKER_KEY) {
            let start = format!("{{\"{MARKER_KEY}\":{MARKER_VALUE},");
            *value = RawValue::from_string(value.get().replacen('{', &start, 1)).ok()?;
            has_changed = true;
        }
    }
    serde_json::to_string(&members).ok().filter(|_| has_changed)
}
