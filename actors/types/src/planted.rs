//! Planted bugs: deliberate defects that prove that drills can detect them.
//!
//! Compiled only with the `planted` feature, which no release build enables. Each process selects one bug by name at
//! startup. Each bug is placed where a developer could plausibly make the mistake; find them with `grep -rn
//! 'planted::is'`.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use crate::time::{Clock, Timestamp};

macro_rules! planted {
    ($( $(#[$doc:meta])* $name:ident = $text:literal; )*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Planted {
            /// No bug is active.
            None,
            $( $(#[$doc])* $name, )*
        }

        impl Planted {
            pub const ALL: &'static [(Planted, &'static str)] =
                &[ (Planted::None, "none"), $( (Planted::$name, $text), )* ];
        }
    };
}

planted! {
    /// Log appends are acknowledged before they are synced.
    AckBeforeFsync = "ack-before-fsync";
    /// A write that has not reached a quorum after a short delay is acknowledged anyway.
    AckBeforeQuorum = "ack-before-quorum";
    /// A vote is granted before it is persisted.
    VoteNotSynced = "vote-not-synced";
    /// The applied index is written separately, before the rows that it covers.
    AppliedIndexOutsideBatch = "applied-index-outside-batch";
    /// A message is occasionally applied twice.
    ApplyTwice = "apply-twice";
    /// The first message that is forwarded after a reconnect is acknowledged and dropped.
    DropOnReconnect = "drop-on-reconnect";
    /// A read does not confirm that this node is still the leader.
    StaleRead = "stale-read";
    /// A new session does not close the previous one.
    TwoSessions = "two-sessions";
    /// A new leader reuses the last seq of a device.
    ReuseSeq = "reuse-seq";
    /// A snapshot lacks its last rows.
    ShortSnapshot = "short-snapshot";
    /// The log is purged beyond what followers have replicated.
    PurgeTooFar = "purge-too-far";
    /// A fault stays active after its lease expires.
    LeaseNotHealed = "lease-not-healed";
    /// A job is occasionally executed twice on a device.
    JobTwice = "job-twice";
    /// Only the first devices of a job are counted in each shard.
    ShareNotCounted = "share-not-counted";
    /// Job executions do not end at the job's deadline.
    EndlessShare = "endless-share";
    /// Rules skip the first message of a device after a leader change.
    AlarmLost = "alarm-lost";
    /// A device loses its alarms on a leader change.
    AlarmTwice = "alarm-twice";
    /// A node that has started trusts its catalog indefinitely, and shards decide with it whatever its version.
    StaleCatalog = "stale-catalog";
    /// No messages are relayed, and a leader without a quorum steps down only if it reaches exactly half of the voters.
    FiveVoterDeadlock = "five-voter-deadlock";
    /// The log is purged regardless of lagging replicas and snapshots in progress.
    SnapshotLoop = "snapshot-loop";
    /// A starting node reports ready before its replicas have caught up.
    FalseReadiness = "false-readiness";
    /// A switchover does not wait until the standby has applied the replication log.
    SwitchoverEarly = "switchover-early";
    /// A fenced stamp reports that it has no unreplicated writes.
    FailbackSkipsTail = "failback-skips-tail";
    /// An active stamp accepts writes after its lease has expired.
    StampLeaseIgnored = "stamp-lease-ignored";
    /// Records that an edge sends again after a lost response are stored again.
    EdgeRetryDuplicates = "edge-retry-duplicates";
    /// An edge may act for the devices of any gateway.
    EdgeScopeIgnored = "edge-scope-ignored";
    /// Telemetry expires by the clock of the leader's machine.
    ExpiryByOwnClock = "expiry-by-own-clock";
    /// Messages get the time of the leader's machine, and one that is older than its predecessor counts as a duplicate.
    OrderByOwnClock = "order-by-own-clock";
    /// A message that a device sends again is stored again.
    NoDeduplication = "no-deduplication";
    /// A device cannot connect within 30 s of its last message.
    ReconnectRefused = "reconnect-refused";
    /// A candidate raises its term without a pre-vote.
    NoPreVote = "no-pre-vote";
    /// A node allocates no disk reserve.
    NoDiskReserve = "no-disk-reserve";
    /// After one of its links has failed, a node ignores changes of jobs, but still counts as current.
    CatalogChangeMissed = "catalog-change-missed";
    /// A reload replaces the certificate of a node, but not the roots that it trusts.
    StaleRoots = "stale-roots";
}

static CHOSEN: OnceLock<Planted> = OnceLock::new();
static MACHINE_CLOCK: OnceLock<Arc<dyn Clock>> = OnceLock::new();
/// Set once a peer has connected for the second time.
pub static HAS_LINK_FAILED: AtomicBool = AtomicBool::new(false);

/// The environment variable that selects the bug.
pub const ENV_VAR: &str = "HOLDFAST_PLANTED";

/// Selects the bug named by the value of [`ENV_VAR`] for the lifetime of the process, and returns its name.
pub fn choose(name: Option<&str>) -> Result<&'static str, String> {
    let found = Planted::ALL.iter().find(|(_, text)| Some(*text) == name);
    let Some((planted, text)) = found else {
        let names: Vec<&str> = Planted::ALL.iter().map(|(_, text)| *text).collect();
        return Err(format!(
            "this binary contains planted bugs and runs only if {ENV_VAR} is set to one of them or to \"none\"; valid \
             values: {}",
            names.join(", ")
        ));
    };
    // The first selection is final: the process may already have acted on it.
    let chosen = *CHOSEN.get_or_init(|| *planted);
    if chosen == *planted {
        Ok(text)
    } else {
        Err(format!("{ENV_VAR} was already read with a different value"))
    }
}

/// Whether this bug is active.
pub fn is(planted: Planted) -> bool {
    CHOSEN.get() == Some(&planted)
}

/// Provides the clock for [`own_time_if`].
pub fn set_machine_clock(clock: &Arc<dyn Clock>) {
    MACHINE_CLOCK.get_or_init(|| Arc::clone(clock));
}

/// The time of this machine if the bug is active, and otherwise `cluster_time`.
pub fn own_time_if(planted: Planted, cluster_time: Timestamp) -> Timestamp {
    match MACHINE_CLOCK.get() {
        Some(clock) if is(planted) => clock.now(),
        _ => cluster_time,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_is_explicit_and_all_bugs_are_documented() {
        assert!(!is(Planted::StaleRead));
        assert!(choose(None).is_err() && choose(Some("")).is_err() && choose(Some("fsync")).is_err());
        assert_eq!(choose(Some("stale-read")), Ok("stale-read"));
        assert!(is(Planted::StaleRead) && !is(Planted::ReuseSeq));
        assert!(choose(Some("none")).is_err(), "one choice per process");
        let page = include_str!("../../../docs/reference/planted.md");
        for (_, text) in Planted::ALL {
            assert!(page.contains(&format!("`{text}`")), "{text}");
        }
    }
}
