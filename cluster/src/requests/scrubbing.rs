//! How this node is asked to read everything it has stored, and how far that is.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::{watch, Notify};

use crate::api::ScrubReport;

/// How a scrub is asked for, and what came of the last one.
#[derive(Default)]
pub struct ScrubControl {
    pub requested: Notify,
    pub running: AtomicBool,
    pub passes: AtomicU64,
    pub bytes: AtomicU64,
    /// The disk has no room for files that nobody but a pass still needs.
    pub disk_low: watch::Sender<bool>,
}

impl ScrubControl {
    /// Whoever watches the disk says whether it is nearly full; as long as it is, a pass waits.
    pub fn set_disk_low(&self, disk_low: bool) {
        self.disk_low
            .send_if_modified(|previous| std::mem::replace(previous, disk_low) != disk_low);
    }

    /// Asks for a pass now; one that runs already counts.
    pub fn start(&self) -> ScrubReport {
        if !self.running.swap(true, Ordering::AcqRel) {
            self.requested.notify_one();
        }
        self.report()
    }

    pub fn report(&self) -> ScrubReport {
        ScrubReport {
            running: self.running.load(Ordering::Acquire),
            passes: self.passes.load(Ordering::Acquire),
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }
}
