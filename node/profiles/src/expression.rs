//! Evaluates the expressions of an entry against a publish. The payload is parsed only if an expression reads it.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use actors::device::TwinSection;
use actors::expr::{lookup, Expr, ExprDialect, ExprSubject, ExprValue, FieldPath, NameRoot, NotLoaded, TwinProjection};
use memchr::memmem::Finder;
use serde_json::value::RawValue;
use serde_json::Value as Json;

use crate::pattern::{TopicCaptures, TopicPattern};
use crate::table::suggestion;

/// The names that every expression can use, besides the variables of its topic.
const MESSAGE_NAMES: [&str; 3] = ["body", "topic", "format"];

#[derive(Debug)]
pub struct Expression {
    expr: Expr,
    pub text: String,
}

/// The top-level members of a JSON object that an entry reads; `None` for all.
#[derive(Debug, Default)]
pub struct BodyProjection {
    members: Option<TwinProjection>,
    /// Find the members' names in quotes.
    keys: Vec<Finder<'static>>,
}

/// A publish that matches one of an entry's topics.
pub struct MatchedPublish<'a> {
    pub topic: &'a str,
    pub payload: &'a [u8],
    pub pattern: &'a TopicPattern,
    pub captures: TopicCaptures<'a>,
    pub projection: &'a BodyProjection,
    pub body: OnceCell<Json>,
}

impl Expression {
    /// `variables` are those that all topics of the entry have.
    pub fn parse(text: &str, variables: &[&str], is_condition: bool) -> Result<Self, String> {
        // Only the dialect of rules accepts names that it does not know.
        let parse = if is_condition { Expr::parse } else { Expr::formula };
        let expr = parse(text, ExprDialect::Rule).map_err(|error| match error.reason.split_once("; ") {
            Some((unknown, _)) if unknown.starts_with("unknown event field") => {
                format!("{unknown}; a field of the payload starts with `body.`").replace("event ", "")
            }
            _ if text.contains('{') => format!("{error}; write an expression without braces, such as body.id"),
            _ => error.to_string(),
        })?;
        if expr.has_aggregates() {
            return Err("a profile cannot use aggregate functions".to_owned());
        }
        let known = [&MESSAGE_NAMES[..], variables].concat();
        for name in expr.names().iter().filter(|name| name.body_path().is_none()) {
            if !word_of(name).is_some_and(|word| known.contains(&word)) {
                let name = name.to_string();
                return Err(format!("unknown name `{name}`; {}", suggestion(&name, &known)));
            }
        }
        let text = text.to_owned();
        Ok(Self { expr, text })
    }

    pub fn value<'a>(&'a self, publish: &'a MatchedPublish<'_>) -> ExprValue<'a> {
        self.expr.value(publish).unwrap_or(ExprValue::Null)
    }

    /// The value as JSON. A member of the payload keeps its text, because a parsed number can lose digits.
    pub fn json_value(&self, publish: &MatchedPublish<'_>) -> String {
        let written = self.as_written(publish).map(str::to_owned);
        written.unwrap_or_else(|| self.value(publish).to_json())
    }

    /// The text of the value, if it is a member of the payload.
    pub fn as_written<'a>(&self, publish: &MatchedPublish<'a>) -> Option<&'a str> {
        let path = self.expr.unit_source().and_then(FieldPath::body_path);
        let steps = path.filter(|steps| !steps.is_empty())?;
        let mut json = std::str::from_utf8(trimmed(publish.payload)).ok()?;
        for step in steps {
            let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
            json = members.get(step).copied()?.get();
        }
        Some(json)
    }

    /// The value if it is a number or text that is not empty.
    pub fn text_value(&self, publish: &MatchedPublish<'_>) -> Option<String> {
        match self.value(publish) {
            ExprValue::Text(text) if !text.is_empty() => Some(text.into_owned()),
            number @ ExprValue::Number(_) => Some(number.to_json()),
            _ => None,
        }
    }
}

impl BodyProjection {
    pub fn of<'a>(expressions: impl Iterator<Item = &'a Expression>) -> Self {
        let names: Vec<FieldPath> = expressions.flat_map(|one| one.expr.names()).collect();
        // The projection of a twin section reads any JSON object.
        let member = |steps: &[String]| {
            (!steps.is_empty()).then(|| FieldPath {
                root: NameRoot::Reported,
                steps: steps.to_vec(),
            })
        };
        let members: Option<Vec<_>> = names.iter().filter_map(FieldPath::body_path).map(member).collect();
        let keys = members
            .iter()
            .flatten()
            .map(|member| format!("\"{}\"", member.steps[0]));
        Self {
            keys: keys.map(|key| Finder::new(&key).into_owned()).collect(),
            members: members.map(|members| TwinProjection::from_names(None, &members)),
        }
    }

    /// `false` if the object certainly has none of the members. Searching costs much less than parsing.
    fn may_be_in(&self, object: &[u8]) -> bool {
        // A key may be written with escapes.
        self.keys.iter().any(|key| key.find(object).is_some()) || memchr::memchr(b'\\', object).is_some()
    }
}

impl<'a> MatchedPublish<'a> {
    pub fn variable(&self, name: &str) -> Option<&'a str> {
        self.pattern.value(&self.captures, name)
    }

    pub fn variables(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.pattern.variables().iter().map(String::as_str).zip(self.captures)
    }

    fn parse_body(&self) -> Json {
        match (&self.projection.members, trimmed(self.payload)) {
            (Some(_), object @ [b'{', ..]) if !self.projection.may_be_in(object) => Json::Null,
            (Some(members), object @ [b'{', ..]) => members.read(TwinSection::Reported, object).unwrap_or_default(),
            _ => parse_payload(self.payload),
        }
    }
}

impl ExprSubject for MatchedPublish<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        if let Some(steps) = name.body_path() {
            let body = self.body.get_or_init(|| self.parse_body());
            return Ok(ExprValue::of_json(lookup(body, steps)));
        }
        let word = word_of(name).unwrap_or_default();
        let of_message = || match (word, trimmed(self.payload)) {
            ("topic", _) => self.topic,
            (_, []) => "empty",
            (_, [b'{' | b'[', ..]) => "json",
            _ => "text",
        };
        Ok(ExprValue::of_text(Some(self.variable(word).unwrap_or_else(of_message))))
    }
}

/// The payload as JSON, or else as text. Null if it is empty or binary.
pub fn parse_payload(payload: &[u8]) -> Json {
    let as_text = |bytes: &[u8]| std::str::from_utf8(bytes).map_or(Json::Null, Json::from);
    match trimmed(payload) {
        [] => Json::Null,
        bytes => serde_json::from_slice(bytes).unwrap_or_else(|_| as_text(bytes)),
    }
}

/// Without a byte order mark, white space, and the NUL that C firmware sends after a string.
pub fn trimmed(payload: &[u8]) -> &[u8] {
    let payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    payload.strip_suffix(b"\0").unwrap_or(payload).trim_ascii()
}

/// The name if it is one word, whatever that word means in a rule.
fn word_of(name: &FieldPath) -> Option<&str> {
    match (name.root, name.steps.as_slice()) {
        (NameRoot::Event | NameRoot::Let, [word]) => Some(word.as_str()),
        (root, []) => Some(root.text()),
        _ => None,
    }
}
