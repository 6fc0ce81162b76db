//! Rules that people write for their devices: what raises an alarm, what clears it, and what happens then.
//!
//! A rule runs in the device's own actor, in the commit that stores what it looks at: message, window and alarm are one
//! entry of the log (`docs/adr/0064`). [`Rule`] is what was written, [`Track`] what a rule remembers of a device,
//! [`follow`] the step from one to the next. Pure: replicas apply what was decided and know no rules.

mod action;
mod alarm;
mod ask;
mod book;
mod deeds;
mod deferred;
mod doubts;
mod erasure;
mod given;
mod group;
mod judge;
mod outage;
mod revisions;
mod scene;
mod table;
mod track;
mod trial;
mod unevaluated;
mod verdict;

pub use action::{Action, Notice, Way};
pub use alarm::{Alarm, AlarmChanged, AlarmState, Change, Severity, Step};
pub use ask::{decide, RuleAsk};
pub use book::{Book, Rules, Tables};
pub use deeds::{deeds, refused, Deed};
pub use deferred::release_deferred;
pub use doubts::Doubts;
pub use erasure::discard_rule_state;
pub use given::{On, Rule};
pub use group::{devices_of, id_of as group_id, is_group, merged, GroupVerdict, GroupWindow};
pub use judge::{follow, follow_after_outages, RECONNECT_GRACE_MS};
pub use outage::{Outage, Outages};
pub use scene::Memo;
pub use table::Table;
pub use track::{Dead, Head, Owed, Pane, Settled, Track, TrackMoved, Tracks, Untimely};
pub use trial::{GroupTrial, Trial, Tried};
pub use unevaluated::{SkipCount, SkipCounters, SkipReason};
