//! A worker thread for long blocking operations: flushing the state store, hashing a shard, reading a snapshot. It runs
//! only the jobs that are sent to it.

use std::io;
use std::sync::Mutex;
use std::thread::JoinHandle;

use tokio::sync::mpsc::{channel, Receiver, Sender};
use tokio::sync::Semaphore;

/// Maximum number of queued jobs. Further jobs are rejected, and their callers retry later.
const JOBS_MAX: usize = 256;

/// Nice value of a low-priority worker.
const LOW_PRIORITY_NICE: i32 = 10;

pub type BackgroundJob = Box<dyn FnOnce() + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerPriority {
    Normal,
    /// Yields the CPU to device traffic.
    Low,
}

pub struct BackgroundWorker {
    /// Limits the jobs of [`Self::call_queued`].
    queue_slots: Semaphore,
    tx: Mutex<Option<Sender<BackgroundJob>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl BackgroundWorker {
    pub fn start(name: &str) -> io::Result<Self> {
        let (worker, mut jobs) = Self::without_thread();
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            while let Some(job) = jobs.blocking_recv() {
                // A panicking job must not stop the others; its caller sees a dropped reply.
                if std::panic::catch_unwind(std::panic::AssertUnwindSafe(job)).is_err() {
                    tracing::error!("a background job panicked");
                }
            }
        })?;
        Ok(Self {
            thread: Mutex::new(Some(thread)),
            ..worker
        })
    }

    /// Creates a worker whose jobs the caller must run, in order.
    pub fn without_thread() -> (Self, Receiver<BackgroundJob>) {
        let (tx, jobs) = channel(JOBS_MAX);
        let worker = Self {
            queue_slots: Semaphore::new(JOBS_MAX / 2),
            tx: Mutex::new(Some(tx)),
            thread: Mutex::default(),
        };
        (worker, jobs)
    }

    /// Lowers the scheduling priority of the worker's thread.
    pub(crate) fn lower_priority(&self) {
        self.run(|| {
            if let Err(error) = rustix::process::nice(LOW_PRIORITY_NICE) {
                let thread = std::thread::current();
                tracing::warn!(%error, thread = thread.name(), "failed to lower the priority of a thread");
            }
        });
    }

    /// Queues a job and returns whether it was accepted. A full or stopped queue drops the job.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) -> bool {
        self.enqueue(Box::new(job))
    }

    fn enqueue(&self, job: BackgroundJob) -> bool {
        let tx = self.tx.lock().expect("no holder of this lock panics").clone();
        let accepted = tx.is_some_and(|tx| tx.try_send(job).is_ok());
        if !accepted {
            tracing::warn!("background job rejected: queue full or stopped");
        }
        accepted
    }

    /// Runs a job and waits for its result.
    pub async fn call<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.run(move || {
            let _ = tx.send(job());
        });
        rx.await
            .map_err(|_| io::Error::other("the background job was rejected or panicked"))
    }

    /// Like [`Self::call`], but a burst waits instead of overflowing the queue. The caller must have a deadline.
    pub async fn call_queued<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let _slot = self.queue_slots.acquire().await.map_err(io::Error::other)?;
        self.call(job).await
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
