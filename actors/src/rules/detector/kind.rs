//! The choice of a rule's detector. A stored definition names only `routine`, so one with `range` has the text that
//! earlier versions wrote and can read.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::super::Rule;
use crate::level::Level;

const HISTORY_MIN: u32 = 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DetectorKind {
    #[default]
    Range,
    Routine,
}

impl DetectorKind {
    /// The key in a rule's definition.
    pub const KEY: &'static str = "detector";
    /// The key that distinguishes a stored `routine` rule from a deleted one of the same name. Responses omit it.
    pub const GENERATION_KEY: &'static str = "$generation";

    pub fn name(self) -> &'static str {
        match self {
            Self::Range => "range",
            Self::Routine => "routine",
        }
    }

    pub fn level(self) -> Level {
        match self {
            Self::Range => Level::INSIGHT,
            Self::Routine => Level::ROUTINE_DETECTOR,
        }
    }

    pub fn uses_time(self) -> bool {
        self == Self::Routine
    }

    /// Validates the `history` of a rule, or returns the default.
    pub fn history(self, value: Option<&Value>) -> Result<u32, String> {
        let (default, max) = match self {
            Self::Range => (8_000, 100_000),
            // The default covers a week at one value in 5 s.
            Self::Routine => (150_000, 1_000_000),
        };
        let history = value.map_or(Some(default), |count| count.as_u64()?.try_into().ok());
        history
            .filter(|count| (HISTORY_MIN..=max).contains(count))
            .ok_or_else(|| format!("history must be a number of values from {HISTORY_MIN} to {max}"))
    }

    /// The kind that a stored definition uses, also while its mode is `off`. `None` if it is invalid or has no detectors.
    pub fn of(definition: &Map<String, Value>) -> Option<Self> {
        let mut enabled = definition.clone();
        enabled.remove("mode");
        let rule = Rule::compile("", 0, &Value::Object(enabled).to_string()).ok()??;
        Some(rule.detection?.kind)
    }

    /// Whether a submitted definition has detectors, and does not name their kind.
    pub fn is_unspecified(definition: &Map<String, Value>) -> bool {
        let mut named = definition.clone();
        let given = named.insert(Self::KEY.to_owned(), Self::Routine.name().into());
        given.is_none_or(|given| given.is_null()) && Self::of(&named).is_some()
    }

    /// Gives a definition with detectors the stored form of this kind.
    pub fn store_in(self, definition: &mut Map<String, Value>) {
        match self {
            Self::Range => definition.remove(Self::KEY),
            Self::Routine => definition.insert(Self::KEY.to_owned(), self.name().into()),
        };
    }

    /// Rewrites a stored definition for an edge below [`Level::ROUTINE_DETECTOR`], which could not run it otherwise.
    pub fn fall_back_to_range(text: &mut String) {
        let mut definition: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
        if definition.remove(Self::KEY).is_some() {
            definition.remove(Self::GENERATION_KEY);
            if Self::Range.history(definition.get("history")).is_err() {
                definition.remove("history");
            }
            *text = Value::Object(definition).to_string();
        }
    }
}
