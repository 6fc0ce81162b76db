//! Reads the tables of a profile file, with errors that name the line and the key.

use std::fmt;
use std::ops::Range;

use actors::wire::text::quoted;
use toml_edit::{Item, TableLike, TomlError, Value};

/// Maximum number of items in a list, such as the alternatives of `topic`.
const LIST_ITEMS_MAX: usize = 8;

/// Why a profile is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ProfileError {
    /// From 1.
    pub line: usize,
    /// With its table, as in `publish.to`. Empty if the error concerns no key.
    pub key: String,
    pub reason: String,
}

impl fmt::Display for ProfileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key.as_str() {
            "" => write!(f, "line {}: {}", self.line, self.reason),
            key => write!(f, "line {}: {key}: {}", self.line, self.reason),
        }
    }
}

impl ProfileError {
    pub(crate) fn of_file(line: usize, reason: String) -> Self {
        let key = String::new();
        Self { line, key, reason }
    }

    pub(crate) fn of_syntax(source: &str, error: &TomlError) -> Self {
        let line = line_of(source, error.span()).unwrap_or(1);
        let text = source.lines().nth(line - 1).unwrap_or_default();
        let key = text.split_once('=').map_or("", |(key, _)| key.trim());
        let is_key = key.len() <= 64 && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let hint = if text.contains(['“', '”', '‘', '’']) {
            "; replace the typographic quotes with \""
        } else {
            ""
        };
        Self {
            line,
            key: if is_key { key.to_owned() } else { String::new() },
            reason: format!("invalid TOML: {}{hint}", error.message().trim().replace('\n', "; ")),
        }
    }
}

#[derive(Clone)]
pub struct ProfileTable<'a> {
    source: &'a str,
    table: &'a dyn TableLike,
    /// Its name followed by a dot; empty at the top level.
    prefix: String,
    pub line: usize,
}

impl<'a> ProfileTable<'a> {
    pub fn root(source: &'a str, table: &'a dyn TableLike) -> Self {
        Self {
            source,
            table,
            prefix: String::new(),
            line: 1,
        }
    }

    /// An error at the line of the key, or of the table if the key is absent.
    pub fn error(&self, key: &str, reason: impl Into<String>) -> ProfileError {
        let shown: String = key.chars().take(64).flat_map(char::escape_debug).collect();
        ProfileError {
            line: self.line_of_key(key),
            key: format!("{}{shown}", self.prefix),
            reason: reason.into(),
        }
    }

    pub fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Rejects other keys. `elsewhere` are the keys of the top level, which TOML assigns to a table that precedes them.
    pub fn allow_only(&self, known: &[&str], elsewhere: &[&str]) -> Result<(), ProfileError> {
        match self.table.iter().find(|(key, _)| !known.contains(key)) {
            Some((key, _)) if elsewhere.contains(&key) => {
                Err(self.error(key, "this key must be at the top of the file, before the first table"))
            }
            Some((key, _)) => Err(self.error(key, format!("unknown key; {}", suggestion(key, known)))),
            None => Ok(()),
        }
    }

    pub fn text(&self, key: &str) -> Result<Option<&'a str>, ProfileError> {
        let as_text = |item: &'a Item| item.as_str().ok_or_else(|| self.error(key, "must be text in quotes"));
        self.table.get(key).map(as_text).transpose()
    }

    pub fn integer(&self, key: &str) -> Option<i64> {
        self.table.get(key)?.as_integer()
    }

    /// One text or a list of texts. Empty if the key is absent.
    pub fn texts(&self, key: &str) -> Result<Vec<&'a str>, ProfileError> {
        let Some(list) = self.table.get(key).and_then(Item::as_array) else {
            return self.text(key).map(Vec::from_iter);
        };
        let texts: Option<Vec<_>> = list.iter().map(Value::as_str).collect();
        texts
            .filter(|texts| (1..=LIST_ITEMS_MAX).contains(&texts.len()))
            .ok_or_else(|| self.error(key, format!("must be text, or a list of 1 to {LIST_ITEMS_MAX} texts")))
    }

    pub fn choice<T: Copy>(&self, key: &str, choices: &[(&str, T)]) -> Result<Option<T>, ProfileError> {
        let Some(text) = self.text(key)? else {
            return Ok(None);
        };
        if let Some((_, value)) = choices.iter().find(|(name, _)| *name == text) {
            return Ok(Some(*value));
        }
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        let reason = format!("unknown value {}; {}", quoted(text), suggestion(text, &names));
        Err(self.error(key, reason))
    }

    pub fn table(&self, key: &str) -> Result<Option<Self>, ProfileError> {
        match self.table.get(key).map(Item::as_table_like) {
            Some(Some(table)) => Ok(Some(self.nested(key, table, None))),
            Some(None) => Err(self.error(key, format!("must be one table; write [{}{key}]", self.prefix))),
            None => Ok(None),
        }
    }

    pub fn tables(&self, key: &str) -> Result<Vec<Self>, ProfileError> {
        let inline = |value: &'a Value| Some(self.nested(key, value.as_inline_table()?, value.span()));
        let tables = match self.table.get(key) {
            Some(Item::ArrayOfTables(all)) => Some(all.iter().map(|one| self.nested(key, one, one.span())).collect()),
            Some(Item::Value(Value::Array(all))) => all.iter().map(inline).collect(),
            Some(_) => None,
            None => Some(Vec::new()),
        };
        tables.ok_or_else(|| self.error(key, format!("must be a list of tables; write [[{key}]]")))
    }

    fn nested(&self, key: &str, table: &'a dyn TableLike, span: Option<Range<usize>>) -> Self {
        Self {
            source: self.source,
            table,
            prefix: format!("{}{key}.", self.prefix),
            line: line_of(self.source, span).unwrap_or_else(|| self.line_of_key(key)),
        }
    }

    fn line_of_key(&self, key: &str) -> usize {
        let span = self.table.get_key_value(key).and_then(|(key, _)| key.span());
        line_of(self.source, span).unwrap_or(self.line)
    }
}

/// Names the closest of the known words, or else all of them.
pub fn suggestion(word: &str, known: &[&str]) -> String {
    let word: String = word.to_lowercase().chars().take(64).collect();
    let distances = known.iter().map(|name| (strsim::osa_distance(&word, name), *name));
    match distances.min() {
        Some((edits, name)) if edits <= 2 && edits < name.len() => format!("did you mean `{name}`?"),
        _ => format!("expected one of: {}", known.join(", ")),
    }
}

fn line_of(source: &str, span: Option<Range<usize>>) -> Option<usize> {
    let before = source.bytes().take(span?.start);
    Some(1 + before.filter(|byte| *byte == b'\n').count())
}
