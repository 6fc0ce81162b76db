//! Response fields that have both a standard name and a former name (docs/reference/aliases.md).
//!
//! A node sends both names. Older nodes send only the former one, so deserialization accepts either and fills both.

use serde_json::{Map, Value};

/// Implements `Serialize` and `Deserialize` for a struct that derives them with `#[serde(remote = "Self")]`. Each pair
/// is `standard_name = former_name`.
macro_rules! field_aliases {
    ($view:ident: $($name:ident = $former:ident),+) => {
        impl serde::Serialize for $view {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                // This is the derived inherent function, not the trait method.
                $view::serialize(self, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $view {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let mut fields: serde_json::Map<String, serde_json::Value> =
                    serde::Deserialize::deserialize(deserializer)?;
                $($crate::alias::fill_both(&mut fields, stringify!($name), stringify!($former));)+
                $view::deserialize(serde_json::Value::Object(fields)).map_err(serde::de::Error::custom)
            }
        }
    };
}

pub(crate) use field_aliases;

/// If only one of the two fields is present, copies its value to the other.
pub(crate) fn fill_both(fields: &mut Map<String, Value>, name: &str, former: &str) {
    if let Some(value) = fields.get(name).or_else(|| fields.get(former)).cloned() {
        fields.entry(name).or_insert_with(|| value.clone());
        fields.entry(former).or_insert(value);
    }
}
