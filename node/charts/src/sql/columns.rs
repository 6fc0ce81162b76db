//! Finds the values of a path in the columns of `telemetry`, whatever their types.

use worker_protocol::field_path::{format_path, push_key};
use worker_protocol::schema::{FieldColumn, FieldKey, FieldType, TableSchema};
use worker_protocol::unstored::UnstoredScope;

use crate::scan::StoredPath;

/// Matches the components for which [`crate::fields::is_part`] holds.
const PART_PATTERN: &str = "^[^:/]*[A-Za-z0-9]$";

pub struct TelemetryColumns {
    pub schema: TableSchema,
    /// Whether rows may name their component only in a property, as those of feature level 2 do.
    pub has_old_rows: bool,
}

/// Expressions on `telemetry t`.
pub struct PathSql {
    pub number: String,
    /// Set if the path can have text.
    pub text: Option<String>,
}

impl TelemetryColumns {
    pub fn paths(&self, with_booleans: bool) -> Vec<StoredPath> {
        let columns = self.schema.columns.iter().map(|column| &column.field);
        let columns = columns.filter(|field| field.is_json() && (with_booleans || field.kind != FieldType::Boolean));
        let unstored = self.schema.unstored.iter();
        let unstored = unstored.filter(|entry| entry.scope == UnstoredScope::Exact(FieldType::Number));
        let all = columns
            .map(|field| &field.path)
            .chain(unstored.map(|entry| &entry.path));
        all.cloned().collect()
    }

    pub fn is_rolled_up(&self, path: &[String]) -> bool {
        // Rollups have only the first items of an array.
        let is_item = path.iter().any(|step| is_in_array(step));
        !self.has_old_rows && !is_item && self.of(path).all(|column| column.rollup_field().is_some())
    }

    pub fn rollup_field(&self, path: &[String]) -> String {
        if path.iter().any(|step| is_subscript(step)) {
            json_path(path)
        } else {
            self.schema.rollup_name(path)
        }
    }

    /// `None` if no message has the path.
    pub fn path_sql(&self, path: &[String]) -> Option<PathSql> {
        let column = |kind| {
            let column = self.of(path).find(|column| column.field.kind == kind);
            column.map(|column| format!("t.{}", quoted_name(&column.name)))
        };
        let number = column(FieldType::Number);
        let text = if number.is_none() && self.lacks_column(path) {
            Some(self.payload_text(path))
        } else {
            column(FieldType::Text)
        };
        let flag = column(FieldType::Boolean).map(|flag| format!("CAST(CAST({flag} AS int) AS double)"));
        let sources = Vec::from_iter([number, flag, text.as_deref().map(parsed)].into_iter().flatten());
        let number = coalesce(&sources)?;
        Some(PathSql { number, text })
    }

    pub fn component_sql(&self) -> Option<String> {
        let column = self.schema.component_column();
        let mut sources = Vec::from_iter(column.map(|column| format!("t.{}", quoted_name(&column.name))));
        if self.has_old_rows {
            // Both names contain "sub", and searching a text is much faster than parsing it.
            let [mqtt, amqp] = ["$.sub", "dt-subject"].map(|name| format!("json_get(t.properties, '\"{name}\"')"));
            let may_have = "CAST(t.properties AS text) LIKE '%sub%'";
            sources.push(format!("CASE WHEN {may_have} THEN coalesce({mqtt}, {amqp}) END"));
        }
        coalesce(&sources)
    }

    /// The value of a chart's field, for queries that run elsewhere.
    pub fn field_sql(&self, field: &[String]) -> String {
        let number = |path: &[String]| Some(self.path_sql(path)?.number);
        let mut sources = Vec::from_iter(number(field));
        if let Some(component) = self.component_sql() {
            let mut is_own = format!("{component} IS NULL OR {component} !~ '{PART_PATTERN}'");
            let part = field.first().filter(|_| field.len() > 1).map(|part| literal(part));
            is_own.extend(part.iter().map(|part| format!(" OR {component} = {part}")));
            sources = Vec::from_iter(sources.iter().map(|own| format!("CASE WHEN {is_own} THEN {own} END")));
            let flat = part.and_then(|part| Some((part, number(&field[1..])?)));
            sources.extend(flat.map(|(part, flat)| format!("CASE WHEN {component} = {part} THEN {flat} END")));
        }
        coalesce(&sources).unwrap_or_else(|| parsed(&self.payload_text(field)))
    }

    /// The decoded payload, or else the payload, as text without a byte order mark.
    pub fn document_sql(&self) -> String {
        let decoded = self.schema.columns.iter().find(|it| it.field == FieldKey::decoded());
        let payload = "ltrim(CAST(t.payload AS text), chr(65279))";
        decoded.map_or(payload.to_owned(), |it| {
            format!("coalesce(t.{}, {payload})", quoted_name(&it.name))
        })
    }

    fn of<'a>(&'a self, path: &'a [String]) -> impl Iterator<Item = &'a FieldColumn> {
        self.schema
            .columns
            .iter()
            .filter(move |column| column.field.path == path)
    }

    /// Whether messages may have numbers at a path that has no numeric column. Reading payloads is slow.
    fn lacks_column(&self, path: &[String]) -> bool {
        let field = FieldKey {
            path: path.to_vec(),
            kind: FieldType::Number,
        };
        let is_dropped = self.schema.dropped.iter().any(|column| column.field.path == path);
        let is_unstored = self.schema.unstored.covers(&field) || !field.fits_a_column();
        is_unstored || is_dropped || self.schema.has_overflowed || path.iter().any(|step| is_in_array(step))
    }

    fn payload_text(&self, path: &[String]) -> String {
        let decoded = self.schema.columns.iter().find(|it| it.field == FieldKey::decoded());
        let value = |column: &str| format!("json_get(t.{}, {})", quoted_name(column), literal(&json_path(path)));
        match decoded {
            Some(column) => format!("coalesce({}, {})", value(&column.name), value("payload")),
            None => value("payload"),
        }
    }
}

pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn quoted_name(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The finite number that a text spells.
fn parsed(text: &str) -> String {
    let number = format!("TRY_CAST(trim({text}) AS double)");
    format!("CASE WHEN abs({number}) < CAST('Infinity' AS double) THEN {number} END")
}

fn coalesce(sources: &[String]) -> Option<String> {
    match sources {
        [] => None,
        [only] => Some(only.clone()),
        _ => Some(format!("coalesce({})", sources.join(", "))),
    }
}

fn is_in_array(step: &str) -> bool {
    is_subscript(step) || step.parse::<u32>().is_ok()
}

fn is_subscript(step: &str) -> bool {
    let index = step.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    index.is_some_and(|index| index.parse::<i32>().is_ok())
}

pub fn json_path(path: &[String]) -> String {
    let mut text = format_path(&[]);
    for step in path {
        if is_subscript(step) {
            text.push_str(step);
        } else {
            push_key(&mut text, step);
        }
    }
    text
}
