//! A subscriber's position in each shard. The subscriber sends it back to resume.
//!
//! The text form is a comma-separated list with `shard-index-position` for each shard, or `shard-index` if the entire
//! entry was delivered. An event ID has the same form, so for a single shard the ID of the last event is a valid
//! cursor.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use actors::id::ShardId;

/// Maximum length of a cursor; enough for 1,024 shards.
pub const CURSOR_BYTES_MAX: usize = 48 * 1024;

/// Position of an event in its shard's log: entry, item and event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventPosition {
    pub index: u64,
    /// Position within the entry; `u32::MAX` is the end of the entry.
    pub position: u32,
}

impl EventPosition {
    pub fn end_of(index: u64) -> Self {
        Self {
            index,
            position: u32::MAX,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveCursor(BTreeMap<ShardId, EventPosition>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid cursor: expected a list of shard-index or shard-index-position, as sent with an event")]
pub struct InvalidLiveCursor;

impl LiveCursor {
    pub fn at(&self, shard: ShardId) -> Option<EventPosition> {
        self.0.get(&shard).copied()
    }

    pub fn shards(&self) -> impl Iterator<Item = (ShardId, EventPosition)> + '_ {
        self.0.iter().map(|(shard, place)| (*shard, *place))
    }

    /// Moves forward to `place`, never backward. Returns whether the cursor moved.
    pub fn advance(&mut self, shard: ShardId, place: EventPosition) -> bool {
        match self.0.get_mut(&shard) {
            Some(current) if *current >= place => false,
            Some(current) => {
                *current = place;
                true
            }
            None => {
                self.0.insert(shard, place);
                true
            }
        }
    }

    pub fn set(&mut self, shard: ShardId, place: EventPosition) {
        self.0.insert(shard, place);
    }

    /// Formats the cursor, starting with the shard `first`.
    pub fn text(&self, first: Option<ShardId>) -> String {
        use fmt::Write as _;
        let mut text = String::new();
        let own = first.and_then(|shard| self.0.get_key_value(&shard));
        let others = self.0.iter().filter(|(shard, _)| Some(**shard) != first);
        for (shard, place) in own.into_iter().chain(others) {
            let comma = if text.is_empty() { "" } else { "," };
            // Writing to a String cannot fail.
            let _ = write!(text, "{comma}{}-{}", shard.0, place.index);
            if place.position != u32::MAX {
                let _ = write!(text, "-{}", place.position);
            }
        }
        text
    }
}

impl FromStr for LiveCursor {
    type Err = InvalidLiveCursor;

    fn from_str(text: &str) -> Result<Self, InvalidLiveCursor> {
        if text.len() > CURSOR_BYTES_MAX {
            return Err(InvalidLiveCursor);
        }
        let mut cursor = Self::default();
        for part in text.split(',') {
            let mut numbers = part.trim().split('-');
            let shard = number(numbers.next())?.ok_or(InvalidLiveCursor)?;
            let index = number(numbers.next())?.ok_or(InvalidLiveCursor)?;
            let position = number(numbers.next())?.unwrap_or(u64::from(u32::MAX));
            if numbers.next().is_some() || index == u64::MAX {
                return Err(InvalidLiveCursor);
            }
            let shard = ShardId(u16::try_from(shard).map_err(|_| InvalidLiveCursor)?);
            let position = u32::try_from(position).map_err(|_| InvalidLiveCursor)?;
            if cursor.0.insert(shard, EventPosition { index, position }).is_some() {
                return Err(InvalidLiveCursor);
            }
        }
        Ok(cursor)
    }
}

fn number(text: Option<&str>) -> Result<Option<u64>, InvalidLiveCursor> {
    text.map(|text| text.parse().map_err(|_| InvalidLiveCursor)).transpose()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn cursor_text_round_trips() {
        for text in ["3-17-2", "3-17", "3-17-2,0-5,12-99-0"] {
            let cursor: LiveCursor = text.parse().unwrap();
            assert_eq!(cursor.text(Some(ShardId(3))), text);
        }
        for bad in [
            "",
            "3",
            "3-",
            "a-1",
            "3-1-2-3",
            "3-1,",
            "3-1,3-2",
            "70000-1",
            "-1-1",
            "3-18446744073709551615",
        ] {
            assert_eq!(bad.parse::<LiveCursor>(), Err(InvalidLiveCursor), "{bad:?}");
        }
    }

    #[test]
    fn cursor_only_moves_forward() {
        let mut cursor: LiveCursor = "1-5-2".parse().unwrap();
        let at = |index, position| EventPosition { index, position };
        assert!(!cursor.advance(ShardId(1), at(5, 2)));
        assert!(!cursor.advance(ShardId(1), EventPosition::end_of(4)));
        assert!(cursor.advance(ShardId(1), at(5, 3)));
        assert!(cursor.advance(ShardId(1), EventPosition::end_of(5)));
        assert!(!cursor.advance(ShardId(1), at(5, 7)));
        assert!(cursor.advance(ShardId(1), at(6, 0)));
        assert!(cursor.advance(ShardId(2), at(1, 0)));
        assert_eq!(cursor.text(None), "1-6-0,2-1-0");
    }
}
