//! Groups resolved SenML records into one reading per time and component (`docs/internals/adr/0128`).
//!
//! Feature level 2 had one reading per time, with names that depended on the whole pack. The first component of each
//! time keeps those names as aliases, so that an expression finds them together, and an aggregate counts them once.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value as Json};

use super::senml_names::{split_name, UNNAMED};
use crate::time::Timestamp;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct SenmlReading {
    /// `None` if the records have no time.
    pub time: Option<Timestamp>,
    /// The part of the records' names that precedes the field.
    pub component: Option<String>,
    /// An object with one field per record.
    pub body: Json,
    /// By field.
    pub units: BTreeMap<String, String>,
    /// The sender has marked the values as not current. Only rules with an event time evaluate them.
    pub is_historical: bool,
    /// Only in the first component of a time.
    aliases: Option<SenmlAliases>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct SenmlAliases {
    /// Without the names that are also the reading's fields.
    values: Map<String, Json>,
    units: BTreeMap<String, String>,
    /// The reading's fields that had another name.
    renamed: BTreeSet<String>,
    /// The base name, if the aliases omit it.
    prefix: String,
}

pub(super) struct SenmlMeasurement<'a> {
    pub base_name: &'a str,
    pub name: &'a str,
    pub unit: Option<&'a str>,
    /// Orders the records within a millisecond.
    pub seconds: f64,
    pub time: Option<Timestamp>,
    pub value: Option<Json>,
    pub sum: Option<Json>,
}

struct NamedValue<'a> {
    component: String,
    field: String,
    alias: String,
    unit: Option<&'a str>,
    value: Json,
}

impl SenmlReading {
    /// A reading of another format, which has neither units nor aliases. See [`Self::is_continuation`].
    pub fn new(time: Option<Timestamp>, component: Option<String>, body: Json, is_continuation: bool) -> Self {
        Self {
            time,
            component,
            body,
            units: BTreeMap::new(),
            is_historical: false,
            aliases: (!is_continuation).then(SenmlAliases::default),
        }
    }

    /// The value and the unit of a field or an alias.
    pub fn get(&self, name: &str) -> Option<(&Json, Option<&String>)> {
        self.get_exact(name).or_else(|| {
            let aliases = self.aliases.as_ref()?;
            match name.strip_prefix(&aliases.prefix)? {
                "" => {
                    let mut units = aliases.units.iter().chain(&self.units);
                    let unnamed = units.find(|(field, unit)| **field == format!("{UNNAMED}_{unit}"));
                    self.get_exact(unnamed.map_or(UNNAMED, |(field, _)| field))
                }
                short if aliases.renamed.contains(short) => self.get_alias(short),
                short => self.get_exact(short),
            }
        })
    }

    /// Whether it has the same time as the previous reading, and continues it with another component.
    pub fn is_continuation(&self) -> bool {
        self.aliases.is_none()
    }

    /// The body and the units, with the aliases that `includes` accepts.
    pub fn with_aliases(&self, includes: impl Fn(&str) -> bool) -> (Json, BTreeMap<String, String>) {
        let (mut body, mut units) = (self.body.clone(), self.units.clone());
        if let Some(aliases) = &self.aliases {
            for (name, value) in &aliases.values {
                if includes(name) && body.get(name).is_none() {
                    body[name] = value.clone();
                    units.extend(aliases.units.get(name).map(|unit| (name.clone(), unit.clone())));
                }
            }
        }
        (body, units)
    }

    /// The reading as feature level 2 decodes it. `None` for a continuation.
    pub(super) fn into_legacy(mut self) -> Option<Self> {
        let mut aliases = self.aliases.take()?;
        let body = self.body.as_object_mut()?;
        for field in std::mem::take(&mut aliases.renamed) {
            body.remove(&field);
            self.units.remove(&field);
        }
        body.append(&mut aliases.values);
        self.units.append(&mut aliases.units);
        (self.component, self.aliases) = (None, Some(aliases));
        Some(self)
    }

    fn get_exact(&self, name: &str) -> Option<(&Json, Option<&String>)> {
        match self.body.get(name) {
            Some(value) => Some((value, self.units.get(name))),
            None => self.get_alias(name),
        }
    }

    fn get_alias(&self, name: &str) -> Option<(&Json, Option<&String>)> {
        let aliases = self.aliases.as_ref()?;
        Some((aliases.values.get(name)?, aliases.units.get(name)))
    }
}

/// Merges consecutive measurements of one time. A repeated name starts another reading, so no value is lost.
pub(super) fn group(measurements: Vec<SenmlMeasurement<'_>>, model_component: Option<&str>) -> Vec<SenmlReading> {
    // Aliases omit a common base name, unless it is a resource path as in LwM2M.
    let first = measurements.first().map_or("", |first| first.base_name);
    let is_common = !first.starts_with('/') && measurements.iter().all(|other| other.base_name == first);
    let prefix = if is_common { first } else { "" };
    let mut units = BTreeMap::<_, BTreeSet<_>>::new();
    for measurement in &measurements {
        let key = (measurement.base_name, measurement.name);
        units.entry(key).or_default().extend(measurement.unit);
    }
    let (mut readings, mut open, mut taken, mut open_time) = (Vec::new(), Vec::new(), BTreeSet::new(), None);
    for measurement in measurements {
        let (base_name, name, unit) = (measurement.base_name, measurement.name, measurement.unit);
        let mixed_unit = unit.filter(|_| units[&(base_name, name)].len() > 1);
        let mut alias = match (is_common, name) {
            (true, "") if base_name.contains(':') => UNNAMED.to_owned(),
            (true, "") | (false, _) => format!("{base_name}{name}"),
            (true, _) => name.to_owned(),
        };
        if let Some(unit) = unit.filter(|_| name.is_empty() && alias == UNNAMED).or(mixed_unit) {
            alias = format!("{alias}_{unit}");
        }
        let (mut component, field) = split_name(base_name, name, unit);
        // Values in different units must not be aggregated together.
        if let Some(unit) = mixed_unit.filter(|unit| !field.ends_with(&format!("_{unit}"))) {
            component = format!("{component}[{unit}]");
        }
        component = match model_component {
            Some(model) if component.is_empty() => model.to_owned(),
            Some(model) => format!("{model}/{component}"),
            None => component,
        };
        for (suffix, value, unit) in [("", measurement.value, unit), ("_sum", measurement.sum, None)] {
            let Some(value) = value else { continue };
            let alias = format!("{alias}{suffix}");
            if open_time != measurement.time || taken.contains(&alias) {
                readings.extend(split_components(std::mem::take(&mut open), open_time, prefix));
                taken.clear();
                open_time = measurement.time;
            }
            taken.insert(alias.clone());
            open.push(NamedValue {
                component: component.clone(),
                field: format!("{field}{suffix}"),
                alias,
                unit,
                value,
            });
        }
    }
    readings.extend(split_components(open, open_time, prefix));
    readings
}

/// Returns the readings of one time. The aliases of `values` are distinct.
fn split_components(mut values: Vec<NamedValue<'_>>, time: Option<Timestamp>, prefix: &str) -> Vec<SenmlReading> {
    // A name that is both a field and an alias must be in the reading that has the aliases, or it would count twice.
    values.sort_by_key(|named| named.field != named.alias);
    let (mut readings, mut positions) = (Vec::<SenmlReading>::new(), BTreeMap::<String, usize>::new());
    let mut aliases = SenmlAliases {
        prefix: prefix.to_owned(),
        ..SenmlAliases::default()
    };
    for named in values {
        let known = positions.get(&named.component).copied();
        let position = known.filter(|at| readings[*at].body.get(&named.field).is_none());
        let position = position.unwrap_or(readings.len());
        if position == readings.len() {
            positions.insert(named.component.clone(), position);
            readings.push(SenmlReading {
                time,
                component: Some(named.component).filter(|component| !component.is_empty()),
                ..SenmlReading::default()
            });
        }
        let unit = |name: &String| named.unit.map(|unit| (name.clone(), unit.to_owned()));
        if position > 0 || named.field != named.alias {
            aliases.renamed.extend((position == 0).then(|| named.field.clone()));
            aliases.units.extend(unit(&named.alias));
            aliases.values.insert(named.alias, named.value.clone());
        }
        readings[position].units.extend(unit(&named.field));
        readings[position].body[named.field] = named.value;
    }
    if let Some(first) = readings.first_mut() {
        first.aliases = Some(aliases);
    }
    readings
}
