//! Periodically reads all stored data to detect corruption while other replicas are still intact. The stores report any
//! corruption themselves (`cluster/storage/src/corruption_detection.rs`).
//!
//! The scrub is throttled, and runs on the digest hashing thread.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use actors::shell::supervisor::{StopSignal, TaskError};

use super::peers::PeerRegistry;
use crate::background::BackgroundWorker;
use crate::requests::scrubbing::ScrubControl;
use crate::storage::{LogStore, StateStore, StateView};

/// Bytes per step. With the pause after each step, this limits the rate to 16 MiB/s.
const STEP_BYTES: usize = 1 << 20;
const STEP_PAUSE: Duration = Duration::from_millis(60);
/// How long one view is read. It pins deleted files and delays erasures, which proceed during the pause that follows.
const VIEW_TIME_MAX: Duration = Duration::from_secs(60);
const VIEW_PAUSE: Duration = Duration::from_secs(3);
/// Maximum log entries per step.
const STEP_ENTRIES: u64 = 65_536;

/// Delay before the first pass, so that it does not slow down startup.
const FIRST_AFTER: Duration = Duration::from_secs(3);

pub struct ScrubTask {
    pub scrubbing: Arc<ScrubControl>,
    pub peers: Arc<PeerRegistry>,
    pub log: Arc<dyn LogStore>,
    pub state: Arc<dyn StateStore>,
    pub background: Arc<BackgroundWorker>,
    /// Time from the end of one pass to the start of the next.
    pub interval: Duration,
    /// The data directory was empty at startup.
    pub is_fresh: bool,
}

/// Counts the bytes read and sleeps to limit the rate.
async fn throttle(scrubbing: &ScrubControl, bytes: usize) {
    scrubbing.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    metrics::counter!("holdfast_scrub_bytes_total").increment(bytes as u64);
    tokio::time::sleep(STEP_PAUSE.mul_f64((bytes as f64 / STEP_BYTES as f64).min(1.0))).await;
}

impl ScrubTask {
    /// # Errors
    /// Never fails. A failed pass is retried, and corruption restarts the process.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        // Opening checks little of the state, so scrub early to find corruption from while the node was down.
        // In a new directory, that pass would only read back the first load.
        let mut pause = if self.is_fresh {
            self.interval
        } else {
            FIRST_AFTER.min(self.interval)
        };
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                () = self.scrubbing.requested.notified() => {}
                () = tokio::time::sleep(pause) => self.scrubbing.running.store(true, Ordering::Release),
            }
            pause = self.interval;
            let passed = tokio::select! {
                () = stop.stopped() => return Ok(()),
                passed = self.pass() => passed,
            };
            match passed {
                Ok(bytes) => {
                    tracing::info!(bytes, "scrub finished: all stored data is intact");
                    self.scrubbing.passes.fetch_add(1, Ordering::AcqRel);
                    metrics::counter!("holdfast_scrub_passes_total").increment(1);
                }
                Err(error) => tracing::error!(%error, "scrub failed to read the stored data"),
            }
            self.scrubbing.running.store(false, Ordering::Release);
        }
    }

    async fn pass(&self) -> io::Result<u64> {
        let before = self.scrubbing.bytes.load(Ordering::Relaxed);
        let log = self.log.clone();
        self.background.call(move || log.check_files()).await??;
        for group in self.peers.groups() {
            self.read_log(group.shard).await?;
        }
        let rows = RowsOnDisk {
            scrubbing: &self.scrubbing,
            state: &self.state,
            background: &self.background,
        };
        rows.read().await?;
        Ok(self.scrubbing.bytes.load(Ordering::Relaxed) - before)
    }

    async fn read_log(&self, shard: ShardId) -> io::Result<()> {
        let mut next = 0;
        while let Some(last) = self.log.last_index(shard)?.filter(|last| next <= *last) {
            let log = self.log.clone();
            let range = next..last.min(next.saturating_add(STEP_ENTRIES)).saturating_add(1);
            let end = range.end;
            let found = self
                .background
                .call(move || log.entries(shard, range, STEP_BYTES))
                .await??;
            // The store omits purged entries, so they are skipped in one step.
            next = found.last().map_or(end, |(index, _)| index + 1);
            let bytes = found.iter().map(|(_, entry)| entry.len()).sum();
            throttle(&self.scrubbing, bytes).await;
        }
        Ok(())
    }
}

/// Reads the state store's rows from its files.
struct RowsOnDisk<'a> {
    scrubbing: &'a ScrubControl,
    state: &'a Arc<dyn StateStore>,
    background: &'a BackgroundWorker,
}

impl RowsOnDisk<'_> {
    async fn read(&self) -> io::Result<()> {
        let mut paused = self.scrubbing.paused.subscribe();
        let mut from = Some(Vec::new());
        while let Some(key) = from {
            if *paused.borrow() {
                tracing::info!("pausing the scrub while the disk is nearly full or the node catches up");
            }
            paused.wait_for(|paused| !paused).await.map_err(io::Error::other)?;
            from = self.read_from(key).await?;
            if from.is_some() {
                tokio::time::sleep(VIEW_PAUSE).await;
            }
        }
        Ok(())
    }

    /// Reads from `from` onwards. After [`VIEW_TIME_MAX`], or if the scrub is paused, releases the view and
    /// returns the key to resume at.
    async fn read_from(&self, mut from: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        let state = self.state.clone();
        let mut view = self.background.call(move || state.on_disk()).await??;
        let opened_at = tokio::time::Instant::now();
        loop {
            let (returned, read) = self
                .background
                .call(move || {
                    let read = read_step(&*view, &from);
                    (view, read)
                })
                .await?;
            let (bytes, next) = read?;
            view = returned;
            throttle(self.scrubbing, bytes).await;
            let paused = *self.scrubbing.paused.borrow();
            match next {
                Some(key) if !paused && opened_at.elapsed() < VIEW_TIME_MAX => from = key,
                rest => return self.background.call(move || drop(view)).await.map(|()| rest),
            }
        }
    }
}

/// Reads about [`STEP_BYTES`] starting at `from`. Returns the size and the key to resume at.
fn read_step(view: &dyn StateView, from: &[u8]) -> io::Result<(usize, Option<Vec<u8>>)> {
    let mut bytes = 0;
    let mut next = None;
    view.scan(from, &[0xff; 8], &mut |key, value| {
        if bytes >= STEP_BYTES {
            next = Some(key.to_vec());
            return false;
        }
        bytes += key.len() + value.len();
        true
    })?;
    Ok((bytes, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryState;
    use crate::storage::{StateBatch, StateOp};
    use crate::transport::testing::eventually;

    fn state(rows: u32) -> MemoryState {
        let state = MemoryState::new();
        let row = |n: u32| StateOp::Put {
            key: [b"S", &n.to_be_bytes()[..]].concat(),
            value: vec![1; 40_000],
        };
        let ops = (0..rows).map(row).collect();
        state.write(StateBatch { ops }).unwrap();
        state
    }

    /// A store that counts its open views.
    struct ViewCountingStore {
        state: MemoryState,
        readers: Arc<()>,
    }

    struct CountedView {
        view: Box<dyn StateView>,
        _counted: Arc<()>,
    }

    impl StateStore for ViewCountingStore {
        fn write(&self, batch: StateBatch) -> io::Result<()> {
            self.state.write(batch)
        }

        fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
            StateStore::get(&self.state, key)
        }

        fn view(&self) -> Box<dyn StateView> {
            Box::new(CountedView {
                view: self.state.view(),
                _counted: self.readers.clone(),
            })
        }

        fn flush(&self) -> io::Result<()> {
            self.state.flush()
        }

        fn unflushed_bytes(&self) -> u64 {
            self.state.unflushed_bytes()
        }
    }

    impl StateView for CountedView {
        fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
            self.view.get(key)
        }

        fn scan(&self, from: &[u8], to: &[u8], each: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
            self.view.scan(from, to, each)
        }
    }

    /// A pass releases its files when space is low, and later resumes where it stopped.
    #[tokio::test]
    async fn scrub_releases_files_while_disk_is_low() {
        const ROWS: u32 = 200;
        let readers = Arc::new(());
        let state: Arc<dyn StateStore> = Arc::new(ViewCountingStore {
            state: state(ROWS),
            readers: readers.clone(),
        });
        let scrubbing = Arc::new(ScrubControl::default());
        let reading = tokio::spawn({
            let scrubbing = scrubbing.clone();
            async move {
                let background = BackgroundWorker::start("test background").unwrap();
                let rows = RowsOnDisk {
                    scrubbing: &scrubbing,
                    state: &state,
                    background: &background,
                };
                rows.read().await
            }
        });
        eventually("the scrub is reading", || scrubbing.report().bytes > 0).await;
        // Held by the test and by the store.
        assert_eq!(Arc::strong_count(&readers), 3);
        scrubbing.set_paused(true);
        eventually("the view is released", || Arc::strong_count(&readers) == 2).await;
        assert!(!reading.is_finished());
        scrubbing.set_paused(false);
        reading.await.unwrap().unwrap();
        assert_eq!(scrubbing.report().bytes, u64::from(ROWS) * 40_005);
    }

    #[test]
    fn steps_read_every_row_once() {
        let state = state(100);
        let (mut from, mut bytes, mut steps) = (Vec::new(), 0, 0);
        loop {
            let (read, next) = read_step(&*state.view(), &from).unwrap();
            (bytes, steps) = (bytes + read, steps + 1);
            match next {
                Some(key) => from = key,
                None => break,
            }
        }
        assert_eq!((bytes, steps), (100 * 40_005, 4));
    }
}
