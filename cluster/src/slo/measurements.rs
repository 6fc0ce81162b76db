//! An edit of what an SLO measures begins a new history. The definition lists the earlier ones, which stay readable
//! (`docs/internals/adr/0149`).

use actors::time::Timestamp;
use actors::wire::duration;
use serde::{Deserialize, Serialize};

use super::history::RETENTION_MS;
use super::{BudgetingMethod, Objective, DEFINITION_BYTES_MAX};

const EARLIER_MAX: usize = 32;
/// Precedes `since` in the name of each history but the first. The name of an SLO cannot contain it.
const SEPARATOR: char = '@';

/// Stored as JSON in the definition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EarlierMeasurement {
    pub since: u64,
    pub until: u64,
    /// Such as `ingest within 250ms`.
    pub measures: String,
}

impl Objective {
    /// What the counts depend on, as text.
    pub fn measures(&self) -> String {
        let is_sliced = self.budgeting_method == BudgetingMethod::Timeslices;
        let parts = [
            Some(self.indicator.name().to_owned()),
            self.threshold.map(|it| format!("within {}", duration::show(it))),
            self.condition.as_ref().map(|it| format!("where {it}")),
            is_sliced.then(|| format!("with timeslice_target {}", self.timeslice_target)),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// Continues the history of the definition that this one replaces, or begins a new one at `now`. Returns the
    /// earlier measurements that no longer fit into the definition, which are the shortest.
    pub fn succeed(&mut self, previous: Option<Self>, now: Timestamp) -> Vec<EarlierMeasurement> {
        (self.since, self.created) = (now, now);
        let Some(previous) = previous else { return Vec::new() };
        (self.since, self.created) = (previous.since, previous.created);
        self.earlier.clone_from(&previous.earlier);
        if !self.measures_the_same_as(&previous) {
            self.since = now.max(previous.since.plus_millis(1));
            self.earlier.retain(|it| it.until + RETENTION_MS > now.0);
            self.earlier.push(EarlierMeasurement {
                since: previous.since.0,
                until: self.since.0,
                measures: previous.measures(),
            });
        }
        let mut dropped = Vec::new();
        while self.earlier.len() > EARLIER_MAX || self.to_json().to_string().len() > DEFINITION_BYTES_MAX {
            let shortest = (0..self.earlier.len()).min_by_key(|at| self.earlier[*at].until - self.earlier[*at].since);
            let Some(at) = shortest else { break };
            dropped.push(self.earlier.remove(at));
        }
        dropped
    }

    /// The name under which the measurement that began at `since` is stored.
    pub fn history_name(&self, slo: &str, since: Timestamp) -> String {
        if since == self.created {
            slo.to_owned()
        } else {
            format!("{slo}{SEPARATOR}{}", since.0)
        }
    }

    /// Whether the history with this name and start belongs to the current measurement, or to a retained earlier one.
    pub fn retains(&self, history_name: &str, since: Timestamp, now: Timestamp) -> bool {
        let is_retained = |it: &EarlierMeasurement| it.since == since.0 && it.until + RETENTION_MS > now.0;
        (since == self.since || self.earlier.iter().any(is_retained))
            && self.history_name(slo_of_history(history_name), since) == history_name
    }
}

/// The inverse of [`Objective::history_name`].
pub fn slo_of_history(history_name: &str) -> &str {
    history_name.split_once(SEPARATOR).map_or(history_name, |(slo, _)| slo)
}
