//! Extracts the scalar fields of JSON payloads in one pass, without building a tree of values.
//!
//! A payload that is not JSON has no fields. Of duplicate keys, the last value of each type counts.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt;
use std::ops::Range;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use worker_protocol::schema::{FieldKey, FieldType, TableSchema, COLUMNS_MAX, PATH_BYTES_MAX, PATH_DEPTH_MAX};

/// Bounds the paths of payloads that use data as keys. The schema overflows long before this limit is reached.
const PATHS_MAX: usize = 16_384;
/// In the order of their discriminants.
const TYPES: [FieldType; 3] = [FieldType::Number, FieldType::Boolean, FieldType::Text];
const _: () = assert!(PATHS_MAX * TYPES.len() <= FieldSlot::MAX as usize);

/// The path of [`FieldKey::decoded`] in [`FieldExtractor::paths`].
const DECODED_PATH: usize = 1;

/// Returns a payload as text without a byte order mark. As in the node's expressions, JSON must be UTF-8.
pub fn parse_payload(payload: &[u8]) -> Option<&str> {
    str::from_utf8(payload.strip_prefix(b"\xef\xbb\xbf").unwrap_or(payload)).ok()
}

/// Identifies a path and a type within one [`FieldExtractor`].
pub(crate) type FieldSlot = u16;

pub(crate) enum FieldValue {
    Number(f64),
    Boolean(bool),
    /// A range of the payload followed by [`FieldExtractor::unescaped`].
    Text(Range<usize>),
}

pub(crate) fn slot_type(slot: FieldSlot) -> FieldType {
    TYPES[usize::from(slot) % TYPES.len()]
}

pub(crate) struct FieldExtractor {
    /// A tree whose root is the first entry. A child always follows its parent.
    paths: Vec<PathNode>,
    /// Indexed by [`FieldSlot`].
    usage: Vec<FieldUsage>,
    paths_max: usize,
    /// The path that was looked up last.
    latest_path: usize,
    /// The fields of the latest payload, each once.
    pub values: Vec<(FieldSlot, FieldValue)>,
    /// The text values that contain escapes. Others are not copied.
    pub unescaped: String,
    /// The memory addresses of the latest payload.
    payload: Range<usize>,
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
}

#[derive(Clone, Default)]
struct FieldUsage {
    has_column: bool,
    payloads: u64,
    /// The field's latest position in `values`, to detect a duplicate key.
    position: usize,
}

impl FieldExtractor {
    /// Skips the paths that are not in `schema`.
    pub fn for_columns(schema: &TableSchema) -> Self {
        Self {
            paths_max: 0,
            ..Self::discovering(schema)
        }
    }

    /// Also extracts fields that have no column yet.
    pub fn discovering(schema: &TableSchema) -> Self {
        let mut extractor = Self {
            paths: vec![PathNode::default()],
            usage: vec![FieldUsage::default(); TYPES.len()],
            paths_max: PATHS_MAX,
            latest_path: 0,
            values: Vec::new(),
            unescaped: String::new(),
            payload: 0..0,
        };
        extractor.child(0, &FieldKey::decoded().path[0]);
        for FieldKey { path, kind } in schema.columns.iter().map(|column| &column.field) {
            if let Some(node) = path.iter().try_fold(0, |node, key| extractor.child(node, key)) {
                extractor.usage[slot_index(node, *kind)].has_column = true;
            }
        }
        extractor
    }

    /// Like [`Self::extract`], but prefers the decoded payload, and adds it as a field.
    pub fn extract_row(&mut self, payload: &[u8], decoded: Option<&str>) {
        self.extract(decoded.map_or(payload, str::as_bytes));
        if let Some(json) = decoded {
            let slot = slot_index(DECODED_PATH, FieldType::Text);
            self.usage[slot].payloads += 1;
            self.values.push((slot as FieldSlot, FieldValue::Text(0..json.len())));
        }
    }

    /// Replaces `values` with the fields of a payload.
    pub fn extract(&mut self, payload: &[u8]) {
        self.values.clear();
        self.unescaped.clear();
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
            self.truncate_paths(paths);
        }
        for (slot, _) in &self.values {
            self.usage[usize::from(*slot)].payloads += 1;
        }
    }

    /// The fields without a column, most frequent first. One more than a table can hold, so that it detects overflow.
    pub fn new_fields(&self) -> Vec<FieldKey> {
        let slots = self.usage.iter().enumerate();
        let mut slots: Vec<_> = slots
            .filter(|(_, usage)| !usage.has_column && usage.payloads > 0)
            .collect();
        slots.sort_by_key(|(slot, usage)| (slot / TYPES.len() != DECODED_PATH, Reverse(usage.payloads)));
        slots
            .iter()
            .take(COLUMNS_MAX + 1)
            .map(|(slot, _)| self.field(*slot))
            .collect()
    }

    /// Maps each slot to the position of its field in `fields`.
    pub fn positions<'a>(&self, fields: impl Iterator<Item = &'a FieldKey>) -> Vec<Option<usize>> {
        let mut positions = vec![None; self.usage.len()];
        for (position, FieldKey { path, kind }) in fields.enumerate() {
            if let Some(node) = path
                .iter()
                .try_fold(0, |node: usize, key| self.paths[node].children.get(key).copied())
            {
                positions[slot_index(node, *kind)] = Some(position);
            }
        }
        positions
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
            match extractor.child(parent, &key).filter(|node| *node != DECODED_PATH) {
                Some(node) => entries.next_value_seed(ValueVisitor {
                    extractor,
                    node,
                    isolates_values,
                })?,
                None => entries.next_value::<IgnoredAny>().map(drop)?,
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
