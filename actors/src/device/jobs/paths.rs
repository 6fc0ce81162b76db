//! Path-based access to JSON documents, for comparing and applying settings.

use crate::device::document::{CanonicalJson, CanonicalObject};

/// A path and its value, which is a non-object or an empty object.
pub(in crate::device) type JsonLeaf = (Vec<String>, CanonicalJson);

/// All leaves of a document, sorted by path.
pub(in crate::device) fn leaves(document: &CanonicalObject) -> Vec<JsonLeaf> {
    let mut found = Vec::new();
    walk(document, &mut Vec::new(), &mut found);
    found
}

fn walk(object: &CanonicalObject, path: &mut Vec<String>, found: &mut Vec<JsonLeaf>) {
    for (name, value) in object {
        path.push(name.clone());
        match value {
            CanonicalJson::JsonObject(inner) if !inner.is_empty() => walk(inner, path, found),
            value => found.push((path.clone(), value.clone())),
        }
        path.pop();
    }
}

/// The value at `path`, if any.
pub(in crate::device) fn value_at<'a>(document: &'a CanonicalObject, path: &[String]) -> Option<&'a CanonicalJson> {
    let (last, parents) = path.split_last()?;
    let mut object = document;
    for step in parents {
        match object.get(step)? {
            CanonicalJson::JsonObject(inner) => object = inner,
            _ => return None,
        }
    }
    object.get(last)
}

/// Whether applying the merge patch would leave the document unchanged.
pub(in crate::device) fn satisfies_patch(document: &CanonicalObject, patch: &CanonicalObject) -> bool {
    leaves(patch)
        .iter()
        .all(|(path, expected)| match (value_at(document, path), expected) {
            (None, CanonicalJson::Null) => true,
            (found, expected) => found.is_some_and(|found| found.is_equivalent(expected)),
        })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::device::document::parse_object;

    #[test]
    fn patch_is_satisfied_if_it_changes_nothing() {
        let document = parse_object(r#"{"fan":{"on":true,"speed":3},"list":[1,2],"n":1.0}"#).unwrap();
        for (patch, is_satisfied) in [
            (r#"{"fan":{"on":true}}"#, true),
            (r#"{"fan":{"on":false}}"#, false),
            (r#"{"gone":null,"list":[1,2]}"#, true),
            (r#"{"fan":null}"#, false),
            (r#"{"fan":{"on":{"deep":1}}}"#, false),
            ("{}", true),
            (r#"{"n":1,"list":[1.0,2]}"#, true),
            (r#"{"n":1.5}"#, false),
        ] {
            assert_eq!(
                satisfies_patch(&document, &parse_object(patch).unwrap()),
                is_satisfied,
                "{patch}"
            );
        }
    }
}
