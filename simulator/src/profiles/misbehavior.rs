//! Misbehavior of a device, drawn once from its profile, and the malformed packets that it sends.

use super::MisbehaviorProfile;
use crate::payloads::SeededRng;

/// The misbehaviors of one device. The `Debug` output is part of the plan digest.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Habits {
    /// Mean time between connection drops, in µs.
    pub flap_us: Option<u64>,
    pub clock_skew_ms: i64,
    pub has_rival: bool,
    pub never_acks: bool,
    /// Length of the alternating periods with and without reading, in µs.
    pub slow_us: Option<u64>,
    /// Mean time between malformed packets, in µs.
    pub malformed_us: Option<u64>,
    /// Time after the first connection at which the device disconnects permanently, in µs.
    pub gone_us: Option<u64>,
}

impl Habits {
    pub fn draw(plan: &MisbehaviorProfile, rng: &mut SeededRng) -> Self {
        // Always draw every value, so that changing one fraction does not affect the others.
        let (flaps, has_wrong_clock, rival) = (
            rng.hit(plan.flapping),
            rng.hit(plan.wrong_clock),
            rng.hit(plan.duplicate_id),
        );
        let (never_acks, slow, sends_malformed) = (
            rng.hit(plan.never_acks),
            rng.hit(plan.slow_reader),
            rng.hit(plan.malformed),
        );
        let skew = plan.clock_skew_secs.draw(rng);
        let gone = rng.hit(plan.gone);
        Self {
            flap_us: plan.flap_every.filter(|_| flaps).map(|every| every.micros()),
            clock_skew_ms: if has_wrong_clock { (skew * 1e3) as i64 } else { 0 },
            has_rival: rival,
            never_acks,
            slow_us: plan.slow_for.filter(|_| slow).map(|duration| duration.micros()),
            malformed_us: plan
                .malformed_every
                .filter(|_| sends_malformed)
                .map(|every| every.micros()),
            gone_us: plan.gone_after.filter(|_| gone).map(|after| after.micros()),
        }
    }
}

/// Returns a random malformed packet. All but the last kind close the connection; for the last, a server may wait for
/// the remaining bytes.
pub fn malformed_packet(rng: &mut SeededRng) -> &'static [u8] {
    const KINDS: [&[u8]; 6] = [
        &[0x00, 0x00],                               // reserved type
        &[0x36, 0x02, 0x00, 0x00],                   // QoS 3
        &[0x82, 0x03, 0x00, 0x00, 0x00],             // SUBSCRIBE with packet id 0
        &[0x32, 0xff, 0xff, 0xff, 0xff, 0x01],       // five-byte remaining length
        &[0x30, 0x04, 0x00, 0x05, b'a', b'b'],       // topic longer than the packet
        &[0x30, 0x7f, 0x00, 0x03, b'a', b'/', b'b'], // never completed
    ];
    KINDS[rng.below(KINDS.len() as u64) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::HumanDuration;

    #[test]
    fn misbehavior_affects_the_configured_fraction() {
        let plan = MisbehaviorProfile {
            flapping: 0.25,
            flap_every: Some(HumanDuration::secs(5)),
            never_acks: 1.0,
            ..Default::default()
        };
        let mut rng = SeededRng::new(3);
        let drawn: Vec<Habits> = (0..4_000).map(|_| Habits::draw(&plan, &mut rng)).collect();
        let flapping = drawn.iter().filter(|habits| habits.flap_us == Some(5_000_000)).count();
        assert!((900..1_100).contains(&flapping), "{flapping}");
        assert!(drawn
            .iter()
            .all(|habits| habits.never_acks && !habits.has_rival && habits.slow_us.is_none()));
    }
}
