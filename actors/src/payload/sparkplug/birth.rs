//! The metrics that a birth declares, and the part of them that is stored beside each later message.

use serde::{Deserialize, Serialize};

use super::datatype::{ElementType, MetricType};
use super::wire::{SparkplugPayload, WireMetric, WireValue, NAME_BYTES_MAX};
use super::METRICS_PROPERTY;

/// Metrics beyond this size are left out of a table.
const TABLE_BYTES_MAX: usize = 512 << 10;
/// What a metric counts in addition to its name.
const METRIC_BYTES: usize = 32;
/// A longer list continues in another property, because an MQTT string has at most 65,535 bytes.
const PROPERTY_BYTES_MAX: usize = 32 << 10;

/// The latest birth of a node or device. Stored, and requires [`crate::level::Level::PROFILES`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BirthTable {
    /// Only for a node.
    bd_seq: Option<u64>,
    /// Sorted by name.
    metrics: Vec<DeclaredMetric>,
    /// Each alias with its position in `metrics`, sorted.
    aliases: Vec<(u64, usize)>,
    /// Whether the sender extends the sign of an `Int8` or `Int16` to 32 bits. `None` if the birth has no negative one.
    pub(super) extends_sign: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeclaredMetric {
    /// For a member of a template, `instance/member`.
    pub name: Box<str>,
    pub alias: Option<u64>,
    pub datatype: u8,
    pub is_member: bool,
}

/// A metric of a message, completed from the birth.
pub(super) struct IdentifiedMetric<'a> {
    pub name: &'a str,
    pub datatype: u8,
    /// Its position in the table, if the table was needed.
    position: Option<usize>,
}

impl BirthTable {
    pub fn of(birth: &SparkplugPayload<'_>) -> Self {
        let (mut metrics, mut room) = (Vec::new(), TABLE_BYTES_MAX);
        declare(&birth.metrics, "", &mut metrics, &mut room);
        Self {
            extends_sign: birth.metrics.iter().find_map(has_extended_sign),
            ..Self::new(birth.bd_seq(), metrics)
        }
    }

    /// The part of the birth that [`Self::annotate`] has put into the properties of a message.
    pub fn beside(properties: &[(String, String)]) -> Self {
        let lists = properties.iter().filter(|(name, _)| name == METRICS_PROPERTY);
        let entries = lists.flat_map(|(_, list)| serde_json::from_str::<Vec<_>>(list).unwrap_or_default());
        let metrics = entries.map(|(name, datatype, alias)| DeclaredMetric {
            name,
            alias,
            datatype,
            is_member: false,
        });
        Self::new(None, metrics.filter(|it| it.name.len() <= NAME_BYTES_MAX).collect())
    }

    fn new(bd_seq: Option<u64>, mut metrics: Vec<DeclaredMetric>) -> Self {
        metrics.sort_by(|a, b| (&a.name, a.is_member).cmp(&(&b.name, b.is_member)));
        metrics.dedup();
        let aliased = metrics.iter().enumerate();
        let mut all = Vec::from_iter(aliased.filter_map(|(position, metric)| Some((metric.alias?, position))));
        all.sort_unstable();
        // An alias that several metrics claim identifies none of them.
        let mut aliases = Vec::with_capacity(all.len());
        for claims in all.chunk_by(|a, b| a.0 == b.0) {
            match claims {
                [only] => aliases.push(*only),
                _ => claims.iter().for_each(|(_, position)| metrics[*position].alias = None),
            }
        }
        Self {
            bd_seq,
            metrics,
            aliases,
            extends_sign: None,
        }
    }

    /// Whether a node's death belongs to this birth. An undecodable one does not.
    pub fn is_ended_by(&self, death: Option<&SparkplugPayload<'_>>) -> bool {
        death.is_some_and(|death| self.bd_seq.is_none() || self.bd_seq == death.bd_seq())
    }

    /// The property that declares one metric. It has no alias, because the next birth may give that to another metric.
    pub fn type_property(&self, name: &str) -> Option<(String, String)> {
        let list = serde_json::json!([[name, self.named(name)?.datatype, null]]);
        Some((METRICS_PROPERTY.to_owned(), list.to_string()))
    }

    /// The approximate size in memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.metrics.iter().map(|it| it.name.len() + 2 * METRIC_BYTES).sum()
    }

    /// Returns the properties that make `data` readable without its birth, and whether all its aliases are known.
    pub fn annotate(&self, data: &SparkplugPayload<'_>) -> (Vec<(String, String)>, bool) {
        let mut positions = Vec::with_capacity(data.metrics.len());
        let is_complete = self.collect(&data.metrics, "", &mut positions);
        positions.sort_unstable();
        positions.dedup();
        let mut properties = Vec::with_capacity(1);
        let mut finish = |mut list: Vec<u8>| {
            list.push(b']');
            properties.push((METRICS_PROPERTY.to_owned(), String::from_utf8(list).unwrap_or_default()));
        };
        let mut list = Vec::with_capacity(PROPERTY_BYTES_MAX.min(2 + positions.len() * METRIC_BYTES));
        list.push(b'[');
        for metric in positions.into_iter().map(|position| &self.metrics[position]) {
            if list.len() > PROPERTY_BYTES_MAX {
                finish(std::mem::replace(&mut list, vec![b'[']));
            } else if list.len() > 1 {
                list.push(b',');
            }
            // Writing to memory cannot fail.
            let _ = serde_json::to_writer(&mut list, &(&metric.name, metric.datatype, metric.alias));
        }
        finish(list);
        (properties, is_complete)
    }

    fn collect(&self, metrics: &[WireMetric<'_>], prefix: &str, positions: &mut Vec<usize>) -> bool {
        let mut is_complete = true;
        for metric in metrics {
            let Some(known) = self.identify(metric, prefix) else {
                is_complete = false;
                continue;
            };
            positions.extend(known.position);
            if let WireValue::Template(members) = &metric.value {
                is_complete &= self.collect(members, &format!("{prefix}{}/", known.name), positions);
            }
        }
        is_complete
    }

    /// `prefix` is empty, or the path of a template instance with a trailing slash. `None` for an unknown alias.
    pub(super) fn identify<'a>(&'a self, metric: &WireMetric<'a>, prefix: &str) -> Option<IdentifiedMetric<'a>> {
        let (name, position) = match metric.name {
            Some(name) if metric.datatype != 0 => (name, None),
            Some(name) if prefix.is_empty() => (name, self.position(name)),
            Some(name) => (name, self.position(&format!("{prefix}{name}"))),
            None => {
                let position = self.position_of_alias(metric.alias?)?;
                let path = &*self.metrics.get(position)?.name;
                // An empty string has a dangling pointer, on which glibc's AVX-512 memcmp takes over 100 ns.
                let name = if prefix.is_empty() {
                    path
                } else {
                    path.strip_prefix(prefix)?
                };
                (name, Some(position))
            }
        };
        let datatype = match (metric.datatype, position) {
            (0, Some(position)) => self.metrics[position].datatype,
            (own, _) => own,
        };
        Some(IdentifiedMetric {
            name,
            datatype,
            position,
        })
    }

    pub(super) fn named(&self, name: &str) -> Option<&DeclaredMetric> {
        self.position(name).map(|position| &self.metrics[position])
    }

    fn position_of_alias(&self, alias: u64) -> Option<usize> {
        // Most nodes number their metrics consecutively.
        let offset = usize::try_from(alias.checked_sub(self.aliases.first()?.0)?).ok();
        let guessed = offset.and_then(|at| self.aliases.get(at)).filter(|it| it.0 == alias);
        let search = || {
            self.aliases
                .get(self.aliases.binary_search_by_key(&alias, |it| it.0).ok()?)
        };
        guessed.or_else(search).map(|it| it.1)
    }

    fn position(&self, name: &str) -> Option<usize> {
        let position = self.metrics.partition_point(|metric| *metric.name < *name);
        (*self.metrics.get(position)?.name == *name).then_some(position)
    }
}

/// `None` unless the metric is a negative `Int8` or `Int16`.
fn has_extended_sign(metric: &WireMetric<'_>) -> Option<bool> {
    match (&metric.value, MetricType::of(metric.datatype)) {
        (WireValue::Int(bits), MetricType::Scalar(ElementType::Signed(size @ 1..=2))) => {
            ((*bits >> (8 * size - 1)) != 0).then_some((*bits as i32) < 0)
        }
        _ => None,
    }
}

fn declare(metrics: &[WireMetric<'_>], prefix: &str, table: &mut Vec<DeclaredMetric>, room: &mut usize) {
    for metric in metrics {
        let Some(name) = metric.name.filter(|name| prefix.len() + name.len() <= NAME_BYTES_MAX) else {
            continue;
        };
        let Some(left) = room.checked_sub(prefix.len() + name.len() + METRIC_BYTES) else {
            return;
        };
        match &metric.value {
            WireValue::TemplateDefinition => continue,
            WireValue::Template(members) => {
                *room = left;
                declare(members, &format!("{prefix}{name}/"), table, room);
            }
            _ => *room = left,
        }
        table.push(DeclaredMetric {
            name: format!("{prefix}{name}").into(),
            alias: metric.alias,
            datatype: metric.datatype,
            is_member: !prefix.is_empty(),
        });
    }
}
