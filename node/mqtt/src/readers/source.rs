//! One subscription and how far it has come with the feeds.

use std::collections::{BTreeMap, BTreeSet};

use actors::time::Timestamp;
use cluster::api::{FeedCursor, FeedGroup, FeedGroupKey, FeedPart};

use super::claims::{self, Claim, Step};
use super::filter::Filter;

/// Looks of a member at its group before it passes a part on, although messages of it are unacknowledged.
const PATIENCE: u32 = 3;

/// What one client wants to hear: all filters that it does not share are one source, and each that it shares is one.
#[derive(Debug, Default)]
pub struct Source {
    pub filters: Vec<Filter>,
    /// Where how far it has come is kept; `None`: nowhere, and the next connection begins with what is new.
    pub group: Option<FeedGroupKey>,
    pub is_shared: bool,
    pub parts: BTreeMap<FeedPart, Part>,
}

/// Of one feed of one shard.
#[derive(Debug, Default)]
pub struct Part {
    /// The record that comes next.
    pub next: u64,
    /// Those before it that the client has not got yet, as far as is known.
    waiting: BTreeSet<u64>,
    /// Tells reads that were begun before the last leap from later ones.
    pub leap: u64,
    pub is_read: bool,
    /// Somebody has asked for it, so many looks ago.
    asked: Option<u32>,
    saved: Option<u64>,
}

impl Part {
    pub fn from(next: u64, leap: u64) -> Self {
        Self {
            next,
            leap,
            ..Self::default()
        }
    }

    pub fn sends(&mut self, number: u64) {
        self.waiting.insert(number);
    }

    pub fn sent(&mut self, number: u64) {
        self.waiting.remove(&number);
    }

    /// Where whoever comes after this connection has to go on.
    fn cursor(&self) -> u64 {
        // During a replay, `next` can be before the unacknowledged records.
        self.waiting.first().map_or(self.next, |first| self.next.min(*first))
    }

    pub fn wants_more(&self) -> bool {
        !self.is_read && self.asked.is_none()
    }
}

/// What comes of a look at a group.
#[derive(Debug, Default, PartialEq)]
pub struct Tended {
    /// To be written.
    pub cursors: BTreeMap<FeedPart, FeedCursor>,
    /// Somebody else goes on with this session.
    pub is_lost: bool,
    /// Parts were taken: whether that counts shows at the next look.
    pub is_growing: bool,
}

impl Source {
    /// The parts in which there can be something.
    pub fn wanted(&self, of: impl Fn(&Filter) -> BTreeSet<FeedPart>) -> BTreeSet<FeedPart> {
        self.filters.iter().flat_map(of).collect()
    }

    /// Compares with how the group stands. `leap` tells new parts from former ones.
    pub fn tend(&mut self, me: u64, now: Timestamp, group: &FeedGroup, leap: u64) -> Tended {
        match self.is_shared {
            true => self.tend_shared(me, now, group, leap),
            false => self.tend_own(me, now, group, leap),
        }
    }

    fn tend_own(&mut self, me: u64, now: Timestamp, group: &FeedGroup, leap: u64) -> Tended {
        let mut tended = Tended::default();
        for (at, part) in &mut self.parts {
            let kept = group.cursors.get(at);
            match kept.map(|cursor| (cursor, Claim::read(&cursor.note))) {
                Some((_, Some(claim))) if claim.by != me => tended.is_lost = true,
                // An operator has set it.
                Some((cursor, None)) => *part = Part::from(cursor.next, leap),
                _ => {}
            }
            let cursor = part.cursor();
            if part.saved.replace(cursor) != Some(cursor) {
                tended.cursors.insert(*at, cursor_of(cursor, Claim::new(me, now)));
            }
        }
        tended
    }

    fn tend_shared(&mut self, me: u64, now: Timestamp, group: &FeedGroup, leap: u64) -> Tended {
        let notes = group
            .cursors
            .iter()
            .map(|(part, cursor)| (*part, Claim::read(&cursor.note)));
        let notes: BTreeMap<_, _> = notes.collect();
        let steps = claims::plan(me, now, &notes);
        // Another one has it now, or an operator has set it.
        self.parts
            .retain(|at, _| matches!(steps.get(at), Some(Step::Keep | Step::PassTo(_))));
        let mut tended = Tended::default();
        for (at, step) in steps {
            let kept = group.cursors[&at].next;
            let (next, claim) = match step {
                Step::Keep => {
                    let part = self.parts.entry(at).or_insert_with(|| Part::from(kept, leap));
                    (part.cursor(), Claim::new(me, now))
                }
                Step::PassTo(next) => {
                    let part = self.parts.entry(at).or_insert_with(|| Part::from(kept, leap));
                    let looks = part.asked.map_or(0, |looks| looks + 1);
                    part.asked = Some(looks);
                    let cursor = part.cursor();
                    if part.waiting.is_empty() || looks >= PATIENCE {
                        self.parts.remove(&at);
                        (cursor, Claim::new(next, now))
                    } else {
                        let next = Some(next);
                        (
                            cursor,
                            Claim {
                                next,
                                ..Claim::new(me, now)
                            },
                        )
                    }
                }
                Step::Take => {
                    tended.is_growing = true;
                    (kept, Claim::new(me, now))
                }
                Step::AskFor(claim) => (
                    kept,
                    Claim {
                        next: Some(me),
                        ..claim
                    },
                ),
            };
            tended.cursors.insert(at, cursor_of(next, claim));
        }
        tended
    }

    /// How far it has come, for whoever goes on.
    pub fn farewell(&self) -> BTreeMap<FeedPart, FeedCursor> {
        let cursor = |part: &Part| FeedCursor {
            next: part.cursor(),
            note: String::new(),
        };
        self.parts.iter().map(|(at, part)| (*at, cursor(part))).collect()
    }
}

pub fn cursor_of(next: u64, claim: Claim) -> FeedCursor {
    FeedCursor {
        next,
        note: claim.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use actors::feed::Topic;
    use actors::id::ShardId;

    use super::*;

    const AT: FeedPart = (Topic::Telemetry, ShardId(0));

    fn look(source: &mut Source, me: u64, now: u64, group: &mut FeedGroup) -> Tended {
        let tended = source.tend(me, Timestamp(now), group, now);
        group.cursors.extend(tended.cursors.clone());
        tended
    }

    fn group(next: u64) -> FeedGroup {
        let cursor = FeedCursor {
            next,
            note: String::new(),
        };
        FeedGroup {
            cursors: [(AT, cursor)].into(),
            ..FeedGroup::default()
        }
    }

    #[test]
    fn a_part_is_passed_on_once_all_that_was_sent_has_arrived() {
        let shared = || Source {
            is_shared: true,
            ..Source::default()
        };
        let (mut one, mut two, mut group) = (shared(), shared(), group(5));
        assert!(look(&mut one, 1, 1_000, &mut group).is_growing);
        look(&mut one, 1, 1_100, &mut group);
        let part = one.parts.get_mut(&AT).unwrap();
        assert_eq!(part.next, 5);
        (part.next, part.waiting) = (9, [7, 8].into());
        // Somebody else had to have more than one part to be asked; this one is asked by hand.
        let claim = Claim {
            next: Some(2),
            ..Claim::new(1, Timestamp(1_200))
        };
        group.cursors.insert(AT, cursor_of(5, claim));
        look(&mut one, 1, 1_300, &mut group);
        assert!(!one.parts[&AT].wants_more());
        look(&mut two, 2, 1_400, &mut group);
        assert!(two.parts.is_empty(), "it is read twice");
        one.parts.get_mut(&AT).unwrap().sent(7);
        one.parts.get_mut(&AT).unwrap().sent(8);
        look(&mut one, 1, 1_500, &mut group);
        look(&mut two, 2, 1_600, &mut group);
        assert!(one.parts.is_empty());
        assert_eq!(two.parts[&AT].next, 9);
    }

    #[test]
    fn a_session_goes_on_where_its_client_got_everything() {
        let mut session = Source::default();
        session.parts.insert(AT, Part::from(5, 0));
        let mut group = group(5);
        group.cursors.insert(AT, cursor_of(5, Claim::new(1, Timestamp(0))));
        let part = session.parts.get_mut(&AT).unwrap();
        part.sends(6);
        part.next = 9;
        look(&mut session, 1, 1_000, &mut group);
        assert_eq!(group.cursors[&AT].next, 6);
        // An operator sets it back, and another connection takes it over.
        group.cursors.insert(
            AT,
            FeedCursor {
                next: 2,
                note: String::new(),
            },
        );
        look(&mut session, 1, 2_000, &mut group);
        assert_eq!(session.parts[&AT].next, 2);
        group.cursors.insert(AT, cursor_of(2, Claim::new(3, Timestamp(0))));
        assert!(look(&mut session, 1, 3_000, &mut group).is_lost);
    }
}
