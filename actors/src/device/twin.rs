//! Twin section writes: validation, JSON merge patch and canonical form.
//!
//! The canonical form has sorted keys, no whitespace and no `null` members. Size limits apply to that text.

use std::borrow::Cow;

use super::document::{self, CanonicalJson, CanonicalObject};
use super::{Policy, Refusal, SectionWrite, TwinSection, WriteMode};

/// The key under which a device's model ID is stored in `reported`. Clients cannot write it, because names that start
/// with `$` are reserved, and it is hidden from reads; see [`split_model`].
pub(crate) const MODEL: &str = "$model";
/// Present if an operator assigned the model ID. Hidden like [`MODEL`].
pub(crate) const ASSIGNED: &str = "$modelAssigned";
/// The values of [`ASSIGNED`], as JSON: for an assignment to the device itself, and for a standing one.
pub(super) const EXPLICIT: &str = "true";
pub(crate) const STANDING: &str = "\"standing\"";
/// Extra bytes allowed in `reported` for the model ID.
const MODEL_BYTES_MAX: usize = 1024;

/// Raw input may exceed the canonical size limit by this factor, to allow for whitespace and escapes.
const RAW_FACTOR: usize = 4;

/// Validates a write's size, depth, type and keys, which needs no device state. The gateway checks before it sends the
/// command, and the device checks again.
pub fn check_section_write(write: &SectionWrite, policy: &Policy) -> Result<(), Refusal> {
    parse_write(write, policy).map(drop)
}

/// The section's canonical text after `write`.
pub(super) fn apply_write(current: Option<&str>, write: &SectionWrite, policy: &Policy) -> Result<String, Refusal> {
    let section = write.section;
    let patch = parse_write(write, policy)?;
    let object = match (write.mode, current) {
        (WriteMode::Merge, Some(json)) => parse_object(section, json)?,
        _ => CanonicalObject::new(),
    };
    apply_patch(section, object, patch, policy)
}

/// The canonical text of `object` after a valid merge patch.
pub(super) fn apply_patch(
    section: TwinSection,
    mut object: CanonicalObject,
    patch: CanonicalObject,
    policy: &Policy,
) -> Result<String, Refusal> {
    merge(&mut object, patch);
    let hidden = hidden_bytes(&object);
    let json = CanonicalJson::JsonObject(object).to_string();
    check_size(section, json.len() - hidden, bytes_max(section, policy))?;
    Ok(json)
}

/// The length of the model's members in the canonical text, each with its comma. It does not count against the limit.
fn hidden_bytes(object: &CanonicalObject) -> usize {
    let length = |key: &str| Some(format!("\"{key}\":{},", object.get(key)?).len());
    [MODEL, ASSIGNED].into_iter().filter_map(length).sum()
}

/// The canonical text of `reported` with the announced model ID. `None` if it is already stored or is too long.
pub fn with_model(current: Option<&str>, model: &str) -> Option<String> {
    let mut object = document::parse_object(current.unwrap_or("{}")).ok()?;
    let model = CanonicalJson::Scalar(serde_json::to_string(model).ok()?.into());
    let is_stored = object.remove(ASSIGNED).is_none() && object.get(MODEL) == Some(&model);
    if is_stored || model.to_string().len() + MODEL.len() + 8 > MODEL_BYTES_MAX {
        return None;
    }
    object.insert(MODEL.to_owned(), model);
    Some(CanonicalJson::JsonObject(object).to_string())
}

/// The canonical text of `reported` with an assigned model ID. `None` if it is unchanged, or the stored ID takes
/// precedence: an announced one always does, and an [`EXPLICIT`] one over a [`STANDING`] one.
pub(super) fn with_assigned_model(current: Option<&str>, model: Option<&str>, kind: &str) -> Option<String> {
    let current = current.unwrap_or("{}");
    let mut object = document::parse_object(current).ok()?;
    let stored_kind = object.remove(ASSIGNED).map(|it| it.to_string());
    let is_replaceable = stored_kind.is_some_and(|stored| kind == EXPLICIT || stored == STANDING);
    if object.remove(MODEL).is_some() && !is_replaceable {
        return None;
    }
    if let Some(model) = model {
        object.insert(
            MODEL.to_owned(),
            CanonicalJson::Scalar(serde_json::to_string(model).ok()?.into()),
        );
        object.insert(ASSIGNED.to_owned(), CanonicalJson::Scalar(kind.into()));
    }
    Some(CanonicalJson::JsonObject(object).to_string()).filter(|json| json != current)
}

/// Copies the model ID of `stored` into the document that replaces it.
pub(super) fn with_model_of(stored: &str, json: &str) -> Option<String> {
    let (mut stored, mut object) = (document::parse_object(stored).ok()?, document::parse_object(json).ok()?);
    object.extend([MODEL, ASSIGNED].into_iter().filter_map(|key| stored.remove_entry(key)));
    Some(CanonicalJson::JsonObject(object).to_string())
}

/// Splits a stored section into its client-visible document and its model ID, if it has one.
pub fn split_model(json: &str) -> (Cow<'_, str>, Option<String>) {
    if !json.contains(MODEL) {
        return (json.into(), None);
    }
    let mut object = document::parse_object(json).unwrap_or_default();
    object.remove(ASSIGNED);
    match object.remove(MODEL) {
        Some(CanonicalJson::Scalar(model)) => (
            CanonicalJson::JsonObject(object).to_string().into(),
            serde_json::from_str(&model).ok(),
        ),
        _ => (json.into(), None),
    }
}

/// The model ID in a stored section, unless an operator assigned it.
pub fn announced_model(json: &str) -> Option<String> {
    let is_assigned = json.contains(ASSIGNED) && document::parse_object(json).ok()?.contains_key(ASSIGNED);
    split_model(json).1.filter(|_| !is_assigned)
}

/// Whether a standing assignment has set the model ID in a stored section.
pub(super) fn has_standing_model(json: &str) -> bool {
    let kind = || Some(document::parse_object(json).ok()?.get(ASSIGNED)?.to_string());
    json.contains(ASSIGNED) && kind().as_deref() == Some(STANDING)
}

/// The notification that a device receives for a change of `desired`: the patch plus `"$version"`.
pub fn desired_patch_json(write: &SectionWrite, version: u64) -> String {
    let mut patch = parse_object(write.section, &write.json).unwrap_or_default();
    patch.insert("$version".to_owned(), CanonicalJson::Scalar(version.to_string().into()));
    CanonicalJson::JsonObject(patch).to_string()
}

fn parse_write(write: &SectionWrite, policy: &Policy) -> Result<CanonicalObject, Refusal> {
    let section = write.section;
    let max = bytes_max(section, policy);
    if write.json.len() > max.saturating_mul(RAW_FACTOR) {
        // Report the canonical size limit in the error, because that is the documented one.
        check_size(section, write.json.len(), max)?;
    }
    // Check the depth before parsing, so that input cannot cause unbounded recursion.
    if depth(&write.json) > policy.twin_depth_max {
        return Err(Refusal::SectionTooDeep {
            section,
            max: policy.twin_depth_max as u64,
        });
    }
    let object = parse_object(section, &write.json)?;
    check_keys(section, &object)?;
    if let Some(key) = object.keys().find(|key| key.starts_with('$')) {
        let shown: String = key.chars().take(32).collect();
        return Err(invalid(
            section,
            format!("{shown:?}: names that start with $ are reserved"),
        ));
    }
    if write.json.len() > max {
        check_size(
            section,
            CanonicalJson::JsonObject(object.clone()).to_string().len(),
            max,
        )?;
    }
    Ok(object)
}

fn parse_object(section: TwinSection, json: &str) -> Result<CanonicalObject, Refusal> {
    document::parse_object(json).map_err(|error| {
        let reason = match error.classify() {
            serde_json::error::Category::Data if !json.trim_start().starts_with('{') => "not a JSON object".to_owned(),
            serde_json::error::Category::Data => error.to_string(),
            _ => format!("not JSON: {error}"),
        };
        invalid(section, reason)
    })
}

fn check_keys(section: TwinSection, object: &CanonicalObject) -> Result<(), Refusal> {
    for (key, value) in object {
        if key.is_empty() || key.chars().any(char::is_control) {
            return Err(invalid(
                section,
                "a name is empty or contains a control character".to_owned(),
            ));
        }
        check_values(section, value)?;
    }
    Ok(())
}

fn check_values(section: TwinSection, value: &CanonicalJson) -> Result<(), Refusal> {
    match value {
        CanonicalJson::JsonObject(object) => check_keys(section, object),
        CanonicalJson::Array(items) => items.iter().try_for_each(|item| check_values(section, item)),
        _ => Ok(()),
    }
}

/// RFC 7396 on objects.
pub(super) fn merge(target: &mut CanonicalObject, patch: CanonicalObject) {
    for (key, value) in patch {
        match value {
            CanonicalJson::Null => {
                target.remove(&key);
            }
            CanonicalJson::JsonObject(inner) => {
                let slot = target.entry(key).or_insert(CanonicalJson::Null);
                if !matches!(slot, CanonicalJson::JsonObject(_)) {
                    *slot = CanonicalJson::JsonObject(CanonicalObject::new());
                }
                if let CanonicalJson::JsonObject(object) = slot {
                    merge(object, inner);
                }
            }
            other => {
                target.insert(key, other);
            }
        }
    }
}

/// The maximum nesting depth of objects and arrays. Exact for valid JSON, and safe on any other input.
fn depth(text: &str) -> usize {
    let (mut depth, mut deepest) = (0usize, 0usize);
    let (mut in_string, mut escaped) = (false, false);
    for byte in text.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' if !in_string => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

fn bytes_max(section: TwinSection, policy: &Policy) -> usize {
    match section {
        TwinSection::Tags => policy.tags_bytes_max,
        TwinSection::Desired | TwinSection::Reported => policy.section_bytes_max,
    }
}

fn check_size(section: TwinSection, bytes: usize, max: usize) -> Result<(), Refusal> {
    if bytes <= max {
        return Ok(());
    }
    Err(Refusal::SectionTooLarge {
        section,
        bytes: bytes as u64,
        max: max as u64,
    })
}

fn invalid(section: TwinSection, reason: String) -> Refusal {
    Refusal::SectionInvalid { section, reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_does_not_change_the_size_limit() {
        let policy = Policy {
            section_bytes_max: 60,
            ..Policy::default()
        };
        let plain = Some(r#"{"a":1}"#);
        let announced = with_model(plain, "dtmi:a:b;1");
        let assigned = with_assigned_model(plain, Some("dtmi:a:b;1"), STANDING);
        for current in [plain, announced.as_deref(), assigned.as_deref()] {
            let grow_to = |bytes: usize| {
                let write = SectionWrite {
                    section: TwinSection::Reported,
                    mode: WriteMode::Merge,
                    json: format!(r#"{{"b":"{}"}}"#, "x".repeat(bytes - r#"{"a":1,"b":""}"#.len())),
                };
                apply_write(current, &write, &policy).map(|json| split_model(&json).0.len())
            };
            let too_large = Refusal::SectionTooLarge {
                section: TwinSection::Reported,
                bytes: 61,
                max: 60,
            };
            assert_eq!((grow_to(60), grow_to(61)), (Ok(60), Err(too_large)), "{current:?}");
        }
    }
}
