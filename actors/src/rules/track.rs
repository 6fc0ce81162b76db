//! What rules remember of a device. Order of variants and fields is the stored format: append only.

use serde::{Deserialize, Serialize};

use super::action::JOB;
use super::{Alarm, AlarmChanged, Change};
use crate::audit::digest;
use crate::device::Event;
use crate::id::DeviceKey;
use crate::sums::Sums;
use crate::time::Timestamp;

/// Notices that a device has not got rid of; beyond, the newest takes the place of one of the same alarm.
const OWED_MAX: usize = 64;
/// Notices that nobody took; the oldest give way.
const DEAD_MAX: usize = 32;
/// Alarms of a device that are told after their end; the oldest give way.
const ENDED_MAX: usize = 32;

/// Has a row of its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tracks {
    /// In the order in which their rules met the device.
    pub all: Vec<Track>,
    /// Oldest first.
    pub owed: Vec<Owed>,
    pub dead: Vec<Dead>,
    /// Alarms that have ended and are still told, by rule and number; oldest first.
    pub ended: Vec<(Box<str>, u64)>,
    /// The number that a notice was given last.
    pub last_owed: u64,
}

/// What one rule remembers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Track {
    pub rule: Box<str>,
    /// In which the rule counts the device, if it is about groups.
    pub group: Option<Box<str>>,
    pub head: Head,
    /// Oldest first.
    pub panes: Vec<Pane>,
    /// If it has not ended.
    pub alarm: Option<Box<Alarm>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Of the definition that the windows are of.
    pub revision: u64,
    /// Event-time rules use this and `until` as the modules of `judge` describe.
    pub began_at: Timestamp,
    /// When something came that concerns the rule.
    pub heard_at: Option<Timestamp>,
    /// The newest time that the device itself gave.
    pub newest: Option<Timestamp>,
    /// When the window ends that is judged next.
    pub until: Option<Timestamp>,
    /// When time may bring something.
    pub due: Option<Timestamp>,
    pub untimely: Untimely,
}

/// How many messages came too late for their window, and how many bore a time too far ahead. Stored as one number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub struct Untimely {
    pub late: u32,
    pub early: u32,
}

impl From<u64> for Untimely {
    fn from(both: u64) -> Self {
        Self {
            late: both as u32,
            early: (both >> 32) as u32,
        }
    }
}

impl From<Untimely> for u64 {
    fn from(both: Untimely) -> Self {
        u64::from(both.early) << 32 | u64::from(both.late)
    }
}

/// A part of a window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pane {
    pub begin: Timestamp,
    /// In the order of what the rule gathers; `None`: there was no number.
    pub sums: Vec<Option<Sums>>,
}

/// What a rule remembers is something else than before.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrackMoved {
    pub rule: Box<str>,
    /// `None`: it remembers nothing any more.
    pub head: Option<Head>,
    /// Panes that begin before are gone.
    pub from: Timestamp,
    /// Takes the place of the one that begins with it.
    pub pane: Option<Pane>,
    /// As in [`Track`].
    pub group: Option<Box<str>>,
}

/// Somebody has to be told of an alarm, or something is to be done outside of the device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owed {
    /// Of the device, and never given twice.
    pub number: u64,
    pub at: Timestamp,
    pub rule: Box<str>,
    pub revision: u64,
    /// The place of what is to be done among what the rule does: first `then`, then `after`.
    pub action: u8,
    /// Kind and name of a destination, as `webhook/pager`; a job, as `job/3fa9…`; empty: the device itself.
    pub to: Box<str>,
    pub change: Change,
    pub alarm: Box<Alarm>,
    /// Notices of the same alarm in whose place it stands.
    pub merged: u32,
}

impl Owed {
    pub fn is_job(&self) -> bool {
        self.to.starts_with(JOB)
    }

    /// The same however often somebody is told, and of no other notice.
    pub fn id(&self, device: &DeviceKey) -> String {
        let (alarm, number) = (&self.alarm, self.number);
        let what = format!("{}/{}/{}/{}", device.tenant.0, device.device, self.rule, alarm.since.0);
        let digits = digest(format!("{what}/{}/{number}", alarm.number).as_bytes());
        format!("msg_{digits}")
    }
}

/// A notice that nobody took.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dead {
    pub owed: Owed,
    pub died_at: Timestamp,
    pub reason: String,
}

/// What became of notices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Settled {
    /// They arrived.
    Sent(Vec<u64>),
    /// Nobody will take them.
    Died(Vec<u64>, String),
    /// They are owed again.
    Replayed(Vec<u64>),
    /// Nobody wants to know.
    Dropped(Vec<u64>),
    /// They were given up before they were tried, and have not left after all: owed again, for the rest of their time.
    Unsent(Vec<u64>),
}

impl Tracks {
    pub fn of(&self, rule: &str) -> Option<&Track> {
        self.all.iter().find(|track| &*track.rule == rule)
    }

    /// When time may bring something to a rule.
    pub fn due(&self) -> Option<Timestamp> {
        self.all.iter().filter_map(|track| track.head.due).min()
    }

    /// Since when somebody has to be told something.
    pub fn owes_since(&self) -> Option<Timestamp> {
        let owed = self.owed.first().map(|owed| owed.at);
        // Those that are dead wait for people.
        owed.or_else(|| (!self.dead.is_empty()).then_some(NEVER))
    }

    pub(crate) fn knows(&self, settled: &Settled) -> bool {
        match settled {
            Settled::Sent(numbers) | Settled::Died(numbers, _) => {
                self.owed.iter().any(|owed| numbers.contains(&owed.number))
            }
            Settled::Replayed(numbers) | Settled::Dropped(numbers) | Settled::Unsent(numbers) => {
                self.dead.iter().any(|dead| numbers.contains(&dead.owed.number))
            }
        }
    }

    /// The ended alarm that is told no longer once the event has happened, by rule and number.
    pub fn gives_way_to(&self, event: &Event) -> Option<(Box<str>, u64)> {
        let Event::AlarmChanged(changed) = event else {
            return None;
        };
        let is_full = changed.is_kept && self.ended.len() >= ENDED_MAX;
        self.ended.first().filter(|_| is_full).cloned()
    }

    /// About how much memory it takes.
    pub fn heap_bytes(&self) -> usize {
        let panes = self.all.iter().flat_map(|track| &track.panes);
        let panes: usize = panes.map(|pane| size_of_val(&*pane.sums)).sum();
        let alarms = self.all.len() + self.owed.len() + self.dead.len();
        size_of::<Self>() + panes + alarms * 2 * size_of::<Alarm>() + size_of_val(&*self.ended)
    }

    /// The device is gone, and with it what there was to tell of it.
    pub(crate) fn forget_ended(&mut self) {
        self.ended.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.owed.is_empty() && self.dead.is_empty() && self.ended.is_empty()
    }

    pub(crate) fn apply(&mut self, moved: &TrackMoved) {
        let at = self.all.iter().position(|track| track.rule == moved.rule);
        let Some(head) = moved.head else {
            if let Some(at) = at {
                self.all.remove(at);
            }
            return;
        };
        let track = self.track_at(at, &moved.rule);
        track.head = head;
        track.group.clone_from(&moved.group);
        track.panes.retain(|pane| pane.begin >= moved.from);
        if let Some(new) = &moved.pane {
            match track.panes.binary_search_by_key(&new.begin, |pane| pane.begin) {
                Ok(at) => track.panes[at] = new.clone(),
                Err(at) => track.panes.insert(at, new.clone()),
            }
        }
    }

    fn track_at(&mut self, at: Option<usize>, rule: &str) -> &mut Track {
        let at = at.unwrap_or_else(|| {
            self.all.push(Track {
                rule: rule.into(),
                group: None,
                head: Head::default(),
                panes: Vec::new(),
                alarm: None,
            });
            self.all.len() - 1
        });
        &mut self.all[at]
    }

    pub(crate) fn apply_alarm(&mut self, changed: &AlarmChanged) {
        if changed.is_kept {
            if self.ended.len() >= ENDED_MAX {
                self.ended.remove(0);
            }
            self.ended.push((changed.rule.clone(), changed.alarm.number));
        }
        let is_open = changed.alarm.ended_at.is_none();
        let at = self.all.iter().position(|track| track.rule == changed.rule);
        let track = self.track_at(at, &changed.rule);
        track.alarm = is_open.then(|| Box::new(changed.alarm.clone()));
        if !is_open && track.head == Head::default() && track.panes.is_empty() {
            self.all.retain(|track| track.rule != changed.rule);
        }
        for owed in &changed.owed {
            self.last_owed = self.last_owed.max(owed.number);
            if self.owed.len() >= OWED_MAX {
                let same = |known: &Owed| known.rule == owed.rule && known.action == owed.action;
                let last = self.owed.iter().rposition(same).unwrap_or(self.owed.len() - 1);
                let merged = self.owed.remove(last).merged + 1;
                self.owed.push(Owed { merged, ..owed.clone() });
                continue;
            }
            self.owed.push(owed.clone());
        }
    }

    pub(crate) fn settle(&mut self, settled: &Settled, at: Timestamp) {
        match settled {
            Settled::Sent(numbers) => self.owed.retain(|owed| !numbers.contains(&owed.number)),
            Settled::Dropped(numbers) => self.dead.retain(|dead| !numbers.contains(&dead.owed.number)),
            Settled::Died(numbers, reason) => {
                let is_dead = |owed: &Owed| numbers.contains(&owed.number);
                let (dead, owed) = std::mem::take(&mut self.owed).into_iter().partition(is_dead);
                self.owed = owed;
                let dead: Vec<Owed> = dead;
                self.dead.extend(dead.into_iter().map(|owed| Dead {
                    owed,
                    died_at: at,
                    reason: reason.clone(),
                }));
                let surplus = self.dead.len().saturating_sub(DEAD_MAX);
                self.dead.drain(..surplus);
            }
            Settled::Replayed(numbers) | Settled::Unsent(numbers) => {
                let is_wanted = |dead: &Dead| numbers.contains(&dead.owed.number);
                let (again, dead): (Vec<Dead>, Vec<Dead>) =
                    std::mem::take(&mut self.dead).into_iter().partition(is_wanted);
                self.dead = dead;
                self.owed.extend(again.into_iter().map(|dead| match settled {
                    // From now on they have as much time as new ones.
                    Settled::Replayed(_) => Owed { at, ..dead.owed },
                    _ => dead.owed,
                }));
            }
        }
    }
}

/// Beyond every moment at which something is due.
pub(crate) const NEVER: Timestamp = Timestamp(u64::MAX / 4);
