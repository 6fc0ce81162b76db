//! Binary encoding of the statistics whose size grows with the load. As JSON, they would dominate the controller's CPU
//! time.
//!
//! Each list is its length followed by its numbers, all as LEB128.

use crate::history::put_varint;
use crate::run::window::StatsWindow;

/// Moves the telemetry histograms and the published messages from `window` to the end of `out`.
pub fn encode(window: &mut StatsWindow, out: &mut Vec<u8>) {
    for pairs in [&mut window.latency.0, &mut window.lag.0] {
        write([pairs.len() as u64], out);
        pairs.drain(..).for_each(|(us, count)| write([us, count], out));
    }
    write([window.published.len() as u64], out);
    for it in window.published.drain(..) {
        write(
            [
                it.subject.into(),
                it.n,
                it.digest.into(),
                it.due_us,
                it.sent_us,
                it.is_acked.into(),
                it.is_qos0.into(),
            ],
            out,
        );
    }
}

/// Reverses [`encode`]. Returns `None` if `bytes` is invalid.
pub fn decode(mut bytes: &[u8], window: &mut StatsWindow) -> Option<()> {
    let mut next = || read(&mut bytes);
    for pairs in [&mut window.latency.0, &mut window.lag.0] {
        for _ in 0..next()? {
            pairs.push((next()?, next()?));
        }
    }
    for _ in 0..next()? {
        let (subject, n, digest) = (next()?.try_into().ok()?, next()?, next()?.try_into().ok()?);
        window
            .published
            .push((subject, n, digest, next()?, next()?, next()? != 0, next()? != 0).into());
    }
    bytes.is_empty().then_some(())
}

fn write<const N: usize>(numbers: [u64; N], out: &mut Vec<u8>) {
    for number in numbers {
        put_varint(number, out);
    }
}

fn read(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::SeededRng;

    #[test]
    fn statistics_round_trip_and_corrupt_bytes_never_panic() {
        for seed in 0..500 {
            let (mut rng, mut original) = (SeededRng::new(seed), StatsWindow::default());
            for _ in 0..seed % 9 {
                let [a, b, c] = [(); 3].map(|()| rng.below(u64::MAX) >> rng.below(64));
                original.latency.0.push((a, b));
                original.lag.0.push((c, a));
                original
                    .published
                    .push((b as u32, a, c as u32, b, c, rng.hit(0.5), rng.hit(0.5)).into());
            }
            let (mut window, mut bytes) = (original.clone(), Vec::new());
            encode(&mut window, &mut bytes);
            assert_eq!(window, StatsWindow::default());
            decode(&bytes, &mut window).unwrap();
            assert_eq!(window, original, "seed {seed}");
            let at = rng.below(bytes.len() as u64) as usize;
            assert_eq!(decode(&bytes[..at], &mut window), None, "seed {seed}");
            bytes[at] = rng.below(256) as u8;
            decode(&bytes, &mut window);
        }
    }
}
