//! The feature level: what all nodes of a cluster can read.
//!
//! A program reads everything that earlier ones wrote and sent, and nothing that later ones added. So whatever is
//! added to events, rows, requests and answers belongs to a level, and is used only where every member speaks it
//! (`docs/adr/0053`). Knows nothing of who the members are.

use std::fmt;
use std::sync::atomic::{AtomicU16, Ordering};

/// | level | adds |
/// | --- | --- |
/// | 0 | what commit `2ebfd92` wrote and sent |
/// | 1 | sessions that end with a goodbye, the model that a device names, message counts of devices, reserved ids, lists and counts of devices by any [expression](crate::expr), jobs and standing configurations, images of firmware, feeds, rules and alarms, one heartbeat for all groups |
/// | 2 | what was added after commit `85a7ab0b`: each constant below with this level names one addition |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Level(pub u16);

impl Level {
    pub const FIRST: Self = Self(0);
    /// Sessions end with a goodbye ([`crate::device::CloseCause::Goodbye`]), and answers carry more.
    pub const GOODBYE: Self = Self(1);
    /// Shards list and count devices by any [`crate::expr::Expr`].
    pub const EXPRESSIONS: Self = Self(1);
    /// Devices have shares of jobs, and settings of standing configurations.
    pub const JOBS: Self = Self(1);
    /// The catalog's group names images of firmware, and nodes fetch them from one another.
    pub const IMAGES: Self = Self(1);
    /// Shards write feeds.
    pub const FEEDS: Self = Self(1);
    /// Shards store the dead letters of routes, and nodes report why notifications fail.
    pub const DEAD_LETTERS: Self = Self(2);
    /// Devices have alarms, and remember what rules gather.
    pub const RULES: Self = Self(1);
    /// Expressions have `CAST`, `abs` and array indexes.
    pub const CASTS: Self = Self(2);
    /// Alarms can be cleared by hand, and follow an edit of their rule's severity and destinations.
    pub const ALARM_EDITS: Self = Self(2);
    /// Nodes report the readings that a rule could not evaluate.
    pub const UNEVALUATED: Self = Self(2);
    /// The catalog stores tables of more than 1 MiB.
    pub const LARGE_TABLES: Self = Self(2);
    /// Rules take the event time from a field of the message.
    pub const TIME_FIELDS: Self = Self(2);
    /// Devices keep a list of their rejected messages.
    pub const REJECTIONS: Self = Self(2);
    /// Nodes vouch for the groups that they lead.
    pub const HEARTBEAT: Self = Self(1);
    /// Shards record the catalog version that they decide with.
    pub const CATALOG_FENCE: Self = Self(2);
    /// The job driver reads counts with a request of its own, by which shards notice its absence.
    pub const JOB_DRIVER_CONTACT: Self = Self(2);
    /// The catalog refuses a step of the job driver that would undo an operator's `job advance`.
    pub const JOB_ADVANCE_KEPT: Self = Self(2);
    /// The job driver grants start permits and extends waves, rates may be per hour, and devices keep undo records of
    /// twin patches.
    pub const JOB_CONTROL: Self = Self(2);
    /// The catalog records the last evaluated window of each group rule.
    pub const GROUP_WINDOWS: Self = Self(2);
    /// The verdict on a group names the end of its window.
    pub const GROUP_EVENT_TIME: Self = Self(2);
    /// A restored cluster is paused until it is resumed, and its shards renumber in their logs.
    pub const RESTORE_PAUSE: Self = Self(2);
    /// Nodes relay messages for two peers whose direct link is down.
    pub const RELAY: Self = Self(2);
    /// Nodes ask their peers which shard leaders they reach.
    pub const REACHABLE_LEADERS: Self = Self(2);
    /// Shards purge the tombstones of deleted devices, and keep a version floor for each tenant.
    pub const TOMBSTONE_PURGE: Self = Self(2);
    /// The catalog lists erased devices, so that a lost erasure record in the backup store is detected.
    pub const ERASURES: Self = Self(2);
    /// Persistent MQTT sessions of back ends have an owner and an expiry.
    pub const CONSUMER_SESSIONS: Self = Self(2);
    /// The coordinator of a Kafka group is asked for members before the group is reset or deleted over HTTP.
    pub const ACTIVE_GROUP_CHECK: Self = Self(2);
    /// The consumer groups of routes do not count against the limit of consumers' groups.
    pub const ROUTE_GROUP_SLOTS: Self = Self(2);
    /// Rules send reminders, and webhooks of rules and routes have templates.
    pub const NOTIFICATION_OPTIONS: Self = Self(2);
    /// The highest that this program speaks.
    pub const MAX_SUPPORTED: Self = Self(2);

    /// How a node writes its version where all others read it: level 0 wrote the bare version.
    pub fn tag_version(self, version: &str) -> String {
        match self {
            Self::FIRST => version.to_owned(),
            Self(level) => format!("{version}{LEVEL_MARKER}{level}"),
        }
    }

    /// The version and the level in what [`Self::tag_version`] wrote.
    pub fn split_version(tagged: &str) -> (&str, Self) {
        let marked = tagged.split_once(LEVEL_MARKER);
        let level = marked.and_then(|(version, level)| Some((version, Self(level.parse().ok()?))));
        level.unwrap_or((tagged, Self::FIRST))
    }
}

/// Before the level, as semantic versions write what is no part of their order.
const LEVEL_MARKER: &str = "+level.";

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster's level as this node knows it. Only ever raised.
#[derive(Debug, Default)]
pub struct CurrentLevel(AtomicU16);

impl CurrentLevel {
    pub fn get(&self) -> Level {
        Level(self.0.load(Ordering::Acquire))
    }

    pub fn raise(&self, to: Level) {
        self.0.fetch_max(to.0, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_string_carries_level_except_level_zero() {
        assert_eq!(Level::FIRST.tag_version("0.1.0"), "0.1.0");
        assert_eq!(Level(3).tag_version("0.4.1"), "0.4.1+level.3");
        for (tagged, version, level) in [
            ("0.1.0", "0.1.0", 0),
            ("0.4.1+level.3", "0.4.1", 3),
            ("1.0.0+level.x", "1.0.0+level.x", 0),
            ("", "", 0),
        ] {
            assert_eq!(Level::split_version(tagged), (version, Level(level)), "{tagged}");
        }
    }
}
