//! The event that carries a reading to the detectors. Only that of `routine` has a time, so `range` keeps its bytes.

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{DetectorSettings, DETECTORS_MAX};
use crate::time::Timestamp;

const NAME: &str = "DetectorInput";
const FIELDS: &[&str] = &["rule", "settings", "values", "taken_at"];

/// Event: a reading for the detectors of one rule.
#[derive(Clone, Debug, PartialEq)]
pub struct DetectorInput {
    pub rule: String,
    pub settings: DetectorSettings,
    /// In the order of the rule's aggregates.
    pub values: [Option<f64>; DETECTORS_MAX],
    /// The reading's own time. Always `None` unless the kind of detector uses time.
    pub taken_at: Option<Timestamp>,
}

impl Serialize for DetectorInput {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let uses_time = self.settings.kind.uses_time();
        let mut fields = serializer.serialize_struct(NAME, FIELDS.len() - usize::from(!uses_time))?;
        fields.serialize_field("rule", &self.rule)?;
        fields.serialize_field("settings", &self.settings)?;
        fields.serialize_field("values", &self.values)?;
        if uses_time {
            fields.serialize_field("taken_at", &self.taken_at)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for DetectorInput {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_struct(NAME, FIELDS, DetectorInputVisitor)
    }
}

struct DetectorInputVisitor;

impl<'de> Visitor<'de> for DetectorInputVisitor {
    type Value = DetectorInput;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a reading for detectors")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<DetectorInput, A::Error> {
        let missing = A::Error::missing_field;
        let mut input = DetectorInput {
            rule: fields.next_element()?.ok_or_else(|| missing("rule"))?,
            settings: fields.next_element()?.ok_or_else(|| missing("settings"))?,
            values: fields.next_element()?.ok_or_else(|| missing("values"))?,
            taken_at: None,
        };
        if input.settings.kind.uses_time() {
            input.taken_at = fields.next_element()?.ok_or_else(|| missing("taken_at"))?;
        }
        Ok(input)
    }
}
