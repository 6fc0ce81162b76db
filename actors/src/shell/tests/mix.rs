//! Randomized test that mixes traffic, commits, failures, panics, passivation and resets.

use std::collections::BTreeMap;

use super::*;

const DEVICES: [&str; 3] = ["a", "b", "c"];
const STEPS: usize = 400;

/// A small seeded generator; its statistical quality does not matter here.
struct XorShiftRng(u64);

impl XorShiftRng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 32) % limit
    }
}

/// In any schedule, acknowledged telemetry is stored exactly once under its seq, a device's seqs have no gaps, every
/// caller is answered, and no speculative state diverges from the committed state.
#[tokio::test]
async fn no_acknowledged_event_is_lost_in_any_mix() {
    for seed in 1..=40 {
        on_one_thread(mix(seed)).await;
    }
}

async fn mix(seed: u64) {
    let mut rng = XorShiftRng(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    let mut f = Fixture::new(HostLimits {
        active_max: 2,
        passivate_after_ms: 50,
        mailbox_max: 4,
        ..HostLimits::default()
    });
    for device in DEVICES {
        f.call("put", device, Command::register()).await.unwrap();
        f.replies.lock().unwrap().clear();
    }
    f.journal.set_mode(JournalCommitMode::Manual);
    let mut sent = 0;
    for _ in 0..STEPS {
        let device = DEVICES[rng.below(3) as usize];
        match rng.below(12) {
            0..=4 => {
                f.send(device, device, telemetry());
                sent += 1;
            }
            5 => {
                f.send(device, device, telemetry_of("boom"));
                sent += 1;
            }
            6..=8 => f.journal.commit(rng.below(4) as usize),
            9 => f.tick_after(rng.below(40)),
            10 => run_until_idle().await,
            _ if rng.below(4) == 0 => {
                f.journal.fail_pending();
                f.host.reset();
            }
            _ => f.host.on_settled().unwrap(),
        }
    }
    for _ in 0..10 {
        run_until_idle().await;
        f.journal.commit_all();
        f.tick_after(1);
    }
    assert_eq!(
        f.host.counts().outstanding,
        0,
        "seed {seed}: a command was not answered"
    );
    assert_eq!(f.replies.lock().unwrap().len(), sent, "seed {seed}");
    assert_eq!(
        f.journal.mismatches(),
        0,
        "seed {seed}: a speculative state diverged from the committed state"
    );
    check_acknowledged(&f, seed);
}

fn check_acknowledged(f: &Fixture, seed: u64) {
    let mut stored: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for (key, event) in f.journal.events() {
        if let Event::TelemetryRecorded(recorded) = event {
            stored.entry(key.device.to_string()).or_default().push(recorded.seq);
        }
    }
    for (device, seqs) in &stored {
        let gap_free: Vec<u64> = (1..=seqs.len() as u64).collect();
        assert_eq!(*seqs, gap_free, "seed {seed}, device {device}");
    }
    let mut acknowledged: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for (device, result) in &*f.replies.lock().unwrap() {
        if let Ok(reply) = result {
            acknowledged
                .entry((*device).to_owned())
                .or_default()
                .push(seq(reply.answer.clone()));
        }
    }
    assert_eq!(
        acknowledged, stored,
        "seed {seed}: every stored message must be acknowledged, in order"
    );
}
