//! Standing assignments, which give a model to every device that satisfies a condition.

use std::sync::Arc;

use serde_json::Value as Json;

use crate::device::{DeviceView, TwinSection, ASSIGNED, STANDING};
use crate::expr::{DeviceFacts, Expr, ExprDialect, FieldPath, NameRoot};

#[derive(Debug)]
pub struct StandingAssignment {
    pub model: String,
    pub condition: Expr,
    /// The revision at which the condition was first stored. The highest takes precedence.
    pub rank: u64,
}

impl StandingAssignment {
    pub fn new(model: &str, condition: &str) -> Result<Self, String> {
        let condition = Expr::parse_from_peer(condition, ExprDialect::Device).map_err(|error| error.to_string())?;
        // The other fields change without a write, or can depend on the model.
        let is_allowed = |name: &FieldPath| {
            use NameRoot::{Enrolled, Gateway, Id, Reported, Tags};
            matches!(name.root, Id | Tags | Reported | Enrolled | Gateway) && !name.is_assignment_kind()
        };
        match condition.names().iter().find(|name| !is_allowed(name)) {
            Some(name) => Err(format!(
                "a standing assignment cannot select by {name}; use id, tags, reported, enrolled or gateway"
            )),
            None => Ok(Self {
                model: model.to_owned(),
                condition,
                rank: 0,
            }),
        }
    }

    /// The same for conditions that differ only in spelling, so that one replaces the other.
    pub fn id_of(condition: &Expr) -> String {
        format!(
            "{:016x}",
            xxhash_rust::xxh3::xxh3_64(condition.normal_form().as_bytes())
        )
    }

    /// Selects the devices that have neither an announced model nor an explicit assignment.
    pub fn replaceable_devices() -> Expr {
        let text = format!(
            "model IS NULL OR reported.\"{ASSIGNED}\" = '{}'",
            STANDING.trim_matches('"')
        );
        Expr::parse(&text, ExprDialect::Device).expect("the expression is valid")
    }
}

/// The model of the first assignment that selects the device. `read` is called at most once for each section.
pub fn standing_model<'a, E>(
    assignments: &'a [Arc<StandingAssignment>],
    view: &DeviceView,
    mut read: impl FnMut(TwinSection) -> Result<Json, E>,
) -> Result<Option<&'a str>, E> {
    let mut facts = DeviceFacts::new(view);
    for assignment in assignments {
        if facts.evaluate_lazily(&mut read, |facts| assignment.condition.matches(facts))? {
            return Ok(Some(&assignment.model));
        }
    }
    Ok(None)
}
