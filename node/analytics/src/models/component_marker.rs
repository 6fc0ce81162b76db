//! Plug and Play devices recognize a component in their desired properties by the member `"__t": "c"`.

use std::collections::BTreeMap;

use dtdl::DeviceModel;
use serde_json::value::RawValue;
use serde_json::Value;

/// The components of the model that the patch changes without the marker.
pub fn unmarked<'a>(model: &DeviceModel, patch: &'a Value) -> Vec<&'a str> {
    let is_component = |name: &str| model.fields().iter().any(|it| it.component.as_deref() == Some(name));
    let lacks_marker = |value: &Value| {
        value
            .as_object()
            .is_some_and(|it| !it.is_empty() && !it.contains_key("__t"))
    };
    let members = patch.as_object().into_iter().flatten();
    let found = members.filter(|(name, value)| lacks_marker(value) && is_component(name));
    found.map(|(name, _)| name.as_str()).collect()
}

/// Adds the marker to these non-empty objects, and keeps the text of all values. `None` if there is nothing to add.
pub fn with_markers(json: &str, components: &[&str]) -> Option<String> {
    components.first()?;
    let mut members: BTreeMap<String, Box<RawValue>> = serde_json::from_str(json).ok()?;
    for name in components {
        let value = members.get_mut(*name)?;
        *value = RawValue::from_string(value.get().replacen('{', r#"{"__t":"c","#, 1)).ok()?;
    }
    serde_json::to_string(&members).ok()
}
