//! The built-in functions. Unless a function tests for it, a NULL argument or one of the wrong type yields NULL.

use serde_json::Value as Json;

use super::cast::CastType;
use super::names::{closest_match, excerpt, StaticType};
use super::version::ReleaseVersion;
use super::{Aggregate, ExprDialect, ExprNode, ExprNumber, ExprSubject, ExprValue, Literal, NotLoaded};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    Lower,
    Upper,
    Length,
    StartsWith,
    EndsWith,
    Contains,
    Coalesce,
    Version,
    IsDefined,
    IsText,
    IsNumber,
    IsBool,
    IsObject,
    IsArray,
    Abs,
    /// Has its own syntax.
    Cast(CastType),
}

use Function::{
    Abs, Cast, Coalesce, Contains, EndsWith, IsArray, IsBool, IsDefined, IsNumber, IsObject, IsText, Length, Lower,
    StartsWith, Upper, Version as ToVersion,
};

const ALL: [(&str, Function); 15] = [
    ("lower", Lower),
    ("upper", Upper),
    ("length", Length),
    ("starts_with", StartsWith),
    ("ends_with", EndsWith),
    ("contains", Contains),
    ("coalesce", Coalesce),
    ("version", ToVersion),
    ("is_defined", IsDefined),
    ("is_text", IsText),
    ("is_number", IsNumber),
    ("is_bool", IsBool),
    ("is_object", IsObject),
    ("is_array", IsArray),
    ("abs", Abs),
];

/// Azure IoT Hub's names for some of the functions.
const AZURE: [(&str, Function); 3] = [
    ("startswith", StartsWith),
    ("endswith", EndsWith),
    ("is_string", IsText),
];

impl Function {
    pub fn from_name(name: &str, dialect: ExprDialect) -> Result<Self, String> {
        let lower = name.to_ascii_lowercase();
        let found = |list: &[(&str, Self)]| list.iter().find(|(known, _)| *known == lower).map(|(_, is)| *is);
        let azure = found(&AZURE);
        if let Some(function) = found(&ALL).or(azure.filter(|_| dialect == ExprDialect::Azure)) {
            return Ok(function);
        }
        let mut known = ALL.map(|(name, _)| name).to_vec();
        known.push("cast");
        if dialect == ExprDialect::Rule {
            known.extend(Aggregate::names());
            known.push("conforms");
        }
        let suggestion = azure.map(Self::name).or_else(|| closest_match(&lower, &known));
        let hint = suggestion.map_or_else(
            || format!("available functions: {}", known.join(", ")),
            |suggestion| format!("did you mean `{suggestion}`?"),
        );
        Err(format!("unknown function `{}`; {hint}", excerpt(name)))
    }

    pub fn name(self) -> &'static str {
        ALL.iter().find(|(_, is)| *is == self).map_or("", |(name, _)| name)
    }

    pub fn kind(self) -> StaticType {
        match self {
            Lower | Upper | Cast(CastType::Text) => StaticType::Text,
            Length | Abs | Cast(CastType::Number) => StaticType::Number,
            Cast(CastType::Boolean) => StaticType::Bool,
            Coalesce => StaticType::Unknown,
            ToVersion => StaticType::Version,
            StartsWith | EndsWith | Contains | IsDefined | IsText | IsNumber | IsBool | IsObject | IsArray => {
                StaticType::Bool
            }
        }
    }

    /// Whether any NULL argument makes the result NULL.
    pub fn is_strict(self) -> bool {
        match self {
            Lower | Upper | Length | StartsWith | EndsWith | Contains | ToVersion | Abs | Cast(_) => true,
            Coalesce | IsDefined | IsText | IsNumber | IsBool | IsObject | IsArray => false,
        }
    }

    /// The minimum and maximum number of arguments.
    pub fn arity(self) -> (usize, usize) {
        match self {
            StartsWith | EndsWith | Contains => (2, 2),
            Coalesce => (2, usize::MAX),
            _ => (1, 1),
        }
    }

    /// # Errors
    /// Fails if a literal argument would always make the result NULL.
    pub fn check(self, arguments: &[ExprNode]) -> Result<(), String> {
        match (self, arguments) {
            (ToVersion, [ExprNode::Literal(Literal::Text(text))]) if ReleaseVersion::parse(text).is_none() => {
                Err(format!(
                    "invalid version '{}'; use a form such as 2.4.1 or 2.5-rc.1",
                    excerpt(text)
                ))
            }
            (ToVersion, [ExprNode::Literal(Literal::Number(number))]) => {
                Err(format!("a version must be given as text: version('{number}')"))
            }
            (Abs, [ExprNode::Literal(Literal::Text(_) | Literal::Bool(_))]) => Err("abs takes a number".to_owned()),
            _ => Ok(()),
        }
    }

    pub(super) fn call<'a>(
        self,
        arguments: &'a [ExprNode],
        subject: &'a dyn ExprSubject,
    ) -> Result<ExprValue<'a>, NotLoaded> {
        if self == Coalesce {
            for node in arguments {
                match node.value(subject)? {
                    ExprValue::Null => {}
                    value => return Ok(value),
                }
            }
            return Ok(ExprValue::Null);
        }
        let value = |at: usize| {
            arguments
                .get(at)
                .map_or(Ok(ExprValue::Null), |node| node.value(subject))
        };
        let first = value(0)?;
        let is = match self {
            Lower | Upper | ToVersion => {
                let ExprValue::Text(text) = first else {
                    return Ok(ExprValue::Null);
                };
                return Ok(match self {
                    Lower => ExprValue::Text(text.to_lowercase().into()),
                    Upper => ExprValue::Text(text.to_uppercase().into()),
                    _ if ReleaseVersion::parse(&text).is_some() => ExprValue::Version(text),
                    _ => ExprValue::Null,
                });
            }
            Cast(to) => return Ok(to.convert(first)),
            Abs => {
                return Ok(match first {
                    ExprValue::Number(ExprNumber::Integer(integer)) => {
                        ExprValue::Number(ExprNumber::Integer(integer.abs()))
                    }
                    ExprValue::Number(ExprNumber::Double(double)) => {
                        ExprValue::Number(ExprNumber::Double(double.abs()))
                    }
                    _ => ExprValue::Null,
                });
            }
            Length => {
                let length = match &first {
                    ExprValue::Text(text) => text.chars().count(),
                    ExprValue::Json(Json::Array(items)) => items.len(),
                    _ => return Ok(ExprValue::Null),
                };
                return Ok(ExprValue::Number(ExprNumber::Integer(length as i128)));
            }
            StartsWith => test_texts(&first, &value(1)?, |text, part| text.starts_with(part)),
            EndsWith => test_texts(&first, &value(1)?, |text, part| text.ends_with(part)),
            Contains => match (&first, value(1)?) {
                (_, ExprValue::Null) => None,
                (ExprValue::Json(Json::Array(items)), needle) => {
                    let mut items = items.iter().map(|item| ExprValue::of_json(Some(item)));
                    Some(items.any(|item| item.compare(&needle).is_some_and(std::cmp::Ordering::is_eq)))
                }
                (text, part) => test_texts(text, &part, |text, part| text.contains(part)),
            },
            IsDefined => Some(!matches!(first, ExprValue::Null)),
            IsText => Some(matches!(first, ExprValue::Text(_))),
            IsNumber => Some(matches!(first, ExprValue::Number(_))),
            IsBool => Some(matches!(first, ExprValue::Bool(_))),
            IsObject => Some(matches!(first, ExprValue::Json(Json::Object(_)))),
            IsArray => Some(matches!(first, ExprValue::Json(Json::Array(_)))),
            Coalesce => None,
        };
        Ok(is.map_or(ExprValue::Null, ExprValue::Bool))
    }
}

fn test_texts(text: &ExprValue<'_>, part: &ExprValue<'_>, predicate: impl FnOnce(&str, &str) -> bool) -> Option<bool> {
    Some(predicate(text.text()?, part.text()?))
}
