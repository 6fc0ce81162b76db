//! Handles corrupt data: records the corruption, then restarts the process.
//!
//! Corruption is never repaired at runtime. A marker in the data directory tells the next start what to do.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use actors::time::Clock;
use tokio::sync::watch;

use crate::fatal::{FatalError, FatalKind, OnFatal};
use crate::storage::corruption::{CorruptionFinding, CorruptionMarker};
use crate::storage::corruption_detection::{is_unreadable, CorruptionHandler};
use crate::storage::known_peers::KnownPeers;

pub struct NodeCorruptionHandler {
    pub dir: PathBuf,
    pub clock: Arc<dyn Clock>,
    /// Whether other nodes may have the lost data. Without peers, the process simply exits. Evaluated on demand,
    /// because peers may have joined since startup.
    pub has_peers: Box<dyn Fn() -> bool + Send + Sync>,
    /// An edge restarts to repair itself, whatever is corrupt.
    pub is_edge: bool,
    /// The reason the process must restart. Set once.
    pub restart_reason: watch::Sender<Option<String>>,
    pub fatal: OnFatal,
}

impl NodeCorruptionHandler {
    /// Handles corrupt applied state, which can be rebuilt if other nodes have replicas of every shard.
    pub fn on_state_corruption(self: &Arc<Self>) -> CorruptionHandler {
        let damage_handler = self.clone();
        Arc::new(move |error: &io::Error| {
            if !damage_handler.is_edge && KnownPeers::is_sole(&damage_handler.dir) {
                return (damage_handler.fatal)(FatalError::disk(format!(
                    "applied state is corrupt and some shards have no other replica, so automatic repair is not \
                     possible: {error}"
                )));
            }
            let found = CorruptionFinding::new(error, damage_handler.clock.now());
            damage_handler.report("state", error.to_string(), |damage| damage.state = Some(found));
        })
    }

    /// Handles corrupt votes or log entries, which put the replica's acknowledgements in doubt. A read error only
    /// triggers a restart, because opening the log checks all of it.
    pub fn on_log_corruption(self: &Arc<Self>) -> CorruptionHandler {
        let damage_handler = self.clone();
        Arc::new(move |error: &io::Error| {
            if is_unreadable(error) {
                damage_handler.recheck_on_restart("log", error.to_string())
            } else {
                damage_handler.quarantine("log", error.to_string())
            }
        })
    }

    /// On an edge, turns the corruption that a component finds by itself into a repair instead of an exit.
    pub fn on_fatal(self: &Arc<Self>) -> OnFatal {
        let damage_handler = self.clone();
        Arc::new(move |error: FatalError| {
            if damage_handler.is_edge && error.kind == FatalKind::Corruption {
                damage_handler.quarantine("state", error.reason);
            } else {
                (damage_handler.fatal)(error);
            }
        })
    }

    /// Restarts the process so that startup checks the affected data again.
    pub fn recheck_on_restart(&self, what: &'static str, reason: String) {
        let now = self.clock.now();
        let found = CorruptionFinding::new(&reason, now);
        self.report(what, reason, |damage| damage.record_read_error(&found, now));
    }

    /// Marks the data directory so that its replicas never vote again.
    pub fn quarantine(&self, what: &'static str, reason: String) {
        let found = CorruptionFinding::new(&reason, self.clock.now());
        self.report(what, reason, |damage| damage.quarantined = Some(found));
    }

    fn report(&self, what: &'static str, reason: String, update: impl FnOnce(&mut CorruptionMarker)) {
        if !self.is_edge && !(self.has_peers)() {
            return (self.fatal)(FatalError::disk(format!("{what} is corrupt: {reason}")));
        }
        self.restart_reason.send_if_modified(|restart_reason| {
            if restart_reason.is_some() {
                return false;
            }
            tracing::error!(what, %reason, "data corruption detected");
            let written = if self.is_edge {
                self.write(|damage| damage.request_repair(CorruptionFinding::new(&reason, self.clock.now())))
            } else {
                self.write(update)
            };
            match written {
                Ok(()) => *restart_reason = Some(format!("{what} is corrupt: {reason}")),
                Err(error) => {
                    (self.fatal)(FatalError::disk(format!(
                        "{what} is corrupt ({reason}), and recording the corruption failed: {error}"
                    )));
                    return false;
                }
            }
            true
        });
    }

    fn write(&self, update: impl FnOnce(&mut CorruptionMarker)) -> io::Result<()> {
        let mut damage = CorruptionMarker::read(&self.dir, self.clock.now())?;
        update(&mut damage);
        damage.write(&self.dir)
    }
}

#[cfg(test)]
mod tests {
    use actors::time::Timestamp;

    use super::*;
    use crate::storage::corruption_detection::unreadable;

    struct FrozenTestClock;
    impl Clock for FrozenTestClock {
        fn now(&self) -> Timestamp {
            Timestamp(5)
        }
        fn monotonic_ms(&self) -> u64 {
            5
        }
    }

    fn damage_handler(
        dir: &std::path::Path,
        has_peers: bool,
    ) -> (Arc<NodeCorruptionHandler>, Arc<std::sync::Mutex<Vec<String>>>) {
        let fatal_errors = Arc::<std::sync::Mutex<Vec<String>>>::default();
        let sink = fatal_errors.clone();
        let damage_handler = NodeCorruptionHandler {
            dir: dir.to_owned(),
            clock: Arc::new(FrozenTestClock),
            has_peers: Box::new(move || has_peers),
            is_edge: false,
            restart_reason: watch::channel(None).0,
            fatal: Arc::new(move |reason| sink.lock().unwrap().push(reason.reason)),
        };
        (Arc::new(damage_handler), fatal_errors)
    }

    fn corrupt_error() -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, "a block")
    }

    #[test]
    fn corruption_is_recorded_before_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (damage_handler, fatal_errors) = damage_handler(dir.path(), true);
        let mut restart_reason = damage_handler.restart_reason.subscribe();
        (damage_handler.on_state_corruption())(&corrupt_error());
        (damage_handler.on_state_corruption())(&corrupt_error());
        assert!(restart_reason.borrow_and_update().is_some());
        let recorded = CorruptionMarker::read(dir.path(), Timestamp(5)).unwrap();
        assert!(recorded.state.is_some() && recorded.quarantined.is_none());
        assert!(fatal_errors.lock().unwrap().is_empty());
    }

    #[test]
    fn corruption_of_sole_replica_is_fatal() {
        let dir = tempfile::tempdir().unwrap();
        let known = KnownPeers {
            sole: true,
            ..KnownPeers::default()
        };
        known.write(dir.path()).unwrap();
        let (damage_handler, fatal_errors) = damage_handler(dir.path(), true);
        (damage_handler.on_state_corruption())(&corrupt_error());
        assert_eq!(fatal_errors.lock().unwrap().len(), 1);
        assert_eq!(
            CorruptionMarker::read(dir.path(), Timestamp(5)).unwrap(),
            CorruptionMarker::default()
        );
    }

    #[test]
    fn corrupt_log_quarantines_node() {
        let dir = tempfile::tempdir().unwrap();
        let (damage_handler, _) = damage_handler(dir.path(), true);
        (damage_handler.on_log_corruption())(&corrupt_error());
        assert!(CorruptionMarker::read(dir.path(), Timestamp(5))
            .unwrap()
            .quarantined
            .is_some());
    }

    /// Startup reads the whole log, which is more conclusive than one failed read.
    #[test]
    fn unreadable_log_is_rechecked_on_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (damage_handler, fatal_errors) = damage_handler(dir.path(), true);
        let refused = unreadable(io::Error::from_raw_os_error(libc::EIO));
        (damage_handler.on_log_corruption())(&refused);
        assert!(damage_handler.restart_reason.borrow().is_some() && fatal_errors.lock().unwrap().is_empty());
        let recorded = CorruptionMarker::read(dir.path(), Timestamp(5)).unwrap();
        assert!(recorded.quarantined.is_none() && recorded.is_recent(Timestamp(5)));
    }

    #[test]
    fn node_without_peers_exits_without_marker() {
        let dir = tempfile::tempdir().unwrap();
        let (damage_handler, fatal_errors) = damage_handler(dir.path(), false);
        (damage_handler.on_state_corruption())(&corrupt_error());
        assert_eq!(fatal_errors.lock().unwrap().len(), 1);
        assert_eq!(
            CorruptionMarker::read(dir.path(), Timestamp(5)).unwrap(),
            CorruptionMarker::default()
        );
    }
}
