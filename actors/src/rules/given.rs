//! A rule as people write it, checked and made ready. A mistake is found here, and not by 7,000 devices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Deserialize;

use super::action::{self, Action};
use super::{Doubts, Severity, SkipCounters};
use crate::event_time::TimeSource;
use crate::expr::{Expr, Gathered, Name, Root, Words};
use crate::time::Timestamp;
use crate::wire::duration;

/// Rules that remember something of one device; others pass it over.
pub(super) const RULES_PER_DEVICE_MAX: usize = 32;
/// Of `then`, and of `after`.
const ACTIONS_MAX: usize = 8;
/// Parts of a window, times what is gathered in each.
const SUMS_MAX: u64 = 120;
pub(super) const PANES_MAX: u64 = 60;
const LETS_MAX: usize = 16;
/// How often a rule may read through what it is given.
const WEIGHT_MAX: usize = 256;
/// Values that an alarm tells.
const SHOWN_MAX: usize = 8;
const LATE_MS_DEFAULT: u64 = 60_000;
pub(super) const DAY_MS: u64 = 86_400_000;

/// What a rule looks at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum On {
    #[default]
    Telemetry,
    Twin,
    Session,
    Message,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    #[default]
    Live,
    Shadow,
    Off,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Given {
    #[serde(default)]
    on: On,
    #[serde(rename = "where")]
    condition: Option<String>,
    window: Option<WindowGiven>,
    #[serde(default, rename = "let")]
    lets: BTreeMap<String, String>,
    raise: Option<String>,
    clear: Option<String>,
    silent: Option<String>,
    hold: Option<String>,
    severity: Option<String>,
    remind: Option<String>,
    #[serde(default)]
    latch: bool,
    #[serde(default)]
    mode: Mode,
    time: Option<String>,
    late: Option<String>,
    early: Option<String>,
    #[serde(default)]
    then: Vec<action::Given>,
    per: Option<String>,
    #[serde(default)]
    after: Vec<action::Given>,
    /// For people.
    #[serde(rename = "about")]
    _about: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum WindowGiven {
    Tumbling(String),
    Hopping([String; 2]),
    Session(String),
    Last(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Window {
    /// Each message is judged by itself.
    None,
    Hopping {
        size_ms: u64,
        hop_ms: u64,
    },
    /// Ends when nothing has come for so long.
    Session {
        gap_ms: u64,
    },
    Last(usize),
}

#[derive(Debug)]
pub struct Rule {
    pub name: String,
    /// Of its definition.
    pub revision: u64,
    pub on: On,
    /// What must be true of the device.
    pub of: Option<Expr>,
    /// What must be true of the message.
    pub(super) seen: Option<Expr>,
    pub(super) window: Window,
    pub(super) gathered: Vec<Gathered>,
    pub(super) raise: Option<Expr>,
    pub(super) clear: Option<Expr>,
    pub silent_ms: Option<u64>,
    pub(super) hold_ms: u64,
    pub severity: Severity,
    pub(super) latch: bool,
    /// The interval of reminders for an active alarm.
    pub remind_ms: Option<u64>,
    pub shadow: bool,
    /// The source of the event time; `None`: the rule uses the time of storing.
    pub time: Option<TimeSource>,
    /// Whether it uses `lag` or `changed`.
    pub(super) uses_previous: bool,
    /// How long it waits for readings that arrive out of order.
    pub(super) late_ms: Option<u64>,
    /// … and so far ahead; beyond, a message is taken to bear no time.
    pub(super) early_ms: u64,
    pub(super) shown: Vec<(String, Expr)>,
    /// What groups are made by: it looks at all devices together that have the same value here.
    pub per: Option<Name>,
    pub then: Vec<Action>,
    pub after: Vec<Action>,
    /// It has failed in a way that no rule should, and nobody goes by it on this node.
    aside: AtomicBool,
    pub doubts: Doubts,
    /// Earlier revisions, the newest first, and whether their windows and timers still hold.
    pub(super) predecessors: Vec<(u64, bool)>,
    /// The last known edit after which `where` may exclude messages that it selected before; 0: there was none.
    pub(super) narrowed_at: Timestamp,
    /// Readings that this node could not evaluate.
    pub unevaluated: SkipCounters,
}

/// A duration in milliseconds.
///
/// # Errors
/// It is none, or out of range.
pub(super) fn between(name: &str, text: &str, least: u64, most: u64) -> Result<u64, String> {
    let given = duration::parse(text.trim()).map_err(|error| format!("{name}: {error}"))?;
    let ms = u64::try_from(given.as_millis()).unwrap_or(u64::MAX);
    let show = |ms| duration::show(std::time::Duration::from_millis(ms));
    match (least..=most).contains(&ms) {
        true => Ok(ms),
        false => Err(format!(
            "{name} is {text}; {} to {} are allowed",
            show(least),
            show(most)
        )),
    }
}

impl WindowGiven {
    fn read(&self) -> Result<Window, String> {
        let length = |name: &str, text: &str| between(name, text, 1000, 7 * DAY_MS);
        Ok(match self {
            Self::Tumbling(size) => {
                let size_ms = length("window.tumbling", size)?;
                Window::Hopping {
                    size_ms,
                    hop_ms: size_ms,
                }
            }
            Self::Hopping([size, hop]) => {
                let (size_ms, hop_ms) = (length("window.hopping", size)?, length("window.hopping", hop)?);
                if size_ms % hop_ms != 0 || size_ms / hop_ms > PANES_MAX {
                    return Err(format!(
                        "window.hopping is how long each window is and how often one ends, as [\"10m\", \"1m\"]: the first \
                         is a multiple of the second, at most {PANES_MAX} times it"
                    ));
                }
                Window::Hopping { size_ms, hop_ms }
            }
            Self::Session(gap) => Window::Session {
                gap_ms: length("window.session", gap)?,
            },
            Self::Last(count) => match usize::try_from(*count) {
                Ok(count @ 2..=60) => Window::Last(count),
                _ => return Err("window.last is a number of messages from 2 to 60".to_owned()),
            },
        })
    }
}

/// Reads one expression of a rule.
fn expression(key: &str, text: &str, named: &BTreeMap<String, Expr>) -> Result<Expr, String> {
    let mut read = match key {
        "raise" | "clear" | "where" => Expr::parse(text, Words::Rule),
        _ => Expr::formula(text, Words::Rule),
    }
    .map_err(|error| format!("{key}: {error}"))?;
    read.define(named).map_err(|name| {
        let known: Vec<&str> = named.keys().map(String::as_str).collect();
        let known = match known.is_empty() {
            true => String::new(),
            false => format!("; `let` names {}", known.join(", ")),
        };
        format!("{key}: `{name}` is nothing that a rule knows{known}; a value of a message is named as body.{name}")
    })?;
    match read.weight() <= WEIGHT_MAX {
        true => Ok(read),
        false => Err(format!(
            "{key}: it is too long: names, values and characters of LIKE are {WEIGHT_MAX} at most"
        )),
    }
}

impl Rule {
    /// # Errors
    /// Says what is wrong with the text, which is a JSON object.
    pub fn read(name: &str, revision: u64, text: &str) -> Result<Option<Self>, String> {
        let given: Given = serde_json::from_str(text).map_err(|error| plain(&error))?;
        let none = BTreeMap::new();
        if given.lets.len() > LETS_MAX {
            return Err(format!(
                "let names {} values, at most {LETS_MAX} are allowed",
                given.lets.len()
            ));
        }
        let lets = given.lets.iter().map(|(name, text)| {
            let read = expression(&format!("let.{name}"), text, &none)?;
            Ok((name.clone(), read))
        });
        let mut lets = lets.collect::<Result<BTreeMap<_, _>, String>>()?;
        if given.per.is_some() && given.silent.is_some() {
            lets.insert(SILENT.to_owned(), Expr::member(SILENT));
        }
        let condition = given.condition.as_deref().filter(|text| !text.trim().is_empty());
        let condition = condition.map(|text| expression("where", text, &none)).transpose()?;
        if condition.as_ref().is_some_and(Expr::has_aggregates) {
            return Err(
                "where: it says which messages count, each by itself; avg() and the like stand in raise".to_owned(),
            );
        }
        let (of, seen) = condition.map_or((None, None), Expr::apart);
        let read =
            |key: &str, text: &Option<String>| text.as_ref().map(|text| expression(key, text, &lets)).transpose();
        let (mut raise, mut clear) = (read("raise", &given.raise)?, read("clear", &given.clear)?);
        let silent = given.silent.as_deref();
        let silent_ms = silent
            .map(|text| between("silent", text, 10_000, 90 * DAY_MS))
            .transpose()?;
        let per = given.per.as_deref().map(group).transpose()?;
        match (&raise, silent_ms) {
            _ if per.is_some() => {}
            (None, None) => {
                return Err("say when it raises an alarm: raise = \"body.t > 80\", or silent = \"10m\"".to_owned())
            }
            (Some(_), Some(_)) => return Err("it has raise and silent; write a rule for each".to_owned()),
            (None, Some(_)) if clear.is_some() || given.window.is_some() || !lets.is_empty() => {
                return Err("silent stands without window, let and clear: whatever comes ends the silence".to_owned())
            }
            (None, Some(_)) if given.hold.is_some() => {
                return Err("silent says how long it lasts; leave out hold".to_owned())
            }
            _ => {}
        }
        let mut window = given.window.as_ref().map_or(Ok(Window::None), WindowGiven::read)?;
        if silent_ms.is_none() {
            for (key, part) in [("raise", &raise), ("clear", &clear)] {
                part.as_ref()
                    .map_or(Ok(()), |part| check_window(key, part, &mut window))?;
            }
        }
        if per.is_some() {
            check_group(
                (&raise, silent_ms.is_some(), window),
                given.then.iter().chain(&given.after),
            )?;
        }
        lets.remove(SILENT);
        let mut shown: Vec<(String, Expr)> = lets.into_iter().collect();
        if shown.is_empty() {
            shown = raise.as_ref().map(Expr::facts).unwrap_or_default();
        }
        shown.truncate(SHOWN_MAX);
        let mut gathered = Vec::new();
        for part in [&mut raise, &mut clear].into_iter().flatten() {
            part.gather(&mut gathered);
        }
        shown.iter_mut().for_each(|(_, part)| part.gather(&mut gathered));
        let silent = Expr::member(SILENT);
        if per.is_some() && silent_ms.is_some() && gathered.iter().any(|gathered| gathered.of != silent) {
            return Err("with silent, a group is asked how many of it are: share(silent) or sum(silent)".to_owned());
        }
        let late = given.late.as_deref().map(|text| between("late", text, 0, DAY_MS));
        let late = late.transpose()?;
        let hold_ms = given
            .hold
            .map_or(Ok(0), |text| between("hold", &text, 0, 30 * DAY_MS))?;
        let time = given.time.as_deref().map_or(Ok(None), TimeSource::parse)?;
        let reads_telemetry = given.on == On::Telemetry && silent_ms.is_none();
        if !reads_telemetry && time.as_ref().is_some_and(|source| source.field().is_some()) {
            return Err("time names a field, which needs on = \"telemetry\" and no silent".to_owned());
        }
        let parts = || raise.iter().chain(&clear).chain(shown.iter().map(|(_, part)| part));
        let uses_previous = parts().any(Expr::uses_previous);
        let late_ms = time.as_ref().map(|_| match window {
            Window::None if hold_ms == 0 && silent_ms.is_none() => late.unwrap_or(0),
            // The reorder buffer keeps only the values that aggregates gather.
            Window::Last(_) if parts().any(|part| message_value(part).is_some()) => 0,
            _ => late.unwrap_or(LATE_MS_DEFAULT),
        });
        let panes = match window {
            Window::None | Window::Session { .. } => 1,
            Window::Hopping { size_ms, hop_ms } if per.is_some() => {
                (size_ms + late_ms.unwrap_or_default()).div_ceil(hop_ms) + GROUP_HOPS
            }
            Window::Hopping { size_ms, hop_ms } => size_ms / hop_ms,
            Window::Last(count) => count as u64,
        };
        if panes * gathered.len() as u64 > SUMS_MAX {
            return Err(format!(
                "the window has {panes} parts with {} values each, at most {SUMS_MAX} of all are allowed; let it end less \
                 often, or gather less",
                gathered.len()
            ));
        }
        let severity = given.severity.as_deref().map(|text| {
            let known = Severity::ALL.map(Severity::name).join(", ");
            Severity::named(text.trim()).ok_or(format!("severity is one of {known}, and not {text:?}"))
        });
        let (then, after) = (actions("then", given.then)?, actions("after", given.after)?);
        if (late.is_some() || given.early.is_some()) && time.is_none() {
            let reason = "late is for time = \"device\" or a time field, and so is early";
            return Err(reason.to_owned());
        }
        let rule = Self {
            name: name.to_owned(),
            revision,
            on: given.on,
            of,
            seen,
            window,
            gathered,
            raise,
            clear,
            silent_ms,
            hold_ms,
            severity: severity.transpose()?.unwrap_or_default(),
            latch: given.latch,
            remind_ms: action::reminder_interval(given.remind.as_deref(), &then)?,
            shadow: given.mode == Mode::Shadow,
            time: time.filter(|_| reads_telemetry),
            uses_previous,
            late_ms,
            early_ms: between("early", given.early.as_deref().unwrap_or("5m"), 0, DAY_MS)?,
            shown,
            per,
            then,
            after,
            aside: AtomicBool::new(false),
            doubts: Doubts::default(),
            predecessors: Vec::new(),
            narrowed_at: Timestamp(0),
            unevaluated: SkipCounters::default(),
        };
        Ok((given.mode != Mode::Off).then_some(rule))
    }

    /// Who is told, and what is done outside of the device's own commit; at the places of [`super::Owed::action`].
    pub fn notices(&self) -> impl Iterator<Item = (usize, &action::Notice)> {
        let all = self.then.iter().chain(&self.after).enumerate();
        all.filter_map(|(place, action)| match action {
            Action::Notice(notice) => Some((place, &**notice)),
            Action::Do(_) => None,
        })
    }

    /// The tables in which its expressions look up values.
    pub fn table_names(&self) -> BTreeSet<String> {
        let lookups = self.names().into_iter().filter(|name| name.root == Root::Table);
        lookups.filter_map(|name| name.steps.into_iter().next()).collect()
    }

    pub fn is_aside(&self) -> bool {
        self.aside.load(Ordering::Relaxed)
    }

    pub(super) fn set_aside(&self) {
        self.aside.store(true, Ordering::Relaxed);
    }

    /// How long a group's windows are, how often one ends, and how long after its end it is judged; in milliseconds.
    pub(super) fn group_times(&self) -> (u64, u64, u64) {
        let (size_ms, hop_ms) = match (self.window, self.silent_ms) {
            (Window::Hopping { size_ms, hop_ms }, None) => (size_ms, hop_ms),
            (_, silent_ms) => {
                let often = (silent_ms.unwrap_or_default() / 10).clamp(GROUP_HOP_MS_MIN, 60_000);
                (often, often)
            }
        };
        (size_ms, hop_ms, self.late_ms.unwrap_or_default() + GROUP_PAUSE_MS)
    }

    /// Whether the device's own record of its telemetry says when the rule heard of it last.
    pub(super) fn hears_all(&self) -> bool {
        self.on == On::Telemetry && self.seen.is_none()
    }

    pub(super) fn names(&self) -> Vec<Name> {
        let conditions = [&self.of, &self.seen, &self.raise, &self.clear].into_iter().flatten();
        let shown = self.shown.iter().map(|(_, part)| part);
        let gathered = self.gathered.iter().map(|gathered| &gathered.of);
        let names = conditions.chain(shown).chain(gathered).flat_map(Expr::names);
        let time = self.time.as_ref().and_then(TimeSource::field).cloned();
        names.chain(self.per.clone()).chain(time).collect()
    }

    /// Those members of a body that names lead into; `None`: somebody wants all of it.
    pub(super) fn body_members(names: &[Name]) -> Option<Vec<String>> {
        let of_body = names
            .iter()
            .filter(|name| name.root == Root::Event && name.steps.first().is_some_and(|step| step == "body"));
        let members: Option<BTreeSet<String>> = of_body.map(|name| name.steps.get(1).cloned()).collect();
        members.map(Vec::from_iter)
    }
}

/// Windows of groups end no more often.
const GROUP_HOP_MS_MIN: u64 = 10_000;
/// So long after its end a group's window is judged: clocks of nodes differ, and messages are still on their way.
const GROUP_PAUSE_MS: u64 = 2_000;
/// So many parts more than the window has are remembered for its group: until it is judged, others begin.
pub(super) const GROUP_HOPS: u64 = 2;
/// Within `share(silent)`: whether a device of the group is.
const SILENT: &str = "silent";

fn group(text: &str) -> Result<Name, String> {
    let mut names = Name::parse_list(text, Words::Device).map_err(|error| format!("per: {error}"))?;
    match names.pop() {
        Some(name) if names.is_empty() && !name.is_document() => Ok(name),
        _ => Err("per is one value of devices, as tags.site".to_owned()),
    }
}

fn check_group<'a>(
    (raise, is_silent, window): (&Option<Expr>, bool, Window),
    mut actions: impl Iterator<Item = &'a action::Given>,
) -> Result<(), String> {
    let is_lawful = match (raise, is_silent, window) {
        (Some(raise), true, Window::None | Window::Last(_)) => raise.has_aggregates(),
        (Some(_), false, Window::Hopping { hop_ms, .. }) if hop_ms < GROUP_HOP_MS_MIN => {
            return Err("window: those of groups end every 10 s at most".to_owned());
        }
        (Some(_), false, Window::Hopping { .. }) => true,
        _ => false,
    };
    if !is_lawful {
        return Err(
            "per looks at many devices together: say window = { tumbling = \"5m\" } and raise = \"avg(body.t) > \
                    80\", or silent = \"10m\" and raise = \"share(silent) > 0.2\""
                .to_owned(),
        );
    }
    match actions.any(|action| !action.suits_groups()) {
        true => Err(
            "a group has no twin and takes no messages; tell webhook, email, mqtt or kafka, or give its devices a job"
                .to_owned(),
        ),
        false => Ok(()),
    }
}

/// A value of one message has no place where a window holds many; and some functions need a window.
fn check_window(key: &str, part: &Expr, window: &mut Window) -> Result<(), String> {
    if *window == Window::None && part.has_aggregates() {
        if part
            .facts()
            .iter()
            .any(|(_, fact)| fact.has_aggregates() && !fact.compares())
        {
            return Err(format!(
                "{key}: functions such as avg() are over many messages; say over which: window = {{ tumbling = \"5m\" }}"
            ));
        }
        *window = Window::Last(2);
    }
    let is_timed = matches!(window, Window::Hopping { .. } | Window::Session { .. });
    match message_value(part).filter(|_| is_timed) {
        Some(text) => Err(format!(
            "{key}: `{text}` is a value of one message, and a window holds many; write avg({text}), max({text}) or \
             last({text})"
        )),
        None => Ok(()),
    }
}

/// The first value of a message that `part` uses outside of an aggregate.
fn message_value(part: &Expr) -> Option<String> {
    let is_of_message =
        |fact: &Expr| !fact.has_aggregates() && fact.names().iter().any(|name| name.root == Root::Event);
    let found = part.facts().into_iter().find(|(_, fact)| is_of_message(fact));
    found.map(|(text, _)| text)
}

fn actions(key: &str, given: Vec<action::Given>) -> Result<Vec<Action>, String> {
    if given.len() > ACTIONS_MAX {
        return Err(format!(
            "{key} has {} parts, at most {ACTIONS_MAX} are allowed",
            given.len()
        ));
    }
    let read = given.into_iter().map(action::Given::read);
    read.collect::<Result<_, _>>()
        .map_err(|error| format!("{key}: {error}"))
}

/// Without the place in a text that nobody has written so.
fn plain(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" at line ") {
        Some((text, _)) => text.to_owned(),
        None => text,
    }
}
