//! Trigger and progress of scrubbing, which reads all stored data of this node to detect corruption.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::{watch, Notify};

use crate::api::ScrubReport;

/// State shared between the scrubber and the request handlers.
#[derive(Default)]
pub struct ScrubControl {
    pub requested: Notify,
    pub running: AtomicBool,
    pub passes: AtomicU64,
    pub bytes: AtomicU64,
    /// The disk is too full to retain files that only a scrub pass still needs.
    pub paused: watch::Sender<bool>,
}

impl ScrubControl {
    /// A scrub pins files, so it waits while the disk is nearly full or replicas are being replaced.
    pub fn set_paused(&self, paused: bool) {
        self.paused
            .send_if_modified(|previous| std::mem::replace(previous, paused) != paused);
    }

    /// Requests a scrub pass unless one is already running.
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
