//! A channel that retains only its last value, with one list of waiting receivers.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use openraft_rt::watch::{RecvError, SendError};
use openraft_rt::{OptionalSend, OptionalSync, Watch, WatchReceiver, WatchSender};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

pub struct CompactWatch;

struct WatchedValue<T> {
    /// Changes only while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    changed: Notify,
    value: RwLock<T>,
}

pub struct ValueSender<T>(Arc<WatchedValue<T>>);

pub struct ValueReceiver<T> {
    shared: Arc<WatchedValue<T>>,
    seen: u64,
}

impl<T> WatchedValue<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn receiver(self: &Arc<Self>, seen: u64) -> ValueReceiver<T> {
        self.receivers.fetch_add(1, SeqCst);
        ValueReceiver {
            shared: self.clone(),
            seen,
        }
    }
}

impl Watch for CompactWatch {
    type Sender<T: OptionalSend + OptionalSync> = ValueSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = ValueReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (ValueSender<T>, ValueReceiver<T>) {
        let shared = Arc::new(WatchedValue {
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            changed: Notify::new(),
            value: RwLock::new(value),
        });
        let receiver = shared.receiver(0);
        (ValueSender(shared), receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<CompactWatch, T> for ValueSender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(SeqCst) == 0 {
            return Err(SendError(value));
        }
        // The previous value is dropped after the lock is released.
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        let is_modified = modify(&mut value);
        if is_modified {
            self.0.version.fetch_add(1, SeqCst);
            drop(value);
            self.0.changed.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> ValueReceiver<T> {
        self.0.receiver(self.0.version.load(SeqCst))
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<CompactWatch, T> for ValueReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        cooperative(async {
            loop {
                // In this order, so that neither a notification nor the final value is missed.
                let notified = self.shared.changed.notified();
                let is_closed = self.shared.senders.load(SeqCst) == 0;
                let version = self.shared.version.load(SeqCst);
                if std::mem::replace(&mut self.seen, version) != version {
                    return Ok(());
                }
                if is_closed {
                    return Err(RecvError(()));
                }
                notified.await;
            }
        })
        .await
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.version.load(SeqCst);
        value
    }
}

impl<T> Clone for ValueSender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Self(self.0.clone())
    }
}

impl<T> Drop for ValueSender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Clone for ValueReceiver<T> {
    fn clone(&self) -> Self {
        self.shared.receiver(self.seen)
    }
}

impl<T> Drop for ValueReceiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, SeqCst);
    }
}
