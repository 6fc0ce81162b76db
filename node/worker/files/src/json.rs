//! Extracts the scalar fields of JSON payloads in one pass, without building a tree of values.
//!
//! A payload that is not JSON has no fields. Of duplicate keys, the last value of each type counts.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;
use std::ops::Range;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use worker_protocol::admission::{ColumnAdmission, FieldReport, FieldSource};
use worker_protocol::row::{BorrowedRow, MessageRow};
use worker_protocol::schema::{FieldColumn, FieldKey, FieldType, TableSchema, PATH_BYTES_MAX, PATH_DEPTH_MAX};
use worker_protocol::unstored::{UnstoredField, UnstoredScope};

use crate::conversion;
use crate::shapes::ShapeCache;

/// Bounds the paths of a payload that uses data as keys. Only paths with a column outlast their payload.
const PATHS_MAX: usize = 20_000;
/// In the order of their discriminants.
const TYPES: [FieldType; 3] = [FieldType::Number, FieldType::Boolean, FieldType::Text];
/// Leaves room for the paths of retyped columns.
const _: () = assert!((PATHS_MAX + 1_000) * TYPES.len() <= FieldSlot::MAX as usize);

/// The paths of the pseudo-fields in [`FieldExtractor::paths`].
const DECODED_PATH: usize = 1;
const COMPONENT_PATH: usize = 2;

/// The field to which the node decodes a plain-text payload.
const PLAIN_VALUE: &str = "value";

/// Returns a payload as text without a byte order mark. As in the node's expressions, JSON must be UTF-8.
pub fn parse_payload(payload: &[u8]) -> Option<&str> {
    str::from_utf8(payload.strip_prefix(b"\xef\xbb\xbf").unwrap_or(payload)).ok()
}

/// Identifies a path and a type within one [`FieldExtractor`].
pub(crate) type FieldSlot = u16;

/// The parts of a row that its columns depend on.
#[derive(Clone, Copy, Default)]
pub struct RowContent<'a> {
    pub device: &'a str,
    pub stream: &'a str,
    pub payload: &'a [u8],
    pub decoded: Option<&'a str>,
    pub component: Option<&'a str>,
}

impl<'a> From<&BorrowedRow<'a>> for RowContent<'a> {
    fn from(row: &BorrowedRow<'a>) -> Self {
        Self {
            device: row.device,
            stream: row.stream,
            payload: row.payload,
            decoded: row.decoded,
            component: row.component,
        }
    }
}

impl<'a> From<&'a MessageRow> for RowContent<'a> {
    fn from(row: &'a MessageRow) -> Self {
        Self {
            device: &row.device,
            stream: &row.stream,
            payload: &row.payload,
            decoded: row.decoded.as_deref(),
            component: row.component.as_deref(),
        }
    }
}

impl<'a> RowContent<'a> {
    /// The document that has the row's fields.
    pub fn json(&self) -> &'a [u8] {
        self.decoded.map_or(self.payload, str::as_bytes)
    }
}

pub(crate) enum FieldValue {
    Number(f64),
    Boolean(bool),
    /// A range of the payload followed by [`FieldExtractor::unescaped`].
    Text(Range<usize>),
}

/// Resolves the range of a [`FieldValue::Text`].
pub(crate) fn text_of<'a>(range: &Range<usize>, json: &'a [u8], unescaped: &'a str) -> Option<&'a str> {
    match range.start.checked_sub(json.len()) {
        Some(start) => unescaped.get(start..start + range.len()),
        None => str::from_utf8(&json[range.clone()]).ok(),
    }
}

pub(crate) fn slot_type(slot: FieldSlot) -> FieldType {
    TYPES[usize::from(slot) % TYPES.len()]
}

pub struct FieldExtractor {
    /// A tree whose root is the first entry. A child always follows its parent.
    paths: Vec<PathNode>,
    /// Indexed by [`FieldSlot`].
    usage: Vec<FieldUsage>,
    paths_max: usize,
    /// The path that was looked up last.
    latest_path: usize,
    /// The fields of the latest payload, each once.
    pub(crate) values: Vec<(FieldSlot, FieldValue)>,
    /// The text values that the payload does not contain verbatim. Others are not copied.
    pub(crate) unescaped: String,
    /// Set if new fields can get columns.
    admission: Option<ColumnAdmission>,
    /// What the latest payload has that can get no slot, unless it is already listed.
    skipped: Vec<UnstoredField>,
    conversions: Vec<ColumnConversion>,
    shapes: ShapeCache,
    /// The memory addresses of the latest payload.
    payload: Range<usize>,
}

/// A retyped column. Its slot belongs to a path that no key leads to.
struct ColumnConversion {
    field: FieldKey,
    source_path: usize,
    slot: usize,
}

#[derive(Default)]
struct PathNode {
    key: String,
    parent: usize,
    depth: usize,
    bytes: usize,
    children: HashMap<String, usize>,
    /// The path that last followed this one. Payloads usually repeat their order of keys, which saves hashing them.
    successor: usize,
    /// Whether the path is known to have an array, or members with long paths.
    is_listed: bool,
}

#[derive(Clone, Default)]
struct FieldUsage {
    /// Whether the field has a column, or will get none for any device.
    is_decided: bool,
    /// Counted only by [`FieldExtractor::count`].
    payloads: u64,
    /// The field's latest position in `values`, to detect a duplicate key.
    position: usize,
}

impl FieldExtractor {
    /// Skips the paths that are not in `schema`.
    pub fn for_columns(schema: &TableSchema) -> Self {
        Self {
            paths_max: 0,
            ..Self::unlimited(schema)
        }
    }

    /// Also extracts the new fields whose senders have room for a column.
    pub fn discovering(schema: &TableSchema) -> Self {
        let mut extractor = Self::unlimited(schema);
        extractor.admission = Some(ColumnAdmission::new(schema));
        for column in &schema.dropped {
            if extractor.paths.len() < PATHS_MAX / 2 {
                extractor.decide(&column.field);
            }
        }
        schema.unstored.iter().for_each(|entry| extractor.mark_listed(entry));
        extractor
    }

    /// Extracts all fields, until it knows too many paths.
    pub fn unlimited(schema: &TableSchema) -> Self {
        let mut extractor = Self {
            paths: vec![PathNode::default()],
            usage: vec![FieldUsage::default(); TYPES.len()],
            paths_max: PATHS_MAX,
            latest_path: 0,
            values: Vec::new(),
            unescaped: String::new(),
            admission: None,
            skipped: Vec::new(),
            conversions: Vec::new(),
            shapes: ShapeCache::default(),
            payload: 0..0,
        };
        extractor.add_path(&FieldKey::decoded().path);
        extractor.add_path(&FieldKey::component().path);
        for column in &schema.columns {
            extractor.decide(&column.field);
            if column.converts {
                extractor.add_conversion(&column.field);
            }
        }
        extractor
    }

    /// Replaces `values` with the fields of a row, followed by its pseudo-fields.
    pub fn extract_row(&mut self, row: &RowContent<'_>) {
        let (json, known_paths) = (row.json(), self.paths.len());
        self.extract(json);
        let is_new = |(slot, _): &(FieldSlot, FieldValue)| !self.usage[usize::from(*slot)].is_decided;
        if self.admission.is_some() && (self.values.iter().any(is_new) || !self.skipped.is_empty()) {
            self.admit_fields(row, known_paths);
        }
        if !self.conversions.is_empty() {
            self.convert(json);
        }
        if row.decoded.is_some() {
            self.push_pseudo_field(row, DECODED_PATH, 0..json.len());
        }
        if let Some(component) = row.component {
            let start = json.len() + self.unescaped.len();
            self.unescaped.push_str(component);
            self.push_pseudo_field(row, COMPONENT_PATH, start..start + component.len());
        }
    }

    /// What the rows so far add to the schema. It must be committed before their files.
    pub fn new_fields(&self) -> FieldReport {
        self.admission.as_ref().map(ColumnAdmission::report).unwrap_or_default()
    }

    /// The number of fields in [`Self::new_fields`] that get a column.
    pub(crate) fn admitted_fields(&self) -> usize {
        self.admission.as_ref().map_or(0, ColumnAdmission::admitted_fields)
    }

    /// Counts the fields of a payload for [`Self::counts`].
    pub fn count(&mut self, payload: &[u8]) {
        self.extract(payload);
        for (slot, _) in &self.values {
            self.usage[usize::from(*slot)].payloads += 1;
        }
    }

    pub fn counts(&self) -> impl Iterator<Item = (FieldKey, u64)> + '_ {
        let counted = self.usage.iter().enumerate().filter(|(_, usage)| usage.payloads > 0);
        counted.map(|(slot, usage)| (self.field(slot), usage.payloads))
    }

    /// Maps each slot to the position of its column in `schema`.
    pub(crate) fn positions(&self, schema: &TableSchema) -> Vec<Option<usize>> {
        let mut positions = vec![None; self.usage.len()];
        for (position, column) in schema.columns.iter().enumerate() {
            if let Some(slot) = self.slot_of(column) {
                positions[slot] = Some(position);
            }
        }
        positions
    }

    /// Replaces `values` with the fields of a payload.
    fn extract(&mut self, payload: &[u8]) {
        self.values.clear();
        self.unescaped.clear();
        if self.shapes.extract(payload, &mut self.values) {
            return;
        }
        self.payload = payload.as_ptr().addr()..payload.as_ptr().addr() + payload.len();
        let Some(json) = parse_payload(payload) else { return };
        let paths = self.paths.len();
        for isolates_values in [false, true] {
            let visitor = ValueVisitor {
                extractor: self,
                node: 0,
                isolates_values,
            };
            if visitor.parse(json).is_ok() {
                break;
            }
            self.values.clear();
            self.skipped.clear();
            self.truncate_paths(paths);
        }
        // The paths of other fields can be removed, and their slots reused.
        let is_decided = |(slot, _): &(FieldSlot, FieldValue)| self.usage[usize::from(*slot)].is_decided;
        if self.skipped.is_empty() && self.values.iter().all(is_decided) {
            self.shapes.learn(payload, &self.values);
        }
    }

    /// Forgets the paths of refused fields, so that they cannot crowd out those of other devices.
    fn admit_fields(&mut self, row: &RowContent<'_>, known_paths: usize) {
        let Some(mut admission) = self.admission.take() else {
            return;
        };
        let (source, skipped) = (
            FieldSource::new(row.device, row.stream),
            std::mem::take(&mut self.skipped),
        );
        let slots = self.values.iter().map(|(slot, _)| usize::from(*slot));
        let new = slots.filter(|slot| !self.usage[*slot].is_decided);
        let mut new = Vec::from_iter(new.map(|slot| self.field(slot)));
        if let Some(number) = self.plain_number_field(row, &new) {
            new.insert(0, number);
        }
        let (admitted, refused): (Vec<_>, Vec<_>) = new.into_iter().partition(|field| admission.admit(field, source));
        if !refused.is_empty() {
            self.truncate_paths(known_paths);
            let slots = self.usage.len();
            self.values.retain(|(slot, _)| usize::from(*slot) < slots);
        }
        admitted.iter().for_each(|field| self.decide(field));
        if !refused.is_empty() && !admitted.is_empty() {
            self.paths_max = 0;
            self.extract(row.json());
            self.paths_max = PATHS_MAX;
        }
        for entry in skipped {
            self.mark_listed(&entry);
            admission.add_unstored(entry);
        }
        self.admission = Some(admission);
    }

    /// The field that a plain-text value such as `online` adds before its own, so that the column `value` has the
    /// numbers of such readings even if text arrives first.
    fn plain_number_field(&self, row: &RowContent<'_>, new: &[FieldKey]) -> Option<FieldKey> {
        let [field] = new else { return None };
        let node = *self.paths[0].children.get(PLAIN_VALUE)?;
        let is_needed = field.path == [PLAIN_VALUE]
            && field.kind != FieldType::Number
            && !self.usage[slot_index(node, FieldType::Number)].is_decided
            && is_plain_text(row);
        is_needed.then(|| self.field(slot_index(node, FieldType::Number)))
    }

    fn push_pseudo_field(&mut self, row: &RowContent<'_>, node: usize, text: Range<usize>) {
        let slot = slot_index(node, FieldType::Text);
        if !std::mem::replace(&mut self.usage[slot].is_decided, true) {
            let field = self.field(slot);
            if let Some(admission) = &mut self.admission {
                admission.admit(&field, FieldSource::new(row.device, row.stream));
            }
        }
        self.values.push((slot as FieldSlot, FieldValue::Text(text)));
    }

    fn add_conversion(&mut self, field: &FieldKey) {
        let Some(source_path) = self.add_path(&field.path) else {
            return;
        };
        for kind in TYPES {
            self.usage[slot_index(source_path, kind)].is_decided = true;
        }
        self.conversions.push(ColumnConversion {
            field: field.clone(),
            source_path,
            slot: slot_index(self.paths.len(), field.kind),
        });
        self.paths.push(PathNode::default());
        self.usage.resize(self.paths.len() * TYPES.len(), FieldUsage::default());
    }

    fn convert(&mut self, json: &[u8]) {
        for conversion in &self.conversions {
            let is_source = |slot: &FieldSlot| usize::from(*slot) / TYPES.len() == conversion.source_path;
            if let Some((_, value)) = self.values.iter().rfind(|(slot, _)| is_source(slot)) {
                let converted = conversion::convert(value, &conversion.field, json, &mut self.unescaped);
                self.values
                    .extend(converted.map(|value| (conversion.slot as FieldSlot, value)));
            }
        }
    }

    fn slot_of(&self, column: &FieldColumn) -> Option<usize> {
        if column.converts {
            let conversion = self.conversions.iter().find(|it| it.field == column.field);
            return conversion.map(|conversion| conversion.slot);
        }
        let mut keys = column.field.path.iter();
        let node = keys.try_fold(0, |node: usize, key| self.paths[node].children.get(key).copied());
        Some(slot_index(node?, column.field.kind))
    }

    fn decide(&mut self, field: &FieldKey) {
        if let Some(node) = self.add_path(&field.path) {
            self.usage[slot_index(node, field.kind)].is_decided = true;
        }
    }

    /// Only saves work: a path that is not marked is listed again.
    fn mark_listed(&mut self, entry: &UnstoredField) {
        if !entry.is_refused() && self.paths.len() < PATHS_MAX / 4 {
            if let Some(node) = self.add_path(&entry.path) {
                self.paths[node].is_listed = true;
            }
        }
    }

    fn skip(&mut self, node: usize, scope: UnstoredScope) {
        if self.admission.is_some() && (scope == UnstoredScope::Prefix || !self.paths[node].is_listed) {
            let path = self.field(slot_index(node, FieldType::Number)).path;
            let entry = UnstoredField { path, scope };
            if self.skipped.last() != Some(&entry) {
                self.skipped.push(entry);
            }
        }
    }

    fn add_path(&mut self, path: &[String]) -> Option<usize> {
        path.iter().try_fold(0, |node, key| self.child(node, key))
    }

    fn field(&self, slot: usize) -> FieldKey {
        let (mut node, mut path) = (slot / TYPES.len(), Vec::new());
        while node != 0 {
            path.insert(0, self.paths[node].key.clone());
            node = self.paths[node].parent;
        }
        FieldKey {
            path,
            kind: slot_type(slot as FieldSlot),
        }
    }

    /// Finds or adds a path. `None` if it exceeds a limit.
    fn child(&mut self, parent: usize, key: &str) -> Option<usize> {
        // Both indexes are only hints: `truncate_paths` may have removed or replaced their paths.
        let predicted = self.paths.get(self.latest_path).map_or(0, |latest| latest.successor);
        let child = match self.paths.get(predicted) {
            Some(path) if predicted != 0 && path.parent == parent && path.key == key => predicted,
            _ => self.find_or_add(parent, key)?,
        };
        if let Some(latest) = self.paths.get_mut(self.latest_path) {
            latest.successor = child;
        }
        self.latest_path = child;
        Some(child)
    }

    fn find_or_add(&mut self, parent: usize, key: &str) -> Option<usize> {
        let added = self.paths.len();
        let node = &mut self.paths[parent];
        if let Some(child) = node.children.get(key) {
            return Some(*child);
        }
        let (depth, bytes) = (node.depth + 1, node.bytes + key.len());
        if added >= self.paths_max || depth > PATH_DEPTH_MAX || bytes > PATH_BYTES_MAX {
            return None;
        }
        node.children.insert(key.to_owned(), added);
        self.paths.push(PathNode {
            key: key.to_owned(),
            parent,
            depth,
            bytes,
            ..PathNode::default()
        });
        self.usage.resize(self.paths.len() * TYPES.len(), FieldUsage::default());
        Some(added)
    }

    /// Removes the newest paths, so that those without a value do not count towards [`PATHS_MAX`].
    fn truncate_paths(&mut self, length: usize) {
        for node in self.paths.split_off(length) {
            if let Some(parent) = self.paths.get_mut(node.parent) {
                parent.children.remove(&node.key);
            }
        }
        self.usage.truncate(length * TYPES.len());
    }
}

/// Whether the row was decoded from a payload that is nothing but its text or its boolean.
fn is_plain_text(row: &RowContent<'_>) -> bool {
    let decoded: serde_json::Value = serde_json::from_str(row.decoded.unwrap_or_default()).unwrap_or_default();
    let text = parse_payload(row.payload).unwrap_or_default();
    let text = text.trim_end_matches('\0').trim_ascii();
    match &decoded[PLAIN_VALUE] {
        serde_json::Value::String(value) => value.as_str() == text || text.starts_with('"'),
        serde_json::Value::Bool(value) => text.eq_ignore_ascii_case(&value.to_string()),
        _ => false,
    }
}

fn slot_index(node: usize, kind: FieldType) -> usize {
    node * TYPES.len() + kind as usize
}

struct ValueVisitor<'a> {
    extractor: &'a mut FieldExtractor,
    node: usize,
    /// Parses each value separately, which is slower. A value that is valid JSON but has no representation, such as
    /// `1e999` or half a surrogate pair, then does not hide the other fields.
    isolates_values: bool,
}

impl ValueVisitor<'_> {
    fn parse(self, json: &str) -> serde_json::Result<()> {
        let mut parser = serde_json::Deserializer::from_str(json);
        parser.deserialize_any(self)?;
        parser.end()
    }

    fn record<E>(self, kind: FieldType, value: FieldValue) -> Result<(), E> {
        let slot = slot_index(self.node, kind);
        let (usage, values) = (&mut self.extractor.usage[slot], &mut self.extractor.values);
        match values.get_mut(usage.position) {
            Some(earlier) if usize::from(earlier.0) == slot => earlier.1 = value,
            _ => {
                usage.position = values.len();
                values.push((slot as FieldSlot, value));
            }
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for ValueVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        if !self.isolates_values {
            return parser.deserialize_any(self);
        }
        let raw: &RawValue = serde::Deserialize::deserialize(parser)?;
        self.parse(raw.get()).or(Ok(()))
    }
}

impl<'de> Visitor<'de> for ValueVisitor<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.record(FieldType::Boolean, FieldValue::Boolean(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.record(FieldType::Number, FieldValue::Number(value as f64))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.record(FieldType::Number, FieldValue::Number(value as f64))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.record(FieldType::Number, FieldValue::Number(value))
    }

    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<(), E> {
        let start = value.as_ptr().addr() - self.extractor.payload.start;
        self.record(FieldType::Text, FieldValue::Text(start..start + value.len()))
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        let start = self.extractor.payload.len() + self.extractor.unescaped.len();
        self.extractor.unescaped.push_str(value);
        self.record(FieldType::Text, FieldValue::Text(start..start + value.len()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<(), A::Error> {
        self.extractor.skip(self.node, UnstoredScope::Array);
        IgnoredAny.visit_seq(items).map(drop)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let Self {
            extractor,
            node: parent,
            isolates_values,
        } = self;
        while let Some(ObjectKey(key)) = entries.next_key()? {
            let (paths, values) = (extractor.paths.len(), extractor.values.len());
            match extractor.child(parent, &key) {
                Some(DECODED_PATH | COMPONENT_PATH) => entries.next_value::<IgnoredAny>().map(drop)?,
                Some(node) => entries.next_value_seed(ValueVisitor {
                    extractor,
                    node,
                    isolates_values,
                })?,
                None if paths >= extractor.paths_max => {
                    extractor.skip(parent, UnstoredScope::Prefix);
                    entries.next_value::<IgnoredAny>()?;
                }
                None => {
                    extractor.skip(parent, UnstoredScope::LongPaths);
                    entries.next_value::<IgnoredAny>()?;
                }
            }
            if extractor.values.len() == values {
                extractor.truncate_paths(paths);
            }
        }
        Ok(())
    }
}

/// Borrows from the payload unless the key contains an escape.
#[derive(serde::Deserialize)]
#[serde(transparent)]
struct ObjectKey<'a>(#[serde(borrow)] Cow<'a, str>);
