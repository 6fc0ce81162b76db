//! What this node does when it finds damaged data: records the damage, then restarts.
//!
//! A process that has met damaged bytes is not repaired while it runs. The note beside the data
//! says what the next start must do; the start is the only place that does it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use actors::time::Clock;
use tokio::sync::watch;

use crate::fatal::{FatalError, OnFatal};
use crate::storage::corruption::{CorruptionFinding, CorruptionMarker};
use crate::storage::corruption_detection::{is_unreadable, CorruptionHandler};
use crate::storage::known_peers::KnownPeers;

pub struct NodeCorruptionHandler {
    pub dir: PathBuf,
    pub clock: Arc<dyn Clock>,
    /// Whether other nodes may hold what this one loses. Alone in the world, a node just ends; one
    /// that was alone when it started may have peers by now.
    pub has_peers: Box<dyn Fn() -> bool + Send + Sync>,
    /// Set once: why the process must restart.
    pub restart_reason: watch::Sender<Option<String>>,
    pub fatal: OnFatal,
}

impl NodeCorruptionHandler {
    /// Applied state is damaged: it can be had again from the others, if they have all of it.
    pub fn on_state_corruption(self: &Arc<Self>) -> CorruptionHandler {
        let damage_handler = self.clone();
        Arc::new(move |error: &io::Error| {
            if KnownPeers::is_sole(&damage_handler.dir) {
                return (damage_handler.fatal)(FatalError::disk(format!(
                    "applied state is damaged and some shards have no other replica, so automatic repair is not possible: {error}"
                )));
            }
            let found = CorruptionFinding::new(error, damage_handler.clock.now());
            damage_handler.report("state", error.to_string(), |damage| damage.state = Some(found));
        })
    }

    /// Votes or entries are damaged: what this replica promised is in doubt. All of them are read when the
    /// log is opened: what the disk refused to read is judged there.
    pub fn on_log_corruption(self: &Arc<Self>) -> CorruptionHandler {
        let damage_handler = self.clone();
        Arc::new(move |error: &io::Error| match is_unreadable(error) {
            true => damage_handler.recheck_on_restart("log", error.to_string()),
            false => damage_handler.quarantine("log", error.to_string()),
        })
    }

    /// What is read whenever the directory is opened is judged there.
    pub fn recheck_on_restart(&self, what: &'static str, reason: String) {
        let now = self.clock.now();
        let found = CorruptionFinding::new(&reason, now);
        self.report(what, reason, |damage| damage.record_read_error(&found, now));
    }

    /// Nothing in this directory may vote again.
    pub fn quarantine(&self, what: &'static str, reason: String) {
        let found = CorruptionFinding::new(&reason, self.clock.now());
        self.report(what, reason, |damage| damage.quarantined = Some(found));
    }

    fn report(&self, what: &'static str, reason: String, update: impl FnOnce(&mut CorruptionMarker)) {
        if !(self.has_peers)() {
            return (self.fatal)(FatalError::disk(format!("{what} is damaged: {reason}")));
        }
        self.restart_reason.send_if_modified(|restart_reason| {
            if restart_reason.is_some() {
                return false;
            }
            tracing::error!(what, %reason, "damage found");
            match self.write(update) {
                Ok(()) => *restart_reason = Some(format!("{what} is damaged: {reason}")),
                Err(error) => {
                    (self.fatal)(FatalError::disk(format!(
                        "{what} is damaged ({reason}), and the damage cannot be recorded: {error}"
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

    /// The start reads all of the log, and knows more than one failed read does.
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
