//! A worker thread for long blocking operations: flushing the state store, hashing a shard, reading a snapshot. It runs
//! only the jobs that are sent to it.

use std::io;
use std::sync::mpsc::{sync_channel, SyncSender};
use std::sync::Mutex;
use std::thread::JoinHandle;

/// Maximum number of queued jobs. Further jobs are rejected, and their callers retry later.
const JOBS_MAX: usize = 256;

type BackgroundJob = Box<dyn FnOnce() + Send>;

pub struct BackgroundWorker {
    tx: Mutex<Option<SyncSender<BackgroundJob>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl BackgroundWorker {
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(name: &str) -> io::Result<Self> {
        let (tx, rx) = sync_channel::<BackgroundJob>(JOBS_MAX);
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            while let Ok(job) = rx.recv() {
                // A panicking job must not stop the others; its caller sees a dropped reply.
                if std::panic::catch_unwind(std::panic::AssertUnwindSafe(job)).is_err() {
                    tracing::error!("a background job panicked");
                }
            }
        })?;
        Ok(Self {
            tx: Mutex::new(Some(tx)),
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Queues a job and returns whether it was accepted. A full or stopped queue drops the job.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) -> bool {
        let tx = self.tx.lock().expect("no holder of this lock panics").clone();
        let accepted = tx.is_some_and(|tx| tx.try_send(Box::new(job)).is_ok());
        if !accepted {
            tracing::warn!("background job rejected: queue full or stopped");
        }
        accepted
    }

    /// Runs a job and waits for its result.
    ///
    /// # Errors
    /// Fails if the job is rejected or panics.
    pub async fn call<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.run(move || {
            let _ = tx.send(job());
        });
        rx.await
            .map_err(|_| io::Error::other("the background job was rejected or panicked"))
    }

    /// Finishes the queued jobs and stops the thread.
    pub fn stop(&self) {
        self.tx.lock().expect("no holder of this lock panics").take();
        if let Some(thread) = self.thread.lock().expect("no holder of this lock panics").take() {
            if thread.join().is_err() {
                tracing::error!("the background thread panicked");
            }
        }
    }
}
