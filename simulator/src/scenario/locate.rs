//! Maps keys of a TOML document to lines, and text offsets to keys. Keys are written as `fleet[1].count`.

use std::collections::{BTreeSet, HashMap};

use toml_edit::{Document, DocumentMut, Item, Table, Value};

use super::shape::ERRORS_MAX;
use super::FileValidationError;

/// Larger than any valid number in a scenario.
const NUMBER_MAX: f64 = 1e15;

pub struct TomlLocator<'a> {
    text: &'a str,
    entries: Vec<TomlKeyLocation>,
    /// Indexes into `entries`.
    by_path: HashMap<String, usize>,
}

/// One key of the document, with the byte range of the key and its value.
struct TomlKeyLocation {
    path: String,
    start: usize,
    end: usize,
}

impl<'a> TomlLocator<'a> {
    pub fn new(text: &'a str) -> Self {
        let mut entries = Vec::new();
        if let Ok(document) = Document::parse(text) {
            table(document.as_table(), "", &mut entries);
        }
        let mut by_path = HashMap::with_capacity(entries.len());
        for (at, entry) in entries.iter().enumerate() {
            by_path.entry(entry.path.clone()).or_insert(at);
        }
        Self { text, entries, by_path }
    }

    /// Returns the line of the key or of its nearest existing ancestor; 1 if there is none.
    pub fn line(&self, path: &str) -> usize {
        let mut current = path;
        loop {
            if let Some(at) = self.by_path.get(current) {
                return line_of(self.text, self.entries[*at].start);
            }
            match current.rfind(['.', '[']) {
                Some(at) => current = &current[..at],
                None => return 1,
            }
        }
    }

    /// Attaches line numbers to errors and sorts them by line. Only the first error of each key is kept.
    pub fn problems(&self, found: Vec<(String, String)>) -> Vec<FileValidationError> {
        let mut seen = BTreeSet::new();
        let found = found.into_iter().filter(|(key, _)| seen.insert(key.clone()));
        let mut problems: Vec<FileValidationError> = found
            .take(ERRORS_MAX)
            .map(|(key, reason)| FileValidationError {
                line: self.line(&key),
                key,
                reason,
            })
            .collect();
        problems.sort_by_key(|problem| problem.line);
        problems
    }

    /// Returns the innermost key whose text contains `offset`.
    pub fn key_at(&self, offset: usize) -> Option<String> {
        let containing = self
            .entries
            .iter()
            .filter(|entry| (entry.start..=entry.end).contains(&offset));
        let innermost = containing.max_by_key(|entry| entry.path.len());
        innermost.map(|entry| entry.path.clone())
    }

    /// Returns the direct child keys of `path`.
    pub fn children(&self, path: &str) -> Vec<String> {
        let inside = |entry: &TomlKeyLocation| {
            let name = entry.path.strip_prefix(path)?.strip_prefix('.')?;
            (!name.contains(['.', '['])).then(|| entry.path.clone())
        };
        self.entries.iter().filter_map(inside).collect()
    }

    /// Returns errors for numbers that are not finite or exceed every limit.
    pub fn implausible_numbers(&self) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for entry in self.entries.iter().filter(|entry| entry.path != "seed") {
            let text = &self.text[entry.start..entry.end];
            let value = text.split_once('=').map_or(text, |(_, value)| value).trim();
            let number = value.replace('_', "").parse::<f64>();
            if number.is_ok_and(|number| !number.is_finite() || number.abs() > NUMBER_MAX) {
                found.push((
                    entry.path.clone(),
                    format!("is {value}, but numbers must be finite and at most {NUMBER_MAX:e}"),
                ));
            }
        }
        found
    }
}

fn join(path: &str, key: &str) -> String {
    match path {
        "" => key.to_owned(),
        _ => format!("{path}.{key}"),
    }
}

fn table(table: &Table, path: &str, found: &mut Vec<TomlKeyLocation>) {
    for (key, item) in table.iter() {
        let path = join(path, key);
        let key_span = table.key(key).and_then(|key| key.span());
        let spans = [key_span, item.span()];
        push(&path, &spans, found);
        match item {
            Item::Table(below) => self::table(below, &path, found),
            Item::ArrayOfTables(rows) => {
                for (at, row) in rows.iter().enumerate() {
                    let path = format!("{path}[{at}]");
                    push(&path, &[row.span()], found);
                    self::table(row, &path, found);
                }
            }
            Item::Value(below) => value(below, &path, found),
            Item::None => {}
        }
    }
}

fn value(value: &Value, path: &str, found: &mut Vec<TomlKeyLocation>) {
    match value {
        Value::InlineTable(below) => {
            for (key, item) in below.iter() {
                let path = join(path, key);
                let key_span = below.key(key).and_then(|key| key.span());
                push(&path, &[key_span, item.span()], found);
                self::value(item, &path, found);
            }
        }
        Value::Array(items) => {
            for (at, item) in items.iter().enumerate() {
                let path = format!("{path}[{at}]");
                push(&path, &[item.span()], found);
                self::value(item, &path, found);
            }
        }
        _ => {}
    }
}

fn push(path: &str, spans: &[Option<std::ops::Range<usize>>], found: &mut Vec<TomlKeyLocation>) {
    let known = || spans.iter().flatten();
    let (Some(start), Some(end)) = (known().map(|s| s.start).min(), known().map(|s| s.end).max()) else {
        return;
    };
    found.push(TomlKeyLocation {
        path: path.to_owned(),
        start,
        end,
    });
}

/// Finds the key at `offset` in text that does not parse, using the table header and the text before `=`.
pub fn key_by_text(text: &str, offset: usize) -> Option<String> {
    let (mut head, mut rows) = (String::new(), Vec::<(String, usize)>::new());
    let line = line_of(text, offset);
    for (at, text) in text.lines().enumerate().take(line) {
        let text = text.trim();
        if let Some(name) = text.strip_prefix("[[").and_then(|rest| rest.split_once("]]")) {
            let name = numbered(name.0.trim(), &rows);
            let count = rows.iter().filter(|(known, _)| *known == name).count();
            rows.push((name.clone(), count));
            head = format!("{name}[{count}].");
        } else if let Some(name) = text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            head = numbered(name.0.trim(), &rows) + ".";
        } else if at + 1 == line {
            let (key, _) = text.split_once('=')?;
            return Some(head + key.trim());
        }
    }
    None
}

/// Adds array indexes to a table name: `fleet.credentials` under the second `[[fleet]]` is `fleet[1].credentials`.
fn numbered(name: &str, rows: &[(String, usize)]) -> String {
    let last = rows.iter().rev().find(|(known, _)| {
        let rest = name.strip_prefix(known.as_str());
        rest.is_some_and(|rest| rest.starts_with('.'))
    });
    match last {
        Some((known, count)) => format!("{known}[{count}]{}", &name[known.len()..]),
        None => name.to_owned(),
    }
}

/// Returns the text with a key removed; `None` if the key does not exist.
pub fn without_key(text: &str, path: &str) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let (parent, key) = path.rsplit_once('.').unwrap_or(("", path));
    let mut item = document.as_item_mut();
    for part in parent.split('.').filter(|part| !part.is_empty()) {
        let (name, index) = match part.split_once('[') {
            Some((name, index)) => (name, index.trim_end_matches(']').parse::<usize>().ok()),
            None => (part, None),
        };
        item = item.get_mut(name)?;
        if let Some(index) = index {
            item = item.get_mut(index)?;
        }
    }
    item.as_table_like_mut()?.remove(key)?;
    Some(document.to_string())
}

pub fn line_of(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"x\"\n\n[run]\nthreads = 2\n\n[[fleet]]\nname = \"a\"\n[[fleet]]\nname = \"b\"\n\
         protocols = { mqtt5 = 1 }\n";

    #[test]
    fn maps_keys_to_lines() {
        let locator = TomlLocator::new(TEXT);
        for (key, line) in [
            ("name", 1),
            ("run.threads", 4),
            ("run.nothing", 3),
            ("fleet[0].name", 7),
            ("fleet[1].name", 9),
            ("fleet[1].protocols.mqtt5", 10),
            ("absent", 1),
        ] {
            assert_eq!(locator.line(key), line, "{key}");
        }
    }

    #[test]
    fn finds_keys_in_unparsable_text() {
        let text = format!("{TEXT}[fleet.replay]\nspeed = 99999999999999999999\n[[phase]]\nduration = \n");
        let at = |needle: &str| key_by_text(&text, text.find(needle).unwrap());
        assert_eq!(at("9999").as_deref(), Some("fleet[1].replay.speed"));
        assert_eq!(at("duration").as_deref(), Some("phase[0].duration"));
        assert_eq!(at("\"x\"").as_deref(), Some("name"));
        assert_eq!(at("[[phase]]"), None);
    }

    #[test]
    fn maps_offsets_to_keys() {
        let locator = TomlLocator::new(TEXT);
        let at = |needle: &str| locator.key_at(TEXT.find(needle).unwrap());
        assert_eq!(at("2\n").as_deref(), Some("run.threads"));
        assert_eq!(at("\"b\"").as_deref(), Some("fleet[1].name"));
    }
}
