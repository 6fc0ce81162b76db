//! `CAST(value AS type)`. A value that cannot be converted becomes NULL.

use super::{ExprNumber, ExprValue};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CastType {
    Number,
    Text,
    Boolean,
}

impl CastType {
    /// Also accepts the common SQL type names. There is no integer type, because rounding differs between databases.
    pub fn from_name(name: &str) -> Option<Self> {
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

    pub fn convert(self, value: ExprValue<'_>) -> ExprValue<'_> {
        match (self, value) {
            (_, ExprValue::Null | ExprValue::Json(_)) => ExprValue::Null,
            (Self::Number, ExprValue::Number(number)) => ExprValue::Number(number),
            (Self::Number, ExprValue::Bool(is)) => ExprValue::Number(ExprNumber::Integer(i128::from(is))),
            (Self::Number, ExprValue::Text(text) | ExprValue::Version(text)) => {
                ExprNumber::parse(text.trim()).map_or(ExprValue::Null, ExprValue::Number)
            }
            (Self::Text, ExprValue::Text(text) | ExprValue::Version(text)) => ExprValue::Text(text),
            (Self::Text, ExprValue::Number(number)) => ExprValue::Text(number.canonical_text().into()),
            (Self::Text, ExprValue::Bool(is)) => ExprValue::Text(is.to_string().into()),
            (Self::Boolean, ExprValue::Bool(is)) => ExprValue::Bool(is),
            (Self::Boolean, ExprValue::Number(number)) => ExprValue::Bool(number.to_f64() != 0.0),
            (Self::Boolean, ExprValue::Text(text) | ExprValue::Version(text)) => {
                match text.trim().to_ascii_lowercase().as_str() {
                    "true" | "yes" | "on" | "1" => ExprValue::Bool(true),
                    "false" | "no" | "off" | "0" => ExprValue::Bool(false),
                    _ => ExprValue::Null,
                }
            }
        }
    }
}
