//! `CAST(value AS type)`. A value that cannot be converted becomes NULL.

use super::{Number, Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CastType {
    Number,
    Text,
    Boolean,
}

impl CastType {
    /// Also accepts SQL's usual names. There is no integer type, whose rounding differs between databases.
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "number" | "numeric" | "float" | "double" | "real" => Some(Self::Number),
            "text" | "string" | "varchar" => Some(Self::Text),
            "boolean" | "bool" => Some(Self::Boolean),
            _ => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Number => "number",
            Self::Text => "text",
            Self::Boolean => "boolean",
        }
    }

    pub fn convert(self, value: Value<'_>) -> Value<'_> {
        match (self, value) {
            (_, Value::Null | Value::Json(_)) => Value::Null,
            (Self::Number, Value::Number(number)) => Value::Number(number),
            (Self::Number, Value::Bool(is)) => Value::Number(Number::Whole(i128::from(is))),
            (Self::Number, Value::Text(text) | Value::Version(text)) => {
                Number::read(text.trim()).map_or(Value::Null, Value::Number)
            }
            (Self::Text, Value::Text(text) | Value::Version(text)) => Value::Text(text),
            (Self::Text, Value::Number(number)) => Value::Text(number.in_one_form().into()),
            (Self::Text, Value::Bool(is)) => Value::Text(is.to_string().into()),
            (Self::Boolean, Value::Bool(is)) => Value::Bool(is),
            (Self::Boolean, Value::Number(number)) => Value::Bool(number.double() != 0.0),
            (Self::Boolean, Value::Text(text) | Value::Version(text)) => {
                match text.trim().to_ascii_lowercase().as_str() {
                    "true" | "yes" | "on" | "1" => Value::Bool(true),
                    "false" | "no" | "off" | "0" => Value::Bool(false),
                    _ => Value::Null,
                }
            }
        }
    }
}
