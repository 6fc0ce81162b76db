//! Resolves a field path in a JSON document, through object members and array items.
//!
//! The index in `body[0]` is stored as the step `[0]`, to distinguish it from the member `0`, which feature level 1 can
//! already express.

use serde_json::Value as Json;

/// Returns the value at the path `steps`, if any.
pub fn lookup<'a>(json: &'a Json, steps: &[String]) -> Option<&'a Json> {
    steps.iter().try_fold(json, |json, step| match json {
        Json::Array(items) => {
            let index = index_of(step)?;
            let offset = usize::try_from(index.unsigned_abs()).ok()?;
            if index < 0 {
                items.get(items.len().checked_sub(offset)?)
            } else {
                items.get(offset)
            }
        }
        other => other.get(step),
    })
}

/// Encodes an array index as a path step. Negative indexes count from the end.
pub(super) fn subscript(index: i32) -> String {
    format!("[{index}]")
}

/// Whether `step` was produced by [`subscript`].
pub(super) fn is_subscript(step: &str) -> bool {
    index_of(step).is_some_and(|index| subscript(index) == step)
}

/// Parses a step as an array index: `[0]`, or `0` as in `body.0`.
pub(super) fn index_of(step: &str) -> Option<i32> {
    let inner = step.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    inner.unwrap_or(step).parse().ok()
}
