//! Checks values that are reported as a whole: primitives, enum values and GeoJSON geometries.

use serde_json::Value;

use crate::schema::{LinkedElement, PrimitiveSchema, SchemaShape};
use crate::syntax::{excerpt, is_date, is_date_time, is_duration, is_time};

const LISTED_ENUM_VALUES_MAX: usize = 10;

/// Returns a number without a fractional part, including one that is written as `5.0`. Saturates on overflow.
pub(crate) fn as_integer(value: &Value) -> Option<i128> {
    let number = value.as_number()?;
    number.as_i128().or_else(|| {
        number
            .as_f64()
            .filter(|number| number.fract() == 0.0)
            .map(|number| number as i128)
    })
}

/// Whether the value is within the range of `element`; `None` if it has another type.
pub(super) fn is_in_range(element: &LinkedElement, value: &Value) -> Option<bool> {
    match &*element.shape {
        SchemaShape::Primitive(_, primitive) => {
            let fits_type = match primitive {
                PrimitiveSchema::Boolean => value.is_boolean().then_some(true)?,
                PrimitiveSchema::String => value.is_string().then_some(true)?,
                PrimitiveSchema::Date => is_date(value.as_str()?).then_some(true)?,
                PrimitiveSchema::DateTime => is_date_time(value.as_str()?).then_some(true)?,
                PrimitiveSchema::Time => is_time(value.as_str()?).then_some(true)?,
                PrimitiveSchema::Duration => is_duration(value.as_str()?).then_some(true)?,
                PrimitiveSchema::Double => value.as_f64()?.is_finite(),
                PrimitiveSchema::Float => (value.as_f64()? as f32).is_finite(),
                PrimitiveSchema::Integer => i32::try_from(as_integer(value)?).is_ok(),
                PrimitiveSchema::Long => i64::try_from(as_integer(value)?).is_ok(),
            };
            Some(
                fits_type
                    && value
                        .as_f64()
                        .is_none_or(|number| element.attributes.range().contains(&number)),
            )
        }
        SchemaShape::Enum {
            is_integer,
            values,
            by_value,
        } => {
            let key = if *is_integer {
                (i64::try_from(as_integer(value)?).ok(), None)
            } else {
                (None, Some(value.as_str()?))
            };
            Some(
                by_value
                    .binary_search_by_key(&key, |index| values[*index].enum_key())
                    .is_ok(),
            )
        }
        _ => None,
    }
}

/// Whether `value` consists of nested arrays of numbers with at least the given lengths.
pub(super) fn are_coordinates(value: &Value, lengths: &[usize]) -> bool {
    let Some((length, inner)) = lengths.split_first() else {
        return value.is_number();
    };
    value
        .as_array()
        .is_some_and(|items| items.len() >= *length && items.iter().all(|item| are_coordinates(item, inner)))
}

/// Describes the values that `element` accepts.
pub(super) fn expectation(element: &LinkedElement) -> String {
    let attributes = &element.attributes;
    match &*element.shape {
        shape if attributes.minimum.or(attributes.maximum).is_some() => {
            format!("{} ({})", shape.name(), attributes.describe_range())
        }
        SchemaShape::Primitive(name, primitive) => match primitive {
            PrimitiveSchema::Date => "a date such as 2030-01-31",
            PrimitiveSchema::DateTime => "a dateTime such as 2030-01-31T12:00:00Z",
            PrimitiveSchema::Time => "a time such as 12:00:00Z",
            PrimitiveSchema::Duration => "a duration such as PT30S",
            _ => name,
        }
        .to_owned(),
        SchemaShape::Enum { values, .. } => {
            let listed = values.iter().take(LISTED_ENUM_VALUES_MAX);
            let listed: Vec<_> = listed
                .map(|value| excerpt(&value.attributes.enum_value.to_string()))
                .collect();
            let rest = if values.len() > listed.len() { ", …" } else { "" };
            format!("one of [{}{rest}]", listed.join(", "))
        }
        SchemaShape::Geometry(_, geo_json_type, _) => format!("a GeoJSON {geo_json_type}"),
        SchemaShape::Object("geopoint", _) => "a geopoint with lat and lon".to_owned(),
        SchemaShape::Object("vector", _) => "a vector with x, y and z".to_owned(),
        SchemaShape::Object(..) | SchemaShape::Map(_) | SchemaShape::Interface(_) => "an object".to_owned(),
        SchemaShape::Array(_) => "an array".to_owned(),
        SchemaShape::Command { .. } | SchemaShape::Empty => "no payload".to_owned(),
    }
}

pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) if as_integer(value).is_none() => "a fractional number",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}
