//! The closed list of functions. What is given NULL, or another type than it takes, comes to NULL.

use serde_json::Value as Json;

use super::cast::CastType;
use super::names::{near, shown, Kind};
use super::version::Version;
use super::{Aggregate, Literal, Node, Number, Subject, Unread, Value, Words};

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
    /// Has a syntax of its own.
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

/// Azure's words for some of them.
const AZURE: [(&str, Function); 3] = [
    ("startswith", StartsWith),
    ("endswith", EndsWith),
    ("is_string", IsText),
];

impl Function {
    /// # Errors
    /// Says which one may be meant.
    pub fn named(name: &str, words: Words) -> Result<Self, String> {
        let lower = name.to_ascii_lowercase();
        let found = |list: &[(&str, Self)]| list.iter().find(|(known, _)| *known == lower).map(|(_, is)| *is);
        let azure = found(&AZURE);
        if let Some(function) = found(&ALL).or(azure.filter(|_| words == Words::Azure)) {
            return Ok(function);
        }
        let mut known = ALL.map(|(name, _)| name).to_vec();
        known.push("cast");
        if words == Words::Rule {
            known.extend(Aggregate::names());
        }
        let meant = azure.map(Self::name).or_else(|| near(&lower, &known));
        let hint = meant.map_or_else(
            || format!("there are {}", known.join(", ")),
            |meant| format!("did you mean `{meant}`?"),
        );
        Err(format!("`{}` is no function that is known; {hint}", shown(name)))
    }

    pub fn name(self) -> &'static str {
        ALL.iter().find(|(_, is)| *is == self).map_or("", |(name, _)| name)
    }

    pub fn kind(self) -> Kind {
        match self {
            Lower | Upper | Cast(CastType::Text) => Kind::Text,
            Length | Abs | Cast(CastType::Number) => Kind::Number,
            Cast(CastType::Boolean) => Kind::Bool,
            Coalesce => Kind::Unknown,
            ToVersion => Kind::Version,
            StartsWith | EndsWith | Contains | IsDefined | IsText | IsNumber | IsBool | IsObject | IsArray => {
                Kind::Bool
            }
        }
    }

    /// Whether it comes to NULL where one of those that it is given does.
    pub fn is_strict(self) -> bool {
        match self {
            Lower | Upper | Length | StartsWith | EndsWith | Contains | ToVersion | Abs | Cast(_) => true,
            Coalesce | IsDefined | IsText | IsNumber | IsBool | IsObject | IsArray => false,
        }
    }

    /// How many it takes, as a range.
    pub fn takes(self) -> (usize, usize) {
        match self {
            StartsWith | EndsWith | Contains => (2, 2),
            Coalesce => (2, usize::MAX),
            _ => (1, 1),
        }
    }

    /// # Errors
    /// Says why what is given can only come to NULL.
    pub fn check(self, given: &[Node]) -> Result<(), String> {
        match (self, given) {
            (ToVersion, [Node::Literal(Literal::Text(text))]) if Version::read(text).is_none() => Err(format!(
                "'{}' is no version; one is written as 2.4.1 or 2.5-rc.1",
                shown(text)
            )),
            (ToVersion, [Node::Literal(Literal::Number(number))]) => {
                Err(format!("a version is given as text: version('{number}')"))
            }
            (Abs, [Node::Literal(Literal::Text(_) | Literal::Bool(_))]) => Err("abs takes a number".to_owned()),
            _ => Ok(()),
        }
    }

    pub(super) fn call<'a>(self, given: &'a [Node], subject: &'a dyn Subject) -> Result<Value<'a>, Unread> {
        if self == Coalesce {
            for node in given {
                match node.value(subject)? {
                    Value::Null => {}
                    value => return Ok(value),
                }
            }
            return Ok(Value::Null);
        }
        let value = |at: usize| given.get(at).map_or(Ok(Value::Null), |node| node.value(subject));
        let first = value(0)?;
        let is = match self {
            Lower | Upper | ToVersion => {
                let Value::Text(text) = first else {
                    return Ok(Value::Null);
                };
                return Ok(match self {
                    Lower => Value::Text(text.to_lowercase().into()),
                    Upper => Value::Text(text.to_uppercase().into()),
                    _ if Version::read(&text).is_some() => Value::Version(text),
                    _ => Value::Null,
                });
            }
            Cast(to) => return Ok(to.convert(first)),
            Abs => {
                return Ok(match first {
                    Value::Number(Number::Whole(whole)) => Value::Number(Number::Whole(whole.abs())),
                    Value::Number(Number::Double(double)) => Value::Number(Number::Double(double.abs())),
                    _ => Value::Null,
                });
            }
            Length => {
                let length = match &first {
                    Value::Text(text) => text.chars().count(),
                    Value::Json(Json::Array(items)) => items.len(),
                    _ => return Ok(Value::Null),
                };
                return Ok(Value::Number(Number::Whole(length as i128)));
            }
            StartsWith => both(&first, &value(1)?, |text, part| text.starts_with(part)),
            EndsWith => both(&first, &value(1)?, |text, part| text.ends_with(part)),
            Contains => match (&first, value(1)?) {
                (_, Value::Null) => None,
                (Value::Json(Json::Array(items)), wanted) => {
                    let mut items = items.iter().map(|item| Value::of_json(Some(item)));
                    Some(items.any(|item| item.compare(&wanted).is_some_and(std::cmp::Ordering::is_eq)))
                }
                (text, part) => both(text, &part, |text, part| text.contains(part)),
            },
            IsDefined => Some(!matches!(first, Value::Null)),
            IsText => Some(matches!(first, Value::Text(_))),
            IsNumber => Some(matches!(first, Value::Number(_))),
            IsBool => Some(matches!(first, Value::Bool(_))),
            IsObject => Some(matches!(first, Value::Json(Json::Object(_)))),
            IsArray => Some(matches!(first, Value::Json(Json::Array(_)))),
            Coalesce => None,
        };
        Ok(is.map_or(Value::Null, Value::Bool))
    }
}

fn both(text: &Value<'_>, part: &Value<'_>, ask: impl FnOnce(&str, &str) -> bool) -> Option<bool> {
    Some(ask(text.text()?, part.text()?))
}
