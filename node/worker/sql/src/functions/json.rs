//! `json_get(document, path)`: a value of a JSON document, as text.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, StringBuilder};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{exec_datafusion_err, plan_err, Result};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use serde_json::value::RawValue;
use worker_files::json::parse_payload;

pub fn json_get() -> ScalarUDF {
    JsonGet(Signature::user_defined(Volatility::Immutable)).into()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct JsonGet(Signature);

impl ScalarUDFImpl for JsonGet {
    fn name(&self) -> &str {
        "json_get"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        match types {
            [document, _] if !document.is_primitive() => Ok(vec![DataType::Binary, DataType::Utf8]),
            _ => plan_err!("expected json_get(document, path)"),
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&call.args)?;
        let (mut values, mut parsed) = (StringBuilder::new(), ("", Vec::new()));
        for (document, path) in arrays[0].as_binary::<i32>().iter().zip(arrays[1].as_string::<i32>()) {
            if let Some(path) = path.filter(|path| *path != parsed.0) {
                parsed = (
                    path,
                    parse_path(path).ok_or_else(|| exec_datafusion_err!("invalid JSON path '{path}'"))?,
                );
            }
            values.append_option(
                path.and(document)
                    .and_then(|document| extract(parse_payload(document)?, &parsed.1)),
            );
        }
        Ok(ColumnarValue::Array(Arc::new(values.finish())))
    }
}

/// Splits `$.a."b.c"[0]`.
fn parse_path(path: &str) -> Option<Vec<String>> {
    const SEPARATORS: [char; 3] = ['.', '[', ']'];
    let mut rest = path
        .strip_prefix('$')
        .filter(|rest| rest.is_empty() || rest.starts_with(SEPARATORS))
        .unwrap_or(path);
    let mut keys = Vec::new();
    loop {
        rest = rest.trim_start_matches(SEPARATORS);
        let (key, length) = if rest.is_empty() {
            return Some(keys);
        } else if rest.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(rest).into_iter();
            (strings.next()?.ok()?, strings.byte_offset())
        } else {
            let length = rest.find(SEPARATORS).unwrap_or(rest.len());
            (rest[..length].to_owned(), length)
        };
        keys.push(key);
        rest = &rest[length..];
    }
}

/// Numbers keep their digits, even those that a double cannot hold.
fn extract(document: &str, keys: &[String]) -> Option<String> {
    let mut json = document.trim_start();
    for key in keys {
        let value: &RawValue = if json.starts_with('[') {
            let (items, index): (Vec<&RawValue>, isize) = (serde_json::from_str(json).ok()?, key.parse().ok()?);
            items
                .get(usize::try_from(index).ok().or(items.len().checked_add_signed(index))?)
                .copied()?
        } else {
            serde_json::from_str::<HashMap<String, _>>(json).ok()?.remove(key)?
        };
        json = value.get();
    }
    match serde_json::from_str::<&RawValue>(json).ok()?.get() {
        "null" => None,
        text if text.starts_with('"') => serde_json::from_str(text).ok(),
        other => Some(other.to_owned()),
    }
}
