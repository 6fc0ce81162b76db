//! A bandwidth limiter shared by all downloads. Downloads wait in FIFO order and send one chunk per turn, so each gets
//! an equal share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// Burst allowed after a pause, to compensate for inexact timers.
const BURST: Duration = Duration::from_millis(50);

pub struct BandwidthLimiter {
    bytes_per_sec: AtomicU64,
    /// The time at which all admitted bytes will have been sent. The mutex is the FIFO queue.
    sent_at: Mutex<Instant>,
}

impl BandwidthLimiter {
    pub fn new(bytes_per_sec: u64) -> Self {
        Self {
            bytes_per_sec: AtomicU64::new(bytes_per_sec.max(1)),
            sent_at: Mutex::new(Instant::now()),
        }
    }

    pub fn set(&self, bytes_per_sec: u64) {
        self.bytes_per_sec.store(bytes_per_sec.max(1), Ordering::Relaxed);
    }

    /// Waits until `bytes` may be sent.
    pub async fn acquire(&self, bytes: usize) {
        let mut sent_at = self.sent_at.lock().await;
        let (start, end) = schedule(
            *sent_at,
            Instant::now(),
            bytes,
            self.bytes_per_sec.load(Ordering::Relaxed),
        );
        tokio::time::sleep_until(start).await;
        *sent_at = end;
    }
}

/// Returns the start and end time for sending `bytes`, given that earlier bytes finish at `sent_at`.
fn schedule(sent_at: Instant, now: Instant, bytes: usize, bytes_per_sec: u64) -> (Instant, Instant) {
    let duration = Duration::from_secs_f64(bytes as f64 / bytes_per_sec as f64);
    (sent_at, sent_at.max(now - BURST) + duration)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::Arc;

    use super::*;

    /// The limit holds despite late timers and unused earlier capacity.
    #[test]
    fn rate_stays_within_limit() {
        let started = Instant::now() + Duration::from_secs(60);
        let (mut now, mut sent_at, mut sent) = (started, started - Duration::from_secs(50), 0);
        while now < started + Duration::from_secs(3) {
            let (start, end) = schedule(sent_at, now, 10_000, 1_000_000);
            now = now.max(start) + Duration::from_millis(3);
            sent_at = end;
            sent += 10_000;
        }
        assert!((2_900_000..=3_100_000).contains(&sent), "{sent}");
    }

    #[tokio::test]
    async fn bandwidth_is_shared_equally() {
        let limiter = Arc::new(BandwidthLimiter::new(20_000_000));
        let sent: Arc<[AtomicUsize; 3]> = Arc::default();
        let greedy = (0..3).map(|index| {
            let (limiter, sent) = (limiter.clone(), sent.clone());
            tokio::spawn(async move {
                while sent.iter().map(|sent| sent.load(Ordering::Relaxed)).sum::<usize>() < 300 {
                    limiter.acquire(10_000).await;
                    sent[index].fetch_add(1, Ordering::Relaxed);
                }
            })
        });
        for task in greedy.collect::<Vec<_>>() {
            task.await.unwrap();
        }
        for one in &*sent {
            assert!(one.load(Ordering::Relaxed).abs_diff(100) <= 3, "{sent:?}");
        }
    }
}
