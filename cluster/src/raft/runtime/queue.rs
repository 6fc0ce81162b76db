//! A bounded channel with one receiver. It allocates only for the messages that are queued at the same time.

use std::collections::VecDeque;
use std::future::{poll_fn, Future};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use openraft_rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, OptionalSend, SendError, TryRecvError};
use tokio::sync::Semaphore;
use tokio::task::coop::cooperative;

/// The capacity that an empty queue retains.
const SPARE_SLOTS: usize = 8;

pub struct CompactQueue;

struct SharedQueue<T> {
    /// Admits waiting senders in order. Closed when the receiver is dropped.
    free_slots: Semaphore,
    contents: Mutex<QueueContents<T>>,
}

struct QueueContents<T> {
    messages: VecDeque<T>,
    senders: usize,
    receiver: Option<Waker>,
}

pub struct QueueSender<T>(Arc<SharedQueue<T>>);
pub struct WeakQueueSender<T>(Arc<SharedQueue<T>>);
pub struct QueueReceiver<T>(Arc<SharedQueue<T>>);

impl<T> SharedQueue<T> {
    fn lock(&self) -> MutexGuard<'_, QueueContents<T>> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// If the queue is empty, `waker` is woken when that changes or the last sender is dropped.
    fn pop(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut contents = self.lock();
        if let Some(message) = contents.messages.pop_front() {
            drop(contents);
            self.free_slots.add_permits(1);
            return Ok(message);
        }
        if contents.senders == 0 {
            return Err(TryRecvError::Disconnected);
        }
        if let Some(waker) = waker {
            contents.receiver.get_or_insert_with(|| waker.clone()).clone_from(waker);
            contents.messages.shrink_to(SPARE_SLOTS);
        }
        Err(TryRecvError::Empty)
    }
}

fn wake_receiver<T>(mut contents: MutexGuard<'_, QueueContents<T>>) {
    if let Some(receiver) = contents.receiver.take() {
        drop(contents);
        receiver.wake();
    }
}

impl Mpsc for CompactQueue {
    type Sender<T: OptionalSend> = QueueSender<T>;
    type Receiver<T: OptionalSend> = QueueReceiver<T>;
    type WeakSender<T: OptionalSend> = WeakQueueSender<T>;

    fn channel<T: OptionalSend>(slots: usize) -> (QueueSender<T>, QueueReceiver<T>) {
        let shared = Arc::new(SharedQueue {
            free_slots: Semaphore::new(slots),
            contents: Mutex::new(QueueContents {
                messages: VecDeque::new(),
                senders: 1,
                receiver: None,
            }),
        });
        (QueueSender(shared.clone()), QueueReceiver(shared))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=Semaphore::MAX_PERMITS
    }
}

impl<T: OptionalSend> MpscSender<CompactQueue, T> for QueueSender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let slot = self.0.free_slots.acquire().await;
        let mut contents = self.0.lock();
        match slot {
            // Checked under the lock, so that no message outlives the receiver and keeps its caller waiting.
            Ok(slot) if !self.0.free_slots.is_closed() => slot.forget(),
            _ => return Err(SendError(message)),
        }
        contents.messages.push_back(message);
        wake_receiver(contents);
        Ok(())
    }

    fn downgrade(&self) -> WeakQueueSender<T> {
        WeakQueueSender(self.0.clone())
    }
}

impl<T: OptionalSend> MpscReceiver<T> for QueueReceiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        cooperative(poll_fn(|context| match self.0.pop(Some(context.waker())) {
            Err(TryRecvError::Empty) => Poll::Pending,
            result => Poll::Ready(result.ok()),
        }))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.pop(None)
    }
}

impl<T: OptionalSend> MpscWeakSender<CompactQueue, T> for WeakQueueSender<T> {
    fn upgrade(&self) -> Option<QueueSender<T>> {
        let mut contents = self.0.lock();
        (contents.senders > 0).then(|| {
            contents.senders += 1;
            QueueSender(self.0.clone())
        })
    }
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Clone for WeakQueueSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Drop for QueueSender<T> {
    fn drop(&mut self) {
        let mut contents = self.0.lock();
        contents.senders -= 1;
        if contents.senders == 0 {
            wake_receiver(contents);
        }
    }
}

impl<T> Drop for QueueReceiver<T> {
    fn drop(&mut self) {
        self.0.free_slots.close();
        // Dropped after the lock is released, because a message may own a sender.
        let _unread = {
            let mut contents = self.0.lock();
            (std::mem::take(&mut contents.messages), contents.receiver.take())
        };
    }
}
