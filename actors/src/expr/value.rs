//! Runtime values of expressions, and their comparison.

use std::borrow::Cow;
use std::cmp::Ordering;

use serde_json::Value as Json;

use super::version::ReleaseVersion;
use super::{ComparisonOp, ExprNumber, Literal};

#[derive(Clone, Debug)]
pub enum ExprValue<'a> {
    /// A missing or unknown value.
    Null,
    Bool(bool),
    Number(ExprNumber),
    Text(Cow<'a, str>),
    /// Text that is compared as a version.
    Version(Cow<'a, str>),
    /// An object or array. It counts as defined but is not comparable.
    Json(&'a Json),
}

impl<'a> ExprValue<'a> {
    pub fn of_text(text: Option<&'a str>) -> Self {
        text.map_or(Self::Null, |text| Self::Text(text.into()))
    }

    pub fn of_json(json: Option<&'a Json>) -> Self {
        match json {
            None | Some(Json::Null) => Self::Null,
            Some(Json::Bool(is)) => Self::Bool(*is),
            Some(Json::Number(number)) => Self::Number(number.into()),
            Some(Json::String(text)) => Self::Text(text.as_str().into()),
            Some(other) => Self::Json(other),
        }
    }

    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Serializes the value as JSON. Equal values produce the same text.
    pub fn to_json(&self) -> String {
        match self {
            Self::Null => "null".to_owned(),
            Self::Bool(is) => is.to_string(),
            Self::Number(number) => number.canonical_text(),
            Self::Text(text) | Self::Version(text) => Json::from(&**text).to_string(),
            Self::Json(json) => json.to_string(),
        }
    }

    /// Returns `None` if the types differ or either value is NULL. Text compared with a version is parsed as a version.
    pub(super) fn compare(&self, other: &ExprValue<'_>) -> Option<Ordering> {
        match (self, other) {
            (Self::Bool(a), ExprValue::Bool(b)) => Some(a.cmp(b)),
            (Self::Number(a), ExprValue::Number(b)) => Some(a.compare(*b)),
            (Self::Text(a), ExprValue::Text(b)) => Some(a.cmp(b)),
            (Self::Version(a), ExprValue::Version(b) | ExprValue::Text(b)) | (Self::Text(a), ExprValue::Version(b)) => {
                Some(ReleaseVersion::parse(a)?.compare(ReleaseVersion::parse(b)?))
            }
            _ => None,
        }
    }
}

impl Literal {
    pub(super) fn value(&self) -> ExprValue<'_> {
        match self {
            Self::Bool(is) => ExprValue::Bool(*is),
            Self::Number(number) => ExprValue::Number(*number),
            Self::Text(text) => ExprValue::Text(text.into()),
        }
    }
}

impl ComparisonOp {
    pub(super) fn evaluate(self, order: Ordering) -> Option<bool> {
        Some(match self {
            Self::Equal => order.is_eq(),
            Self::NotEqual => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        })
    }
}
