//! Follows the steps of a name into a JSON document, through members of objects and items of arrays.
//!
//! The step of `body[0]` is the text `[0]`, so that it differs from the member `0`, which level 1 can name too.

use serde_json::Value as Json;

/// The value under `steps`, if there is one.
pub fn lookup<'a>(json: &'a Json, steps: &[String]) -> Option<&'a Json> {
    steps.iter().try_fold(json, |json, step| match json {
        Json::Array(items) => {
            let index = index_of(step)?;
            let offset = usize::try_from(index.unsigned_abs()).ok()?;
            match index < 0 {
                true => items.get(items.len().checked_sub(offset)?),
                false => items.get(offset),
            }
        }
        other => other.get(step),
    })
}

/// The step for an index; negative ones count from the end.
pub(super) fn subscript(index: i32) -> String {
    format!("[{index}]")
}

/// Whether it is a step that [`subscript`] makes.
pub(super) fn is_subscript(step: &str) -> bool {
    index_of(step).is_some_and(|index| subscript(index) == step)
}

/// The item that a step names in an array: `[0]`, or `0` as in `body.0`.
pub(super) fn index_of(step: &str) -> Option<i32> {
    let inner = step.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    inner.unwrap_or(step).parse().ok()
}
